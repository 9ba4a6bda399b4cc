//! The volume, the data disks, and the paths to them.

use ostrakon_offline::format::{StoreOptions, format_with};

use super::*;

#[test]
fn checks_volume_and_device() {
    let host = Host::new();
    host.sh("cp dev/sda good").format(0);
    for (finding, spoil) in [
        ("refusal volume: for firmware", ":"),
        ("refusal volume: sda --quorum-count 1", "cp dev/sdb dev/sda"),
        ("refusal volume: No such file", "rm dev/sda"),
        ("refusal volume: --setrw", "fact sda/ro 1"),
        ("refusal volume: a RAID", "fact sda/md/level raid1"),
        ("refusal volume: DRBD", "fact sda/dev 147:0"),
        (
            "hazard volatile-cache: --clear=WCE",
            "fact sda/queue/write_cache 'write back'",
        ),
        (
            "hazard volatile-cache: in the hypervisor",
            "fact sda/queue/write_cache 'write back'; fact sda/device/vendor QEMU",
        ),
        (
            "hazard volatile-cache: No setting clears",
            "fact sda/queue/write_cache 'write back'; fact sda/device/vendor Google",
        ),
        ("warning write_time: wait for only", "fact sda/device/timeout 30"),
    ] {
        host.changes(
            finding,
            SERVICE,
            spoil,
            "cp good dev/sda; rm -rf sys/devices/sda/*",
        );
    }
    host.differs(
        "hazard unbounded-write: may be unsafe",
        "--fence lease [|--watchdog @/w]",
    );
    host.sh("fact sda/device/timeout 30");
    host.differs(
        "refusal write_time: device/timeout",
        "--fence lease [|--io-timeout-ms 180000]",
    );
}

#[test]
fn image_file_gets_no_cache_or_write_time_finding() {
    let host = Host::new();
    host.expect(true, "good write_cache: no disk", SERVICE);
    let mut options = host.options(SERVICE);
    options.test_device.sysfs = None;
    let (_, findings) = Setup::examine_all(options);
    assert!(
        findings
            .iter()
            .all(|each| ![Topic::WriteCache, Topic::WriteTime].contains(&each.topic))
    );
}

#[test]
fn checks_io_scheduler_and_suspend() {
    let host = Host::new();
    let options = FormatOptions {
        size: Some(8 << 20),
        force: true,
        quorum_count: 1,
        clients_max: 8,
    };
    let store = StoreOptions::default();
    format_with(&host.path("new"), &options, Some(store)).unwrap();
    host.sh("cp new dev/sda; masked");
    host.changes(
        "warning scheduler: mq-deadline",
        SERVICE,
        "fact sda/queue/scheduler '[mq-deadline] none'",
        "fact sda/queue/scheduler 'mq-deadline [none]'",
    );
    host.differs("hazard suspend: second leader", "[--fence script:true|--seat 1]");
}

#[test]
fn dead_path_of_data_disk_predicts_unclean_stop() {
    let host = Host::new();
    host.sh("session state LOGGED_IN; multipath; fact sdb/stat '9 9 9 9 1'");
    let obstacle = |disk: &str| {
        Setup::examine(host.options(&format!("--disk {disk} -- true")))
            .0
            .stop_obstacle()
    };
    assert_eq!(obstacle("@/dev/dm-0"), None);
    host.sh("session state FAILED");
    assert!(
        obstacle("@/dev/dm-0")
            .unwrap()
            .contains("iSCSI session1 of sdb is down")
    );
    assert_eq!(obstacle("none"), None);
}

#[test]
fn checks_storage_paths_and_timeouts() {
    let host = Host::new();
    host.sh("session targetname iqn.a; multipath");
    let wait = |time| format!("says iscsiadm 'node.session.iscsi.DefaultTime2Wait = {time}'");
    for (finding, spoil, mend) in [
        ("warning paths: cannot determine", ":", &*wait(2)),
        (
            "hazard early-login: DefaultTime2Wait --value 8",
            &*wait(7),
            &wait(8),
        ),
        (
            "hazard early-retry: fast_io_fail_tmo 8",
            "session recovery_tmo 5",
            "session recovery_tmo 8",
        ),
        (
            "hazard early-retry: retries disabled",
            "fact sdb/device/scsi_disk/0/max_retries 0",
            "fact sdb/device/scsi_disk/0/max_retries 5",
        ),
        (
            "warning paths: is blocked",
            "fact sdb/device/state blocked",
            "fact sdb/device/state running",
        ),
        (
            "warning paths: iostats",
            "fact sdb/queue/iostats 0",
            "fact sdb/queue/iostats 1",
        ),
        (
            "hazard early-login: SCST",
            "fact sdb/device/vendor SCST_BIO",
            "fact sdb/device/vendor 'LIO-ORG '",
        ),
    ] {
        host.changes(
            finding,
            "--io-timeout-ms 8000 --disk @/dev/dm-0 -- true",
            spoil,
            mend,
        );
    }
    host.differs(
        "hazard short-io-timeout: unresponsive connection",
        "--disk @/dev/dm-0 --io-timeout-ms [7999|8000]",
    );
    host.differs(
        "warning paths: can reset",
        "--disk @/dev/dm-0 --watchdog @/w --io-timeout-ms [8000|20000]",
    );
    host.changes(
        "hazard reservation-key: reservation_key",
        "--fence scsi --disk @/dev/dm-0",
        "multipathd 'on|0' 0x1:aptpl",
        "multipathd 'on|0' none",
    );
    host.sh("disk nvme0n1; cd sys/devices/nvme0n1; put device/transport tcp; put device/kato 5; put queue/io_timeout 30000");
    host.differs(
        "hazard short-io-timeout: 47000",
        "--disk @/dev/nvme0n1 --io-timeout-ms [46999|47000]",
    );
    host.differs("hazard single-path: only one path", "--disk @/dev/[sdb|dm-0]");
    host.sh("link dev/disk/by-id/eui dev/nvme0n1");
    host.differs(
        "warning disk_name: by-id/eui",
        "--disk @/dev/[nvme0n1|disk/by-id/eui]",
    );
}

#[test]
#[ignore = "needs mkfs.ext4"]
fn checks_ext4_features() {
    if Root::default().program("mkfs.ext4").is_none() {
        return ostrakon_harness::skipped::note("the features of an ext4", "mkfs.ext4 is not there");
    }
    let host = Host::new();
    let make =
        |features| format!("rm dev/sdb; disk sdb; PATH=$PATH:/sbin mkfs.ext4 -qF -O {features} dev/sdb");
    for feature in ["fast_commit", "mmp"] {
        host.changes(
            &format!("warning content: ^{feature}"),
            SERVICE,
            &make(feature),
            &make("extent"),
        );
    }
    host.changes("warning content: e2fsprogs", SERVICE, ":", "program debugfs :");
    host.differs(
        "hazard ext4-journal: discard its journal",
        "--disk @/dev/sdb --on-elected '[|ostrakon rescue-journal a &&] mount a b'",
    );
    host.differs(
        "hazard ext4-journal: runs e2fsck",
        "--disk @/dev/sdb -- sh -c '[/sbin/e2fsck -p a;|] b'",
    );
    for harmless in [
        "git fsck",
        "ls /srv/mount",
        "mount -t tmpfs a b",
        "mount --bind a b",
        "e2fsck -n a",
    ] {
        host.expect(
            false,
            "hazard ext4-journal: ",
            &format!("--disk @/dev/sdb --on-elected '{harmless}'"),
        );
    }
    host.expect(true, "warning content: fsync", SERVICE);
    host.differs(
        "hazard ext4-fsync: fsync",
        "--disk @/dev/sdb --fence [scsi|script:true]",
    );
    host.changes(
        "hazard unlisted-device: 2 devices",
        SERVICE,
        r"bytes 1248 '\0'",
        r"bytes 1248 '\010'",
    );

    host.sh("multipath; cp dev/sdb dev/dm-0");
    let line = "--disk @/dev/dm-0 -- true";
    for (fails, queues) in [
        ("off|0", "on|1 queue_if_no_path"),
        ("12 chk|1 queue_if_no_path", "on|1 queue_if_no_path"),
        ("-|0", "-|1 queue_if_no_path"),
    ] {
        let [fails, queues] = [fails, queues].map(|shown| format!("multipathd '{shown}'"));
        host.changes("hazard ext4-fsync: no_path_retry queue", line, &fails, &queues);
    }
    host.changes(
        "warning content: fsync",
        line,
        "multipathd 'on|0' none no",
        "multipathd 'on|0'",
    );
}

#[test]
fn checks_data_disk_contents() {
    let host = Host::new();
    host.changes(
        "blocks disk: cannot be read",
        SERVICE,
        ": >dev/sdb",
        "truncate -s 4K dev/sdb",
    );
    host.sh("truncate -s 1M dev/sdb");
    host.changes(
        "warning content: no filesystem",
        "--filesystem @/dev/sdb=/b -- true",
        ":",
        "bytes 65600 _BHRfS_M",
    );
    host.differs(
        "blocks content: holds btrfs",
        "--filesystem @/dev/sdb=/b,type=[ext4|btrfs] -- true",
    );
    host.sh(
        r"bytes 65672 '\02'; disk sdc; cp dev/sdb dev/sdc; bytes 65568 other; disk sdd; cp dev/sdb dev/sdd",
    );
    host.differs(
        "hazard unlisted-device: 2 devices",
        "--disk @/dev/sdb --disk @/dev/[sdc|sdd]",
    );
    for (finding, spoil, mend) in [
        (
            "hazard unlisted-device: 3 devices",
            r"bytes 65672 '\03'",
            r"bytes 65672 '\01'",
        ),
        (
            "hazard unlisted-device: 2 devices",
            "bytes 0 XFSB",
            r"bytes 55 '\04'",
        ),
        (
            "hazard autoactivation: RAID",
            r"bytes 4096 '\0374N+\0251'",
            "bytes 4096 none",
        ),
        // Metadata 1.0 and 0.90.
        (
            "hazard autoactivation: RAID",
            r"bytes 1040384 '\0374N+\0251'",
            "bytes 1040384 none",
        ),
        (
            "hazard autoactivation: RAID",
            r"bytes 983040 '\0374N+\0251'",
            "bytes 983040 none",
        ),
        (
            "hazard autoactivation: RAID",
            "fact sdb/md/level raid0",
            "rm -r sys/devices/sdb/md",
        ),
    ] {
        host.changes(finding, SERVICE, spoil, mend);
    }
}

/// `cargo xtask guests lvm` runs the real program.
#[test]
fn asks_lvm_about_activation_and_the_disks_of_a_group() {
    let host = Host::new();
    host.sh("bytes 512 LABELONE; disk sdc; cp dev/sdb dev/sdc")
        .sh(r#"program lvm 'cd "${0%/*}"; case "$*" in config|tags) cat $1;;
            *--readonly*pv_name*) cat members;; *--readonly*) cat $1;; *) exit 5;; esac'"#);
    let reset =
        "cd sbin; put pvs 'data||1'; put lvs 'data|blue|a||0|1|1'; put members /dev/sdb; : >config; : >tags";

    for (activates, does_not) in [
        (":", "put lvs 'data||a||0|0|1'"),
        (
            r"put lvs 'data||a||0|1|0\ndata||b||0|1|1'",
            "put lvs 'data||a||0|1|0'",
        ),
        (":", "put lvs 'data||a||1|1|1'"),
        (": >lvs", "put pvs 'data||0'"),
        (
            r#"put config 'volume_list=["data"]'"#,
            r#"put config 'volume_list=["system"]'"#,
        ),
        (
            r#"put config 'volume_list=["@blue"]'"#,
            r#"put config 'volume_list=["@red"]'"#,
        ),
        ("put tags blue", "put tags red"),
        (
            "put config 'read_only_volume_list=[]'",
            "put config 'auto_activation_volume_list=[]'",
        ),
        (
            r#"put config 'auto_activation_volume_list=["data/a"]'"#,
            r#"put config 'auto_activation_volume_list=["data/b","system/data"]'"#,
        ),
    ] {
        let [spoil, mend] = [format!("{reset}; {activates}"), format!("cd sbin; {does_not}")];
        host.changes(
            "hazard autoactivation: --setautoactivation n data",
            SERVICE,
            &spoil,
            &mend,
        );
    }

    host.sh(r"put sbin/members '/dev/sdb\n/dev/sdc'");
    host.differs(
        "hazard unlisted-device: /dev/sdc",
        "--disk @/dev/sdb [|--disk @/dev/sdc]",
    );
}

#[test]
fn reports_data_disk_in_use() {
    let host = Host::new();
    let scsi = "--fence scsi --disk @/dev/sdb";
    let mount = |disk| format!("put proc/self/mountinfo '2 1 8:0 / /srv rw - xfs /dev/{disk} rw'");
    host.changes(
        "blocks disk: mounted it at /srv",
        SERVICE,
        &mount("sdb"),
        &mount("sdc"),
    );
    host.changes(
        "refusal disk: mounted it at /srv",
        scsi,
        &mount("sdb"),
        &mount("sdc"),
    );
    let lock = host.lock();
    lock.note_open_device();
    lock.remove();
    host.differs("refusal disk: left a device open", "--fence [scsi|lease]");
}

#[test]
fn lease_fencing_checks_data_disk_drivers() {
    let host = Host::new();
    host.sh("disk rbd0; disk vdb; disk nvme0n1");
    for (finding, disks) in [
        ("refusal write_time: data disk", "[rbd0|nvme0n1]"),
        ("refusal write_time: data disk", "rbd0 [|--watchdog @/w]"),
        ("hazard unbounded-write: data disk", "[vdb|nvme0n1]"),
    ] {
        host.differs(finding, &format!("--fence lease --disk @/dev/{disks} -- true"));
    }
}

#[test]
fn reports_nfs_mount_without_boot_retry() {
    let host = Host::new();
    let fstab = |rest: &str| format!("put etc/fstab \"nas:/a $R/dev {rest}\\nnas:/b /other nfs nofail\"");
    for (bad, good) in [
        ("nfs nofail,lookupcache=positive", "nfs bg,nofail"),
        (
            "nfs4 bg,retry=5",
            "nfs4 x-systemd.mount-timeout=infinity,retry=10000",
        ),
        (
            "nfs bg,x-systemd.mount-timeout=90",
            "nfs noauto,x-systemd.automount",
        ),
        ("nfs bg,noauto", "nfs bg"),
        ("nfs bg,fg", "nfs fg,bg"),
        ("cifs bg", "ext4 nofail"),
    ] {
        host.changes("warning shares: is not retried", "", &fstab(bad), &fstab(good));
    }
    host.changes(
        "warning shares: at boot",
        "",
        "rm etc/fstab; mkdir -p run/systemd/system; mounted $R/dev nfs4 rw",
        &fstab("nfs bg"),
    );
    host.changes(
        "warning shares: an automount unit",
        "",
        r#"rm etc/fstab; put a.mount "What=nas:/a\nWhere=$R/dev\nType=nfs\nOptions=bg"
           link etc/systemd/system/b.wants/a.mount a.mount"#,
        "touch a.automount; link etc/systemd/system/b.wants/a.automount a.automount",
    );
}

#[test]
fn reports_iscsi_login_without_boot_retry() {
    let host = Host::new();
    host.sh("session targetname iqn.a");
    for (words, key, bad, good) in [
        (
            "over 120 s late",
            "node.session.initial_login_retry_max",
            "8",
            "1000000",
        ),
        (
            "node.startup --value automatic",
            "node.startup",
            "manual",
            "automatic",
        ),
    ] {
        let [bad, good] = [bad, good].map(|value| format!("says iscsiadm '{key} = {value}'"));
        host.changes(&format!("warning paths: {words}"), SERVICE, &bad, &good);
    }
}

#[test]
fn accepts_port_used_by_local_voter_while_volume_is_unreadable() {
    let host = Host::new();
    let _port = std::net::TcpListener::bind(&host.addr).unwrap();
    host.sh("mv dev/sda away")
        .expect(true, "refusal port: has this port", SERVICE);
    let _lock: MountLock = host.sh("cp away dev/sda").lock();
    host.sh("rm dev/sda")
        .expect(false, "refusal port: has this port", SERVICE);
}

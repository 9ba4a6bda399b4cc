//! Tests with copies of sysfs from other machines.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;

const W: Duration = Duration::from_secs(4);

/// A temporary directory in place of sysfs.
struct Sys(tempfile::TempDir);

impl Sys {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, path: &str) -> PathBuf {
        // The code under test returns canonical paths.
        fs::canonicalize(self.0.path()).unwrap().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    /// A disk with the kernel's default settings.
    fn scsi(&self, device: &str, disk: &str) -> PathBuf {
        for (file, text) in [
            ("timeout", "30"),
            ("eh_timeout", "10"),
            ("scsi_disk/2:0:0:0/max_retries", "5"),
        ] {
            self.write(&format!("{device}/{file}"), text);
        }
        let folder = format!("{device}/block/{disk}");
        self.write(&format!("{folder}/ro"), "0");
        self.write(&format!("{folder}/queue/write_cache"), "write back");
        fs::create_dir_all(self.path(&format!("{folder}/slaves"))).unwrap();
        symlink(self.path(device), self.path(&format!("{folder}/device"))).unwrap();
        self.path(&folder)
    }

    /// A device-mapper device over one disk.
    fn dm(&self, number: u32, uuid: &str, below: &Path) -> PathBuf {
        let folder = format!("virtual/dm-{number}");
        self.write(&format!("{folder}/dm/uuid"), uuid);
        self.write(&format!("{folder}/dm/name"), "san");
        fs::create_dir_all(self.path(&format!("{folder}/slaves"))).unwrap();
        symlink(below, self.path(&format!("{folder}/slaves/below"))).unwrap();
        self.path(&folder)
    }
}

fn nothing(_: &str) -> Option<String> {
    None
}

/// Follows the advice. Returns the lines that are not commands.
fn follow(advice: &[String]) -> Vec<&String> {
    let (commands, words): (Vec<_>, Vec<_>) = advice.iter().partition(|line| line.starts_with("echo "));
    for command in commands {
        let (value, file) = command["echo ".len()..].split_once(" >").unwrap();
        assert!(Path::new(file).exists(), "{file}");
        fs::write(file, value).unwrap();
    }
    words
}

#[test]
fn default_scsi_timeouts_are_too_slow_until_tuned() {
    let sys = Sys::new();
    let folder = sys.scsi("pci/host2/target2:0:0/2:0:0:0", "sda");
    let stack = Stack::read_with(&folder, &nothing);
    let disk = stack.slower_than(W).expect("slower than a lease allows");
    assert_eq!((disk.name.as_str(), disk.volatile_cache), ("sda", true));
    // Six times 30 s, and the abort.
    assert_eq!(disk.write_time(), Some(Duration::from_secs(190)));
    let (advice, limit) = disk.advice(W);
    assert_eq!(limit, W);
    assert!(follow(&advice).is_empty());
    let stack = Stack::read_with(&folder, &nothing);
    assert_eq!(stack.slower_than(W), None);
    assert_eq!(stack.disks[0].write_time(), Some(W));

    sys.write(
        "pci/host2/target2:0:0/2:0:0:0/scsi_disk/2:0:0:0/max_retries",
        "-1",
    );
    let stack = Stack::read_with(&folder, &nothing);
    assert_eq!(stack.disks[0].write_time(), None, "as often as it takes");
}

#[test]
fn iscsi_recovery_timeout_applies_to_stacked_devices() {
    let sys = Sys::new();
    let session = "platform/host3/session1";
    let disk = sys.scsi(&format!("{session}/target3:0:0/3:0:0:0"), "sdb");
    let times = ["recovery_tmo", "abort_tmo", "lu_reset_tmo", "tgt_reset_tmo"];
    for (time, seconds) in times.iter().zip(["120", "15", "30", "30"]) {
        sys.write(&format!("{session}/iscsi_session/session1/{time}"), seconds);
    }
    sys.write(&format!("{session}/iscsi_session/session1/targetname"), "iqn.x:y");
    let partition = disk.join("sdb1");
    fs::create_dir_all(&partition).unwrap();
    fs::write(partition.join("partition"), "1").unwrap();
    let volume = sys.dm(0, "LVM-x", &partition);
    let stack = Stack::read_with(&volume, &nothing);
    let disk = stack.slower_than(W).unwrap();
    assert_eq!(disk.name, "sdb");
    assert_eq!(disk.write_time(), Some(Duration::from_secs(190 + 195)));
    let (advice, limit) = disk.advice(W);
    assert_eq!(
        limit,
        Duration::from_secs(6),
        "one second for each wait does not fit into 4 s"
    );
    let words = follow(&advice);
    assert!(words[1].ends_with("--name node.session.err_timeo.lu_reset_timeout --value 1"));
    assert!(words[3].ends_with("--targetname iqn.x:y --login"), "{words:?}");
    let stack = Stack::read_with(&volume, &nothing);
    let slow = stack.slower_than(limit).expect("nobody has logged in again");
    assert_eq!(slow.advice(W).0.iter().collect::<Vec<_>>(), words);
    for time in &times[1..] {
        sys.write(&format!("{session}/iscsi_session/session1/{time}"), "1");
    }
    assert_eq!(Stack::read_with(&volume, &nothing).slower_than(limit), None);

    sys.write(&format!("{session}/iscsi_session/session1/recovery_tmo"), "-1");
    assert_eq!(Stack::read_with(&volume, &nothing).disks[0].write_time(), None);
}

#[test]
fn queueing_multipath_has_unbounded_write_time() {
    let sys = Sys::new();
    let disk = sys.scsi("pci/host2/target2:0:0/2:0:0:0", "sda");
    let device = sys.dm(1, "mpath-36001405", &disk);
    let queues = |_: &str| {
        Some("0 2048 multipath 1 queue_if_no_path 1 alua 1 1 service-time 0 1 2 8:0 1 1".to_owned())
    };
    let fails = |_: &str| Some("0 2048 multipath 0 1 alua 1 1 service-time 0 1 2 8:0 1 1".to_owned());
    let stack = Stack::read_with(&device, &queues);
    let slow = stack.slower_than(Duration::from_secs(3600)).unwrap();
    assert_eq!(slow.write_time(), None);
    let advice = slow.advice(W).0;
    assert!(
        advice[0].contains("no_path_retry fail") && advice[0].contains("san"),
        "{advice:?}"
    );
    let stack = Stack::read_with(&device, &nothing);
    let advice = stack.slower_than(W).expect("nobody knows").advice(W).0;
    for words in [
        "dmsetup table san",
        "CAP_SYS_ADMIN",
        "DeviceAllow=/dev/mapper/control",
    ] {
        assert!(advice[0].contains(words), "{words}: {advice:?}");
    }
    let stack = Stack::read_with(&device, &fails);
    assert_eq!(
        stack.slower_than(W).unwrap().write_time(),
        Some(Duration::from_secs(190))
    );
}

#[test]
fn write_time_includes_fibre_channel_and_nvme_timeouts() {
    let sys = Sys::new();
    let port = "pci/host1/rport-1:0-0";
    let disk = sys.scsi(&format!("{port}/target1:0:0/1:0:0:0"), "sdc");
    sys.write(&format!("{port}/fc_remote_ports/rport-1:0-0/dev_loss_tmo"), "60");
    sys.write(
        &format!("{port}/fc_remote_ports/rport-1:0-0/fast_io_fail_tmo"),
        "off",
    );
    let time = |folder: &Path| Stack::read_with(folder, &nothing).disks[0].write_time();
    assert_eq!(time(&disk), Some(Duration::from_secs(190 + 60)));
    sys.write(
        &format!("{port}/fc_remote_ports/rport-1:0-0/fast_io_fail_tmo"),
        "5",
    );
    assert_eq!(time(&disk), Some(Duration::from_secs(190 + 5)));

    sys.write("nvme/nvme0/nvme0n1/queue/io_timeout", "30000");
    let disk = sys.path("nvme/nvme0/nvme0n1");
    assert!(time(&disk) >= Some(Duration::from_secs(60)));
    sys.write("nvme/nvme0/nvme0n1/device/ctrl_loss_tmo", "off");
    assert_eq!(time(&disk), None);
}

#[test]
fn nvme_over_fabrics_adds_three_keepalive_periods() {
    let sys = Sys::new();
    for (transport, keep_alive, seconds) in
        [("pcie", "0", Some(0)), ("tcp", "5", Some(15)), ("tcp", "0", None)]
    {
        sys.write("nvme0n1/device/transport", transport);
        sys.write("nvme0n1/device/kato", keep_alive);
        let stack = Stack::read_with(&sys.path("nvme0n1"), &nothing);
        assert_eq!(stack.disks[0].write_time(), seconds.map(Duration::from_secs));
        match &stack.advice(W).0[..] {
            [advice] => assert!(advice.ends_with("--keep-alive-tmo 1"), "{advice}"),
            advice => assert!(advice.is_empty() && transport == "pcie", "{advice:?}"),
        }
    }
}

#[test]
fn disk_without_timeout_data_is_not_reported_slow() {
    let sys = Sys::new();
    sys.write("virtio/vda/ro", "1");
    sys.write("virtio/vda/queue/write_cache", "write through");
    let stack = Stack::read_with(&sys.path("virtio/vda"), &nothing);
    assert!(stack.read_only && stack.slower_than(W).is_none());
    assert_eq!(stack.disks[0].write_time(), Some(Duration::ZERO));
    assert!(!stack.disks[0].volatile_cache);
}

#[test]
fn write_time_adds_across_paths_but_not_mirrors() {
    for (uuid, seconds) in [("LVM-x", 190), ("mpath-36001405", 380)] {
        let sys = Sys::new();
        let device = sys.dm(1, uuid, &sys.scsi("pci/host2", "sda"));
        symlink(sys.scsi("pci/host3", "sdb"), device.join("slaves/sdb")).unwrap();
        let read = || Stack::read_with(&device, &|_| Some("0 2048 multipath 0".to_owned()));
        let time = read().slower_than(W).unwrap().write_time();
        assert_eq!(time, Some(Duration::from_secs(seconds)));
        for disk in read().disks {
            follow(&disk.advice(W).0);
        }
        assert_eq!(read().slower_than(W), None);
    }
}

#[test]
fn timeout_advice_covers_all_paths_without_duplicates() {
    let sys = Sys::new();
    let device = sys.dm(1, "mpath-36001405", &sys.scsi("pci/sda", "sda"));
    for disk in ["sdb", "sdc", "sdd"] {
        symlink(
            sys.scsi(&format!("pci/{disk}"), disk),
            device.join("slaves").join(disk),
        )
        .unwrap();
    }
    let read = |table: &str| Stack::read_with(&device, &|_| Some(table.to_owned()));
    let (advice, limit) = read("0 2048 multipath 1 queue_if_no_path").advice(W);
    assert_eq!(follow(&advice).len(), 1, "{advice:?}");
    assert_eq!(read("0 2048 multipath 0").slower_than(limit), None);
}

#[test]
fn no_timeout_advice_for_iscsi_under_multipath() {
    for (link, uuid, has_advice) in [
        ("session1", "mpath-36001405", false),
        ("session1", "LVM-x", true),
        ("sas", "mpath-36001405", true),
    ] {
        let sys = Sys::new();
        sys.write("session1/iscsi_session/session1/recovery_tmo", "7");
        let path = sys.scsi(&format!("{link}/lun"), "sda");
        let device = sys.dm(1, uuid, &path);
        fs::create_dir(path.join("holders")).unwrap();
        symlink(&device, path.join("holders/dm-1")).unwrap();
        let stack = Stack::read_with(&device, &|_| Some("0 2048 multipath 0".to_owned()));
        assert!(stack.slower_than(W).is_some());
        assert_eq!(!stack.advice(W).0.is_empty(), has_advice, "{link}, {uuid}");
    }
}

#[test]
fn native_nvme_multipath_uses_path_timeouts() {
    let sys = Sys::new();
    sys.write("subsys/nvme0n1/ro", "0");
    symlink(sys.path("subsys"), sys.path("subsys/nvme0n1/device")).unwrap();
    for path in ["nvme0/nvme0c0n1", "nvme1/nvme0c1n1", "nvme1/nvme0c1n11"] {
        sys.write(&format!("subsys/{path}/queue/io_timeout"), "30000");
    }
    let stack = Stack::read_with(&sys.path("subsys/nvme0n1"), &nothing);
    let disk = stack.slower_than(W).expect("30 s on each path");
    assert_eq!(stack.disks.len(), 2, "the third path leads to another disk");
    // The timeout passes twice on each path.
    let (advice, limit) = disk.advice(W);
    assert!(advice[0].starts_with("echo 1000 >"), "{advice:?}");
    assert_eq!(limit, W);
}

#[test]
fn write_cache_that_is_off_only_in_the_kernels_view_is_volatile() {
    let sys = Sys::new();
    let disk = sys.scsi("host2/target/lun", "sda");
    sys.write("host2/target/lun/block/sda/queue/write_cache", "write through");
    for (report, is_volatile) in [("write through", false), ("write back, no read (daft)", true)] {
        sys.write("host2/target/lun/scsi_disk/2:0:0:0/cache_type", report);
        assert_eq!(
            Stack::read_with(&disk, &nothing).disks[0].volatile_cache,
            is_volatile
        );
    }
}

#[test]
fn only_drivers_with_known_timeouts_are_trusted() {
    for (driver, class, is_endless, is_unknown) in [
        ("virtio_scsi", "power", true, false),
        ("storvsc_host", "fc_host", true, false),
        ("megaraid_sas", "power", false, true),
        ("lpfc", "fc_host", false, true),
        ("ahci", "power", false, true),
        ("iscsi_tcp", "iscsi_host", false, true),
        ("scsi_debug", "power", false, false),
        ("mpt3sas", "power", false, true),
    ] {
        let sys = Sys::new();
        sys.write("host2/scsi_host/host2/proc_name", driver);
        sys.write(&format!("host2/{class}/x"), "");
        let volume = sys.dm(0, "LVM-x", &sys.scsi("host2/target/lun", "sda"));
        let stack = Stack::read_with(&volume, &nothing);
        assert_eq!(stack.disks[0].write_time().is_none(), is_endless, "{driver}");
        assert_eq!(stack.advice(W).0.is_empty(), is_endless, "{driver}");
        assert_eq!(stack.unknown_driver().is_some(), is_unknown, "{driver}");
    }
    let read = |disk| Stack::read_with(&Sys::new().path(disk), &nothing);
    assert!(read("rbd0").slower_than(W).unwrap().patience().contains("rbd"));
    for disk in ["vda", "xvdb", "nbd0", "ublkb0"] {
        assert!(read(disk).unknown_driver().is_some(), "{disk}");
    }
}

//! The preflight checks against the real programs that they ask: multipathd, LVM and systemd.

use ostrakon_harness::failure::{Result, ensure};

use super::Lab;
use super::cluster::FAILOVER_LIMIT;
use super::manual::Manual;
use super::setups::{self, LUNS};
use crate::lab::{Node, within};

const SILENT: &str = "cannot determine";

/// Runs `check` on the first host, and requires each text to be there, or with a leading `!` to be absent.
fn expect(lab: &mut Lab, options: &str, texts: &[&str]) -> Result<()> {
    let command = format!(
        "ostrakon check {} --json --server-addr {}:340 {options} || true",
        LUNS[0],
        Node::A.ip()
    );
    let findings = lab.run_ok(Node::A, &command)?;
    for text in texts {
        let is_right = match text.strip_prefix('!') {
            Some(absent) => !findings.contains(absent),
            None => findings.contains(text),
        };
        ensure(is_right, || {
            format!("expected {text:?} from `{command}`:\n{findings}")
        })?;
    }
    Ok(())
}

fn share_disks(lab: &mut Lab, manual: &Manual) -> Result<()> {
    setups::share_by_iscsi(lab, manual, &["8M", "64M", "64M"])?;
    lab.run_ok(Node::A, &format!("ostrakon format {} --quorum-count 1", LUNS[0]))
        .map(drop)
}

pub(super) fn multipath(mut lab: Lab, manual: &Manual) -> Result<()> {
    let lab = &mut lab;
    share_disks(lab, manual)?;
    let wwid = LUNS[1].rsplit('-').next().unwrap_or_default();
    let configure = |lab: &mut Lab, sections: &str| {
        let only_data = format!("blacklist {{\nwwid .*\n}}\nblacklist_exceptions {{\nwwid {wwid}\n}}");
        let text = format!("{only_data}\n{sections}");
        lab.run_ok(
            Node::A,
            "systemctl stop multipathd.socket multipathd; multipath -F; rm -f /etc/multipath.conf",
        )?;
        lab.append(Node::A, "/etc/multipath.conf", &text)?;
        lab.run_ok(
            Node::A,
            &format!("multipath -a {wwid} || true; systemctl reset-failed; systemctl start multipathd"),
        )?;
        within(FAILOVER_LIMIT, "the map", || {
            lab.run_ok(Node::A, &format!("test -b /dev/mapper/{wwid}"))
        })
    };
    lab.run_ok(
        Node::A,
        &format!(
            "mkfs.ext4 -q {}; modprobe -a dm-multipath dm-service-time",
            LUNS[1]
        ),
    )?;

    let agent = format!("--fence script:true --disk /dev/mapper/{wwid}");
    let scsi = format!("--fence scsi --disk /dev/mapper/{wwid}");
    let queue = "defaults {\nno_path_retry queue\nqueue_without_daemon yes\n}";
    let device = |vendor: &str| {
        format!("{queue}\ndevices {{\ndevice {{\nvendor {vendor}\nproduct .*\nno_path_retry 12\n}}\n}}")
    };
    let key = |wwid: &str| format!("multipaths {{\nmultipath {{\nwwid {wwid}\nreservation_key 0x1\n}}\n}}");

    for (sections, options, expected) in [
        (String::new(), &agent, "hazard ext4-fsync"),
        (device("IET"), &agent, "hazard ext4-fsync"),
        (device("ACME"), &agent, "!ext4 filesystem"),
        (key(wwid), &scsi, "hazard reservation-key"),
        (key("36001"), &scsi, "!hazard reservation-key"),
    ] {
        configure(lab, &sections)?;
        expect(lab, options, &[expected, &format!("!{SILENT} whether mul")])?;
    }

    lab.run_ok(Node::A, "systemctl stop multipathd.socket multipathd")?;
    expect(lab, &agent, &[SILENT, "!hazard ext4-fsync:"])
}

pub(super) fn lvm(mut lab: Lab, manual: &Manual) -> Result<()> {
    let lab = &mut lab;
    share_disks(lab, manual)?;
    let [_, first, second] = LUNS;
    lab.run_ok(
        Node::A,
        &format!("modprobe dm-mod; vgcreate data {first} {second}; lvcreate -y -n a -L 8M data"),
    )?;

    let group = format!("--fence script:true --disk {first} --disk {second}");
    let volume = "--fence script:true --disk /dev/disk/by-id/dm-name-data-a";
    let local = |text: &str| format!("echo '{text}' >/etc/lvm/lvmlocal.conf");
    let [activates, stays_off] = ["hazard autoactivation", "has autoactivation disabled"];

    for (change, expected) in [
        ("true".to_owned(), activates),
        (local(r#"activation { volume_list = ["system"] }"#), stays_off),
        (
            local(r#"activation { volume_list = ["@blue"] }"#) + "; vgchange --addtag blue data",
            activates,
        ),
        (
            local("activation { auto_activation_volume_list = [] }"),
            stays_off,
        ),
        (
            local(r#"activation { auto_activation_volume_list = ["data/a"] }"#),
            activates,
        ),
        (local("tags { red {} }"), stays_off),
        (
            local("activation {}") + "; lvchange --setautoactivation n data/a",
            stays_off,
        ),
        (
            "lvchange --setautoactivation y data/a; vgchange --setautoactivation n data".to_owned(),
            stays_off,
        ),
    ] {
        lab.run_ok(Node::A, &format!("{change}; udevadm settle"))?;
        for options in [&group, volume] {
            expect(lab, options, &[expected, "!unlisted-device"])?;
        }
    }
    expect(
        lab,
        &format!("--fence script:true --disk {first}"),
        &["hazard unlisted-device"],
    )
}

pub(super) fn systemd(mut lab: Lab, manual: &Manual) -> Result<()> {
    let lab = &mut lab;
    share_disks(lab, manual)?;
    let unit = |name: &str| format!("/etc/systemd/system/{name}.service");
    let service = "[Service]\nExecStart=sleep 1000";
    lab.append(Node::A, &unit("app"), service)?;

    let options = "--fence script:true --disk none --unit app";
    expect(lab, options, &["app is disabled"])?;
    for key in ["BindsTo", "OnFailure", "OnSuccess"] {
        lab.append(
            Node::A,
            &unit("other"),
            &format!("[Unit]\n{key}=app.service\n{service}\n[Install]\nWantedBy=multi-user.target"),
        )?;
        lab.run_ok(Node::A, "systemctl enable other")?;
        expect(lab, options, &["other.service can start it"])?;
        lab.run_ok(Node::A, &format!("systemctl disable other; rm {}", unit("other")))?;
    }

    // Not every guest kernel can sleep.
    lab.run_ok(Node::A, "test -s /sys/power/state || { mkdir /power; echo mem >/power/state; mount --bind /power /sys/power; }; systemctl unmask sleep.target")?;
    let modes = "suspend.target hibernate.target hybrid-sleep.target suspend-then-hibernate.target";
    for (change, expected) in [
        ("true".to_owned(), "hazard suspend"),
        (format!("systemctl mask {modes}"), "!suspend"),
        (
            format!(
                "systemctl unmask {modes}; printf '[Sleep]\\nAllowSuspend=no\\n' >/etc/systemd/sleep.conf"
            ),
            "hazard suspend",
        ),
        (
            "echo AllowHibernation=no >>/etc/systemd/sleep.conf".to_owned(),
            "!suspend",
        ),
    ] {
        lab.run_ok(Node::A, &change)?;
        expect(lab, "--fence script:true", &[expected])?;
    }

    let lease = "--fence lease --watchdog /dev/watchdog0";
    expect(lab, lease, &["hazard shared-watchdog"])?;
    lab.run_ok(
        Node::A,
        "echo RebootWatchdogSec=off >>/etc/systemd/system.conf; systemctl daemon-reexec",
    )?;
    expect(lab, lease, &["!shared-watchdog"])
}

//! Sets the guests up as the manual says.
//!
//! The reservation fence is `scsi:volatile`, and no hazard is accepted. Besides addresses, seats and device
//! paths, three values differ from the manual: the store has 64 MiB, `silence` is 5 s, and `io-timeout` is
//! always 10 s.

use ostrakon_harness::failure::Result;

use super::Lab;
use super::clients::Endpoint;
use super::cluster::{Cluster, FAILOVER_LIMIT};
use super::manual::{Manual, Tutorial, replace};
use crate::lab::{Node, within};

/// tgt derives these names from the numbers of the target and the LUN.
pub(super) const LUNS: [&str; 3] = [
    "/dev/disk/by-id/scsi-360000000000000000e00000000010001",
    "/dev/disk/by-id/scsi-360000000000000000e00000000010002",
    "/dev/disk/by-id/scsi-360000000000000000e00000000010003",
];

/// A guest can stall for longer than the default allows.
const SILENCE: &str = "silence = \"5s\"";
/// The manual's example for iSCSI.
const IO_TIMEOUT: &str = "io-timeout = \"10s\"";

/// Two replicas, with the witness on NFS.
pub(super) fn nfs_witness(mut lab: Lab, manual: &Manual) -> Result<Cluster> {
    share_by_nfs(&mut lab, manual)?;
    start_store(lab, &manual.replicated, manual.replicated.device)
}

/// Two replicas, with the witness on an iSCSI LUN.
pub(super) fn iscsi_witness(mut lab: Lab, manual: &Manual) -> Result<Cluster> {
    share_by_iscsi(&mut lab, manual, &["64M"])?;
    start_store(lab, &manual.replicated, LUNS[0])
}

/// The store on an iSCSI LUN.
pub(super) fn shared_disk(mut lab: Lab, manual: &Manual) -> Result<Cluster> {
    share_by_iscsi(&mut lab, manual, &["64M"])?;
    start_store(lab, &manual.shared_disk, LUNS[0])
}

/// A program with XFS and a floating IP, fenced by persistent reservations.
pub(super) fn service(mut lab: Lab, manual: &Manual) -> Result<Cluster> {
    for host in Node::HOSTS {
        lab.append(host, "/etc/udev/rules.d/90-tgt.rules", &manual.service.udev_rule)?;
    }
    share_by_iscsi(&mut lab, manual, &["8M", "320M"])?;
    let service = &manual.service;
    let [votes, data, _] = LUNS;
    let with_luns = |text: &str| {
        text.replace("/dev/disk/by-id/VOTES", votes)
            .replace("/dev/disk/by-id/DATA", data)
    };
    for host in Node::HOSTS {
        lab.run_ok(host, "useradd app; mkdir /srv/app")?;
        lab.run_ok(host, &service.prepare)?;
        lab.append(
            host,
            "/etc/ostrakon/app.toml",
            &format!("{SILENCE}\n{}", with_luns(&service.configuration)),
        )?;
        lab.append(
            host,
            "/etc/ostrakon/app.host.toml",
            &with_address(&service.host_configuration, host)?,
        )?;
    }
    lab.run_ok(Node::A, &with_luns(&service.format))?;
    lab.run_ok(
        Node::A,
        &format!("mkfs.xfs -q {data}; mount {data} /srv/app; chown app /srv/app; umount /srv/app"),
    )?;
    for host in Node::HOSTS {
        lab.run_ok(host, &service.start)?;
    }
    Cluster::attach(lab, "app", &[Endpoint::App])
}

pub(super) fn share_by_nfs(lab: &mut Lab, manual: &Manual) -> Result<()> {
    lab.append(Node::Nas, "/etc/exports", &manual.exports)?;
    lab.run_ok(
        Node::Nas,
        &format!("{}; systemctl enable --now nfs-server", manual.create_share),
    )?;
    for host in Node::HOSTS {
        lab.append(host, "/etc/fstab", &manual.fstab)?;
        lab.run_ok(host, "systemctl daemon-reload; systemctl start /mnt/nas")?;
    }
    Ok(())
}

pub(super) fn share_by_iscsi(lab: &mut Lab, manual: &Manual, sizes: &[&str]) -> Result<()> {
    let mut target = format!(
        "<target iqn.2026-01.ostrakon:disks>\nwrite-cache off\n{}\n",
        manual.target
    );
    for (number, size) in sizes.iter().enumerate() {
        lab.run_ok(Node::Nas, &format!("truncate --size {size} /srv/lun{number}"))?;
        target += &format!("backing-store /srv/lun{number}\n");
    }
    lab.append(Node::Nas, "/etc/tgt/conf.d/disks.conf", &(target + "</target>"))?;
    lab.run_ok(Node::Nas, "systemctl enable --now tgt")?;
    for host in Node::HOSTS {
        lab.run_ok(host, &manual.initiator)?;
        lab.run_ok(
            host,
            &format!(
                "iscsiadm -m discovery -t sendtargets -p {} --login",
                Node::Nas.ip()
            ),
        )?;
        for lun in &LUNS[..sizes.len()] {
            within(FAILOVER_LIMIT, "the LUN", || {
                lab.run_ok(host, &format!("test -b {lun}"))
            })?;
        }
    }
    Ok(())
}

pub(super) fn start_store(mut lab: Lab, tutorial: &Tutorial, device: &str) -> Result<Cluster> {
    lab.run_ok(Node::A, &create_script(tutorial, device))?;
    for host in Node::HOSTS {
        lab.run_ok(host, &start_script(tutorial, device, host)?)?;
    }
    Cluster::attach(lab, "etcd", &Node::HOSTS.map(Endpoint::Gateway))
}

pub(super) fn create_script(tutorial: &Tutorial, device: &str) -> String {
    tutorial
        .create
        .replace(tutorial.device, device)
        .replace("--size 2G", "--size 64M")
}

pub(super) fn start_script(tutorial: &Tutorial, device: &str, host: Node) -> Result<String> {
    let script = with_address(&tutorial.start, host)?.replace(tutorial.device, device);
    let script = replace(&script, "seat = 1", &format!("seat = {}", host as u8))?;
    let script = replace(
        &script,
        "\ndevice =",
        &format!("\n{SILENCE}\n{IO_TIMEOUT}\ndevice ="),
    )?;
    // The first election takes longer with these timeouts.
    Ok(format!("export ETCDCTL_COMMAND_TIMEOUT=60s\n{script}"))
}

fn with_address(text: &str, host: Node) -> Result<String> {
    replace(text, "10.0.0.1:", &format!("{}:", host.ip()))
}

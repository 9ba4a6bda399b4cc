//! Two replicas with a witness file on NFS. Each guest uses its own kernel's NFS client.

use ostrakon_harness::failure::Result;
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;

use super::Lab;
use super::target::NFS_SERVER;
use crate::lab::Guest;

const WITNESS: &str = "/nas/witness";
const IN_SYNC: &str = "both replicas are in sync";

/// Each guest has one of the iSCSI disks for itself. Emulated guests need longer times.
fn start(guest: &mut Guest, seat: usize) -> Result<()> {
    let copy = ["/dev/sda", "/dev/sdb"][seat - 1];
    guest.start(&format!(
        "mount {WITNESS} --copy {copy} --seat {seat} --silence-ms 3000"
    ))
}

fn mount_nas(guest: &mut Guest, port: u16) -> Result<()> {
    guest.run_ok("modprobe nfsv4; mkdir /nas")?;
    let options = format!("vers=4.1,addr=10.0.2.2,port={port}");
    guest.run_ok(&format!(
        "until mount -t nfs -o {options} 10.0.2.2:/nas /nas; do sleep 1; done"
    ))
}

fn has_town(guest: &mut Guest, town: &str) -> Result<()> {
    guest.run_ok(&format!("[ \"$(ostrakon kv get {WITNESS} town)\" = {town} ]"))
}

/// The warning of a slow witness may come and go meanwhile.
fn await_successor(guest: &mut Guest) -> Result<()> {
    guest.run_ok(&format!(
        "until ostrakon status {WITNESS} | grep -q 'replicas in sync; .* could take over'; do sleep 1; done"
    ))
}

pub(super) fn on_nfs(lab: &mut Lab) -> Result<()> {
    if !is_installed(NFS_SERVER) {
        skipped::note(
            "a witness on NFS",
            "the packages nfs-ganesha and nfs-ganesha-vfs are not installed",
        );
        return Ok(());
    }
    let port = lab.storage.serve_nfs()?;
    let [first, second] = &mut lab.guests;
    mount_nas(first, port)?;
    mount_nas(second, port)?;
    first.run_ok(&format!(
        "ostrakon mirror create {WITNESS} --copy /dev/sda --force"
    ))?;
    start(first, 1)?;
    first.wait("store_ready")?;
    start(second, 2)?;
    second.wait(IN_SYNC)?;
    first.run_ok(&format!("ostrakon kv put {WITNESS} town Athens"))?;
    await_successor(second)?;

    first.send_command("stop")?;
    has_town(second, "Athens")?;
    second.run_ok(&format!("ostrakon kv put {WITNESS} town Delphi"))?;
    first.send_command("cont")?;
    has_town(first, "Delphi")?;
    await_successor(first)?;
    println!("  the leader was frozen; the other host claimed the NFS witness, and the first one rejoined");

    lab.storage.freeze_nfs(true)?;
    let [first, second] = &mut lab.guests;
    second.wait("the witness /nas/witness")?;
    first.run_ok(&format!("ostrakon kv put {WITNESS} town Sparta"))?;
    first.run_ok(&format!("ostrakon move {WITNESS}"))?;
    has_town(second, "Sparta")?;
    lab.storage.freeze_nfs(false)?;
    let [first, second] = &mut lab.guests;
    await_successor(second)?;
    println!("  the NFS server hung; the store served, and changed its leader");

    second.run_ok(&format!(
        "rm {WITNESS} && ostrakon mirror witness {WITNESS} --copy /dev/sdb"
    ))?;
    first.wait("a resync creates the second replica")?;
    await_successor(second)?;
    first.send_command("quit")?;
    has_town(second, "Sparta")?;
    println!("  the witness was recreated; the leader lost power, and the other host claimed the witness");
    Ok(())
}

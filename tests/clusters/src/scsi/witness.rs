//! Two replicas with a witness file on NFS. Each guest uses its own kernel's NFS client.

use ostrakon_harness::failure::Result;
use ostrakon_harness::skipped;

use super::guest::Guest;
use super::image::find;
use super::lab::Lab;
use super::target::NFS_SERVER;

const WITNESS: &str = "/nas/witness";
const TWO_COPIES: &str = "both replicas are in sync";

/// Each guest has one of the iSCSI disks for itself. Emulated guests need longer times.
fn start(guest: &mut Guest, seat: usize) -> Result<()> {
    let copy = ["/dev/sda", "/dev/sdb"][seat - 1];
    guest.start(&format!(
        "mount {WITNESS} --copy {copy} --seat {seat} --silence-ms 3000"
    ))
}

fn mount_nas(guest: &mut Guest, port: u16) -> Result<()> {
    guest.must("for module in /optional/nfsv4/*; do insmod $module; done; mkdir /nas")?;
    let options = format!("vers=4.1,addr=10.0.2.2,port={port}");
    guest.must(&format!(
        "until mount -t nfs -o {options} 10.0.2.2:/nas /nas; do sleep 1; done"
    ))
}

fn has_town(guest: &mut Guest, town: &str) -> Result<()> {
    guest.must(&format!("[ \"$(ostrakon kv get {WITNESS} town)\" = {town} ]"))
}

/// The warning of a slow witness may come and go meanwhile.
fn await_successor(guest: &mut Guest) -> Result<()> {
    guest.must(&format!(
        "until ostrakon status {WITNESS} | grep -q 'replicas in sync; .* could take over'; do sleep 1; done"
    ))
}

pub(super) fn on_nfs(lab: &mut Lab) -> Result<()> {
    if find(NFS_SERVER).is_none() {
        skipped::note(
            "a witness on NFS",
            "the packages nfs-ganesha and nfs-ganesha-vfs are not there",
        );
        return Ok(());
    }
    let port = lab.serve_nfs()?;
    let [first, second] = &mut lab.guests;
    mount_nas(first, port).and_then(|()| mount_nas(second, port))?;
    first.must(&format!(
        "ostrakon mirror create {WITNESS} --copy /dev/sda --force"
    ))?;
    start(first, 1)?;
    first.wait("store_ready")?;
    start(second, 2)?;
    second.wait(TWO_COPIES)?;
    first.must(&format!("ostrakon kv put {WITNESS} town Athens"))?;
    await_successor(second)?;

    first.order("stop")?;
    has_town(second, "Athens")?;
    second.must(&format!("ostrakon kv put {WITNESS} town Delphi"))?;
    first.order("cont")?;
    has_town(first, "Delphi")?;
    await_successor(first)?;
    println!("  the leader was frozen; the other host claimed on NFS, and the first one came back");

    lab.target().freeze_nfs(true)?;
    let [first, second] = &mut lab.guests;
    second.wait("the witness /nas/witness")?;
    first.must(&format!("ostrakon kv put {WITNESS} town Sparta"))?;
    first.must(&format!("ostrakon move {WITNESS}"))?;
    has_town(second, "Sparta")?;
    lab.target().freeze_nfs(false)?;
    let [first, second] = &mut lab.guests;
    await_successor(second)?;
    println!("  the NFS server hung; the store served, and changed its leader");

    second.must(&format!(
        "rm {WITNESS} && ostrakon mirror witness {WITNESS} --copy /dev/sdb"
    ))?;
    first.wait("a sweep makes the second copy")?;
    await_successor(second)?;
    first.order("quit")?;
    has_town(second, "Sparta")?;
    println!("  the witness was made anew; the leader lost its power, and the other host claimed there");
    Ok(())
}

//! Shows what `fsync` reports after a disk has refused a commit of the journal. ostrakon does not
//! run here. The table `docs/filesystems.md#false-success-of-fsync` has these results.

use std::process::Command;

use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::processes::output;

use super::Lab;

/// Each filesystem, and the options of its `mkfs`. XFS supports no disk as small as this one.
const FILESYSTEMS: [(&str, &str); 2] = [("ext4", "-F -b4096"), ("xfs", "-f --unsupported")];

const PERSIST: &str = "sg_persist -n --out /dev/sdb";

/// Calls `fsync` on the descriptor that follows.
const FSYNC: &str = "dd count=0 conv=fsync status=none 1>&";

pub(super) fn play(lab: &mut Lab) -> Result<()> {
    // A flush would be refused, and would make `fsync` fail.
    lab.storage.set_write_cache(false)?;
    lab.guests[0].run_ok("echo 1 >/sys/block/sdb/device/rescan && mkdir /data")?;
    lab.guests[1].run_ok(&format!(
        "sg_persist -n -k /dev/sdb; {PERSIST} --register --param-sark=1"
    ))?;
    for (kind, options) in FILESYSTEMS {
        let mut mkfs = Command::new(format!("mkfs.{kind}"));
        output(mkfs.args(options.split(' ')).arg(lab.storage.disk("data")))?;
        let [file, directory] = fsync_lost_changes(lab, kind)?;
        println!("  {kind}: fsync reported the loss for a file: {file}; for a directory: {directory}");
        ensure(file || kind != "xfs", || {
            "XFS acknowledged a lost change of a file, but docs/filesystems.md recommends XFS".to_owned()
        })?;
    }
    Ok(())
}

/// Changes a file and a directory on a fenced host. Returns whether `fsync` fails for each.
fn fsync_lost_changes(lab: &mut Lab, kind: &str) -> Result<[bool; 2]> {
    let [barred, holder] = &mut lab.guests;
    let mount = format!("mount -t {kind} /dev/sdb /data");
    barred.run_ok(&format!("modprobe {kind}; {mount}"))?;
    barred.run_ok("exec 6>/data/other 7>/data/file 8</data")?;
    barred.run_ok(&format!("{FSYNC}6 && {FSYNC}7 && {FSYNC}8"))?;

    holder.run_ok(&format!("{PERSIST} --reserve --param-rk=1 --prout-type=5"))?;
    barred.run_ok("truncate -s 1 /data/file /data/other /data/new")?;
    barred.run_ok(&format!("! {FSYNC}6"))?;
    let directory = barred.run(&format!("{FSYNC}8"))?;
    let file = barred.run(&format!("{FSYNC}7"))?;
    barred.run_ok("exec 6>&- 7>&- 8<&-; umount /data")?;

    holder.run_ok(&format!("{PERSIST} --release --param-rk=1 --prout-type=5"))?;
    barred.run_ok(&format!(
        "{mount} && [ ! -s /data/file -a ! -e /data/new ] && umount /data"
    ))?;
    Ok([file != 0, directory != 0])
}

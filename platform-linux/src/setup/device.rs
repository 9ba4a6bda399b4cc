//! Claims the device of a mount, and checks the device of a voter, when it starts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Instant;

use ostrakon_core::platform::time::Duration;

use crate::cli::Exit;
use crate::cli::mount_args::Plan;
use crate::disk::{Access, DeviceFile, Disk, Stack};
use crate::host::Notice;
use crate::program::{Disks, namespace};

/// How long a mount tries to claim its device. An earlier mount of this host may be about to end.
const CLAIM_TIME: std::time::Duration = std::time::Duration::from_secs(1);

/// How often it tries.
const CLAIM_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

/// Claims a block device while the result is kept, so that other tools refuse to overwrite it. Only
/// one of several mounts on a host has the claim, and `is_shared` says whether there are others.
///
/// # Errors
/// A warning if something else uses the device.
pub(crate) fn claim(path: &Path, is_shared: impl Fn() -> bool) -> Result<Option<DeviceFile>, Notice> {
    let begun = Instant::now();
    loop {
        match DeviceFile::open(path, Access::Exclusive) {
            Ok(claim) => return Ok(Some(claim)),
            Err(_) if is_shared() => return Ok(None),
            Err(_) if begun.elapsed() < CLAIM_TIME => std::thread::sleep(CLAIM_INTERVAL),
            Err(_) => {
                return Err(Notice::DeviceInUse(format!(
                    "something else on this host uses {} too, such as a file system, a volume manager or multipath. Make \
                     sure that it does not write there",
                    path.display()
                )));
            }
        }
    }
}

/// Refuses a voter that needs the kernel's facts about block devices, if they are hidden. Every check
/// of a disk would then find nothing. `data` are the disks of a program or hook.
pub(crate) fn check_sysfs(volume: &Path, data: Option<&Disks>) -> Result<(), Exit> {
    let has_any = |folder| fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some());
    // This file begins with a heading and an empty line.
    let has_disks = || !fs::read_to_string("/proc/partitions").is_ok_and(|list| list.lines().count() <= 2);
    let is_needed = match data {
        _ if namespace::block_device(volume).is_some() => true,
        Some(Disks::Named(named)) => !named.is_empty(),
        Some(Disks::All) => has_disks(),
        None => false,
    };
    if is_needed && !has_any("/sys/dev/block") {
        return Err(Exit::Refused.because(
            "/sys/dev/block is missing or empty; expected the kernel's list of block devices. Without it, nobody \
             can tell whether a write is under way. Mount /sys, or give Podman --security-opt \
             unmask=/sys/dev/block. On an image file, a service without disks can have --disk none",
        ));
    }
    Ok(())
}

/// Refuses a device on which this voter could not lead, or could not be succeeded safely. Otherwise
/// returns warnings for its operator, also about the `data` disks.
pub(crate) fn check(path: &Path, stack: &Stack, data: &Disks, plan: &Plan) -> Result<Vec<Notice>, Exit> {
    let Some(voter) = plan.config.voter else {
        return Ok(Vec::new());
    };
    let path = path.display();
    if stack.read_only {
        return Err(Exit::Refused.because(format_args!(
            "{path} is read-only on this host, but a voter must write to it. Run `blockdev --setrw {path}`, or leave \
             out --server-addr for a plain client"
        )));
    }
    if let Some(layer) = &stack.private_layer {
        return Err(Exit::Refused.because(format_args!(
            "{path} uses {layer}, which belongs to a RAID, cache, thin pool or loop device of this host. Hosts could \
             then see different data, and two could lead. Use the shared disk itself"
        )));
    }
    let limit = plan.config.write_time_max;
    let slow = stack.slower_than(limit);
    // A write that hangs outlives the lease. A reset of its host ends it. An agent does not count,
    // because the next leader relies on the lease when the agent fails.
    let time_alone = voter.lease.is_some() && voter.linger == Duration::ZERO;
    if let Some(disk) = slow.filter(|_| time_alone) {
        return Err(Exit::Failed.because(refusal(stack, disk, limit)));
    }
    let slow = slow.map(|disk| Notice::SlowDisk {
        disk: disk.clone(),
        limit,
    });
    let volatile = data.resolve().into_iter().filter_map(Stack::volatile_below);
    let volatile = BTreeSet::from_iter(volatile.chain(stack.volatile()));
    let volatile = volatile.into_iter().map(Notice::VolatileCache);
    Ok(slow.into_iter().chain(volatile).collect())
}

fn refusal(stack: &Stack, disk: &Disk, limit: Duration) -> String {
    let (settings, needed) = stack.advice(limit);
    let mut text = format!(
        "--fence lease cannot hold on {}: {}, but other hosts wait for only --io-timeout-ms ({}). ",
        disk.name,
        disk.patience(),
        limit.as_millis_ceil()
    );
    if stack.disks.iter().any(|disk| disk.needs_long_waits) {
        return text
            + "Do not shorten the time-outs of iSCSI with multipath: see docs/storage.md#lost-paths. \
               Give --watchdog too, or use a fence agent without a lease";
    }
    text += "Either set:\n";
    for setting in settings {
        text += &format!("  {setting}\n");
    }
    if needed > limit {
        text += &format!("  --io-timeout-ms {} on all hosts\n", needed.as_millis_ceil());
    }
    if let Some(time) = disk.write_time() {
        text += &format!("or --io-timeout-ms {} on all hosts, ", time.as_millis_ceil());
    }
    text + "or give --watchdog too, or use a fence agent without a lease"
}

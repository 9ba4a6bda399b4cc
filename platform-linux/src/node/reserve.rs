//! Registers a voter at its disks for `--fence scsi`, and removes the registration.

use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_core::format::ids::{Rid, VolumeId};
use ostrakon_core::platform::event::Unmounted;

use super::Node;
use crate::complain::complain;
use crate::disk::Access;
use crate::fence::{Covered, Means, Reservation};
use crate::host::Order;
use crate::offline::Volume;
use crate::remains::notes;
use crate::runtime::RuntimeDir;
use crate::setup::{Cause, Failure};

/// Pause between two looks at what an earlier mount has left.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// A mount that waits to register repeats the reason after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Time for one try to register, without its waits.
const TRY_TIME: Duration = Duration::from_secs(30);

/// How often a try may wait W: once in any case, and once for each unit with a path that hangs.
const WAITS_OF_A_TRY: u32 = 4;

/// Another mount of this volume on this host.
pub(super) fn neighbour(volume: VolumeId, rid: Rid) -> Option<String> {
    let dirs = RuntimeDir::candidates();
    let look = || dirs.iter().find_map(|dir| dir.neighbour(volume, rid));
    look()?;
    // The io_uring of a killed mount holds its lock for some more milliseconds.
    std::thread::sleep(LOOK_INTERVAL);
    look()
}

/// Registers a voter, which must not write before that. It must have taken its lock, so that of two
/// mounts that start at once, at least one sees the other.
///
/// The first mount of a process is refused if something is left of an earlier mount. A later one
/// waits for that, and returns `None` at the order to leave.
pub(super) fn register(node: &Node, means: &Means, has_claim: bool) -> Result<Option<Reservation>, Failure> {
    let failed = |why: String| Cause::Host.because(format_args!("--fence scsi: {why}"));
    let notify = node.reporter.notify();
    let (mut told, mut told_at) = (String::new(), Instant::now());
    loop {
        // This extends both the start's time-out and `WatchdogSec=`.
        let allowed = TRY_TIME + means.write_time_max * WAITS_OF_A_TRY;
        notify.tell(&format!("EXTEND_TIMEOUT_USEC={}", allowed.as_micros()));
        let covered = Covered::find(&means.device, &means.disks).map_err(failed)?;
        covered.assign(&means.runtime, means.volume).map_err(failed)?;
        let Some(why) = obstacle(means, &covered, has_claim) else {
            let (victims, volatile) = (node.lasting.victims.clone(), node.setup.options.volatile_disks());
            let reservation = Reservation::take(covered, means, victims, volatile).map_err(failed)?;
            // The kernel may have scanned the disks again, which can let it erase blocks.
            Covered::find(&means.device, &means.disks).map_err(failed)?;
            return Ok(Some(reservation));
        };
        if !node.lasting.has_mounted {
            return Err(Cause::Unusable.because(format_args!("--fence scsi: {why}")));
        }
        if told != why || told_at.elapsed() >= REPEAT_INTERVAL {
            complain(format_args!("--fence scsi: waiting to register again: {why}"));
            notify.tell(&format!("STATUS=waiting to register again: {why}"));
            (told, told_at) = (why, Instant::now());
        }
        notify.tell("WATCHDOG=1");
        std::thread::sleep(LOOK_INTERVAL);
        if node.orders.standing() != Order::Stay {
            return Ok(None);
        }
    }
}

/// Why this host must not register now.
fn obstacle(means: &Means, covered: &Covered, has_claim: bool) -> Option<String> {
    if let Some(neighbour) = neighbour(means.volume, means.own.ballot.rid) {
        return Some(format!(
            "mount {neighbour} of this volume, its program or its last write still runs on this host; expected one \
             mount for each host. End that one first"
        ));
    }
    let proof = covered.prove_free(has_claim, notes::open_device(means.volume), means.write_time_max);
    proof.err().map(|left| left.before_registering())
}

/// Removes the mount's key when it leaves and others stay. The last mounts leave their keys, so
/// that the reservation goes on barring fenced hosts.
pub(super) fn unregister(device: &Path, reservation: &Reservation, how: Unmounted, barrier: u64) {
    let left = matches!(how, Unmounted::Farewell | Unmounted::NeverMounted);
    let others_stay = || {
        let volume = Volume::open(device, Access::Read);
        volume.is_ok_and(|volume| volume.state().unmount_barrier == barrier)
    };
    if left && others_stay() {
        reservation.leave();
    }
}

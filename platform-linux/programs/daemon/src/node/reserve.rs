//! Registers a voter's persistent reservation key for `--fence scsi` before a mount, and removes it
//! afterwards. A registration gives the whole host write access again, so it must wait until nothing from
//! an earlier, possibly fenced mount can still write.

use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_core::{Rid, Unmounted, VolumeId};
use ostrakon_fence::{Covered, FenceConfig, Reservation};
use ostrakon_host::Order;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::Volume;
use ostrakon_sys::leftovers::notes;
use ostrakon_sys::runtime::RuntimeDir;

use super::Node;
use crate::setup::{Cause, Failure};

/// The polling interval while waiting for an earlier mount's leftovers to disappear.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often the reason for the wait is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Time allowed for one registration attempt, excluding its waits for in-flight writes.
const ATTEMPT_TIME: Duration = Duration::from_secs(30);

/// How many I/O timeouts an attempt may wait: always one, plus one for each LUN with a hung path.
const IO_TIMEOUTS_PER_ATTEMPT: u32 = 4;

/// Another mount of this volume on this host.
pub(super) fn other_local_mount(volume: VolumeId, rid: Rid) -> Option<String> {
    let dirs = RuntimeDir::candidates();
    let find = || dirs.iter().find_map(|dir| dir.neighbour(volume, rid));
    find()?;
    // The io_uring of a killed mount holds its lock for some more milliseconds.
    std::thread::sleep(POLL_INTERVAL);
    find()
}

/// Registers a voter, which must not write before that. It must already hold its mount lock, so that of
/// two mounts that start concurrently, at least one sees the other.
///
/// If an earlier mount has left anything behind, the first mount of a process fails. A remount waits
/// instead, and returns `None` if shutdown is requested.
pub(super) fn register(
    node: &Node,
    config: &FenceConfig,
    has_claim: bool,
) -> Result<Option<Reservation>, Failure> {
    let failed = |why: String| Cause::Host.because(format_args!("--fence scsi: {why}"));
    let notify = node.reporter.notify();
    let mut logged = String::new();
    let mut logged_at = Instant::now();

    loop {
        // This extends both systemd's start timeout and `WatchdogSec=`.
        let allowed = ATTEMPT_TIME + config.write_time_max * IO_TIMEOUTS_PER_ATTEMPT;
        notify.send(&format!("EXTEND_TIMEOUT_USEC={}", allowed.as_micros()));

        let covered = Covered::find(&config.device, &config.disks).map_err(|why| failed(why.into()))?;
        covered.assign(&config.runtime, config.volume).map_err(failed)?;
        let Some(why) = obstacle(config, &covered, has_claim) else {
            let victims = node.carried.victims.clone();
            let volatile = node.setup.options.volatile_disks();
            let reservation = Reservation::take(covered, config, victims, volatile).map_err(failed)?;
            // Check again: a rescan by the kernel may have re-enabled erase commands, for which some
            // targets ignore reservations.
            Covered::find(&config.device, &config.disks).map_err(|why| failed(why.into()))?;
            return Ok(Some(reservation));
        };

        if !node.carried.has_mounted {
            return Err(Cause::Unusable.because(format_args!("--fence scsi: {why}")));
        }
        if logged != why || logged_at.elapsed() >= REPEAT_INTERVAL {
            log_error(format_args!("--fence scsi: waiting to register again: {why}"));
            notify.send(&format!("STATUS=waiting to register again: {why}"));
            logged = why;
            logged_at = Instant::now();
        }

        notify.send("WATCHDOG=1");
        std::thread::sleep(POLL_INTERVAL);
        if node.orders.standing() != Order::Stay {
            return Ok(None);
        }
    }
}

/// Why this host must not register now.
fn obstacle(config: &FenceConfig, covered: &Covered, has_claim: bool) -> Option<String> {
    if let Some(neighbour) = other_local_mount(config.volume, config.own.ballot.rid) {
        return Some(format!(
            "node {neighbour} of this volume, its program or its last write is still active on this host; \
             expected one node per host. Stop that node first"
        ));
    }

    let proof = covered.prove_free(
        has_claim,
        notes::open_device(config.volume),
        config.write_time_max,
    );
    proof.err().map(|left| left.before_registering().into())
}

/// Removes the mount's key if it left cleanly and other voters remain. The last voters keep their keys,
/// so that the reservation still excludes fenced hosts. `barrier` is the unmount barrier at mount time,
/// which advances when the last voters leave.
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

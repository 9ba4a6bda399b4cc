//! The ordered checks which prove that a former leader has left nothing active on this host.
//!
//! The order matters: first establish that nothing can issue new writes, then flush the caches, and last
//! wait for failed writes, which a disk may still apply for W (`--io-timeout-ms`).
//!
//! The *footprint* describes what the leader's service may have used, such as disks, mounts and addresses.
//! A *leftover* is a part of it that may still be active.
//!
//! | a stop is unclean because of | what is left |
//! |---|---|
//! | the program | It was killed, and may have left a container that can still write. Or `on-deposed` failed |
//! | mounts | A device that the service mounted is still in use. A configured disk is mounted, or open for writing |
//! | open devices | A device that the program opened is still open after 1 s: through AIO, swap or a loop device |
//! | layers | A RAID, cache, thin pool, snapshot or `pvmove` is active on a configured disk |
//! | writes | After 8 s, a disk or a network filesystem has dirty data, or does not respond |
//! | connections | A lost connection may still deliver a write |
//! | addresses | A permanent address was added while the program or `on-elected` ran. A program with `user` is exempt |

use std::time::Instant;

use super::probes::{Probes, ThisHost};
use super::{Footprint, Leftover, MountTracking, notes};

/// A point at which this host must be quiesced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Occasion {
    ProgramEnded,
    /// This node has stopped leading, and runs --on-deposed.
    Deposed,
    /// A leader was a process of this host, and has died.
    DeadNode,
    /// A node is about to register its reservation key, which lets this host write again.
    Registering,
}

/// Each comment states what holds if the check passes.
#[derive(Clone, Copy, Debug)]
enum Check {
    /// The addresses of the service were removed.
    ServiceAddresses,
    /// This host has no address that it lacked before the program.
    NewAddresses,
    /// The resource agent or systemd has confirmed the stop.
    Stopped,
    /// The supervisor has seen all mounts of the program.
    Watched,
    /// The devices that were mounted are free.
    Mounted,
    /// --on-deposed succeeds. The addresses and mounts of --on-elected are gone after it.
    Hook,
    /// The named disks have no user in the kernel, and no writer.
    Users,
    /// The same, anywhere on the logical units of the disks.
    UnitUsers,
    /// The caches of disks and network filesystems are flushed, and no write is in flight.
    Caches,
    /// Like `Caches`, for disks only.
    DiskCaches,
    /// Like `Caches`, for network filesystems only.
    ShareCaches,
    /// No device that the program has opened is still open.
    OpenDevice,
    /// No failed connection to a disk has data in its socket.
    Sockets,
    /// Like `Sockets`, and W has passed since the last disk error. `umount` succeeds even if its writes
    /// fail, and a signal may kill a program before it reports a failed write.
    DiskErrors,
    /// No path that was written to is down. It may return during the wait for errors, so this check
    /// follows that one.
    Paths,
    /// W has passed since the caches were written, if the program or a disk has failed.
    WaitAfterFailure,
    /// W passes.
    Wait,
}

/// The condition under which a check runs.
#[derive(Clone, Copy, Debug)]
enum When {
    Always,
    /// Skipped if --on-deposed follows, since that may still stop a user of the disk.
    NoHookFollows,
    /// The program could open block devices.
    ReachesDisks,
    ReachesNoDisk,
    /// Skipped with `fence-kill`, where all nodes share one machine.
    AloneOnHost,
    /// The node had a program or hooks.
    HadService,
}

/// The checks for each occasion, in order. `DeadNode` omits `Paths`, because a path that stays down would
/// keep this host from ever leading again.
const fn checks(occasion: Occasion) -> &'static [(Check, When)] {
    use {Check::*, When::*};
    match occasion {
        Occasion::ProgramEnded => &[
            (ServiceAddresses, Always),
            (Stopped, Always),
            (Mounted, Always),
            (Users, NoHookFollows),
            (Watched, Always),
            (NewAddresses, Always),
            (Caches, ReachesDisks),
            (ShareCaches, ReachesNoDisk),
            (OpenDevice, Always),
            (DiskErrors, Always),
            (Paths, Always),
            (WaitAfterFailure, Always),
        ],
        Occasion::Deposed => &[
            (Hook, Always),
            (Users, Always),
            (Caches, Always),
            (DiskErrors, Always),
            (Paths, Always),
        ],
        Occasion::DeadNode => &[
            (Mounted, AloneOnHost),
            (Stopped, AloneOnHost),
            (Hook, AloneOnHost),
            (NewAddresses, AloneOnHost),
            (Users, HadService),
            (Caches, HadService),
            (Sockets, HadService),
            (Wait, Always),
        ],
        Occasion::Registering => &[
            (OpenDevice, Always),
            (UnitUsers, Always),
            (DiskCaches, Always),
            (Sockets, Always),
            (Wait, Always),
            // Again, because a new user may have appeared during the wait.
            (UnitUsers, Always),
        ],
    }
}

/// Proves that nothing of the footprint can write any more. It may wait for W, and for disks.
///
/// # Errors
/// The first leftover. If the footprint has a lock, it is also recorded for the next node on this host.
pub fn prove(footprint: &Footprint<'_>, occasion: Occasion) -> Result<(), Leftover> {
    prove_with(footprint, occasion, &ThisHost)
}

/// The part of the `Registering` checks that neither writes nor waits for W. On its own it proves nothing.
pub fn user_of_units(footprint: &Footprint<'_>) -> Option<Leftover> {
    Check::UnitUsers.run(footprint, &ThisHost, Instant::now())
}

pub(super) fn prove_with(
    footprint: &Footprint<'_>,
    occasion: Occasion,
    host: &dyn Probes,
) -> Result<(), Leftover> {
    // The end of the latest cache flush. `WaitAfterFailure` counts W from then.
    let mut written_at = Instant::now();
    for &(check, _) in checks(occasion).iter().filter(|(_, when)| when.holds(footprint)) {
        if let Some(left) = check.run(footprint, host, written_at) {
            if let Some(lock) = footprint.lock {
                notes::record_leftover(lock, &left);
            }
            return Err(left);
        }

        match (check, footprint.lock) {
            (Check::NewAddresses, Some(lock)) => notes::addresses_are_gone(lock),
            (Check::Caches | Check::ShareCaches, _) => written_at = Instant::now(),
            _ => {}
        }
    }
    Ok(())
}

impl When {
    const fn holds(self, footprint: &Footprint<'_>) -> bool {
        match self {
            Self::Always => true,
            Self::NoHookFollows => !footprint.hook_follows,
            Self::ReachesDisks => footprint.reaches_disks,
            Self::ReachesNoDisk => !footprint.reaches_disks,
            Self::AloneOnHost => footprint.is_alone_on_host,
            Self::HadService => footprint.had_service,
        }
    }
}

impl Check {
    fn run(self, footprint: &Footprint<'_>, host: &dyn Probes, written_at: Instant) -> Option<Leftover> {
        let &Footprint {
            disks,
            volume,
            write_time_max,
            errors,
            ..
        } = footprint;

        match self {
            Self::ServiceAddresses => footprint.stuck_address.clone().map(Leftover::StuckAddress),
            Self::NewAddresses => match host.new_address(footprint.addresses.as_ref()?) {
                Ok(address) => address.map(Leftover::NewAddress),
                Err(error) => Some(Leftover::UnknownAddresses(error.to_string())),
            },
            Self::Stopped => footprint.not_stopped.clone().map(Leftover::NotStopped),
            Self::Watched => match footprint.mount_tracking {
                MountTracking::Complete => None,
                MountTracking::Late => Some(Leftover::UnseenMounts),
                MountTracking::Killed => Some(Leftover::Unwatched),
            },
            Self::Mounted => host.held(&footprint.mounted).map(Leftover::Mounted),
            Self::Hook => footprint.hook.as_ref()?.run(host),
            Self::Users => host.busy(disks, volume).map(Leftover::DiskUser),
            Self::UnitUsers => {
                let units = footprint.units?;
                let looped = units.loop_device();
                host.held(&units.uppermost())
                    .or_else(|| Some(format!("{} uses one of the disks", looped?)))
                    .or_else(|| host.writer(disks, volume))
                    .map(Leftover::DiskUser)
            }
            Self::Caches => host
                .write_out(&footprint.written(), &footprint.read_only_shares)
                .map(Leftover::Write),
            Self::DiskCaches => host.write_out_disks(&footprint.written()).map(Leftover::Write),
            Self::ShareCaches => host
                .write_out_shares(&footprint.read_only_shares)
                .map(Leftover::Write),
            Self::OpenDevice => footprint.open_device.clone().map(Leftover::OpenDevice),
            Self::Sockets => host.unsent().map(Leftover::Write),
            Self::DiskErrors => host.wait_out(errors?, write_time_max).map(Leftover::Write),
            Self::Paths => errors
                .and_then(|_| host.lost_connection(&footprint.written()))
                .map(Leftover::Write),
            Self::WaitAfterFailure => {
                if footprint.has_failed || host.has_failed(disks) {
                    host.wait(write_time_max.saturating_sub(written_at.elapsed()));
                }
                None
            }
            Self::Wait => {
                host.wait(write_time_max);
                None
            }
        }
    }
}

//! Everything that a leader's program and hooks have touched on this host: disks, mounts and addresses.
//! Callers fill in a `Footprint`, and `prove` verifies that none of it is still active.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{AddressesBefore, DiskErrors, Disks, DueHook};
use crate::devices::{self, Device};
use crate::runtime::MountLock;

/// The input of the check for leftovers.
pub struct Footprint<'a> {
    /// The device of the volume.
    pub volume: &'a Path,
    /// The disks that the operator has named.
    pub disks: &'a Disks,
    /// W: how long a disk may still apply a write that has failed.
    pub write_time_max: Duration,
    /// The devices that the program or a hook has mounted.
    pub mounted: BTreeSet<Device>,
    /// Further disks that were written to. If one of these paths vanishes, all disks are checked.
    pub more_disks: Vec<PathBuf>,
    /// The network filesystems that the program could not write to, and that need no flush.
    pub read_only_shares: BTreeSet<PathBuf>,
    pub units: Option<&'a dyn Units>,
    /// With `None`, the checks for disk errors and lost paths are skipped.
    pub errors: Option<&'a DiskErrors>,
    pub open_device: Option<OpenDevice>,
    /// `None` if the program could not add an address.
    pub addresses: Option<AddressesBefore>,
    /// Describes an address of the service that cannot be removed.
    pub stuck_address: Option<String>,
    /// Why the program may still run outside its namespaces.
    pub not_stopped: Option<String>,
    pub mount_tracking: MountTracking,
    /// The --on-deposed command, if `prove` is to run it.
    pub hook: Option<DueHook<'a>>,
    /// Whether --on-deposed runs after `prove`.
    pub hook_follows: bool,
    /// Whether the program has ended with an error.
    pub has_failed: bool,
    /// Whether the program could open block devices.
    pub reaches_disks: bool,
    /// Whether the node had a program or hooks.
    pub had_service: bool,
    /// Whether the other voters have their own machines.
    pub is_alone_on_host: bool,
    /// This node's lock, if the result is to be recorded for the next node on this host.
    pub lock: Option<&'a MountLock>,
}

/// Whether the supervisor process saw all of the program's mounts, may have missed some, or was killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountTracking {
    Complete,
    Late,
    Killed,
}

/// How it is known that a device of a program has stayed open.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OpenDevice {
    /// The supervisor has just seen it.
    Seen,
    /// An earlier node has left this marker file.
    Noted(PathBuf),
}

/// The logical units that a persistent reservation covers. Each call inspects them again.
pub trait Units {
    /// The devices on the units that must be free.
    fn uppermost(&self) -> BTreeSet<Device>;
    /// The name of a loop device on one of the units.
    fn loop_device(&self) -> Option<String>;
}

impl<'a> Footprint<'a> {
    /// The base footprint: these disks, without mounts, addresses, a hook or an error monitor.
    pub const fn on(volume: &'a Path, disks: &'a Disks, write_time_max: Duration) -> Self {
        Self {
            volume,
            disks,
            write_time_max,
            mounted: BTreeSet::new(),
            more_disks: Vec::new(),
            read_only_shares: BTreeSet::new(),
            units: None,
            errors: None,
            open_device: None,
            addresses: None,
            stuck_address: None,
            not_stopped: None,
            mount_tracking: MountTracking::Complete,
            hook: None,
            hook_follows: false,
            has_failed: false,
            reaches_disks: true,
            had_service: true,
            is_alone_on_host: true,
            lock: None,
        }
    }

    /// All disks that may have a write of this leadership.
    pub(super) fn written(&self) -> Disks {
        let mounted = self.mounted.iter().copied().filter_map(devices::name);
        self.disks
            .and(mounted.chain(self.more_disks.clone()).collect::<BTreeSet<_>>())
    }
}

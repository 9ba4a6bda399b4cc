//! Saves what a node's service has touched (its `Footprint`) in *notes*: small files next to its lock
//! file. If the node is killed, the next one on this host reads them back to check for leftovers.

use std::collections::BTreeSet;

use ostrakon_core::{Rid, VolumeId};

use super::leftover::RemountAction;
use super::{AGENT_NOT_STOPPED, Addresses, AddressesBefore, Footprint, Leftover, OpenDevice, device_note};
use crate::devices::Device;
use crate::runtime::{MountLock, Note, RuntimeDir};

/// Records whether an OCF resource or a unit may be running outside the program's namespaces.
pub fn agent_runs(lock: &MountLock, runs: bool) {
    lock.set_note(Note::Agent, runs);
}

/// Records the devices that the program has mounted, or is about to mount.
pub fn mounted(lock: &MountLock, devices: &BTreeSet<Device>) {
    if !devices.is_empty() {
        lock.note(Note::Mounted, &device_note::text(devices));
    }
}

/// Records the host's IP addresses from before the program's start.
pub fn addresses_before(lock: &MountLock, before: &Addresses) {
    lock.note(Note::Addresses, &before.to_note());
}

pub(super) fn addresses_are_gone(lock: &MountLock) {
    lock.set_note(Note::Addresses, false);
}

pub(super) fn record_leftover(lock: &MountLock, left: &Leftover) {
    match left.remount_action() {
        RemountAction::RemoveLock => lock.remove(),
        RemountAction::NoteWrites => lock.set_note(Note::Writes, true),
        RemountAction::Nothing => {}
    }
}

/// A device that any program of this volume has left open since the boot.
pub fn open_device(volume: VolumeId) -> Option<OpenDevice> {
    let dirs = RuntimeDir::candidates();
    dirs.iter()
        .find_map(|dir| dir.open_device(volume))
        .map(OpenDevice::Noted)
}

impl Footprint<'_> {
    /// Adds what the dead node `rid` has recorded.
    pub fn with_notes_of(self, runtime: &RuntimeDir, volume: VolumeId, rid: Rid) -> Self {
        let has = |note| runtime.has_note(volume, rid, note);
        Self {
            mounted: device_note::parse(&runtime.mounted(volume, rid)),
            addresses: Some(AddressesBefore::Noted(runtime.note(volume, rid, Note::Addresses))),
            not_stopped: has(Note::Agent).then(|| AGENT_NOT_STOPPED.to_owned()),
            had_service: has(Note::HasService),
            ..self
        }
    }
}

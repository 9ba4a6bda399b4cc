//! Changes the `quorum_count` in the superblock of an idle volume.
//!
//! Other offline commands share this file's device lock, idle check and superblock update.

use std::fmt;
use std::path::Path;

use ostrakon_core::bounds::TORN_MAX;
use ostrakon_core::{Ballot, SuperBlock, SuperView};
use ostrakon_linux_shim::disk::{Access, DeviceFile, Hold, IoError};
use ostrakon_linux_shim::entropy;

use super::{OfflineError, Region, Table, Volume, exclusive};

/// Why an offline change has failed. `Volume` and `Changed` can occur after some of its writes.
#[derive(Debug)]
pub enum ChangeError {
    /// The volume cannot be read or written.
    Volume(OfflineError),
    /// A node has locked the device.
    Held,
    /// The superblock names a leader that was neither fenced nor stopped cleanly.
    ServerLive(Ballot),
    /// The election log has a leader that may still be alive.
    EntryLive(Ballot),
    /// Clients are mounted.
    Mounted(usize),
    /// Corrupt blocks could hide a running node.
    Damaged(String),
    /// The device was written to meanwhile.
    Changed,
}

/// A new leader supersedes a crashed one, with or without a fence.
const STOP_CLEANLY: &str = "Stop all nodes. After a crash, first start the voters and wait for a leader";

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(error) => write!(f, "{error}"),
            Self::Held => f.write_str(
                "an ostrakon node on this host is using the device: stop it first. With an image file on NFS, that \
                 node may run on any host",
            ),
            Self::ServerLive(ballot) => write!(
                f,
                "the superblock names leader {ballot}, which is running or did not stop cleanly. \
                 {STOP_CLEANLY}"
            ),
            Self::EntryLive(ballot) => write!(
                f,
                "the election log still lists leader {ballot}, which may still be alive. {STOP_CLEANLY}"
            ),
            Self::Mounted(count) => write!(
                f,
                "nodes still registered on the volume: {count}, expected none. Stop them first. If they \
                 have crashed, or were stopped one by one, start a quorum of voters, wait until the leader's log \
                 shows that it has evicted them, and stop all voters together"
            ),
            Self::Damaged(what) => write!(
                f,
                "{what}: start a quorum of voters, whose leader repairs the corruption"
            ),
            Self::Changed => f.write_str(
                "another host wrote to the volume during this command: keep all nodes \
                    stopped, and try again",
            ),
        }
    }
}

impl std::error::Error for ChangeError {}

impl From<OfflineError> for ChangeError {
    fn from(error: OfflineError) -> Self {
        Self::Volume(error)
    }
}

/// Writes a new `quorum_count` to both copies of the superblock, and returns the old one.
///
/// # Panics
/// If `count` is 0.
pub fn quorum_count(path: &Path, count: u16) -> Result<u16, ChangeError> {
    assert!(count > 0, "the quorum count must be at least 1");
    Ok(change(path, |state| state.quorum_count = count)?.quorum_count)
}

/// Changes both copies of the superblock, and returns the previous state.
///
/// While there is a leader, only it may write the superblock. No lock excludes a node that starts on
/// another host meanwhile, so the quorum region is compared before and after the change.
fn change(path: &Path, change: impl Fn(&mut SuperBlock)) -> Result<SuperBlock, ChangeError> {
    let mut volume = Volume::on(open_locked(path)?)?;
    let region = Region::read(&volume);
    exclusive::check_idle(&volume, &region, &Table::read(&volume))?;

    let before = *volume.state();
    let ours = write(&volume, change)?;
    volume.reread()?;
    if *volume.state() != ours || Region::read(&volume).blocks != region.blocks {
        return Err(ChangeError::Changed);
    }
    Ok(before)
}

/// Opens the device for writing, and locks out this host's nodes. Refuses a replica or a witness.
pub(super) fn open_locked(path: &Path) -> Result<DeviceFile, ChangeError> {
    super::witness::probe_if_known(path)?;
    let device = DeviceFile::open(path, Access::ReadWrite).map_err(OfflineError::Open)?;
    super::mirror::require_plain_volume(&device)?;
    match device.hold(Hold::Alone) {
        Ok(true) => {}
        Ok(false) => return Err(ChangeError::Held),
        Err(error) => return Err(io_error(&device, 0, error)),
    }

    let waited = device.await_previous_holder();
    waited.map_err(|error| io_error(&device, 0, error))?;
    Ok(device)
}

pub(super) fn io_error(device: &DeviceFile, block: u64, error: IoError) -> ChangeError {
    ChangeError::Volume(OfflineError::Io {
        path: device.path().to_owned(),
        block,
        error,
    })
}

/// Fails unless the device shows that nobody is mounted.
pub(super) fn check_idle(view: &SuperView, region: &Region, table: &Table) -> Result<(), ChangeError> {
    if let Some(ballot) = view.live_server() {
        return Err(ChangeError::ServerLive(ballot));
    }
    if let Some(&ballot) = region.live_entries(view.silent_up_to()).keys().next() {
        return Err(ChangeError::EntryLive(ballot));
    }

    let corrupt = region.damaged().count();
    // A *seal* is the proof that every later candidate will see a leader's ballot. It survives the loss
    // of `TORN_MAX` blocks (rule R4), so more corrupt blocks could hide a leader.
    if corrupt > TORN_MAX {
        let what = format!("{corrupt} blocks of the quorum region are corrupt, expected at most {TORN_MAX}");
        return Err(ChangeError::Damaged(what));
    }

    let mounted = table.records(view.state.unmount_barrier);
    let mounted = mounted.filter(|record| !record.evicted).count();
    if mounted > 0 {
        return Err(ChangeError::Mounted(mounted));
    }

    if let Some(lost) = table.lost().next() {
        let what = format!(
            "both copies of a client table block are corrupt (blocks {} and {})",
            lost.at[0], lost.at[1]
        );
        return Err(ChangeError::Damaged(what));
    }
    Ok(())
}

/// Applies `change` to both copies of the superblock, and returns the new state.
pub(super) fn write(
    volume: &Volume,
    change: impl FnOnce(&mut SuperBlock),
) -> Result<SuperBlock, ChangeError> {
    let mut state = *volume.state();
    // Randomize the sequence number. If another host's concurrent change used the same one, readers would
    // trust neither copy.
    state.seq += 1 + u64::from(u32::from_ne_bytes(entropy::bytes()) >> 8);
    state.alone = false;
    change(&mut state);

    let blocks = exclusive::superblock_update(volume, &state);
    exclusive::write_all(volume, blocks, &mut exclusive::write_durably)?;
    Ok(state)
}

//! The offline commands as functions, for the project's simulator. This interface may change in any release.
//!
//! A replicated volume has a *replica* on each of two hosts, and a *witness* device that breaks ties. The
//! caller guarantees that no voter runs, so these functions open no socket to check that. They may create
//! a lock file in the runtime directory, and a promotion without a loss removes the replica's undo file.

use std::fmt::Display;
use std::path::Path;

use ostrakon_linux_shim::disk::{Access, IoError};

use super::archive::Writer;
use super::exclusive::{Write, write_durably};
use super::format::Leaders;
use super::store::rewrite::{self, GrowOptions, Unreadable, Voters};
use super::store::{Salvage, Source, StoreError};
use super::{Volume, mirror};

/// Why a command has not completed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Failure {
    /// It has reached its write limit.
    Interrupted,
    /// The message that the user would get.
    Reported(String),
}

/// Simulates a crash: after this many block writes, at least one, the command gets only I/O errors.
/// Writes of the replica header, of a resync rollback, and of claims and status records on the witness
/// are neither counted nor stopped. `None` lets the command complete.
pub type WriteLimit = Option<u64>;

fn reported(error: impl Display) -> Failure {
    Failure::Reported(error.to_string())
}

/// Runs `command` with a writer that enforces the limit. The last allowed write lands, but returns an error.
fn with_write_limit<T, E: Display>(
    limit: WriteLimit,
    command: impl FnOnce(&mut Write<'_>) -> Result<T, E>,
) -> Result<T, Failure> {
    let mut left = limit.unwrap_or(u64::MAX).max(1);
    let outcome = command(&mut |device, at, block| {
        left = left.checked_sub(1).ok_or(IoError::Medium)?;
        write_durably(device, at, block)?;
        if left == 0 { Err(IoError::Medium) } else { Ok(()) }
    });
    outcome.map_err(|error| match left {
        0 => Failure::Interrupted,
        _ => reported(error),
    })
}

/// What a promotion reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Promoted {
    /// The store's revision before and after the promotion, which skips ahead so that it does not reuse the
    /// abandoned replica's revisions. They are equal if the replica needed no promotion.
    pub revisions: [u64; 2],
    /// Whether corruption has cost data, so that the command exits with 10.
    pub has_lost_data: bool,
}

/// `ostrakon mirror promote --accept-loss`.
pub fn promote_with_report(witness: &Path, replica: &Path, limit: WriteLimit) -> Result<Promoted, Failure> {
    let completed = with_write_limit(limit, |write| mirror::promote_stopped(witness, replica, write))?;
    Ok(match completed.outcome {
        mirror::Outcome::Promoted(done) => Promoted {
            revisions: done.revisions,
            has_lost_data: done.has_lost_data,
        },
        mirror::Outcome::Confirmed(revision) => Promoted {
            revisions: [revision; 2],
            has_lost_data: false,
        },
    })
}

/// `ostrakon kv export --salvage`, into memory.
pub fn salvage(volume: &Path) -> Result<Vec<u8>, Failure> {
    let volume = Volume::open(volume, Access::Read).map_err(reported)?;
    let found = Source::open(&volume).and_then(|source| Salvage::scan(source, &mut |_, _| {}));
    let found = found.map_err(reported)?;

    let mut writer = Writer::new(Vec::new());
    found
        .write(&mut writer, StoreError::Allocation)
        .map_err(reported)?;
    writer.finish(found.gaps().map_err(reported)?).map_err(reported)
}

/// What a voter does for [`Output::Verify`](ostrakon_mirror::Output::Verify).
pub fn verify_replica(replica: &Path, first_checkpoint: u64) -> ostrakon_mirror::Verification {
    mirror::verify_replica(replica, &|| Volume::open(replica, Access::Read), first_checkpoint)
}

/// `ostrakon upgrade --copy`, which upgrades a replica's store format. Returns whether there was anything
/// to do.
pub fn upgrade_replica(witness: &Path, replica: &Path, limit: WriteLimit) -> Result<bool, Failure> {
    with_write_limit(limit, |write| mirror::upgrade_stopped(witness, replica, write))
}

/// `ostrakon mirror undo` without `--onto-witness`: makes the replica a plain volume. It has no write limit.
pub fn undo(witness: &Path, replica: &Path) -> Result<(), Failure> {
    mirror::undo(witness, replica, false).map(drop).map_err(reported)
}

/// `ostrakon mirror convert` without `--force`: makes a plain volume a replicated one. It has no write limit.
pub fn convert(witness: &Path, replica: &Path) -> Result<(), Failure> {
    (mirror::convert_devices(witness, replica, false).map(drop)).map_err(reported)
}

/// `ostrakon kv repair`. Returns whether the store was corrupt, or too full to recover.
pub fn repair(volume: &Path, limit: WriteLimit) -> Result<bool, Failure> {
    with_write_limit(limit, |write| {
        rewrite::repair(
            volume,
            Voters::Stopped,
            Unreadable::Refuse,
            &mut |_, _| {},
            |_, _| Ok(()),
            write,
        )
        .map(|repaired| repaired.was_damaged)
    })
}

/// `ostrakon grow` on the image file of a `--no-fence` volume, to a total of `device_blocks`.
pub fn grow(volume: &Path, device_blocks: u64, limit: WriteLimit) -> Result<(), Failure> {
    let growth = GrowOptions {
        device_blocks: Some(device_blocks),
        leaders: Leaders::Seats,
        voters: Voters::Stopped,
        ..GrowOptions::default()
    };
    with_write_limit(limit, |write| rewrite::grow(volume, growth, write)).map(drop)
}

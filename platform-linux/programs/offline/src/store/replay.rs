//! Replays the write-ahead log offline, by running the leader's own recovery code. So the tools and a leader
//! cannot disagree on what a log record does.
//!
//! Its writes go to the in-memory overlay of [`Source`]. Only [`Target::Device`] passes them on to the disk,
//! one complete checkpoint at a time. An *allocation zone* is a set of free pages reserved for one leader.

use ostrakon_core::store::tools::Root;

use super::disk_replay::CheckpointWriter;
use super::local_leader::LocalLeader;
use super::packing::{free_pages, is_overfull};
use super::{Result, Source, StoreError};

/// Where the checkpoints of a replay end up.
pub(super) enum Target<'a> {
    Memory,
    Device(CheckpointWriter<'a>),
}

impl Target<'_> {
    /// Call this when a checkpoint is complete in memory, before the next one begins.
    pub(super) fn handle_checkpoint(&mut self, source: &mut Source<'_>, checkpoint: &Root) -> Result<()> {
        match self {
            Self::Memory => Ok(()),
            Self::Device(steps) => steps.write(source, checkpoint),
        }
    }
}

/// Applies the entire log, and packs the tree if the next leaders would lack pages for their zones.
/// Returns whether a leader would have run out of pages.
pub(super) fn replay(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<bool> {
    let mut lacked_pages = false;
    loop {
        match recover(source, target)? {
            Some(checkpoint) if is_overfull(source.codec.layout(), checkpoint.used) => {
                return free_pages(source, target).map(|_| lacked_pages);
            }
            Some(_) => return Ok(lacked_pages),
            None => {
                // Retry once even if packing gained nothing: the released allocation zones may be enough.
                let has_gained = free_pages(source, target)?;
                if !has_gained && lacked_pages {
                    return Err(StoreError::NoFreePages);
                }
                lacked_pages = true;
            }
        }
    }
}

/// Recovers the store, and stops it cleanly. Returns its last checkpoint, or `None` if it ran out of pages.
fn recover(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<Option<Root>> {
    match LocalLeader::start(source, target).and_then(|leader| leader.stop(target)) {
        Err(StoreError::NoFreePages) => Ok(None),
        stopped => stopped.map(Some),
    }
}

//! Replays the write-ahead log offline, by running the leader's own recovery code. So the tools and a leader
//! cannot disagree on what a log record does.
//!
//! Its writes go to the in-memory overlay of [`Source`]. Only [`Target::Device`] passes them on to the disk,
//! one complete checkpoint at a time. An *allocation zone* is a set of free pages reserved for one leader.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::Term;
use ostrakon_core::platform::disk::{DiskError, DiskOutcome};
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::stream::{Action, Backend, Phase, Site, Transfer};
use ostrakon_core::store::tools::{Codec, Root};
use ostrakon_core::store::{Areas, CALLS_MIN, CallSlot, Failure, Frame, Needs, Notice, Parallel, Store};

use super::disk_replay::CheckpointWriter;
use super::packing::{free_pages, is_overfull};
use super::{Result, Source, StoreError};
use crate::offline::change::ChangeError;
use crate::offline::checksum;

/// The election term in checkpoints that offline tools create. No leader has it.
pub(super) const TOOLS_TERM: Term = Term(0);

const CACHE_PAGES: usize = 2048;
const LOG_BLOCKS: usize = 64;

/// The clock is frozen, so no lease expires and no history is compacted.
const NOW: Instant = Instant(0);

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
            // Retry once even if packing gained nothing: the released allocation zones may be enough.
            None if free_pages(source, target)? || !lacked_pages => lacked_pages = true,
            None => return Err(StoreError::NoFreePages),
        }
    }
}

/// Recovers the store, and stops it cleanly. Returns its last checkpoint, or `None` if it ran out of pages.
fn recover(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<Option<Root>> {
    if source.codec.layout().has_seats() {
        // Without fencing, only the hosts of the two seats may open the store. This tool is neither, so
        // make the overlay look like a store that uses fencing.
        let highest = source.highest_generation()?;
        let fenced = source.codec.without_seats();
        source.write_overlay(fenced.label_blocks().map(|at| fenced.label(at, false)));
        source.write_overlay(Codec::MARKERS.map(|at| fenced.marker(at, highest)));
    }
    let layout = *source.codec.layout();
    let state = source.volume.state();
    let mut bytes = vec![0; (CACHE_PAGES + LOG_BLOCKS) * BLOCK_BYTES];
    let (pages, log) = bytes.as_chunks_mut().0.split_at_mut(CACHE_PAGES);
    let needs = Needs::of(&layout, 0);
    let areas = Areas {
        pages,
        log,
        frames: &mut vec![Frame::EMPTY; CACHE_PAGES],
        maps: &mut vec![0; needs.map_bytes],
        requests: &mut vec![0; needs.request_bytes],
        calls: &mut [CallSlot::EMPTY; CALLS_MIN],
        seats: &mut [],
    };
    let mut store = Store::new(areas, Parallel::ONE);
    store.start(&Site {
        volume: state.volume,
        first: state.geometry.reserved,
        blocks: layout.blocks(),
        term: TOOLS_TERM,
        clients: 0,
        checksum,
    });
    let mut buffer = [0; BLOCK_BYTES];
    let mut newest: Option<Root> = None;
    loop {
        let phase = store.poll(NOW, None);
        match store.poll_notice() {
            Some(Notice::Recovered { .. }) => _ = store.finish(),
            // An on-disk replay continues unless the corruption stops the store.
            Some(Notice::Damaged(_)) if matches!(target, Target::Device(_)) => {}
            Some(Notice::Damaged(block)) => return Err(StoreError::NeedsRepair(block)),
            Some(Notice::Stuck {
                block: Failure::NO_FREE_PAGE,
                ..
            }) => return Ok(None),
            Some(Notice::Stuck { block, .. } | Notice::Unreadable(block)) => {
                return Err(StoreError::Unrecoverable(block));
            }
            Some(_) => return Err(ChangeError::Changed.into()),
            None if phase == Phase::Off => return Ok(Some(newest.expect("a recovery writes a root"))),
            None => {}
        }
        let Some(Transfer {
            tag, action, first, ..
        }) = store.poll_disk(NOW, &mut buffer)
        else {
            if store.next_deadline() == Some(NOW) {
                continue;
            }
            return Ok(None);
        };
        let read = (action == Action::Read).then(|| source.read(first)).transpose()?;
        source
            .write_overlay(matches!(action, Action::Write | Action::WriteDurably).then_some((first, buffer)));
        // A checkpoint's record follows its pages and its map (S4), so the overlay now holds all of it. The
        // record's second copy must not count as another checkpoint.
        if action == Action::WriteDurably
            && let Some(checkpoint) = source.codec.read_root(&buffer, first)
            && newest.replace(checkpoint) != Some(checkpoint)
        {
            target.handle_checkpoint(source, &checkpoint)?;
        }
        let outcome = match read.as_deref() {
            Some([]) => DiskOutcome::Failed(DiskError::Medium),
            Some(bytes) => DiskOutcome::Read(bytes),
            None => DiskOutcome::Done,
        };
        store.handle_disk(NOW, tag, outcome);
    }
}

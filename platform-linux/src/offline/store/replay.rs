//! Applies the log with the code of a leader. All its writes stay in memory.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::ids::Term;
use ostrakon_core::platform::disk::{DiskError, DiskOutcome};
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::stream::{Action, Backend, Phase, Site, Transfer};
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{Areas, CALLS_MIN, CallSlot, Failure, Frame, Needs, Notice, Parallel, Store};

use super::{Result, Source, StoreError};
use crate::offline::change::ChangeError;
use crate::offline::checksum;

/// No leader has this term.
pub(super) const TOOLS_TERM: Term = Term(0);

const CACHE_PAGES: usize = 2048;
const LOG_BLOCKS: usize = 64;

/// The time stands still, so no lease ends and no history is removed.
const NOW: Instant = Instant(0);

/// Recovers the store, and stops it cleanly. Its newest root then needs no log.
pub(super) fn replay(source: &mut Source<'_>) -> Result<()> {
    if source.codec.layout().has_seats() {
        // This generation has no seat, and needs none in memory.
        let (highest, fenced) = (source.highest_generation()?, source.codec.without_seats());
        source.change(fenced.label_blocks().map(|at| fenced.label(at, false)));
        source.change(Codec::MARKERS.map(|at| fenced.marker(at, highest)));
    }
    let (layout, state) = (*source.codec.layout(), source.volume.state());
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
    loop {
        let phase = store.poll(NOW, None);
        match store.poll_notice() {
            Some(Notice::Recovered { .. }) => _ = store.finish(),
            Some(Notice::Damaged(block)) => return Err(StoreError::NeedsRepair(block)),
            Some(Notice::Stuck {
                block: Failure::NO_FREE_PAGE,
                ..
            }) => return Err(StoreError::NoFreePages),
            Some(Notice::Stuck { block, .. } | Notice::Unreadable(block)) => {
                return Err(StoreError::Beyond(block));
            }
            Some(_) => return Err(ChangeError::Changed.into()),
            None if phase == Phase::Off => return Ok(()),
            None => {}
        }
        let Some(Transfer {
            tag, action, first, ..
        }) = store.poll_disk(NOW, &mut buffer)
        else {
            if store.next_deadline() == Some(NOW) {
                continue;
            }
            return Err(StoreError::NoFreePages);
        };
        let read = (action == Action::Read).then(|| source.read(first)).transpose()?;
        source.change(matches!(action, Action::Write | Action::WriteDurably).then_some((first, buffer)));
        let outcome = match read.as_deref() {
            Some([]) => DiskOutcome::Failed(DiskError::Medium),
            Some(bytes) => DiskOutcome::Read(bytes),
            None => DiskOutcome::Done,
        };
        store.handle_disk(NOW, tag, outcome);
    }
}

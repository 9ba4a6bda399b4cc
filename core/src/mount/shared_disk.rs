//! Verifies for `fitness` that a voter shares its leader's disk, rather than using a clone of it.
//!
//! A clone has the volume's ID and key, and may name the current server, so the handshake succeeds. But a
//! node is admitted only when its client table record is durable, and its rid is newer than any clone. So
//! the voter searches its disk for that record. A superblock update by another node is proof as well. A
//! voter that cannot reach its leader polls the same record to learn of its eviction.

use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::{CLIENTS_PER_BLOCK, SuperBlock, TableBlock};
use crate::platform::config::Config;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};

/// The pause after a search that has not found the record.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// The pause between two reads of a record that may be evicted.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(super) struct SharedDiskCheck {
    /// Whether the disk is shared; `None` while that is not known.
    pub(super) is_shared: Option<bool>,
    /// A block of this search was invalid, and may hold the record.
    is_unsure: bool,
    /// The next read of the search. Even numbers stand for the first copy of the table.
    next: u32,
    issued: Option<IoId>,
    search_at: Instant,
    /// The `seq` of the first superblock that this node read, or 0 before that.
    first_seq: u64,
}

impl SharedDiskCheck {
    pub(super) const NEW: Self = Self {
        is_shared: None,
        is_unsure: false,
        next: 0,
        issued: None,
        search_at: Instant(0),
        first_seq: 0,
    };

    /// Checks whether another node has updated the superblock, which proves that the disk is shared.
    pub(super) fn check_superblock(&mut self, own: Rid, state: &SuperBlock) -> Option<Event> {
        if self.first_seq == 0 {
            self.first_seq = state.seq;
        }
        if state.seq == self.first_seq || state.server?.rid == own {
            return None;
        }
        self.mark_shared()
    }

    fn mark_shared(&mut self) -> Option<Event> {
        (self.is_shared.replace(true) == Some(false)).then_some(Event::DiskShared)
    }

    /// The block of the next read. The search alternates between the two copies of each table block.
    const fn block(&self, state: &SuperBlock) -> BlockNo {
        let skipped = self.next % 2 * state.geometry.clients_blocks;
        BlockNo(state.geometry.clients.0 + (skipped + self.next / 2) as u64)
    }

    /// The next read of the search. Call this only after a server has admitted this node. A voter that
    /// `watches` for its eviction keeps rereading its record.
    pub(super) fn poll_disk(
        &mut self,
        now: Instant,
        id: IoId,
        config: &Config,
        state: &SuperBlock,
        watches: bool,
    ) -> Option<DiskRequest> {
        if (self.is_shared == Some(true) && !watches) || self.issued.is_some() || now < self.search_at {
            return None;
        }

        self.issued = Some(id);
        Some(DiskRequest::Read {
            id,
            first: self.block(state),
            count: 1,
            limit: config.write_time_max,
        })
    }

    pub(super) fn awaits(&self, id: IoId) -> bool {
        self.issued == Some(id)
    }

    /// Handles the outcome of the read. `server` is the server that still has this node's record.
    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        outcome: DiskOutcome<'_>,
        config: &Config,
        state: &SuperBlock,
        server: Option<Ballot>,
    ) -> Option<Event> {
        self.issued = None;
        // Once the disk is known to be shared, reads only poll for an eviction.
        let again = now
            + if self.is_shared == Some(true) {
                WATCH_INTERVAL
            } else {
                SEARCH_INTERVAL
            };

        let bytes = match outcome {
            DiskOutcome::Read(bytes) => bytes,
            // An unreadable block counts as invalid. Any other error restarts the search after a pause.
            DiskOutcome::Failed(DiskError::Medium) => &[],
            DiskOutcome::Failed(_) | DiskOutcome::Done => {
                self.search_at = again;
                self.next = 0;
                self.is_unsure = false;
                return None;
            }
        };

        match &TableBlock::decode(bytes, self.block(state), state.volume, config.checksum) {
            Ok(block) => {
                if let Some(is_evicted) = block.is_evicted(config.rid) {
                    // The server may be able to write only one of the copies, so the next read goes to
                    // the other copy of this block.
                    self.next ^= 1;
                    self.search_at = again;
                    return if is_evicted {
                        Some(Event::Evicted)
                    } else {
                        self.mark_shared()
                    };
                }
            }
            Err(_) => self.is_unsure = true,
        }

        self.next += 1;
        if self.next < 2 * state.geometry.clients_max.div_ceil(CLIENTS_PER_BLOCK as u32) {
            return None;
        }
        self.next = 0;
        self.search_at = again;

        // A false alarm would leave the cluster without a standby, so report only a certain result.
        let is_unsure = core::mem::take(&mut self.is_unsure);
        if is_unsure || self.is_shared.is_some() {
            return None;
        }

        // Without a server that still has this node's record, a missing record proves nothing.
        let server = server?;
        self.is_shared = Some(false);
        Some(Event::Fault(Fault::DiskNotShared { server }))
    }
}

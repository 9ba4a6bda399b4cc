//! Loads the client table, the on-disk membership list, when a server starts.
//!
//! Each block has two copies, and the valid one with the higher sequence number wins. Blocks whose copies
//! disagree are marked for repair by the first commit.

use super::table::Layout;
use crate::bounds::{BLOCK_BYTES, LOAD_RETRY_WAIT, LOAD_TRIES_MAX};
use crate::format::ids::BlockNo;
use crate::format::{ClientRecord, TableBlock};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::{Duration, Instant};
use crate::server::memory::{BlockMarks, ClientSlot, Contact, MemberState};
use crate::server::run::DiskFault;

/// The rank of an invalid copy. The rank of a valid copy is its sequence number plus 1.
const INVALID: u64 = 0;

/// The progress of loading.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LoadProgress {
    /// There is more to read.
    More,
    /// Everything is in the slots.
    Done {
        /// The highest sequence number that was seen.
        seq: u64,
        /// Some blocks must be written again before the server relies on them.
        repair: bool,
        /// The first block without a usable copy. Such a block counts as empty.
        lost: Option<BlockNo>,
    },
    /// The table cannot be read.
    Failed(DiskFault),
}

/// The progress of reading one copy of the current chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkRead {
    Due,
    Issued(IoId),
    Done,
}

/// Reads the table in chunks of one disk request per copy.
#[derive(Clone, Debug)]
pub(crate) struct Loader {
    layout: Layout,
    /// The superblock's unmount barrier. Records with a lower value count as deleted.
    barrier: u64,
    /// The first logical block of the current chunk, which has `count` blocks.
    first: u32,
    count: u32,
    /// Both copies of the current chunk are read in parallel.
    copies: [ChunkRead; 2],
    /// Failed reads since the last copy that was loaded.
    tries: u32,
    /// The earliest time of the next request, after a read has failed.
    wait_until: Option<Instant>,
    /// Blocks before this one are read one at a time, because their chunk had a medium error.
    single_before: u32,
    /// The highest sequence number so far.
    seq_max: u64,
    /// The copies of some block disagree.
    repair: bool,
    /// The first block without a usable copy.
    lost: Option<BlockNo>,
}

impl Loader {
    pub(crate) fn new(layout: Layout, barrier: u64, transfer_blocks: u32) -> Self {
        let mut loader = Self {
            layout,
            barrier,
            first: 0,
            count: 0,
            copies: [ChunkRead::Due, ChunkRead::Due],
            tries: 0,
            wait_until: None,
            single_before: 0,
            seq_max: 0,
            repair: false,
            lost: None,
        };
        loader.begin_chunk(transfer_blocks);
        loader
    }

    /// Starts the chunk at `first`, and chooses its length. Outstanding reads are ignored.
    fn begin_chunk(&mut self, transfer_blocks: u32) {
        self.copies = [ChunkRead::Due, ChunkRead::Due];
        let left = self.layout.blocks() - self.first;
        let most = if self.first < self.single_before {
            1
        } else {
            transfer_blocks
        };
        self.count = left.min(most).max(1);
    }

    /// When the next request is due, if it must wait.
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.wait_until
    }

    pub(crate) fn is_outstanding(&self) -> bool {
        self.copies
            .iter()
            .any(|copy| matches!(copy, ChunkRead::Issued(_)))
    }

    pub(crate) fn poll_disk(&mut self, now: Instant, id: IoId, limit: Duration) -> Option<DiskRequest> {
        if self.wait_until.is_some_and(|until| now < until) {
            return None;
        }
        let copy = self.copies.iter().position(|&copy| copy == ChunkRead::Due)?;

        self.wait_until = None;
        self.copies[copy] = ChunkRead::Issued(id);
        Some(DiskRequest::Read {
            id,
            first: self.layout.at(self.first, copy),
            count: self.count,
            limit,
        })
    }

    /// Handles a completion. Returns `None` if it belongs to another request.
    pub(crate) fn handle_disk(
        &mut self,
        now: Instant,
        id: IoId,
        outcome: DiskOutcome<'_>,
        transfer_blocks: u32,
        clients: &mut [ClientSlot],
    ) -> Option<LoadProgress> {
        let issued = |&copy: &ChunkRead| copy == ChunkRead::Issued(id);
        let copy = self.copies.iter().position(issued)?;
        Some(match outcome {
            DiskOutcome::Read(bytes) if bytes.len() == self.count as usize * BLOCK_BYTES => {
                self.load_chunk(copy, Some(bytes), transfer_blocks, clients)
            }
            // The error does not say which block is bad, so read the chunk again block by block.
            DiskOutcome::Failed(DiskError::Medium) if self.count > 1 => {
                self.single_before = self.first + self.count;
                self.begin_chunk(transfer_blocks);
                LoadProgress::More
            }
            // This copy of the block is unreadable, and counts as invalid.
            DiskOutcome::Failed(DiskError::Medium) => self.load_chunk(copy, None, transfer_blocks, clients),
            // Any other error says nothing about the block. Its copy may be the newer one, so retry.
            DiskOutcome::Failed(error) => self.retry(now, copy, error),
            DiskOutcome::Read(_) | DiskOutcome::Done => self.retry(now, copy, DiskError::Failed),
        })
    }

    fn retry(&mut self, now: Instant, copy: usize, error: DiskError) -> LoadProgress {
        self.copies[copy] = ChunkRead::Due;
        self.tries += 1;
        if self.tries == LOAD_TRIES_MAX {
            return LoadProgress::Failed(DiskFault {
                first: self.layout.at(self.first, copy),
                write: false,
                error,
            });
        }
        self.wait_until = Some(now + LOAD_RETRY_WAIT);
        LoadProgress::More
    }

    /// Handles one copy of the current chunk. `bytes` is `None` after a medium error.
    fn load_chunk(
        &mut self,
        copy: usize,
        bytes: Option<&[u8]>,
        transfer_blocks: u32,
        clients: &mut [ClientSlot],
    ) -> LoadProgress {
        self.tries = 0;
        self.copies[copy] = ChunkRead::Done;

        // There is no buffer for a chunk. So the first copy to arrive goes straight into the slots, and the
        // second is compared with them.
        let has_both_copies = self.copies == [ChunkRead::Done; 2];
        for index in 0..self.count {
            let block = bytes.map_or(&[][..], |bytes| {
                let from = index as usize * BLOCK_BYTES;
                &bytes[from..from + BLOCK_BYTES]
            });
            if has_both_copies {
                self.merge_later(copy, index, block, clients);
            } else {
                self.load_earlier(copy, index, block, clients);
            }
        }
        if !has_both_copies {
            return LoadProgress::More;
        }

        self.first += self.count;
        if self.first >= self.layout.blocks() {
            return LoadProgress::Done {
                seq: self.seq_max,
                repair: self.repair,
                lost: self.lost,
            };
        }

        self.begin_chunk(transfer_blocks);
        LoadProgress::More
    }

    /// Loads whichever copy of a block arrived first.
    fn load_earlier(&mut self, copy: usize, index: u32, bytes: &[u8], clients: &mut [ClientSlot]) {
        let block = self.first + index;
        let found = self.layout.decode(bytes, block, copy);
        self.fill(block, found.as_ref(), clients);
        *self.earlier_seq(block, clients) = self.note_seq(found.as_ref());
    }

    /// Loads the other copy if it is newer. The block is lost if neither copy is valid, or if they
    /// have the same sequence number and different records.
    fn merge_later(&mut self, copy: usize, index: u32, bytes: &[u8], clients: &mut [ClientSlot]) {
        let block = self.first + index;
        let found = self.layout.decode(bytes, block, copy);
        let earlier = core::mem::take(self.earlier_seq(block, clients));
        let later = self.note_seq(found.as_ref());

        let agree = earlier != INVALID
            && found.is_some_and(|found| {
                let mut clients = self.layout.slots(clients, block).iter().enumerate();
                clients.all(|(index, client)| client.record == self.record(&found, index))
            });

        // Equal ranks without agreement: neither copy is valid, or nothing says which one is right.
        if later > earlier {
            self.fill(block, found.as_ref(), clients);
        } else if later == earlier && !agree {
            self.fill(block, None, clients);
            self.lost.get_or_insert(self.layout.at(block, 0));
        }

        // The next commit overwrites the older copy first, so that a torn write spares the newer one.
        // "First" means copy 0 on the disk. `earlier` and `later` are in order of arrival, and `copy` is
        // the one that arrived later.
        let first_is_newer = if copy == 1 {
            earlier > later
        } else {
            later > earlier
        };
        self.layout.first_slot(clients, block).block = BlockMarks {
            second_first: first_is_newer,
            // If only one copy has this state, it may or may not have been acknowledged. The server
            // writes the other copy before it acknowledges anything that depends on it.
            in_next_group: !agree,
            ..BlockMarks::default()
        };
        self.repair |= !agree;
    }

    /// The rank of the copy that arrived first. To save memory it is kept in `disconnected_at`, which is
    /// unused until the table is loaded.
    fn earlier_seq<'a>(&self, block: u32, clients: &'a mut [ClientSlot]) -> &'a mut u64 {
        &mut self.layout.first_slot(clients, block).disconnected_at.0
    }

    /// Tracks the highest sequence number, and returns the copy's rank.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn note_seq(&mut self, found: Option<&TableBlock<'_>>) -> u64 {
        let Some(found) = found else { return INVALID };
        self.seq_max = self.seq_max.max(found.seq);
        found.seq.saturating_add(1)
    }

    /// A record that the barrier has not deleted.
    fn record(&self, found: &TableBlock<'_>, index: usize) -> Option<ClientRecord> {
        let mut record = found.record(index);
        // This takes less code than a filter.
        record.take_if(|record| record.barrier < self.barrier);
        record
    }

    /// Resets a block's slots to the records of this copy, or empties them. Every mounted client is then
    /// expected to reconnect.
    fn fill(&self, block: u32, found: Option<&TableBlock<'_>>, clients: &mut [ClientSlot]) {
        for (index, client) in self.layout.slots(clients, block).iter_mut().enumerate() {
            let record = found.and_then(|found| self.record(found, index));
            let state = match record {
                None => MemberState::Free,
                Some(record) if record.evicted => MemberState::EvictedVoter,
                Some(_) => MemberState::Mounted,
            };
            client.fill(record, state);
            if state == MemberState::Mounted {
                client.contact = Contact::Expected;
            }
        }
    }
}

//! Disk access for online verify and repair (`serve::inspection`).
//!
//! It validates single blocks on the device, bypassing the cache, and rewrites corrupt labels. It also
//! lets recovery continue with a rebuilt allocation map.
//!
//! A repair discards what is reported here. So a block counts as corrupt only after repeated reads, and after
//! a [leadership check](crate::store#generations) has shown that no successor has reused it (S7).

use super::blocks::{Label, Root};
use super::layout::COPIES;
use super::leadership_check::RequiredCheck;
use super::log_scan::LogScan;
use super::reader::BlockReader;
use super::recovery::RecoveryStage;
use super::{Disk, MAINTENANCE_TAG};
use crate::format::Kind;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::Instant;
use crate::server::stream::{Action, Transfer};
use crate::store::limits::Block;
use crate::store::rules::LogName;
use crate::store::tree::{Link, Page, RowTest, Stall};

/// A repair discards what it cannot read, so an inspection retries this many times as long as a request.
const RETRY_ROUNDS: u8 = 3;

/// What a block should hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum Target {
    Label,
    /// A label that the check rewrites first, and then reads back.
    NewLabel,
    /// The newest checkpoint record.
    Checkpoint,
    Map,
    /// The log block of this number.
    Log(u64),
    /// A B+tree page, with its expected level and *checkpoint tag*, where known. The tag identifies the
    /// checkpoint that wrote the page.
    Page(Option<u32>, Option<u8>),
}

#[derive(Clone, Copy, Debug)]
enum State {
    Idle,
    Write {
        at: u64,
        is_issued: bool,
    },
    Read(u64, Target),
    /// Holds a page's checkpoint tag, or 0.
    Intact(u32),
    /// The block is invalid. It counts as corrupt once this leadership check has passed.
    Suspect(RequiredCheck),
}

#[derive(Clone, Debug)]
pub(in crate::store) struct BlockCheck {
    state: State,
    reader: BlockReader,
    /// How often the current block has used up its retries.
    pub(in crate::store) rounds: u8,
    reserved_blocks: u64,
    is_valid: RowTest,
}

impl BlockCheck {
    pub(in crate::store) fn new(reserved_blocks: u64, is_valid: RowTest) -> Self {
        Self {
            state: State::Idle,
            reader: BlockReader::default(),
            rounds: 0,
            reserved_blocks,
            is_valid,
        }
    }

    /// Validates a block: repeat the call until it no longer stalls. Returns `None` if the block is
    /// corrupt and a leadership check has confirmed that (S7). Otherwise returns a page's checkpoint tag,
    /// or 0.
    pub(in crate::store) fn check(
        &mut self,
        disk: &Disk<'_>,
        at: u64,
        target: Target,
    ) -> Result<Option<u32>, Stall> {
        let (state, result) = match self.state {
            State::Idle if target == Target::NewLabel => {
                (State::Write { at, is_issued: false }, Err(Stall::Wait))
            }
            State::Idle => (State::Read(at, target), Err(Stall::Wait)),
            State::Intact(birth) => (State::Idle, Ok(Some(birth))),
            State::Suspect(check) if disk.reads.checks.confirms(check) => (State::Idle, Ok(None)),
            state => (state, Err(Stall::Wait)),
        };
        self.state = state;
        result
    }

    /// Counts that a block has used up its retries. Returns whether it gets them again.
    pub(in crate::store) const fn repeats_round(&mut self) -> bool {
        self.rounds = (self.rounds + 1) % RETRY_ROUNDS;
        self.rounds > 0
    }

    /// Returns when the next read is due, after an error.
    pub(in crate::store) fn wake(&mut self, now: Instant) -> Option<Instant> {
        self.reader.wake(now);
        self.reader.retry_at
    }

    pub(in crate::store) fn poll_disk(
        &mut self,
        now: Instant,
        disk: &Disk<'_>,
        out: &mut Block,
    ) -> Option<Transfer> {
        let tag = MAINTENANCE_TAG;
        match self.state {
            State::Read(at, _) => self.reader.read(now, at, 1).map(|read| Transfer { tag, ..read }),
            // Every leader would write the same bytes, so a delayed write is harmless.
            State::Write { at, is_issued: false } => {
                let label = Label {
                    layout: disk.context.layout,
                    is_closed: false,
                };
                disk.context
                    .headers
                    .write_label(out, at, label, self.reserved_blocks);
                self.state = State::Write { at, is_issued: true };
                Some(Transfer {
                    tag,
                    action: Action::WriteDurably,
                    first: at,
                    count: 1,
                })
            }
            _ => None,
        }
    }

    pub(in crate::store) fn handle_disk(
        &mut self,
        now: Instant,
        disk: &mut Disk<'_>,
        outcome: DiskOutcome<'_>,
    ) {
        match self.state {
            // The read-back decides, because a device can also lose a write that it reports as successful.
            State::Write { at, .. } => self.state = State::Read(at, Target::Label),
            State::Read(_, target) => {
                for (at, bytes) in self.reader.blocks(now, outcome) {
                    let found = self.validate(disk, at, bytes, target);
                    self.rounds = if found.is_some() { 0 } else { self.rounds };
                    // Staying in `State::Read` reads the block again. It becomes suspect only when
                    // the reader's retries are used up in the last round.
                    if self.reader.rereads(bytes, found.is_none())
                        || (found.is_none() && self.repeats_round())
                    {
                        break;
                    }
                    self.state =
                        found.map_or_else(|| State::Suspect(disk.reads.checks.require()), State::Intact);
                }
            }
            _ => {}
        }
    }

    fn validate(&self, disk: &Disk<'_>, at: u64, bytes: &[u8], target: Target) -> Option<u32> {
        let headers = &disk.context.headers;
        let name = disk.checkpoint.record.name;
        let generation = disk.context.generation;
        let is_intact = match target {
            Target::Label | Target::NewLabel => headers.read_label(bytes, at).is_some(),
            // An intact block of another checkpoint or log position is the trace of a lost write.
            Target::Checkpoint => headers.read_checkpoint(bytes, at)?.name == name,
            Target::Map => headers.read_map(bytes, at)?.0 == name,
            Target::Log(number) => headers.read_log(bytes, at)?.name() == LogName { generation, number },
            Target::Page(birth, level) => {
                let page = Page::of(headers.verify(bytes, Kind::StorePage, at)?);
                let birth = birth.unwrap_or(page.birth.get());
                let fits = page.is_page_of(Link { place: 0, birth })
                    && level.is_none_or(|level| level == page.level);
                return (fits && page.has_only(self.is_valid)).then_some(birth);
            }
        };
        is_intact.then_some(0)
    }
}

impl Disk<'_> {
    /// Enumerates the blocks other than pages that recovery from the newest checkpoint needs.
    pub(in crate::store) fn metadata_block(&self, index: u64) -> Option<(u64, Target)> {
        let layout = &self.context.layout;
        let checkpoint = &self.checkpoint.record;
        // `index` counts the labels, the checkpoint record's copies, the map and then the log. Each step
        // subtracts the length of one area, and returns if the index lies within it.
        let Some(index) = index.checked_sub(layout.labels().count() as u64) else {
            return Some((layout.labels().nth(index as usize)?, Target::Label));
        };
        let Some(index) = index.checked_sub(COPIES) else {
            return Some((self.newest_checkpoint_block(index), Target::Checkpoint));
        };
        let Some(index) = index.checked_sub(layout.map_blocks()) else {
            return Some((self.old_map() + index, Target::Map));
        };

        let number = checkpoint.log_from + index / layout.log_copies();
        let copy = index % layout.log_copies();
        (number < self.log.state.durable).then(|| {
            (
                layout.log(self.context.block_set(), number, copy).0,
                Target::Log(number),
            )
        })
    }

    /// Whether this leader's checkpoint is settled, its log is durable, and no page is being read. Before
    /// that, a block may look corrupt merely because its write is still in flight.
    pub(in crate::store) fn is_quiescent(&self) -> bool {
        matches!(
            self.recovery.stage,
            RecoveryStage::Replay(_) | RecoveryStage::Done
        ) && self.checkpoint.is_settled()
            && self.log.state.durable == self.log.state.end
            && !self.tree.cache.state.is_loading()
    }

    /// Whether recovery is stuck on an allocation map that can be rebuilt from the tree.
    pub(in crate::store) fn lacks_only_map(&self) -> bool {
        let map = self.old_map()..self.old_map() + self.context.layout.map_blocks();
        self.recovery.stuck.is_some_and(|(at, _)| map.contains(&at)) && !self.checkpoint.is_under_repair()
    }

    /// Continues recovery with the rebuilt map in memory.
    pub(in crate::store) const fn accept_map(&mut self) {
        self.recovery.stuck = None;
        self.recovery.stage = RecoveryStage::Copy(LogScan::new(&self.checkpoint.record));
    }

    /// Sets whether later checkpoint records flag an unfinished repair.
    pub(in crate::store) const fn set_under_repair(&mut self, is_under_repair: bool) {
        self.checkpoint.corrupt_page = if is_under_repair { Root::UNDER_REPAIR } else { 0 };
    }
}

//! A transactional, ordered key-value store with watches and leases, on the shared device.
//! `docs/internals/store.md` explains it.
//!
//! The leader runs the [`Store`], and any mount talks to it with a [`Client`]. A mount gets both
//! through [`WithStreams`]. [`NewStore`] puts an empty store on a volume.
//!
//! | folder | what it does |
//! |---|---|
//! | `protocol` | The bytes of requests, answers and frames |
//! | `client` | Sends requests again until they are answered |
//! | `serve` | Receives requests, carries them out in order, and sends the answers |
//! | `maintenance` | Lets a leader verify, repair and reset its store |
//! | `growth` | Lets a leader grow its store |
//! | `data` | Keys, history, leases and results, as rows |
//! | `tree` | Rows in pages, the cache, the map of used pages |
//! | `disk` | The log, checkpoints, the recovery |
//! | [`rules`] | The decisions that safety rests on |

mod client;
mod counters;
mod data;
mod disk;
mod growth;
mod large_only;
mod ledger;
mod limits;
mod maintenance;
mod memory;
mod protocol;
#[doc(hidden)]
pub mod rules;
mod serve;
mod tree;

/// Single blocks and rows, for the offline tools of `ostrakon-linux`. They may change in any release.
#[doc(hidden)]
pub mod tools {
    pub use super::counters::Counters;
    pub use super::data::mend::*;
    pub use super::data::tools::*;
    pub use super::disk::tools::*;
    pub use super::limits::{LOG_RECORDS_MAX, SERVES_LARGE};
    pub use super::tree::tools::*;
}

pub use client::{Application, Client, Lane};
pub use disk::{HeadBlock, Layout, NewStore, RootSummary, SeatHolder, SeatNumber};
pub use growth::{Dimensions, GrowthRefusal};
pub use limits::{
    Block, CACHE_PAGES_MIN, CALLS_MIN, KEY_BYTES_MAX, LANES_MAX, LARGE_KEY_BYTES_MAX, LARGE_LIST_LENGTH_MAX,
    LARGE_REQUEST_BYTES_LIMIT, LIST_LENGTH_MAX, LOG_BLOCKS_MIN, LONG_KEY_CALL_BYTES, ONLINE_GROWTHS_MAX,
    PAGES_LIMIT, PRIVATE_SLOTS, READS_LIMIT, REQUEST_BYTES_LIMIT, SMALL_REQUEST_BYTES,
};
pub use maintenance::Maintained;
pub use memory::{Areas, Needs, StoreMemory};
pub use protocol::answer::{Failure, Item, Piece, Role, Usage};
pub use protocol::extension::{Extension, StoreStatus, precondition};
pub use protocol::maintenance::{Finding, Maintenance};
pub use protocol::request::{
    Compare, Control, Detail, Field, Keys, LeaseId, Op, Range, Relation, Request, Watch,
};
pub use serve::{CallSlot, SeatSlot};
pub use tree::Frame;

pub use crate::server::stream::WithStreams;

use crate::bounds::{BLOCK_BYTES, EVENTS_MAX};
use crate::format::ids::{BlockNo, Rid};
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::event::Fault;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::{Backend, BadFrame, FrameBuffer, IsMounted, Phase, Seat, Site, Transfer};
use disk::{Context, Opening, OwnSeat, Recovery, Wave};
use growth::Growth;
use large_only::LargeOnly;
use rules::{Generation, Rules};
use serve::{Parts, Run};

/// How many disk requests the store has under way, besides two writes of the log, one look, and one
/// read that checks a page in the background.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parallel {
    /// Reads of pages: up to [`READS_LIMIT`], and one for each 32 pages of the cache.
    pub reads: usize,
    /// Writes of a checkpoint. The next ones begin when all of them have ended.
    pub writes: usize,
    /// The blocks of those writes together. Many blocks delay the log, and the election's requests.
    pub write_blocks: usize,
}

impl Parallel {
    /// For a platform with one disk buffer.
    pub const ONE: Self = Self {
        reads: 1,
        writes: 1,
        write_blocks: usize::MAX,
    };
}

/// News of the store, for the platform's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The store serves, for the first time or after it was stuck.
    Recovered {
        /// Counts the leaders that have run the store.
        generation: u64,
        /// The newest revision.
        revision: u64,
        /// The records that were applied from the log.
        records: u64,
    },
    /// The platform's memory is too small for this volume. The store asks for it again every few
    /// seconds, and the mount hands over to any voter that is ready.
    LacksMemory(Needs),
    /// The volume has a store, but both copies of its label are damaged, or are of another version.
    /// Or only one of store and leader has seats. The store stays off. If this build only lacks the
    /// feature for that version, [`Fault::StoreFormat`] names it.
    NoLabel,
    /// The device cannot read this block, which may be a label or a marker. Or both copies of a
    /// seat's marker are damaged. The store tries again, less and less often.
    Unreadable(BlockNo),
    /// The device has refused the write of this marker. Requests wait, and the store tries again.
    Unwritable(BlockNo),
    /// The store has a mirror, which this release cannot use. The store stays off.
    HasMirror,
    /// A page on the device is damaged. Requests that need it fail, unless the cache still has it.
    Damaged(BlockNo),
    /// See [`Failure::Stuck`].
    Stuck {
        /// The damaged block, or [`Failure::NO_FREE_PAGE`].
        block: BlockNo,
        /// The newest revision that can be read.
        revision: u64,
    },
    /// Another leader has begun to use the store, or its marker is damaged. This leader stops.
    Superseded,
}

#[derive(Clone, Debug)]
struct Notices(heapless::Deque<Notice, EVENTS_MAX>);

impl Notices {
    /// A full queue drops its oldest notice.
    fn tell(&mut self, notice: Notice) {
        if self.0.is_full() {
            self.0.pop_front();
        }
        let _ = self.0.push_back(notice);
    }
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
enum Life {
    Off,
    Opening(Opening),
    Running(Run),
    /// The leader must stop.
    Failed(Fault),
}

/// Why a leader gives way to another one, whose host may be able to read this block.
const fn unreadable(first: BlockNo) -> Fault {
    let (write, error) = (false, DiskError::Medium);
    Fault::Disk { first, write, error }
}

/// The server's side of the store. It runs while its mount leads a volume that has a store.
#[derive(Clone, Debug)]
pub struct Store<M> {
    memory: M,
    parallel: Parallel,
    rules: Rules,
    seat: Option<OwnSeat>,
    /// The last volume was too large for this build or its memory.
    is_unfit: bool,
    /// The format of that volume, if it was the reason.
    unsupported_format: Option<u32>,
    /// The layout and the number of clients for which the platform has refused the memory.
    refused: Option<(Layout, u32)>,
    notices: Notices,
    life: Life,
    growth: LargeOnly<Growth>,
}

impl<M: StoreMemory> Store<M> {
    /// A store that is off.
    pub const fn new(memory: M, parallel: Parallel) -> Self {
        Self {
            memory,
            parallel,
            rules: Rules::ALL,
            seat: None,
            is_unfit: false,
            unsupported_format: None,
            refused: None,
            notices: Notices(heapless::Deque::new()),
            life: Life::Off,
            growth: LargeOnly::NONE,
        }
    }

    /// The same store for a host that has a seat on a volume without a fence. The device must name
    /// this holder already.
    ///
    /// The platform must run only one mount for the seat at a time (F2). That mount becomes no
    /// candidate in its first W, because writes of an earlier one may still land.
    #[must_use]
    pub fn with_seat(self, number: SeatNumber, holder: SeatHolder) -> Self {
        let seat = Some(OwnSeat { number, holder });
        Self { seat, ..self }
    }

    /// The same store with other rules. Only tests can leave a rule out.
    #[doc(hidden)]
    #[must_use]
    pub fn with_rules(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    /// The memory, to pass it on to the next mount when this one has ended.
    pub const fn memory(&mut self) -> &mut M {
        &mut self.memory
    }

    /// The next notice. Ask after each turn of the mount.
    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.0.pop_front()
    }

    /// Whether the store recovers or serves.
    pub const fn is_on(&self) -> bool {
        !matches!(self.life, Life::Off)
    }

    /// Whether this leader has failed to open the store, and tries again.
    pub fn is_retrying(&self) -> bool {
        matches!(&self.life, Life::Opening(opening) if opening.is_repeated())
    }

    /// The [usage](Usage::used_bytes), and that above which puts are refused. `None` until the store
    /// has recovered.
    pub fn room(&self) -> Option<(u64, u64)> {
        let Life::Running(run) = &self.life else {
            return None;
        };
        run.room()
    }

    /// The requests that have failed as [`Failure::Full`] since the store began to run.
    pub const fn refusals(&self) -> u64 {
        let Life::Running(run) = &self.life else { return 0 };
        run.refusals()
    }

    /// See [`StoreStatus::young_revisions_dropped`].
    pub const fn young_revisions_dropped(&self) -> u64 {
        let Life::Running(run) = &self.life else { return 0 };
        run.young_revisions_dropped()
    }

    fn phase(&self) -> Phase {
        match &self.life {
            Life::Off => Phase::Off,
            Life::Opening(opening) if opening.is_repeated() => Phase::Unavailable,
            Life::Opening(_) => Phase::Starting,
            // The generation that a growth has closed is not the last one.
            Life::Running(run) if self.is_paused() && run.phase() == Phase::Off => Phase::Running,
            Life::Running(run) => run.phase(),
            Life::Failed(fault) => Phase::Failed(Some(fault.clone())),
        }
    }

    fn parts(&mut self) -> Option<Parts<'_>> {
        let Life::Running(run) = &mut self.life else {
            return None;
        };
        run.parts(self.memory.areas(), &mut self.notices)
    }

    /// Begins a generation, if the volume has a store that fits into memory.
    fn open(&mut self, now: Instant, opening: &Opening) -> Life {
        if let Some(block) = opening.missing_block() {
            self.notices.tell(Notice::Unreadable(block));
            return match opening.should_give_way() {
                true => Life::Failed(unreadable(block)),
                false => Life::Opening(opening.repeat(now)),
            };
        }
        let Some(layout) = opening.layout else {
            opening.marker.inspect(|_| self.notices.tell(Notice::NoLabel));
            return Life::Off;
        };
        if opening.has_mirror() {
            self.notices.tell(Notice::HasMirror);
            return Life::Off;
        }
        let mut turn = None;
        if let Some((seat, markers)) = self.seat.zip(opening.seat_markers) {
            turn = seat.take_turn(self.rules, &markers, None);
            if turn.is_none() || !seat.is_held(self.rules, &markers) {
                return Life::Failed(Fault::SeatTaken);
            }
        }
        let context = Context {
            headers: opening.headers,
            layout,
            generation: Generation {
                number: turn.map_or(opening.marker.unwrap_or(0) + 1, |turn| turn.number),
                term: opening.site.term.0,
            },
            rules: self.rules,
            seat: self.seat,
            wave: Wave {
                writes: self.parallel.writes.max(1),
                blocks: self.parallel.write_blocks.max(1),
            },
        };
        self.run(now, context, Recovery::new(turn), opening)
    }

    /// Asks the platform for the memory of this layout, and releases it unless it is enough.
    fn acquire_memory(&mut self, layout: &Layout, clients: u32) -> bool {
        let needs: Needs = Needs::of(layout, clients);
        self.memory.prepare_for(layout, &needs);
        self.is_unfit = !self.memory.areas().has(layout.cache_pages_min(), &needs);
        self.refused = self.is_unfit.then_some((*layout, clients));
        if self.is_unfit {
            self.memory.release();
        }
        !self.is_unfit
    }

    /// Runs a generation, if its layout fits into memory. Otherwise `opening` is repeated.
    #[inline(always)]
    fn run(&mut self, now: Instant, context: Context, recovery: Recovery, opening: &Opening) -> Life {
        let layout: Layout = context.layout;
        self.unsupported_format = (!layout.is_supported()).then(|| layout.version());
        if self.unsupported_format.is_some() {
            (self.is_unfit, self.refused) = (true, None);
            self.notices.tell(Notice::NoLabel);
            return Life::Off;
        }
        let clients: u32 = opening.site.clients;
        if !self.acquire_memory(&layout, clients) {
            self.notices
                .tell(Notice::LacksMemory(Needs::of(&layout, clients)));
            return Life::Opening(opening.repeat_soon(now));
        }
        if let Some(growth) = self.growth.get_mut() {
            growth.begin(&layout);
        }
        Life::Running(Run::new(
            context,
            recovery,
            self.memory.areas(),
            self.parallel.reads,
        ))
    }
}

impl<M> AsMut<Self> for Store<M> {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl<M: StoreMemory> Backend for Store<M> {
    fn start(&mut self, site: &Site) {
        self.growth.set(Some(Growth::new(site)));
        self.life = Life::Opening(Opening::new(site, self.seat));
    }

    fn expect_late_writes(&mut self, until: Instant) {
        if let Some(growth) = self.growth.get_mut() {
            growth.quiet_at = until;
        }
    }

    fn take_restart(&mut self) -> bool {
        self.growth
            .get_mut()
            .is_some_and(|growth| core::mem::take(&mut growth.needs_restart))
    }

    fn grown_blocks(&self) -> u64 {
        self.growth.get().map_or(0, |growth| growth.blocks)
    }

    fn has_seat(&self) -> bool {
        self.seat.is_some()
    }

    fn is_unfit(&self) -> bool {
        self.is_unfit
    }

    fn unsupported_format(&self) -> Option<u32> {
        self.unsupported_format
    }

    fn recheck_fitness(&mut self) {
        if let (Life::Off, Some((layout, clients))) = (&self.life, self.refused)
            && self.acquire_memory(&layout, clients)
        {
            self.memory.release();
        }
    }

    fn finish(&mut self) -> bool {
        let Life::Running(run) = &mut self.life else {
            return false;
        };
        run.close();
        self.growth.get_mut().is_none_or(Growth::cancel)
    }

    fn stop(&mut self) {
        if let Life::Running(_) = self.life {
            self.memory.release();
        }
        self.life = Life::Off;
    }

    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        if let Life::Opening(opening) = &mut self.life
            && opening.is_done(now)
        {
            let opening = opening.clone();
            self.life = self.open(now, &opening);
        }
        // Also before the generation's poll, which under load begins one checkpoint after the other.
        self.poll_growth(now);
        if let Some(mut parts) = self.parts() {
            match parts.obstacle() {
                None => parts.poll(now, is_mounted),
                Some(notice) => {
                    self.stop();
                    self.notices.tell(notice);
                }
            }
        }
        self.poll_growth(now);
        self.phase()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let own = match &self.life {
            Life::Off | Life::Failed(_) => return None,
            Life::Opening(opening) => opening.next_deadline(),
            Life::Running(run) => run.next_deadline(),
        };
        self.growth
            .get()
            .map_or(own, |growth| earliest(&[own, growth.due_at]))
    }

    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        if self.is_paused() {
            return Ok(());
        }
        self.parts().ok_or(BadFrame)?.take(seat, client, frame)
    }

    fn end_stream(&mut self, seat: Seat) {
        if let Some(mut parts) = self.parts() {
            parts.end_stream(seat);
        }
    }

    fn client_gone(&mut self) {
        if let Life::Running(run) = &mut self.life {
            run.client_gone();
        }
    }

    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        if self.is_paused() {
            return None;
        }
        self.parts()?.choose_seat(has_room)
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.parts()?.give(frame)
    }

    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        let (blocks, _) = buffer.as_chunks_mut::<BLOCK_BYTES>();
        let transfer = match &mut self.life {
            Life::Opening(opening) => opening.poll_disk(now, blocks.len() as u64),
            _ => self.poll_disk_with_growth(now, blocks),
        };
        if let Some(growth) = self.growth.get_mut() {
            growth.outstanding += u32::from(transfer.is_some());
        }
        transfer
    }

    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) {
        if self.handle_growth_disk(now, tag, outcome) {
            return;
        }
        if let Life::Opening(opening) = &mut self.life {
            return opening.handle_disk(now, outcome);
        }
        let news = self
            .parts()
            .and_then(|mut parts| parts.handle_disk(now, tag, outcome));
        if let (Some(news), Life::Running(run)) = (news, &mut self.life) {
            run.hear(news);
        }
    }
}

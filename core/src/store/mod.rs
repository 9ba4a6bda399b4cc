//! A transactional, ordered key-value store with watches and leases, on the shared device.
//!
//! The leader runs the [`Store`], and any node sends it requests through a [`Client`]. A mount gets both
//! through [`WithStreams`]. [`NewStore`] formats an empty store. Requests are linearizable, and the
//! client resends them after a failover without their being applied twice.
//!
//! ```
//! use ostrakon_core::store::{Application, Client, Failure, Lane, Op, Piece, Request};
//!
//! // The application owns the request buffer, and receives the response.
//! struct OneRequest<'a>(&'a [u8]);
//!
//! impl Application for OneRequest<'_> {
//!     fn request(&self, _: Lane) -> &[u8] {
//!         self.0
//!     }
//!     fn piece(&mut self, _: Lane, piece: Piece<'_>) {
//!         println!("received {piece:?}");
//!     }
//!     fn ended(&mut self, _: Lane, result: Result<(), Failure>) {
//!         println!("finished with {result:?}");
//!     }
//! }
//!
//! let ops = [Op::put(b"mode", b"auto")];
//! let mut buffer = [0_u8; 64];
//! let length = Request::of(&ops).encode(&mut buffer).unwrap();
//! let mut client: Client<_, 1> = Client::new(OneRequest(&buffer[..length]));
//! // Queues the put. Once the client is part of a mount, the mount's event loop sends it.
//! client.begin(Lane(0));
//! assert!(client.is_busy(Lane(0)));
//! ```
//!
//! # Adding the store to a port
//!
//! 1. **Format.** Run a `volume::Opener` with a `VolumePlan` that has a store. The smallest store takes about
//!    1.5 MiB.
//! 2. **Service.** Give the mount `WithStreams { service, backend, caller }`. The backend is
//!    `Store::new(areas, Parallel::ONE)`, the caller is `Client::new(application)`, and `()` omits either.
//!    Every voter needs the backend, or the store is off while it leads.
//! 3. **Flow control.** Without the kit, implement `Platform::has_room`. Return `true` while at most 1 KiB of
//!    the connection's output is queued, and give each connection a 4 KiB output buffer.
//! 4. **Loop.** `Mount::service` returns both ends. After each turn, log what `Store::poll_notice` returns.
//!    After `Client::begin`, `cancel` or `hold`, the next turn is due at once.
//!
//! Only a voter needs `Areas`. For firmware, 40 cache pages serve any volume. The log buffer needs at least 2
//! blocks, and the store uses one of the 3 or more call slots itself. A leader that lacks the memory or the
//! feature for a volume hands over as soon as another voter is ready. Until then, its clients get
//! `Failure::NoStore`.
//!
//! # Design
//!
//! The leader appends each change to a write-ahead log, and applies it to a cached copy-on-write B+tree,
//! which checkpoints write out. MVCC history in the same tree serves watches and reads at old revisions.
//!
//! | module | responsibility |
//! |---|---|
//! | `protocol`, `client` | Wire format; retries across connections and leaders |
//! | `startup` | Chooses a generation's number, and obtains its memory |
//! | `serve` | Request queues and the scheduler |
//! | `data` | Keys, MVCC history, leases and saved results, as B+tree rows |
//! | `tree` | The B+tree, page cache and page allocation |
//! | `disk` | Write-ahead log, checkpoints and recovery |
//! | `maintenance`, `growth` | Online verify, repair, factory reset and growth |
//! | `rules` | The safety-critical decisions, shared with the model checker |
//!
//! # Generations
//!
//! A *generation* is one leader's epoch in the store, from its recovery until it stops. Generations are
//! numbered in ascending order. An online growth or a factory reset starts a new one under the same leader.
//!
//! A deposed leader's writes may still be in flight when its successor starts. To make them harmless, the
//! store has four *block sets*, each with its own log ring, checkpoint slots and free pages. Generation *g*
//! uses set *g* mod 4, and claims it by writing *g* to the set's *epoch record*, before it reads any data.
//!
//! A *leadership check* reads the epoch record that a successor would have written. The result of every
//! read and write waits for one, so a deposed leader neither serves stale data nor acknowledges a write
//! that its successor has missed.
//!
//! *Seat* has two meanings. In a store without a fence, it is one of the two places that entitle a host to
//! lead (`OwnSeat`). Towards the server, a `Seat` identifies a client's connection.
//!
//! Comments cite the safety rules by number. S1 to S10 and G1 to G5 are in `docs/internals/store.md`, F1 to F8
//! in `docs/internals/store-without-fence.md`, and M1 to M6 in `docs/internals/maintenance.md`.

mod client;
mod counters;
mod data;
mod disk;
mod growth;
mod lane_set;
mod large_only;
mod ledger;
mod limits;
mod maintenance;
mod memory;
mod protocol;
#[doc(hidden)]
pub mod rules;
mod serve;
mod startup;
mod tree;

/// Block and row access for the offline tools of `ostrakon-linux`. It may change in any release.
#[doc(hidden)]
pub mod tools {
    pub use super::counters::Counters;
    pub use super::data::row_repair::*;
    pub use super::data::tools::*;
    pub use super::disk::tools::*;
    pub use super::limits::{LOG_RECORDS_MAX, SERVES_LARGE};
    pub use super::tree::tools::*;
}

pub use client::{Application, Client, Lane};
#[doc(hidden)]
pub use disk::{HeadBlock, RootSummary};
pub use disk::{Layout, NewStore, SeatHolder, SeatNumber};
pub use growth::{Dimensions, GrowthRefusal};
#[doc(hidden)]
pub use limits::WIDE_LANES_MAX;
pub use limits::{
    Block, CACHE_PAGES_MIN, CALLS_MIN, IMPORT_SLOT, KEY_BYTES_MAX, LANES_MAX, LARGE_KEY_BYTES_MAX,
    LARGE_LIST_LENGTH_MAX, LARGE_REQUEST_BYTES_LIMIT, LIST_LENGTH_MAX, LOG_BLOCKS_MIN, LONG_KEY_CALL_BYTES,
    ONLINE_GROWTHS_MAX, PAGES_LIMIT, PRIVATE_SLOTS, READS_LIMIT, REQUEST_BYTES_LIMIT, SMALL_REQUEST_BYTES,
};
pub use maintenance::Maintained;
pub use memory::{Areas, Needs, StoreMemory};
pub use protocol::extension::{Extension, StoreStatus, precondition};
pub use protocol::long_list::{ListedLease, LongList};
pub use protocol::maintenance::{Finding, Maintenance};
pub use protocol::request::{
    Compare, Control, Detail, Field, Keys, LeaseId, Op, Range, Relation, Request, Watch,
};
pub use protocol::response::{Failure, Item, Piece, Role, Usage};
pub use serve::{CallSlot, SeatSlot};
pub use tree::Frame;

#[doc(hidden)]
pub use crate::server::stream::WithStreams;

use crate::bounds::{BLOCK_BYTES, EVENTS_MAX};
use crate::format::ids::{BlockNo, Rid};
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::event::Fault;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};
use disk::{Opening, OwnSeat};
use growth::Growth;
use large_only::LargeOnly;
use rules::Rules;
use serve::{Engine, RunState};

/// Limits on the store's in-flight disk requests. Two log writes, one leadership check and one scrub read
/// come on top of these.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Parallel {
    /// Page reads. Capped at [`READS_LIMIT`], and at one per 32 cache pages.
    pub reads: usize,
    /// Writes per checkpoint batch. The next batch starts when all have completed.
    pub writes: usize,
    /// Total blocks per checkpoint batch. Large batches delay the log and the election's I/O.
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

/// A store event, for the platform's log.
#[doc(alias = "event")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The store has started serving, after recovery or after being stuck.
    Recovered {
        /// The number of this leader's [generation](crate::store#generations).
        generation: u64,
        /// The newest revision.
        revision: u64,
        /// The number of records replayed from the write-ahead log.
        records: u64,
    },
    /// The platform's memory is too small for this volume. The store asks for it again every few
    /// seconds, and the mount hands over to any voter that is ready.
    LacksMemory(Needs),
    /// The store's label, which describes its layout, is unusable: all copies are corrupt or of an
    /// unsupported version, or the store and the leader disagree on whether there are seats. The store
    /// stays off. If this build merely lacks the feature for that version, [`Fault::StoreFormat`] names
    /// it.
    NoLabel,
    /// The device cannot read this block, which may hold a label or an epoch record, or both copies of a
    /// seat's epoch record are corrupt. The store retries with backoff.
    Unreadable(BlockNo),
    /// The device rejected the write of this epoch record. Requests wait while the store retries.
    Unwritable(BlockNo),
    /// The newest checkpoint record lists member devices, in a reserved field that this release never
    /// sets. The store stays off. This is unrelated to a volume with two replicas.
    HasMirror,
    /// A page on the device is corrupt. Requests that need it fail, unless it is still cached.
    Damaged(BlockNo),
    /// See [`Failure::Stuck`].
    Stuck {
        /// The corrupt block, or [`Failure::NO_FREE_PAGE`].
        block: BlockNo,
        /// The newest revision that can be read.
        revision: u64,
    },
    /// A successor has started to use the store, or its epoch record is corrupt. This leader stops.
    Superseded,
}

#[derive(Clone, Debug)]
struct Notices(heapless::Deque<Notice, EVENTS_MAX>);

impl Notices {
    /// A full queue drops its oldest notice.
    fn emit(&mut self, notice: Notice) {
        if self.0.is_full() {
            self.0.pop_front();
        }
        let _ = self.0.push_back(notice);
    }
}

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
enum Lifecycle {
    Off,
    Opening(Opening),
    Running(RunState),
    /// The leader must stop.
    Failed(Fault),
}

/// The fault with which a leader steps down, in case another host can read this block.
const fn unreadable(first: BlockNo) -> Fault {
    let error = DiskError::Medium;
    Fault::Disk {
        first,
        write: false,
        error,
    }
}

/// The server side of the store. It runs while its mount leads a volume that has a store.
#[derive(Clone, Debug)]
pub struct Store<M> {
    memory: M,
    parallel: Parallel,
    rules: Rules,
    seat: Option<OwnSeat>,
    /// This build, or the platform's memory, could not serve the last store that was opened.
    is_unfit: bool,
    /// That store's format version, if it was the reason.
    unsupported_format: Option<u32>,
    /// The layout and client count for which the platform had too little memory.
    lacks_memory_for: Option<(Layout, u32)>,
    notices: Notices,
    lifecycle: Lifecycle,
    growth: LargeOnly<Growth>,
}

impl<M: StoreMemory> Store<M> {
    /// Creates a store, which stays off until its mount leads.
    pub const fn new(memory: M, parallel: Parallel) -> Self {
        Self {
            memory,
            parallel,
            rules: Rules::ALL,
            seat: None,
            is_unfit: false,
            unsupported_format: None,
            lacks_memory_for: None,
            notices: Notices(heapless::Deque::new()),
            lifecycle: Lifecycle::Off,
            growth: LargeOnly::NONE,
        }
    }

    /// Configures this host's seat, for a volume without a fence. The device must already name `holder`.
    ///
    /// The platform must run only one mount per seat at a time (F2). That mount does not stand for
    /// election during its first W, the bound on write delay, because an earlier mount's writes may still
    /// land.
    #[must_use]
    pub fn with_seat(self, number: SeatNumber, holder: SeatHolder) -> Self {
        let seat = Some(OwnSeat { number, holder });
        Self { seat, ..self }
    }

    /// Replaces the safety rules. Only tests can disable a rule.
    #[doc(hidden)]
    #[must_use]
    pub fn with_rules(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    /// The memory, to pass it on to the next mount when this one has ended.
    pub const fn memory(&mut self) -> &mut M {
        &mut self.memory
    }

    /// Returns the next event. Poll after each `Mount::turn`.
    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.0.pop_front()
    }

    /// Whether the store recovers or serves.
    pub const fn is_on(&self) -> bool {
        !matches!(self.lifecycle, Lifecycle::Off)
    }

    /// Whether this leader failed to open the store, and is retrying.
    pub fn is_retrying(&self) -> bool {
        matches!(&self.lifecycle, Lifecycle::Opening(opening) if opening.is_retry())
    }

    /// The [usage](Usage::used_bytes) and the quota, in bytes. `None` until the store has recovered.
    #[doc(alias = "usage")]
    pub fn room(&self) -> Option<(u64, u64)> {
        let Lifecycle::Running(run) = &self.lifecycle else {
            return None;
        };
        run.usage_and_quota()
    }

    /// The failure that every write gets, if the store is stuck or the root of its tree is corrupt. A full
    /// store has none.
    pub fn write_failure(&mut self) -> Option<Failure> {
        let Lifecycle::Running(run) = &mut self.lifecycle else {
            return None;
        };
        if let Some(failure) = run.stuck_failure() {
            return Some(failure);
        }

        let root = run.corrupt_root()?;
        // The cached page may be intact, and the next write then replaces the corrupt block.
        let engine = run.engine(self.memory.areas(), &mut self.notices)?;
        (!engine.has_cached_root()).then_some(Failure::Damaged(root))
    }

    /// Whether this leader knows of a page that is still corrupt. `None` until the store has recovered, and for
    /// format 1, which does not keep track.
    pub fn has_corrupt_page(&self) -> Option<bool> {
        let Lifecycle::Running(run) = &self.lifecycle else {
            return None;
        };
        run.has_corrupt_page()
    }

    /// The number of requests rejected as [`Failure::Full`] since the store started.
    pub const fn refusals(&self) -> u64 {
        let Lifecycle::Running(run) = &self.lifecycle else {
            return 0;
        };
        run.refusals()
    }

    /// See [`StoreStatus::young_revisions_dropped`].
    pub const fn young_revisions_dropped(&self) -> u64 {
        let Lifecycle::Running(run) = &self.lifecycle else {
            return 0;
        };
        run.young_revisions_dropped()
    }

    fn phase(&self) -> Phase {
        match &self.lifecycle {
            Lifecycle::Off => Phase::Off,
            Lifecycle::Opening(opening) if opening.is_retry() => Phase::Unavailable,
            Lifecycle::Opening(_) => Phase::Starting,
            // Online growth closes one generation only to start another.
            Lifecycle::Running(run) if self.is_paused() && run.phase() == Phase::Off => Phase::Running,
            Lifecycle::Running(run) => run.phase(),
            Lifecycle::Failed(fault) => Phase::Failed(Some(fault.clone())),
        }
    }

    fn engine(&mut self) -> Option<Engine<'_>> {
        let Lifecycle::Running(run) = &mut self.lifecycle else {
            return None;
        };
        run.engine(self.memory.areas(), &mut self.notices)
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
        self.lifecycle = Lifecycle::Opening(Opening::new(site, self.seat));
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
        // Only test whether the memory is available now, which clears `is_unfit`. It is not kept.
        if let (Lifecycle::Off, Some((layout, clients))) = (&self.lifecycle, self.lacks_memory_for)
            && self.acquire_memory(&layout, clients)
        {
            self.memory.release();
        }
    }

    fn finish(&mut self) -> bool {
        let Lifecycle::Running(run) = &mut self.lifecycle else {
            return false;
        };
        run.close();
        // A growth that has already paused the clients cannot be cancelled, so do not wait for a checkpoint.
        self.growth.get_mut().is_none_or(Growth::cancel)
    }

    fn stop(&mut self) {
        if let Lifecycle::Running(_) = self.lifecycle {
            self.memory.release();
        }
        self.lifecycle = Lifecycle::Off;
    }

    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        self.finish_opening(now);

        // Growth needs a gap between checkpoints, and under load the scheduler leaves none. So poll it
        // first too.
        self.poll_growth(now);
        if let Some(mut engine) = self.engine() {
            match engine.obstacle() {
                None => engine.poll(now, is_mounted),
                Some(notice) => {
                    self.stop();
                    self.notices.emit(notice);
                }
            }
        }

        self.poll_growth(now);
        self.phase()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let own = match &self.lifecycle {
            Lifecycle::Off | Lifecycle::Failed(_) => return None,
            Lifecycle::Opening(opening) => opening.next_deadline(),
            Lifecycle::Running(run) => run.next_deadline(),
        };
        self.growth
            .get()
            .map_or(own, |growth| earliest(&[own, growth.due_at]))
    }

    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        if self.is_paused() {
            // Online growth closes all connections when it ends, and the client then resends the request.
            return Ok(());
        }
        self.engine().ok_or(BadFrame)?.handle_frame(seat, client, frame)
    }

    fn end_stream(&mut self, seat: Seat) {
        if let Some(mut engine) = self.engine() {
            engine.end_stream(seat);
        }
    }

    fn client_gone(&mut self) {
        if let Lifecycle::Running(run) = &mut self.lifecycle {
            run.client_gone();
        }
    }

    // The store finds departed clients through `poll`'s `is_mounted`.
    fn handle_membership(&mut self, _: Membership) {}

    fn choose_seat(&mut self, can_send: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        if self.is_paused() {
            return None;
        }
        self.engine()?.choose_seat(can_send)
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.engine()?.next_frame(frame)
    }

    fn is_write_due(&self) -> bool {
        matches!(&self.lifecycle, Lifecycle::Running(run) if run.is_write_due())
    }

    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        let (blocks, _) = buffer.as_chunks_mut::<BLOCK_BYTES>();
        let transfer = match &mut self.lifecycle {
            Lifecycle::Opening(opening) => opening.poll_disk(now, blocks.len() as u64),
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
        if let Lifecycle::Opening(opening) = &mut self.lifecycle {
            return opening.handle_disk(now, outcome);
        }

        let event = self
            .engine()
            .and_then(|mut engine| engine.handle_disk(now, tag, outcome));
        if let (Some(event), Lifecycle::Running(run)) = (event, &mut self.lifecycle) {
            run.handle_event(event);
        }
    }
}

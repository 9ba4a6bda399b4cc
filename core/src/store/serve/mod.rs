//! The store's scheduler. It runs one [generation](crate::store#generations) from recovery to shutdown, and
//! interleaves requests with background work. `Store` calls it, and [`Engine::poll`] has the policy.
//!
//! A response waits until its log records are durable, and then for a *leadership check*: a read that shows
//! that no successor has started. Leases run on the *lease clock*, which stands still while no client can
//! renew them. A *mount* is a node's membership in the cluster, and its locks end with it.
//!
//! - `calls`, `requests`, `key_buffers`: request slots, queues and buffers.
//! - `execute`: decides, logs and applies one request at a time.
//! - `bypass`: lets reads and keep-alives overtake a slow request.
//! - `responses`: releases responses after a leadership check, and sends them.
//! - `waiters`: wakes the waiters of a lock one at a time.
//! - `history`, `checkpoint_policy`: when to collect MVCC history, and when to start a checkpoint.
//! - `clock`, `stuck`: the lease clock; retries after corruption has halted the store.
//! - `inspection`, `pause`: online verify and repair.

mod bypass;
mod calls;
mod checkpoint_policy;
mod clock;
mod execute;
mod history;
mod inspection;
mod key_buffers;
mod pause;
mod requests;
mod responses;
mod stuck;
mod waiters;

pub use calls::{CallSlot, SeatSlot};
pub(super) use inspection::Inspection;

use super::counters::Counters;
use super::data::{Data, ExpiryScan, LeaseClock, row_charge};
use super::disk::{Checkpoint, Context, Disk, DiskEvent, Log, LogState, Reads, Recovery, RecoveryProgress};
use super::large_only::LargeOnly;
use super::limits::{Block, Format};
use super::memory::{Areas, Needs};
use super::protocol::parsed::InternalRequest;
use super::tree::{Cache, CacheState, Link, Meter, Packer, Space, SpaceState, Tree, TreeState};
use super::{Notice, Notices};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{BlockNo, Rid};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant, earliest};
use crate::server::stream::{BadFrame, IsMounted, Phase, Seat, Transfer};
use calls::{Calls, CallsState, INTERNAL_CALL, Queue};
use execute::Job;
use history::GcState;
use stuck::Stuck;

/// Rounds of work in one poll. The limit leaves time for the election and for the connections.
const ROUNDS_PER_POLL: usize = 1024;

/// How long the cache remembers that a page is corrupt, before a request may re-read it.
const CORRUPT_PAGE_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Mode {
    Recovering,
    Serving,
    /// This corrupt block, or a lack of free pages, has halted the store. Only reads at an explicit
    /// revision are served.
    Stuck(BlockNo),
}

/// The progress of a clean stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Closing {
    No,
    /// No new request starts. The final checkpoint waits for the current request, checkpoint and log writes.
    Draining,
    Checkpoint,
}

#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
struct SchedulerState {
    mode: Mode,
    closing: Closing,
    /// When the lease clock must next be logged.
    tick_at: Option<Instant>,
    /// The value of `confirmed` when watches were last woken.
    dispatched: u64,
    /// The current time, and the lease clock.
    times: LeaseClock,
    /// Work remains, so the next poll is due immediately.
    is_busy: bool,
    /// Nothing blocks the next expiry scan, so its timer counts as a deadline.
    may_scan: bool,
    /// Whether the store has the mark of an unfinished import. `None` until that has been read.
    has_import_mark: Option<bool>,
    /// The newest revision that is durable and has passed a leadership check (S5). Watches stop here.
    confirmed: u64,
    /// The oldest readable revision at the last leadership check. A change wakes the watches.
    oldest_seen: u64,
    /// Watches must be woken, but not before `watch_after`.
    watches_are_due: bool,
    watch_after: Instant,
    /// When the next waiter of a deleted key is woken.
    next_turn_at: LargeOnly<Instant>,
    /// The number of log records replayed.
    replayed: u64,
    forget_corrupt_at: Option<Instant>,
    checkpoint_at: Option<Instant>,
    /// When the current request started, and when others may overtake it (`None` once they may).
    job_since: Option<Instant>,
    bypass_at: Option<Instant>,
    /// The log index of the last keep-alive that overtook a record being applied.
    bypass_index: u64,
    /// Since when responses have been waiting without any being confirmed.
    unconfirmed_since: Option<Instant>,
    /// Requests that have failed because the store is full.
    refusals: u64,
    stuck: Option<Stuck>,
    packer: Packer,
    gc: GcState,
    expiry: ExpiryScan,
    job: Job,
}

/// A generation's state, without the buffers that the platform lends.
#[derive(Clone, Debug)]
pub(super) struct RunState {
    phase: Phase,
    context: Context,
    counters: Counters,
    tree: TreeState,
    log: LogState,
    checkpoint: Checkpoint,
    recovery: Recovery,
    reads: Reads,
    calls: CallsState,
    work: SchedulerState,
}

/// A [`RunState`] joined with the platform's buffers, for the duration of one call.
pub(super) struct Engine<'a> {
    pub(super) disk: Disk<'a>,
    pub(super) counters: &'a mut Counters,
    calls: Calls<'a>,
    work: &'a mut SchedulerState,
    notices: &'a mut Notices,
}

impl RunState {
    pub(super) fn new(context: Context, recovery: Recovery, areas: Areas<'_>, reads_max: usize) -> Self {
        let shared_bytes = key_buffers::shared_bytes(&areas, &context.layout);
        Self {
            phase: Phase::Running,
            context,
            counters: Counters::default(),
            tree: TreeState {
                root: Link::default(),
                dirty_tag: 0,
                cache: CacheState::new(areas.frames, reads_max),
                space: SpaceState::new(
                    context.layout.first_page()..context.layout.pages,
                    context.layout.zone_pages,
                    context.retired(),
                ),
            },
            log: LogState::default(),
            checkpoint: Checkpoint::default(),
            recovery,
            reads: Reads::default(),
            calls: CallsState::new(areas.calls, areas.seats, shared_bytes),
            work: SchedulerState {
                mode: Mode::Recovering,
                closing: Closing::No,
                tick_at: None,
                dispatched: 0,
                times: LeaseClock::default(),
                is_busy: false,
                may_scan: false,
                has_import_mark: None,
                confirmed: 0,
                oldest_seen: 0,
                watches_are_due: false,
                watch_after: Instant(0),
                next_turn_at: LargeOnly::NONE,
                replayed: 0,
                forget_corrupt_at: None,
                checkpoint_at: None,
                job_since: None,
                bypass_at: None,
                bypass_index: 0,
                unconfirmed_since: None,
                refusals: 0,
                stuck: None,
                packer: Packer::default(),
                gc: GcState::default(),
                expiry: ExpiryScan::new(),
                job: Job::None,
            },
        }
    }

    /// `None` if the generation has failed, so that it issues no further write and sends no further
    /// response.
    pub(super) fn engine<'a>(
        &'a mut self,
        mut areas: Areas<'a>,
        notices: &'a mut Notices,
    ) -> Option<Engine<'a>> {
        let key_buffers = key_buffers::KeyBuffers::split_from(&mut areas, &self.context.layout);

        let map_bytes = self.context.layout.map_bytes();
        let (maps, after_maps) = areas.maps.split_at_mut(2 * map_bytes);
        let (map, frozen_map) = maps.split_at_mut(map_bytes);
        let mut meter: LargeOnly<Meter<'_>> = LargeOnly::NONE;
        if self.context.layout.is_large() {
            meter.set(Some(Meter::new(after_maps, row_charge)));
        }

        let frames = areas.frames;
        let pages = areas.pages;
        let tree = &mut self.tree;
        let tree = Tree {
            root: &mut tree.root,
            dirty_tag: &mut tree.dirty_tag,
            cache: Cache::new(&mut tree.cache, frames, pages),
            space: Space {
                state: &mut tree.space,
                map,
                meter,
            },
        };

        (self.phase == Phase::Running).then_some(Engine {
            disk: Disk {
                context: &self.context,
                tree,
                log: Log {
                    state: &mut self.log,
                    buffer: areas.log,
                },
                checkpoint: &mut self.checkpoint,
                recovery: &mut self.recovery,
                reads: &mut self.reads,
                frozen_map,
            },
            counters: &mut self.counters,
            calls: Calls {
                state: &mut self.calls,
                slots: areas.calls,
                clients: areas.seats,
                long: areas.requests,
                key_buffers,
            },
            work: &mut self.work,
            notices,
        })
    }

    pub(super) fn phase(&self) -> Phase {
        let is_closed = match self.work.closing {
            // Only a serving store writes a final checkpoint. Any other has nothing to wait for.
            Closing::No => false,
            Closing::Draining => self.work.mode != Mode::Serving,
            Closing::Checkpoint => self.checkpoint.is_settled(),
        };

        if is_closed && self.phase == Phase::Running {
            Phase::Off
        } else if let Some(block) = self.work.stuck.and_then(|stuck| stuck.steps_down()) {
            Phase::Failed(Some(super::unreadable(block)))
        } else {
            self.phase.clone()
        }
    }

    pub(super) const fn is_write_due(&self) -> bool {
        self.log.durable < self.log.end || self.checkpoint.is_writing() || self.recovery.is_writing()
    }

    pub(super) fn usage_and_quota(&self) -> Option<(u64, u64)> {
        let used_bytes =
            u64::from(self.context.layout.usage_pages(&self.tree.space, &self.counters)) * BLOCK_BYTES as u64;
        (self.work.mode != Mode::Recovering).then_some((used_bytes, self.context.layout.capacity_bytes()))
    }

    pub(super) fn has_corrupt_page(&self) -> Option<bool> {
        let is_known = self.work.mode != Mode::Recovering && self.context.layout.format >= Format::Two;
        is_known.then_some(self.checkpoint.corrupt_page != 0)
    }

    pub(super) const fn context(&self) -> &Context {
        &self.context
    }

    pub(super) const fn young_revisions_dropped(&self) -> u64 {
        self.tree.space.young_revisions_dropped
    }

    pub(super) const fn refusals(&self) -> u64 {
        self.work.refusals
    }

    /// Starts a clean stop, after which the next leader has no log to replay.
    pub(super) const fn close(&mut self) {
        self.work.closing = Closing::Draining;
        self.work.is_busy = true;
    }

    /// Handles the events that renumber or end the generation, which `Engine` cannot do.
    pub(super) fn handle_event(&mut self, event: DiskEvent) {
        match event {
            DiskEvent::Renumbered(number) => self.context.generation.number = number,
            DiskEvent::Superseded => self.phase = Phase::Failed(None),
            DiskEvent::Failed(fault) => self.phase = Phase::Failed(Some(fault)),
            DiskEvent::StillLeader | DiskEvent::Unwritable(_) => {}
        }
    }

    pub(super) const fn client_gone(&mut self) {
        self.work.expiry.request_mount_scan();
        self.work.is_busy = true;
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let work = &self.work;
        if work.closing != Closing::No {
            return work.is_busy.then_some(work.times.now);
        }

        earliest(&[
            work.is_busy.then_some(work.times.now),
            work.watches_are_due.then_some(work.watch_after),
            work.next_turn_at.get().copied(),
            work.gc.retry_at,
            work.forget_corrupt_at,
            work.tick_at,
            work.bypass_at,
            work.stuck.and_then(|stuck| stuck.retry_at),
            if work.mode == Mode::Serving {
                work.checkpoint_at
            } else {
                None
            },
            if work.may_scan {
                work.expiry.next_deadline()
            } else {
                None
            },
            self.reads.next_deadline(&self.recovery),
        ])
    }
}

impl Engine<'_> {
    fn emit(&mut self, notice: Notice) {
        self.notices.emit(notice);
    }

    /// Runs up to [`ROUNDS_PER_POLL`] rounds. Each advances the current request, garbage collection and
    /// the expiry scan, so that none starves. A round follows recovery or starts a checkpoint only if no
    /// request made progress. `is_mounted` is `None` until the server serves and knows its clients. The
    /// flags:
    ///
    /// - `executed`: the request, or the replay, made progress in this round.
    /// - `gc_active`, `scan_active`: cleared when that task is idle or blocked, so later rounds skip it.
    /// - `unblocked`: recovery advanced or a checkpoint started, so both tasks are tried again.
    /// - `log_first`: a lone record was just appended. Yield, so that its write overlaps with applying it.
    ///
    /// The loop ends when nothing makes progress. If it is cut short, `is_busy` requests another poll.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) {
        self.advance_clock(now);
        self.work.tick_at = None;
        if self.work.closing != Closing::No {
            return self.poll_closing();
        }

        self.retry_if_due();
        if is_mounted.is_none() || self.work.mode != Mode::Serving {
            // No client can keep a lease alive now, so this time must not count towards an expiry.
            self.pause_clock();
            self.work.gc.await_clients(now);
            self.work.may_scan = false;
        } else if self.may_have_import_mark() {
            // Nor can any during an import, however long it stays interrupted.
            self.pause_clock();
        }

        self.disk.wake(now);
        if self.work.forget_corrupt_at.take_if(|at| now >= *at).is_some() {
            self.disk.tree.cache.forget_corrupt();
            // An expiry scan, or the request that it issued, may have hit the corrupt page, so repeat both
            // scans.
            self.work.expiry.request_mount_scan();
            self.work.expiry.scan_leases_by(now);
        }

        self.observe_revision();
        // Let reads and keep-alives overtake first. Otherwise the slow request would take all the cache and
        // log space that each checkpoint frees, and starve them.
        self.bypass();

        let mut gc_active = true;
        let mut scan_active = true;
        let mut log_first = false;
        self.work.is_busy = (0..ROUNDS_PER_POLL).all(|_| {
            let was_logging = matches!(self.work.job, Job::Log(..));
            let executed = self.execute();
            log_first = was_logging && executed && self.is_record_alone();
            gc_active = gc_active && self.gc_step();
            scan_active = scan_active && is_mounted.is_some_and(|is_mounted| self.scan_expiry(is_mounted));
            let unblocked = !executed && (self.follow_recovery() || self.checkpoint_if_due());
            gc_active = gc_active || unblocked;
            scan_active = scan_active || unblocked;
            !log_first && (executed || gc_active || scan_active)
        });
        self.work.is_busy |= log_first;

        if self.work.mode != Mode::Serving {
            // The store may just have become stuck, and must then respond to the queued calls.
            self.bypass();
        }

        // Requests may have created background work after its flag was cleared. `|` runs both tasks.
        self.work.is_busy |=
            self.gc_step() | is_mounted.is_some_and(|is_mounted| self.scan_expiry(is_mounted));
        self.scrub();
        self.work.is_busy |= self.checkpoint_if_due();
        self.read_ahead();

        self.calls.assign_free_slots();
        self.calls.assign_free_buffers();
        self.calls.move_all(Queue::Blocked, Queue::Ready);
        self.wake_watches(now);
    }

    /// Why this leader must not serve the tree: a repair has left it incomplete, or a leader with a
    /// larger cache has made it too deep.
    pub(super) fn obstacle(&self) -> Option<Notice> {
        let context = self.disk.context;
        if self.disk.checkpoint.is_under_repair() {
            let block = context.page_block(self.disk.tree.root.place);
            let revision = self.counters.revision;
            return Some(Notice::Stuck { block, revision });
        }
        let needs = || Notice::LacksMemory(Needs::of(&context.layout, self.calls.clients.len() as u32));
        self.disk.tree.cache.state.is_too_small.then(needs)
    }

    /// Whether the log is idle and no other request is queued, so that group commit has nothing to gain.
    fn is_record_alone(&self) -> bool {
        let call = self.calls.state.first(Queue::Due);
        self.disk.log.is_idle() && call.and_then(|call| self.calls.next_call(call)).is_none()
    }

    /// Finishes the current request, then writes a final checkpoint to empty the log and save the lease
    /// clock.
    fn poll_closing(&mut self) {
        self.disk.wake(self.work.times.now);
        self.work.is_busy = self.work.mode == Mode::Serving && (0..ROUNDS_PER_POLL).all(|_| self.execute());
        if self.work.mode != Mode::Serving || self.work.closing == Closing::Checkpoint {
            return;
        }

        let LogState { durable, end, .. } = *self.disk.log.state;
        if !matches!(self.work.job, Job::None) {
            self.work.is_busy |= self.checkpoint_if_due();
        } else if durable == end && self.disk.checkpoint.is_settled() {
            // The stop may cut this checkpoint short. The log then still has every acknowledged write.
            self.work.closing = Closing::Checkpoint;
            if self.disk.can_free_log(end) || (self.has_clock() && self.work.expiry.has_leases()) {
                self.record_clock();
                self.disk.begin_checkpoint(self.counters, end);
            }
        }
    }

    fn report_corrupt(&mut self, page_no: u32) {
        self.disk.note_corrupt(page_no);
        // A checkpoint record saves the corrupt page's number, for `status`. Start one now: once a log record
        // needs this page, the store is stuck and cannot checkpoint. But start none after the final
        // checkpoint: an online growth may be writing its commit record, which has the same sequence number
        // and slot (G4).
        if self.work.closing != Closing::Checkpoint {
            self.checkpoint_if_due();
        }
        self.emit(Notice::Damaged(self.disk.context.page_block(page_no)));
    }

    fn scrub(&mut self) {
        if self.work.mode != Mode::Serving {
            self.disk.reads.scrub.stop();
        } else if let Some(page_no) = self.disk.scrub(self.work.times.now) {
            self.report_corrupt(page_no);
        }
    }

    /// Updates the mode as recovery progresses. Returns whether it reached a new stage.
    fn follow_recovery(&mut self) -> bool {
        if self.work.mode != Mode::Recovering {
            return false;
        }
        match self.disk.recovery_progress() {
            RecoveryProgress::NotYet => return false,
            RecoveryProgress::ReplayBegins => {}
            RecoveryProgress::Stuck(at) => self.mark_stuck(self.disk.context.headers.block(at)),
            RecoveryProgress::Done => {
                // No client could renew a lease during the failover, so that time must not count.
                self.pause_clock();
                self.work.gc.await_clients(self.work.times.now);
                if self.disk.context.seat.is_some() {
                    // A store with seats has no fence, so a predecessor's delayed write may have erased a
                    // live node from the client table. That node would look departed, so do not release its
                    // locks at once.
                    self.work.expiry.defer_mount_scan(self.work.times.now);
                }

                self.work.mode = Mode::Serving;
                self.calls.state.pool.is_open = true;
                self.observe_revision();
                self.emit_recovered();
            }
        }
        true
    }

    fn emit_recovered(&mut self) {
        self.work.stuck = None;
        self.emit(Notice::Recovered {
            generation: self.disk.context.generation.number,
            revision: self.counters.revision,
            records: self.work.replayed,
        });
    }

    /// Where a replay would have to start: the log block of the first record that is not fully applied. A
    /// checkpoint may hold part of the current record, so it must keep that record in the log.
    pub(super) fn log_from(&self) -> u64 {
        match &self.work.job {
            Job::Log(record, _) | Job::Apply(record, _) => record.begins,
            Job::None | Job::Decide(_) => self.disk.log_position(),
        }
    }

    /// One step of the expiry scan, if the internal call slot is free. Returns whether it made progress.
    fn scan_expiry(&mut self, is_mounted: IsMounted<'_>) -> bool {
        // Each expiry is executed as an internal request. Their one slot is `Paused` while it is idle.
        let is_free =
            self.work.mode == Mode::Serving && self.calls.slot(INTERNAL_CALL).queue() == Queue::Paused;
        self.work.may_scan = is_free;
        self.work.tick_at = None;
        if !is_free || !self.work.expiry.start_if_due(self.work.times.now) {
            // No scan runs now, so the slot may be used to log the lease clock instead.
            return is_free && self.has_clock() && self.tick();
        }

        let mut data = Data::new(&mut self.disk, self.counters, self.work.times);
        let Ok(found) = self.work.expiry.step(&mut data, is_mounted) else {
            return false;
        };
        if let Some(internal) = found {
            self.queue_internal(internal);
        }
        true
    }

    /// Logs the lease clock, if a lease exists and no other record has done so recently.
    fn tick(&mut self) -> bool {
        let work = &mut *self.work;
        work.tick_at = work.expiry.next_tick(&work.times, self.counters.clock);
        let is_due = work.tick_at.take_if(|at| work.times.now >= *at).is_some();
        if is_due {
            self.queue_internal(InternalRequest::Tick);
        }
        is_due
    }

    pub(super) fn handle_frame(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        self.work.is_busy = true;
        self.calls
            .handle_frame(seat.0, client, frame, &self.disk.context.layout)
    }

    pub(super) fn end_stream(&mut self, seat: Seat) {
        self.work.is_busy = true;
        self.calls.cancel_all(seat.0);
    }

    pub(super) fn poll_disk(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        self.begin_check();
        let transfer = self.disk.poll_disk(now, out);
        // Issuing a write may have freed the log buffer space that an append is waiting for.
        self.work.is_busy |= transfer.is_some() && matches!(self.work.job, Job::Log(..));
        transfer
    }

    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        tag: u8,
        outcome: DiskOutcome<'_>,
    ) -> Option<DiskEvent> {
        self.advance_clock(now);
        self.work.is_busy = true;
        self.calls.move_all(Queue::Stalled, Queue::Ready);

        let event = self.disk.handle_disk(now, tag, outcome, self.counters)?;
        match event {
            DiskEvent::StillLeader => {
                self.confirm();
                // No successor has reused these blocks, so their bad reads were real corruption (S7).
                while let Some(page_no) = self.disk.next_corrupt() {
                    self.work.forget_corrupt_at.get_or_insert(now + CORRUPT_PAGE_TIME);
                    self.report_corrupt(page_no);
                }
            }
            DiskEvent::Superseded => self.emit(Notice::Superseded),
            DiskEvent::Unwritable(block) => self.emit(Notice::Unwritable(block)),
            DiskEvent::Renumbered(_) | DiskEvent::Failed(_) => {}
        }
        Some(event)
    }
}

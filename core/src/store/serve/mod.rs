//! The store's scheduler. It runs one generation (one leader's epoch) from recovery to shutdown, and
//! interleaves requests with background work. `Store` calls it, and [`Engine::poll`] has the policy.
//!
//! - `calls`, `requests`, `key_buffers`: request slots, queues and buffers.
//! - `execute`: decides, logs and applies one request at a time.
//! - `bypass`: lets reads and keep-alives overtake a slow request.
//! - `responses`: releases responses after a leadership check, and sends them.
//! - `history`: the garbage collection policy for MVCC history.
//! - `clock`, `stuck`: the lease clock; retries after corruption has halted the store.
//! - `inspection`, `pause`: online verify and repair.

mod answers;
mod bypass;
mod calls;
mod clock;
mod execute;
mod history;
mod inspection;
mod key_room;
mod pause;
mod requests;
mod stuck;

pub use calls::{CallSlot, SeatSlot};
pub(super) use inspection::Inspection;

use super::counters::Counters;
use super::data::{Chores, Data, Times, row_charge};
use super::disk::{Checkpoint, Context, Disk, Log, LogState, News, Reads, Recovered, Recovery};
use super::large_only::LargeOnly;
use super::limits::Block;
use super::memory::{Areas, Needs};
use super::protocol::request::Chore;
use super::tree::{Cache, CacheState, Link, Meter, Packer, Space, SpaceState, Tree, TreeState};
use super::{Notice, Notices};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{BlockNo, Rid};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant, earliest};
use crate::server::stream::{BadFrame, IsMounted, Phase, Seat, Transfer};
use calls::{CHORE, Calls, CallsState, Queue};
use execute::Job;
use history::Sweep;
use stuck::Stuck;

/// Rounds of work in one poll. The limit leaves time for the election and for the connections.
const ROUNDS_PER_POLL: usize = 1024;

/// How long the cache remembers that a page is corrupt, before a request may re-read it.
const DAMAGE_TIME: Duration = Duration::from_secs(10);

/// The longest that a log record waits for a checkpoint to start, so that an idle store needs no replay.
const LOG_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Mode {
    Recovering,
    Serving,
    /// This corrupt block has halted the store. Only reads at an explicit revision are served.
    Stuck(BlockNo),
}

/// The progress of a clean stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Closing {
    No,
    /// No new request starts. The final checkpoint waits for the current request, checkpoint and log writes.
    Drains,
    Checkpoint,
}

#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
struct Work {
    mode: Mode,
    closing: Closing,
    /// When the lease clock must next be logged.
    tick_at: Option<Instant>,
    /// The value of `confirmed` when watches were last woken.
    sifted: u64,
    times: Times,
    /// Work remains, so the next poll is due immediately.
    is_busy: bool,
    /// Nothing blocks the next expiry scan, so its timer counts as a deadline.
    may_walk: bool,
    /// The newest revision that is durable and has passed a leadership check (S5). Watches stop here.
    confirmed: u64,
    /// The oldest readable revision at the last leadership check. A change wakes the watches.
    oldest_told: u64,
    /// Watches must be woken, but not before `watch_after`.
    watches_are_due: bool,
    watch_after: Instant,
    /// The number of log records replayed.
    replayed: u64,
    forget_damage_at: Option<Instant>,
    checkpoint_at: Option<Instant>,
    /// When the current request started, and when others may overtake it (`None` once they may).
    job_since: Option<Instant>,
    bypass_at: Option<Instant>,
    /// The log index of the last keep-alive that overtook a record being applied.
    passing_index: u64,
    /// Since when responses have been waiting without any being confirmed.
    unconfirmed_since: Option<Instant>,
    /// Requests that have failed because the store is full.
    refusals: u64,
    stuck: Option<Stuck>,
    packer: Packer,
    sweep: Sweep,
    chores: Chores,
    job: Job,
}

/// A generation's state, without the buffers that the platform lends.
#[derive(Clone, Debug)]
pub(super) struct Run {
    phase: Phase,
    context: Context,
    counters: Counters,
    tree: TreeState,
    log: LogState,
    checkpoint: Checkpoint,
    recovery: Recovery,
    reads: Reads,
    calls: CallsState,
    work: Work,
}

/// A [`RunState`] joined with the platform's buffers, for the duration of one call.
pub(super) struct Parts<'a> {
    pub(super) disk: Disk<'a>,
    pub(super) counters: &'a mut Counters,
    calls: Calls<'a>,
    work: &'a mut Work,
    notices: &'a mut Notices,
}

impl Run {
    pub(super) fn new(context: Context, recovery: Recovery, areas: Areas<'_>, reads_max: usize) -> Self {
        let shared_bytes: usize = key_room::shared_bytes(&areas, &context.layout);
        Self {
            phase: Phase::Running,
            context,
            counters: Counters::default(),
            tree: TreeState {
                root: Link::default(),
                birth: 0,
                cache: CacheState::new(areas.frames, reads_max),
                space: SpaceState::new(
                    context.layout.first_place()..context.layout.pages,
                    context.layout.zone_pages,
                    context.retired(),
                ),
            },
            log: LogState::default(),
            checkpoint: Checkpoint::default(),
            recovery,
            reads: Reads::default(),
            calls: CallsState::new(areas.calls, areas.seats, shared_bytes),
            work: Work {
                mode: Mode::Recovering,
                closing: Closing::No,
                tick_at: None,
                sifted: 0,
                times: Times::default(),
                is_busy: false,
                may_walk: false,
                confirmed: 0,
                oldest_told: 0,
                watches_are_due: false,
                watch_after: Instant(0),
                replayed: 0,
                forget_damage_at: None,
                checkpoint_at: None,
                job_since: None,
                bypass_at: None,
                passing_index: 0,
                unconfirmed_since: None,
                refusals: 0,
                stuck: None,
                packer: Packer::default(),
                sweep: Sweep::default(),
                chores: Chores::new(),
                job: Job::None,
            },
        }
    }

    /// `None` if the generation has failed.
    pub(super) fn parts<'a>(
        &'a mut self,
        mut areas: Areas<'a>,
        notices: &'a mut Notices,
    ) -> Option<Parts<'a>> {
        let key_buffers = key_room::KeyBuffers::take(&mut areas, &self.context.layout);
        let map_bytes = self.context.layout.map_bytes();
        let (maps, behind_maps) = areas.maps.split_at_mut(2 * map_bytes);
        let (map, frozen_map) = maps.split_at_mut(map_bytes);
        let mut meter: LargeOnly<Meter<'_>> = LargeOnly::NONE;
        if self.context.layout.is_large() {
            meter.set(Some(Meter::new(behind_maps, row_charge)));
        }
        let (frames, pages, tree) = (areas.frames, areas.pages, &mut self.tree);
        let tree = Tree {
            root: &mut tree.root,
            birth: &mut tree.birth,
            cache: Cache::new(&mut tree.cache, frames, pages),
            space: Space {
                state: &mut tree.space,
                map,
                meter,
            },
        };
        (self.phase == Phase::Running).then_some(Parts {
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
                seats: areas.seats,
                long: areas.requests,
                key_buffers,
            },
            work: &mut self.work,
            notices,
        })
    }

    pub(super) fn phase(&self) -> Phase {
        let is_closed = match self.work.closing {
            Closing::No => false,
            Closing::Drains => self.work.mode != Mode::Serving,
            Closing::Checkpoint => self.checkpoint.is_settled(),
        };
        if is_closed && self.phase == Phase::Running {
            Phase::Off
        } else if let Some(block) = self.work.stuck.and_then(|stuck| stuck.gives_way()) {
            Phase::Failed(Some(super::unreadable(block)))
        } else {
            self.phase.clone()
        }
    }

    pub(super) fn room(&self) -> Option<(u64, u64)> {
        let used_bytes =
            u64::from(self.context.layout.usage_pages(&self.tree.space, &self.counters)) * BLOCK_BYTES as u64;
        (self.work.mode != Mode::Recovering).then_some((used_bytes, self.context.layout.capacity_bytes()))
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
        (self.work.closing, self.work.is_busy) = (Closing::Drains, true);
    }

    /// Handles the events that renumber or end the generation, which `Engine` cannot do.
    pub(super) fn hear(&mut self, news: News) {
        match news {
            News::Renumbered(number) => self.context.generation.number = number,
            News::Superseded => self.phase = Phase::Failed(None),
            News::Failed(fault) => self.phase = Phase::Failed(Some(fault)),
            News::Looked | News::Unwritable(_) => {}
        }
    }

    pub(super) const fn client_gone(&mut self) {
        self.work.chores.look_for_gone_mounts();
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
            work.sweep.retry_at,
            work.forget_damage_at,
            work.tick_at,
            work.bypass_at,
            work.stuck.and_then(|stuck| stuck.retry_at),
            work.checkpoint_at.filter(|_| work.mode == Mode::Serving),
            work.chores.next_deadline().filter(|_| work.may_walk),
            self.reads.next_deadline(&self.recovery),
        ])
    }
}

impl Parts<'_> {
    fn tell(&mut self, notice: Notice) {
        self.notices.tell(notice);
    }

    /// Runs up to [`ROUNDS_PER_POLL`] rounds. Each advances the current request, garbage collection and
    /// the expiry scan, so that none starves. A round follows recovery or starts a checkpoint only if no
    /// request made progress. `is_mounted` is `None` until the client table is loaded. The flags:
    ///
    /// - `executed`: the request, or the replay, made progress in this round.
    /// - `gc_active`, `scan_active`: cleared when that task is idle or blocked, so later rounds skip it.
    /// - `unblocked`: recovery advanced or a checkpoint started, so both tasks are tried again.
    /// - `log_first`: a lone record was just appended. Yield, so that its write overlaps with applying it.
    ///
    /// The loop ends when nothing makes progress. If it is cut short, `is_busy` requests another poll.
    pub(super) fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) {
        self.advance_clock(now);
        self.work.tick_at = None;
        if self.work.closing != Closing::No {
            return self.poll_closing();
        }
        self.try_again_if_due();
        if is_mounted.is_none() || self.work.mode != Mode::Serving {
            // No client can keep a lease alive.
            self.hold_clock();
            self.work.sweep.await_clients(now);
            self.work.may_walk = false;
        }
        self.disk.wake(now);
        if self.work.forget_damage_at.take_if(|at| now >= *at).is_some() {
            self.disk.tree.cache.forget_damage();
            // An expiry scan, or the request that it issued, may have hit the corrupt page.
            self.work.chores.look_for_gone_mounts();
            self.work.chores.look_at_leases_by(now);
        }
        self.observe_revision();
        // Let reads and keep-alives overtake first: the slow request would use all that a checkpoint freed.
        self.bypass();
        let (mut sweeps, mut walks, mut writes_first) = (true, true, false);
        self.work.is_busy = (0..ROUNDS_PER_POLL).all(|_| {
            let was_logging = matches!(self.work.job, Job::Log(..));
            let executes = self.execute();
            writes_first = was_logging && executes && self.is_record_alone();
            sweeps = sweeps && self.sweep();
            walks = walks && is_mounted.is_some_and(|is_mounted| self.walk(is_mounted));
            let has_changed = !executes && (self.follow_recovery() || self.checkpoint_if_due());
            (sweeps, walks) = (sweeps || has_changed, walks || has_changed);
            !writes_first && (executes || sweeps || walks)
        });
        self.work.is_busy |= writes_first;
        if self.work.mode != Mode::Serving {
            // The store may just have become stuck, and must then respond to the queued calls.
            self.bypass();
        }
        // Requests may have created background work after its flag was cleared.
        self.work.is_busy |= self.sweep() | is_mounted.is_some_and(|is_mounted| self.walk(is_mounted));
        self.patrol();
        self.work.is_busy |= self.checkpoint_if_due();
        self.read_ahead();
        self.calls.invite_refused();
        self.calls.invite_long();
        self.calls.move_all(Queue::Blocked, Queue::Ready);
        self.wake_watches(now);
    }

    /// Why this leader must not serve the tree: a repair has left it incomplete, or a leader with a
    /// larger cache has made it too deep.
    pub(super) fn obstacle(&self) -> Option<Notice> {
        let context = self.disk.context;
        if self.disk.checkpoint.is_under_repair() {
            let (block, revision) = (
                context.page_block(self.disk.tree.root.place),
                self.counters.revision,
            );
            return Some(Notice::Stuck { block, revision });
        }
        let needs = || Notice::LacksMemory(Needs::of(&context.layout, self.calls.seats.len() as u32));
        self.disk.tree.cache.state.is_too_small.then(needs)
    }

    /// Whether the log is idle and no other request is queued, so that group commit has nothing to gain.
    fn is_record_alone(&self) -> bool {
        let call = self.calls.state.first(Queue::Due);
        self.disk.log.is_idle() && call.and_then(|call| self.calls.behind(call)).is_none()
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
            self.work.closing = Closing::Checkpoint;
            if self.disk.can_free_log(end) || (self.has_clock() && self.work.chores.has_leases()) {
                self.record_clock();
                self.disk.begin_checkpoint(self.counters, end);
            }
        }
    }

    fn report_damage(&mut self, place: u32) {
        self.disk.note_damage(place);
        // Persist the note now: once a log record needs this page, the store is stuck and cannot checkpoint.
        self.checkpoint_if_due();
        self.tell(Notice::Damaged(self.disk.context.page_block(place)));
    }

    fn patrol(&mut self) {
        if self.work.mode != Mode::Serving {
            self.disk.reads.patrol.stop();
        } else if let Some(place) = self.disk.patrol(self.work.times.now) {
            self.report_damage(place);
        }
    }

    /// Updates the mode as recovery progresses. Returns whether it reached a new stage.
    fn follow_recovery(&mut self) -> bool {
        if self.work.mode != Mode::Recovering {
            return false;
        }
        match self.disk.recovered() {
            Recovered::NotYet => return false,
            Recovered::ReplayBegins => {}
            Recovered::Stuck(at) => self.get_stuck(self.disk.context.headers.block(at)),
            Recovered::Done => {
                self.hold_clock();
                self.work.sweep.await_clients(self.work.times.now);
                if self.disk.context.seat.is_some() {
                    self.work.chores.spare_mounts(self.work.times.now);
                }
                (self.work.mode, self.calls.state.room.is_open) = (Mode::Serving, true);
                self.observe_revision();
                self.tell_recovered();
            }
        }
        true
    }

    fn tell_recovered(&mut self) {
        self.work.stuck = None;
        self.tell(Notice::Recovered {
            generation: self.disk.context.generation.number,
            revision: self.counters.revision,
            records: self.work.replayed,
        });
    }

    /// Where a replay would have to start: the log block of the first record that is not fully applied.
    pub(super) fn log_from(&self) -> u64 {
        match &self.work.job {
            Job::Log(record, _) | Job::Apply(record, _) => record.begins,
            Job::None | Job::Decide(_) => self.disk.log_position(),
        }
    }

    fn checkpoint_if_due(&mut self) -> bool {
        let log_from = self.log_from();
        let is_due = !matches!(self.work.mode, Mode::Stuck(_))
            && (self.is_log_old(log_from) || self.disk.is_checkpoint_due(log_from));
        if is_due {
            self.disk.begin_checkpoint(self.counters, log_from);
        }
        is_due
    }

    /// Whether the log has waited for a checkpoint for [`LOG_TIME_MAX`].
    fn is_log_old(&mut self, log_from: u64) -> bool {
        let waits = self.work.mode == Mode::Serving && self.disk.can_free_log(log_from);
        let (now, at) = (self.work.times.now, &mut self.work.checkpoint_at);
        *at = waits.then(|| at.unwrap_or(now + LOG_TIME_MAX));
        at.take_if(|at| now >= *at).is_some()
    }

    /// One step of the expiry scan, if the internal call slot is free. Returns whether it made progress.
    fn walk(&mut self, is_mounted: IsMounted<'_>) -> bool {
        let is_free = self.work.mode == Mode::Serving && self.calls.slot(CHORE).queue() == Queue::Held;
        (self.work.may_walk, self.work.tick_at) = (is_free, None);
        if !is_free || !self.work.chores.is_walking(self.work.times.now) {
            return is_free && self.has_clock() && self.tick();
        }
        let mut data = Data::new(&mut self.disk, self.counters, self.work.times);
        let Ok(chore) = self.work.chores.step(&mut data, is_mounted) else {
            return false;
        };
        chore.inspect(|&chore| self.begin_chore(chore));
        true
    }

    /// Logs the lease clock, if a lease exists and no other record has done so recently.
    fn tick(&mut self) -> bool {
        let work = &mut *self.work;
        work.tick_at = work.chores.next_tick(&work.times, self.counters.clock);
        let is_due = work.tick_at.take_if(|at| work.times.now >= *at).is_some();
        if is_due {
            self.begin_chore(Chore::Tick);
        }
        is_due
    }

    pub(super) fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        self.work.is_busy = true;
        self.calls
            .take((seat.0, client), frame, &self.disk.context.layout)
    }

    pub(super) fn end_stream(&mut self, seat: Seat) {
        self.work.is_busy = true;
        self.calls.cancel_all(seat.0);
    }

    pub(super) fn poll_disk(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        self.begin_look();
        let transfer = self.disk.poll_disk(now, out);
        // Issuing a write may have freed the log buffer space that an append is waiting for.
        self.work.is_busy |= transfer.is_some() && matches!(self.work.job, Job::Log(..));
        transfer
    }

    pub(super) fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) -> Option<News> {
        self.advance_clock(now);
        self.work.is_busy = true;
        self.calls.move_all(Queue::Stalled, Queue::Ready);
        let news = self.disk.handle_disk(now, (tag, outcome), self.counters)?;
        match news {
            News::Looked => {
                self.confirm();
                while let Some(place) = self.disk.next_damaged() {
                    self.work.forget_damage_at.get_or_insert(now + DAMAGE_TIME);
                    self.report_damage(place);
                }
            }
            News::Superseded => self.tell(Notice::Superseded),
            News::Unwritable(block) => self.tell(Notice::Unwritable(block)),
            News::Renumbered(_) | News::Failed(_) => {}
        }
        Some(news)
    }
}

//! The lifecycle of a store node: open or format the volume, mount it (join the cluster), and remount
//! after an eviction. The blocking API, the async handle and the C API all poll this state machine.
//!
//! A *lane* is a request slot of core's store client. Lane `CALL` holds the current call, and each other
//! lane holds a watch. A *turn* is one event loop iteration.

mod calls;
mod pacing;
pub(super) mod pair;
pub(super) mod servicing;
mod volume;

use core::mem::{MaybeUninit, forget, take};
use core::ops::ControlFlow;

use ostrakon_core::platform::handover::HandoverBackoff;
use ostrakon_core::server::stream::{Backend, BadFrame, Caller, FrameBuffer};
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::store::{Client, Maintained, Notice, Parallel, Store};
use ostrakon_core::{
    Ballot, Config, Duration, FenceOutcome, FenceParam, FixedMemory, Instant, Mount, Rid, SEED_BYTES,
    Service, Unmounted,
};

use self::pacing::Pacer;
use self::servicing::{LeavePermits, Servicing};
use super::callers::CallerQueue;
use super::jobs::{self, CALL, Jobs, LANES};
use super::memory::{CLIENTS, Sizes};
use super::pool::Pool;
use super::{Error, Options};
use crate::{Board, Clock, Disk, Kit, Network};
use volume::{Startup, VolumeState};

/// The shortest time between two warnings that a disk request has exceeded `write_time_max` (W).
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest time between two attempts to listen. A node runs several turns per second anyway.
const LISTEN_INTERVAL: Duration = Duration::from_millis(200);

/// From this W on, a pause of the pacer is a negligible part of a request's time.
const AMPLE_WRITE_TIME: Duration = Duration::from_secs(1);

/// The four extra connection slots are for peers that have not authenticated yet.
pub(super) type StoreMount = Mount<FixedMemory<CLIENTS, { CLIENTS + 4 }>, StoreService>;

/// Selects the backend with maintenance support. It is a function pointer, so that the linker drops the
/// maintenance code unless the firmware enables it.
pub(super) type PickBackend = for<'a> fn(&'a mut Maintained<Pool>) -> &'a mut dyn Backend;

/// The mount's service: the store client, and the store server that runs while this node leads.
#[repr(C)]
pub(super) struct StoreService {
    maintenance: Option<PickBackend>,
    /// The leader of the last connection.
    leader: Option<Ballot>,
    /// Blocks output on a new connection until `check_leader` has run, so that a pending factory reset is
    /// not resent to a different leader.
    is_stream_held: bool,
    /// The connected leader has refused a request, because it runs no store.
    is_refused: bool,
    /// A store has responded to this mount.
    has_answered: bool,
    permits: LeavePermits,
    client: Client<Jobs, LANES>,
    server: Maintained<Pool>,
}

impl StoreService {
    /// Aborts an in-flight factory reset if the leader has changed. Only the leader that executed it can
    /// deduplicate it: a successor would repeat it, and erase writes acknowledged in between. Returns
    /// whether this released a held stream.
    fn check_leader(&mut self, leader: Ballot) -> bool {
        let call = &mut self.client.application.lanes[CALL];
        if self.leader.replace(leader) != Some(leader) && call.is_factory_reset_in_flight() {
            call.abort(Error::OutcomeUnknown);
        }
        take(&mut self.is_stream_held)
    }
}

impl Caller for StoreService {
    fn begin_stream(&mut self) {
        self.is_stream_held = self.client.application.lanes[CALL].is_factory_reset_in_flight();
        self.is_refused = false;
        self.client.begin_stream();
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        if self.is_stream_held {
            return None;
        }
        self.client.give(frame)
    }

    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame> {
        self.has_answered = true;
        self.client.take(frame)?;

        // The store client has sent no write in this case.
        if self.client.has_reused_rid() {
            self.client.application.lanes[CALL].finish(Err(crate::Error::Entropy.into()));
        }
        Ok(())
    }

    fn has_reused_rid(&self) -> bool {
        self.client.has_reused_rid()
    }

    fn refused(&mut self) {
        self.is_refused = true;
        self.client.refused();
    }
}

impl Service for StoreService {
    fn started(&mut self, _: Ballot) {}

    fn stopped(&mut self) {}

    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.permits.handle(request, answer)
    }

    fn client_gone(&mut self, _: Rid) {}

    fn tolerates_late_writes(&self) -> bool {
        true
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(match self.maintenance {
            Some(pick) => pick(&mut self.server),
            None => self.server.as_mut(),
        })
    }

    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(self)
    }
}

/// The node's lifecycle. It is `Closed` until the next attempt to open the volume. `Ended` is permanent.
#[allow(clippy::large_enum_variant)]
#[repr(u8)]
enum Phase {
    Closed { until: Instant },
    Opening(Startup),
    Mounted,
    Ended(Result<Unmounted, crate::Error>),
}

/// A node's state machine. The `Kit` is passed to each poll, so this type is not generic.
#[repr(C)]
pub struct Engine {
    /// Always `Some`. The mount owns the store's memory, and runs turns only in [`Phase::Mounted`].
    mount: &'static mut Option<StoreMount>,
    polled_at: Instant,
    pacer: Pacer,
    /// No timeout is reported before this time.
    warns_at: Instant,
    /// No failed `listen` is repeated before this time.
    listens_at: Instant,
    pub(super) callers: CallerQueue,
    /// Set by a reformat: the next open may fence this peer and erase an unusable disk.
    reformat_peer: Option<FenceParam>,
    /// Outlives a mount, because the first one is replaced when the volume opens.
    wants_conversion: bool,
    servicing: Servicing,
    handover_backoff: HandoverBackoff,
    volume: VolumeState,
    options: Options,
    sizes: Sizes,
    config: Config,
    phase: Phase,
}

#[inline(never)]
fn expect_mount(mount: &mut Option<StoreMount>) -> &mut StoreMount {
    mount.as_mut().expect("an engine has a mount")
}

impl Engine {
    /// Constructs the engine in place. Its first mount only holds the memory and the jobs, until
    /// `remount` replaces it.
    pub(super) fn new_in(
        (place, mount): (
            &'static mut MaybeUninit<Self>,
            &'static mut MaybeUninit<Option<StoreMount>>,
        ),
        options: Options,
        sizes: Sizes,
        config: Config,
        seed: &[u8; SEED_BYTES],
        areas: Pool,
        jobs: Jobs,
    ) -> &'static mut Self {
        let engine = place.write(Self {
            mount: mount.write(None),
            polled_at: Instant(0),
            pacer: Pacer::NEW,
            warns_at: Instant(0),
            listens_at: Instant(0),
            callers: CallerQueue::default(),
            reformat_peer: None,
            wants_conversion: false,
            servicing: Servicing::default(),
            handover_backoff: HandoverBackoff::NEW,
            volume: VolumeState::default(),
            options,
            sizes,
            config,
            phase: Phase::Closed { until: Instant(0) },
        });
        engine.build_mount(seed, areas, jobs);
        engine
    }

    fn build_mount(&mut self, seed: &[u8; SEED_BYTES], areas: Pool, jobs: Jobs) {
        /// Constructs in place. An assignment must drop the old mount first, so it would build the new
        /// one on the stack.
        #[inline(never)]
        fn build(place: &mut Option<StoreMount>, make: impl FnOnce() -> StoreMount) {
            forget(place.replace(make()));
        }

        build(self.mount, || {
            let service = StoreService {
                maintenance: self.options.maintenance,
                leader: None,
                is_stream_held: false,
                is_refused: false,
                has_answered: false,
                permits: LeavePermits::default(),
                client: Client::new(jobs).renewing_sessions(),
                server: Maintained::new(Store::new(areas, Parallel::ONE), self.sizes.layout),
            };
            Mount::new(
                self.polled_at,
                self.config,
                *seed,
                FixedMemory::default(),
                service,
            )
        });
    }

    fn jobs(&mut self) -> &mut Jobs {
        &mut expect_mount(self.mount).service().client.application
    }

    /// The store's format version, if this node leads and does not support it.
    fn unsupported_format(&mut self) -> Option<u32> {
        let mount = expect_mount(self.mount);
        mount
            .connected_to()
            .filter(|(leader, _)| leader.rid == self.config.rid)?;
        mount.service().server.as_mut().unsupported_format()
    }

    fn abort_jobs(&mut self, error: Error) {
        for job in &mut self.jobs().lanes {
            job.abort(error);
        }
    }

    /// Ends the node, unless it has ended already.
    pub(super) fn end(&mut self, outcome: Result<Unmounted, crate::Error>) {
        if self.check_alive().is_ok() {
            self.phase = Phase::Ended(outcome);
            self.pacer = Pacer::NEW;
            self.abort_jobs(outcome.map_or_else(Error::Kit, Error::Stopped));
        }
    }

    /// Fails with the reason if the node has ended.
    pub(super) fn check_alive(&self) -> Result<(), Error> {
        match self.phase {
            Phase::Ended(outcome) => Err(outcome.map_or_else(Error::Kit, Error::Stopped)),
            _ => Ok(()),
        }
    }

    /// Delivers pending input and runs one turn, like [`Kit::poll_mount`].
    pub fn poll(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> ControlFlow<Result<Unmounted, crate::Error>, Duration> {
        let began = kit.now();
        if let Some(pause) = self.pacer.begin_turn(began)
            && !kit.clock.has_failed()
        {
            return ControlFlow::Continue(pause);
        }

        // Jobs are driven before the turn to submit new calls, and after it to act on responses.
        self.drive_jobs(began);
        let turned = match self.phase {
            Phase::Ended(outcome) => return ControlFlow::Break(outcome),
            Phase::Mounted => self.turn_mounted(kit),
            Phase::Closed { .. } | Phase::Opening(_) => self.turn_unmounted(kit),
        };
        let sleep = turned
            .inspect_err(|&error| self.end(Err(error)))
            .unwrap_or_default();

        let mut now = kit.now();
        // Execute the pending disk request before returning, in two cases. If the application delayed a
        // write, the disk would need another check that it was not swapped. And with a short W, the pacer's
        // pause would take too much of any request's time.
        let is_urgent = take(&mut kit.has_new_write)
            || (self.config.write_time_max < AMPLE_WRITE_TIME && self.pacer.is_pause_due(now));
        if is_urgent && sleep == Duration::ZERO && self.check_alive().is_ok() {
            self.complete_disk(kit);
            now = kit.now();
        }

        if take(&mut kit.has_new_timeout) && now >= self.warns_at {
            self.warns_at = now + WARNING_INTERVAL;
            kit.board.warn(crate::Error::WriteTime);
        }

        match self.phase {
            Phase::Ended(outcome) => ControlFlow::Break(outcome),
            _ => {
                let sleep = sleep.min(self.drive_jobs(now).since(now));
                ControlFlow::Continue(
                    self.pacer
                        .end_turn(now, sleep, kit.disk.next_deadline().is_some()),
                )
            }
        }
    }

    /// Whether to poll again before returning to the application, which has delayed the node.
    pub fn is_catching_up(&self) -> bool {
        self.pacer.is_catching_up()
    }

    /// Applies timeouts, and starts or cancels the jobs' requests. Returns when the next turn is due.
    #[inline(never)]
    fn drive_jobs(&mut self, now: Instant) -> Instant {
        self.polled_at = now;
        if !matches!(self.phase, Phase::Mounted) {
            self.jobs().lanes[CALL].wait_for_volume();
        }
        self.fail_unservable_jobs();
        let has_acted = self.drive_servicing();

        let mount = expect_mount(self.mount);
        let leader = mount.connected_to();
        let has_outage = mount.has_outage();
        let service = mount.service();
        let is_released = leader.is_some_and(|(leader, _)| service.check_leader(leader));
        let due = jobs::drive(
            &mut service.client,
            now,
            self.options.timeout,
            leader.is_some(),
            has_outage,
        );
        if is_released || has_acted { now } else { due }
    }

    /// Runs one turn of the mount, and passes store problems to the board. Returns the time to sleep.
    fn turn_mounted(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<Duration, crate::Error> {
        self.leave_for_reformat(kit);
        let has_store = self.has_store();
        let mount = expect_mount(self.mount);
        // The leader serves its own application, so it stays even if its peer cannot connect.
        mount.set_useful_alone(true);
        mount.scan_region();

        kit.listener.is_optional = true;
        if kit.listener.has_failed()
            && self.polled_at >= self.listens_at
            && let Some(voter) = &self.config.voter
        {
            self.listens_at = self.polled_at + LISTEN_INTERVAL;
            kit.retry_listen(voter.server_addr);
        }

        // On a serial link, an address only names a board, and by default its slot. So another leader with
        // this board's address is a *twin*: a peer that was configured with the same identity.
        if let Some((leader, Some(addr))) = mount.connected_to()
            && kit.network.is_point_to_point()
            && self
                .config
                .voter
                .as_ref()
                .is_some_and(|own| own.server_addr == addr)
        {
            mount.mark_twin(leader);
        }

        // A standby may leave only if this node can carry on alone. The service cannot see the mount, so it
        // is notified before the turn.
        let can_work_alone = has_store && mount.keeps_leading(self.polled_at);
        let permits = &mut mount.service().permits;
        permits.prepare(self.polled_at, self.config.rid, can_work_alone);
        let polled = kit.poll_mount(mount);
        if let Some(standby) = mount.service().permits.granted_to.take() {
            mount.discount_standby(standby);
        }

        let store: &mut Store<Pool> = mount.service().server.as_mut();
        while let Some(notice) = &store.poll_notice() {
            kit.board.warn(match notice {
                Notice::Recovered { .. } | Notice::Superseded => continue,
                Notice::LacksMemory(_) | Notice::HasMirror => crate::Error::StoreMismatch,
                _ => store
                    .unsupported_format()
                    .map_or(crate::Error::StoreDamaged, crate::Error::StoreFormat),
            });
        }

        match polled {
            ControlFlow::Continue(sleep) => return Ok(sleep),
            ControlFlow::Break(Ok(how)) if self.reopens_after(how) && !kit.has_unmount_order => {
                self.phase = Phase::Closed { until: Instant(0) }
            }
            ControlFlow::Break(Ok(Unmounted::Evicted | Unmounted::Superseded)) if !kit.is_unmounting => {
                self.remount(kit)?;
            }
            ControlFlow::Break(outcome) => {
                self.confirm_departure(outcome);
                self.end(outcome);
            }
        }
        Ok(Duration::ZERO)
    }

    /// Delivers the outcome of a fence request.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        match &mut self.phase {
            Phase::Opening(opener) => opener.handle_fence(now, victim, outcome),
            _ => expect_mount(self.mount).handle_fence(now, victim, outcome),
        }
    }

    /// Starts a clean shutdown.
    pub fn unmount(&mut self) {
        self.volume.is_leaving = false;
        self.reformat_peer = None;
        match self.phase {
            Phase::Mounted => expect_mount(self.mount).unmount(self.polled_at),
            _ => self.end(Ok(Unmounted::NeverMounted)),
        }
    }

    /// See [`Node::convert_volume`](super::Node::convert_volume).
    pub fn convert_volume(&mut self) {
        self.wants_conversion = true;
        expect_mount(self.mount).convert_volume(self.polled_at);
    }

    /// Gives up leadership, if this node leads.
    pub fn resign(&mut self) {
        expect_mount(self.mount).resign(self.polled_at);
    }

    /// See [`Options::with_maintenance`]. Fails once the volume is open.
    pub fn enable_maintenance(&mut self) -> Result<(), Error> {
        if let Phase::Closed { .. } | Phase::Opening(_) = self.phase {
            self.options = self.options.with_maintenance();
        }
        self.options.maintenance.map(drop).ok_or(Error::NoMaintenance)
    }

    /// See [`Options::without_formatting`].
    pub const fn forbid_formatting(&mut self) {
        self.options = self.options.without_formatting();
        if let Phase::Opening(opener) = &mut self.phase {
            opener.forbid_formatting();
        }
    }

    /// See [`Options::with_timeout`].
    pub const fn set_timeout(&mut self, timeout: Duration) {
        self.options.timeout = timeout;
    }
}

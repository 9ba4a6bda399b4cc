//! The lifecycle of a store node: open or format the volume, mount it (join the cluster), and remount
//! after an eviction. The blocking API, the async handle and the C API all poll this state machine.
//!
//! Each [`Phase`] owns what is known about the volume in it. `volume` drives the two phases before a mount, and
//! `mounted` the mount itself. Beside the phase, the application has at most one call, which `calls` starts and
//! ends. The store's client in `service` executes it, unless it is a reformat or one of `servicing`.
//!
//! A *lane* is a request slot of core's store client. Lane `CALL` holds the current call, and each other
//! lane holds a watch. A *turn* is one event loop iteration.

mod calls;
mod mounted;
mod pacing;
pub(super) mod pair;
mod service;
pub(super) mod servicing;
mod volume;

use core::mem::{MaybeUninit, forget, take};
use core::ops::ControlFlow;

use ostrakon_core::platform::handover::HandoverBackoff;
use ostrakon_core::{
    Ballot, Config, Duration, FenceOutcome, FixedMemory, Instant, Mount, SEED_BYTES, Unmounted,
};

use self::calls::OwnCall;
use self::mounted::MountedVolume;
use self::pacing::Pacer;
pub(super) use self::service::PickBackend;
use self::service::StoreService;
use self::volume::{Attempt, Closed};
use super::callers::CallerQueue;
use super::jobs::{self, CALL, Jobs};
use super::memory::{CLIENTS, Sizes};
use super::pool::Pool;
use super::{Error, Options};
use crate::{Board, Clock, Disk, Kit, Network};

/// The shortest time between two warnings that a disk request has exceeded `write_time_max` (W).
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// From this W on, a pause of the pacer is a negligible part of a request's time.
const AMPLE_WRITE_TIME: Duration = Duration::from_secs(1);

/// The four extra connection slots are for peers that have not authenticated yet.
pub(super) type StoreMount = Mount<FixedMemory<CLIENTS, { CLIENTS + 4 }>, StoreService>;

/// The node's lifecycle.
#[allow(clippy::large_enum_variant)]
#[repr(u8)]
enum Phase {
    /// At the start, after a failed attempt, and after a mount that has ended for a reformat.
    Closed(Closed),
    /// An attempt to open or format the volume. It ends in `Mounted` or `Closed`.
    Opening(Attempt),
    /// The node is in the cluster. After an eviction, it mounts again and stays in this phase.
    Mounted(MountedVolume),
    /// After an unmount or a fatal error, in any phase. This is permanent.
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
    own_call: OwnCall,
    /// Outlives a mount, because the first one is replaced when the volume opens.
    wants_conversion: bool,
    handover_backoff: HandoverBackoff,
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
            own_call: OwnCall::None,
            wants_conversion: false,
            handover_backoff: HandoverBackoff::NEW,
            options,
            sizes,
            config,
            phase: Phase::Closed(Closed::AT_START),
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
            let service = StoreService::new(self.options.maintenance, self.sizes.layout, areas, jobs);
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
            Phase::Mounted(_) => self.turn_mounted(kit),
            Phase::Closed(_) | Phase::Opening(_) => self.turn_unmounted(kit),
        };
        let sleep = turned.unwrap_or_else(|error| {
            self.end(Err(error));
            Duration::ZERO
        });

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

        if let Phase::Ended(outcome) = self.phase {
            return ControlFlow::Break(outcome);
        }
        let sleep = sleep.min(self.drive_jobs(now).since(now));
        let is_disk_busy = kit.disk.next_deadline().is_some();
        ControlFlow::Continue(self.pacer.end_turn(now, sleep, is_disk_busy))
    }

    /// Whether to poll again before returning to the application, which has delayed the node.
    pub fn is_catching_up(&self) -> bool {
        self.pacer.is_catching_up()
    }

    /// Applies timeouts, and starts or cancels the jobs' requests. Returns when the next turn is due.
    #[inline(never)]
    fn drive_jobs(&mut self, now: Instant) -> Instant {
        self.polled_at = now;
        if !matches!(self.phase, Phase::Mounted(_)) {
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

    /// Delivers the outcome of a fence request.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        match &mut self.phase {
            Phase::Opening(attempt) => attempt.handle_fence(now, victim, outcome),
            _ => expect_mount(self.mount).handle_fence(now, victim, outcome),
        }
    }

    /// Starts a clean shutdown.
    pub fn unmount(&mut self) {
        self.own_call.drop_reformat();
        match &mut self.phase {
            Phase::Mounted(volume) => {
                volume.leaving = None;
                expect_mount(self.mount).unmount(self.polled_at);
            }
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
        if let Phase::Closed(_) | Phase::Opening(_) = self.phase {
            self.options = self.options.with_maintenance();
        }
        self.options.maintenance.map(drop).ok_or(Error::NoMaintenance)
    }

    /// See [`Options::without_formatting`].
    pub const fn forbid_formatting(&mut self) {
        self.options = self.options.without_formatting();
        if let Phase::Opening(attempt) = &mut self.phase {
            attempt.forbid_formatting();
        }
    }

    /// See [`Options::with_timeout`].
    pub const fn set_timeout(&mut self, timeout: Duration) {
        self.options.timeout = timeout;
    }
}

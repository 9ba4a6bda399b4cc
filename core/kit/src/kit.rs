//! The `Kit` type, and the safety logic shared by `elector.rs` and `mount.rs`: startup validation, clock
//! failure handling, step-down tracking and protection against self-fencing.
//!
//! A *rid* is a node's random ID, new at every start. A *turn* is one event loop iteration.

use ostrakon_core::platform::checksum;
#[cfg(feature = "client")]
use ostrakon_core::platform::debounce::LinkDebouncer;
use ostrakon_core::platform::handover::HandoverBackoff;
use ostrakon_core::{
    Ballot, Config, DiskRequest, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant,
    Leadership, Remains, Rid, Unmounted,
};

use crate::wire::DiskHealth;
use crate::{Board, Clock, Disk, Error, Trace};

/// Entropy for one start: 8 bytes for the rid, then a 32-byte seed.
pub(crate) type StartEntropy = [[u8; 8]; 5];

/// A peer that has died can still give three signs of life: an unread write in each doorbell, and a late one.
const SIGNS_OF_LIFE: usize = 4;

/// One controller's clock, disk, board and network, on which it runs an elector or a mount.
///
/// # Driving a node
///
/// Choose by who owns the main loop. All four ways run the same election, and end with the same result.
///
/// | your firmware | elector | mount | who sleeps |
/// |---|---|---|---|
/// | has a task or a main loop to spare. **Start with this** | [`Kit::run_elector`] | `run_mount` | the kit, in [`Board::sleep`] |
/// | has a superloop with other work, and lets the kit wait | [`Kit::turn_elector`], then [`Kit::wait`] | `turn_mount`, then `wait` | the kit, in [`Board::sleep`] |
/// | has a superloop or a scheduler that sleeps by itself | [`Kit::poll_elector`] | `poll_mount` | you, for at most the returned time |
/// | has an async executor | `run_elector_async`; on an FRAM `poll_elector_async` | `run_mount_async` | the executor |
///
/// A `kv::Node` drives its own mount.
///
/// # Formatting the volume
///
/// A `kv::Node` formats a blank disk by itself, and a pair of electors calls [`Kit::open_or_format`].
/// Otherwise, use one of these first:
///
/// - On Linux, run `ostrakon format DEVICE --clients-max 0 --quorum-count 1`.
/// - In firmware, run an [`Opener`](crate::volume::Opener). It formats a blank disk, and is safe
///   while the other controller does the same.
///
/// Electors need a volume for 0 clients. For mounts, give the maximum number of nodes, voters included.
/// On the wrong kind of volume, a node reports a fault and ends without writing.
///
/// # What the kit checks
///
/// The start of a node refuses an unsafe setup with an `Error`. A run that returns an `Error` ends without
/// `Event::Unmounted`. The C kit makes the same checks.
///
/// | risk | what the kit does |
/// |---|---|
/// | A rid is reused | Each start draws a new one, and fails if the first two random words are equal. A mount that finds its rid reused ends with `Entropy` |
/// | A board fences itself | The kit returns `Done` for a victim with the board's own parameter, unless that is all zeros |
/// | A write stays in a cache | Durable writes are flushed. A flush that fails or runs out of time is retried before the next request. The virtio write cache is disabled |
/// | A read leaves its buffer unfilled | `BlockingDisk` and `AsyncDisk` mark the buffer first, and fail a read that leaves any of the mark |
/// | A write is late | No write starts after its deadline, and no request while a timed-out write is in flight |
/// | The disk is lost | If all requests fail for W, or hang for twice W, the run tells the board to step down, and returns `DiskLost`. A leader that knows its [peer](Board::peer) keeps working instead |
/// | The counter wraps unnoticed | Sleeps last at most a quarter of its period. The period must exceed twice the sum of W, lease and linger |
/// | The counter goes backwards, or is not read for half a period | No write begins, and the board is told to step down. The run returns `ClockLost` |
///
/// # Terms
///
/// - A *mount* is a node with a network: a voter, or a plain client that does not vote. An *elector* is a
///   voter without a network.
/// - A *rid* is a node's random ID, new at every start.
/// - A *turn* is one iteration of the event loop.
/// - *W* is `Config::write_time_max`, the longest that a disk write may stay in flight (default 4 s).
// Large fields come last, because small field offsets need less code.
#[repr(C)]
pub struct Kit<C, D, B, N = ()> {
    /// Set from `Leadership::Lead` until the board confirms that all its leader work has stopped.
    pub(crate) leading_ballot: Option<Ballot>,
    /// The most recent other leader seen alive. `fence_victim` uses it to detect duplicate parameters.
    pub(crate) last_seen_leader: Option<Rid>,
    /// That leader is a *twin*: a misconfigured peer with this board's fence parameter or slot.
    pub(crate) has_twin: bool,
    /// Whether the last peer that this boot has seen has promised the first fence. It outlasts a run.
    pub(crate) peer_promise: Option<bool>,
    /// As of the last turn, the leader keeps its work although its medium has failed.
    pub(crate) has_outage: bool,
    /// The last result of [`Board::check_fence`].
    can_fence: Option<bool>,
    /// The longest sleep that the heartbeat wire allows, or 0 without one.
    pub(crate) wire_poll_ms: u8,
    pub(crate) disk_health: DiskHealth,
    /// The disk knows this run's volume.
    pub(crate) is_volume_bound: bool,
    /// The mount has found that its rid was used before.
    #[cfg(feature = "client")]
    pub(crate) has_reused_rid: bool,
    /// The last [`Order::Reachable`](crate::Order::Reachable).
    #[cfg(feature = "client")]
    pub(crate) is_reachable: bool,
    #[cfg(feature = "client")]
    pub(crate) debouncer: LinkDebouncer,
    /// The link state last reported to the board.
    #[cfg(feature = "client")]
    pub(crate) link: Option<crate::LinkState>,
    /// The board has ordered an unmount, so a reformat must not reopen the volume.
    #[cfg(feature = "kv")]
    pub(crate) has_unmount_order: bool,
    /// An unmount was requested, so the `kv` engine must not remount.
    #[cfg(feature = "kv")]
    pub(crate) is_unmounting: bool,
    /// A write was submitted, and the `kv` engine has not seen that yet.
    #[cfg(feature = "kv")]
    pub(crate) has_new_write: bool,
    /// A request has timed out, and the `kv` engine has not seen that yet.
    #[cfg(feature = "kv")]
    pub(crate) has_new_timeout: bool,
    /// The last request has failed, for another reason than a timeout or a bad block.
    #[cfg(feature = "kv")]
    pub(crate) has_disk_error: bool,
    #[cfg(feature = "kv")]
    pub(crate) listener: crate::listener::Listener,
    /// A load or save has ended the run with `DiskLost`, which later polls must report too.
    #[cfg(feature = "shared-memory")]
    pub(crate) has_lost_chip: bool,
    /// The times of the peer's latest signs of life. It was still running at the first of them.
    pub(crate) signs_of_life: [Instant; SIGNS_OF_LIFE],
    /// For electors. It outlasts a run, because a failed handover may end that.
    pub(crate) handover_backoff: HandoverBackoff,
    pub(crate) clock: C,
    pub(crate) disk: D,
    pub(crate) board: B,
    pub(crate) network: N,
}

/// A kit as core's platform. It is private, because only the kit's own turns check for a lost disk, clock
/// or network. So the first of these functions compiles, and the others do not:
///
/// ```
/// # use ostrakon_kit::*;
/// fn turn(kit: &mut Kit<impl Clock, impl Disk, impl Board>, elector: &mut Elector) {
///     kit.turn_elector(elector);
/// }
/// ```
///
/// ```compile_fail,E0277
/// # use ostrakon_kit::*;
/// fn turn(kit: &mut Kit<impl Clock, impl Disk, impl Board>, elector: &mut Elector) {
///     elector.turn(kit);
/// }
/// ```
///
/// ```compile_fail,E0277
/// # use ostrakon_kit::*;
/// fn turn(kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>, mount: &mut Mount<impl Memory, NoService>) {
///     mount.turn(kit);
/// }
/// ```
pub(crate) struct KitPlatform<'a, C, D, B, N> {
    pub(crate) kit: &'a mut Kit<C, D, B, N>,
    /// The node that takes the turn.
    pub(crate) rid: Rid,
}

impl<C: Clock, D: Disk, B: Board, N> Kit<C, D, B, N> {
    /// Creates a kit. For an elector, pass `()` as the network.
    pub const fn new(clock: C, disk: D, board: B, network: N) -> Self {
        Self {
            leading_ballot: None,
            last_seen_leader: None,
            has_twin: false,
            peer_promise: None,
            has_outage: false,
            can_fence: None,
            wire_poll_ms: 0,
            disk_health: DiskHealth::NEW,
            is_volume_bound: false,
            #[cfg(feature = "client")]
            has_reused_rid: false,
            #[cfg(feature = "client")]
            is_reachable: true,
            #[cfg(feature = "client")]
            debouncer: LinkDebouncer::new(),
            #[cfg(feature = "client")]
            link: None,
            #[cfg(feature = "kv")]
            has_unmount_order: false,
            #[cfg(feature = "kv")]
            is_unmounting: false,
            #[cfg(feature = "kv")]
            has_new_write: false,
            #[cfg(feature = "kv")]
            has_new_timeout: false,
            #[cfg(feature = "kv")]
            has_disk_error: false,
            #[cfg(feature = "kv")]
            listener: crate::listener::Listener::REQUIRED,
            #[cfg(feature = "shared-memory")]
            has_lost_chip: false,
            signs_of_life: [Instant(0); _],
            handover_backoff: HandoverBackoff::NEW,
            clock,
            disk,
            board,
            network,
        }
    }

    /// The board.
    pub const fn board(&mut self) -> &mut B {
        &mut self.board
    }

    /// The network.
    pub const fn network(&mut self) -> &mut N {
        &mut self.network
    }

    /// The time of the kit's clock.
    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Fills `random` from the board's random source, and returns the first 8 bytes as the rid.
    pub(crate) fn generate_rid(&mut self, random: &mut StartEntropy) -> Result<Rid, Error> {
        let works = self.board.random(random.as_flattened_mut());
        // A disabled or stuck source repeats one word, which would give both controllers the same rid.
        if !works || random[0] == random[1] {
            return Err(Error::Entropy);
        }
        Rid::new(u64::from_le_bytes(random[0])).ok_or(Error::Entropy)
    }

    /// Sets the disk's transfer size and the compact checksum.
    pub(crate) fn apply_defaults(&self, config: &mut Config) {
        config.transfer_blocks = self.disk.transfer_blocks();
        config.checksum = checksum::compact;
        self.clock.replace_checksums(config);
    }

    /// Validates `config` against the clock, disk and board, and resets the disk for a new run.
    pub(crate) fn begin_run(&mut self, config: &Config) -> Result<(), Error> {
        config.check().map_err(Error::Config)?;

        // The longest gap between clock readings: a blocking write, plus any stall that the lease
        // watchdog tolerates. The counter must be able to measure it.
        let mut reading_gap_max = config.write_time_max;
        if let Some(voter) = &config.voter {
            if voter.fence_param != self.board.fence_param() {
                return Err(Error::FenceParam);
            }
            self.check_peer()?;
            if let Some(lease) = voter.lease {
                if !self.board.supports_lease() {
                    return Err(Error::Lease);
                }
                reading_gap_max = reading_gap_max + lease + voter.linger;
            }
        }

        if config.transfer_blocks > self.disk.transfer_blocks() {
            return Err(Error::Buffer);
        }
        // The new run would confirm the fence of the previous one, whose leader work is still running.
        if self.leading_ballot.is_some() {
            return Err(Error::StillLeads);
        }
        // The span is the longest gap between two readings that the clock can measure.
        match self.clock.span() {
            Duration::ZERO => return Err(Error::ClockLost),
            span if span < reading_gap_max => return Err(Error::ClockWrapsTooSoon),
            _ => {}
        }

        #[cfg(feature = "shared-memory")]
        {
            self.has_lost_chip = false;
        }
        self.disk.restart(config.write_time_max);
        self.is_volume_bound = false;
        self.has_outage = false;
        Ok(())
    }

    /// Makes the disk refuse writes to any other medium, such as a swapped card, for the rest of this run
    /// (rule V9 in docs/internals/maintenance.md).
    pub(crate) fn bind_volume(&mut self, volume: ostrakon_core::VolumeId) {
        self.is_volume_bound = true;
        self.disk.bind_volume(volume);
    }

    /// Sleeps until the earliest deadline of core, the network, the disk and the next counter reading.
    #[inline(never)]
    pub(crate) fn sleep(&mut self, deadline: Option<Instant>, network: Option<Instant>) {
        let time_max = self.time_to_sleep(deadline, network);
        self.board.sleep(time_max);
    }

    /// The duration for `sleep`. `deadline` is core's, and `network` the result of `Network::flush`.
    pub(crate) fn time_to_sleep(&self, deadline: Option<Instant>, network: Option<Instant>) -> Duration {
        let now = self.clock.now();
        // Read the counter after half of its span, which leaves the other half as margin for oversleeping.
        let mut sleep_max = Duration(self.clock.span().0 / 2);
        if self.wire_poll_ms > 0 {
            sleep_max = sleep_max.min(Duration::from_millis(self.wire_poll_ms.into()));
        }
        let reading = now + sleep_max;
        let due = [deadline, network, self.disk.next_deadline(), Some(reading)];
        let due = ostrakon_core::platform::earliest(&due);
        due.unwrap_or(now).since(now)
    }

    /// The run's result after a turn that returned `how`, or `None` if the run continues.
    pub(crate) fn outcome(&self, how: Option<Unmounted>) -> Option<Result<Unmounted, Error>> {
        if self.clock.has_failed() {
            return Some(Err(Error::ClockLost));
        }
        #[cfg(feature = "shared-memory")]
        if self.has_lost_chip {
            return Some(Err(Error::DiskLost));
        }

        if self.has_outage {
            let works_on = how.is_none() && self.can_work_without_disk();
            return (!works_on).then_some(Err(Error::DiskLost));
        }

        match how {
            Some(how) => Some(Ok(how)),
            None => self.disk.is_lost(&self.clock).then_some(Err(Error::DiskLost)),
        }
    }

    // Core detects a clock failure only at the start of its next turn. Until then no deadline appears to
    // have expired, so the next three methods check the clock themselves.

    pub(crate) fn submit(&mut self, request: DiskRequest) {
        let now = self.clock.now();
        if !self.clock.has_failed() {
            self.disk_health.note_request(&request);
            self.disk.submit(now, request);
        }
    }

    pub(crate) fn set_watchdog(&mut self, until: Option<Instant>) {
        let now = self.clock.now();
        if until.is_none() || !self.clock.has_failed() {
            self.board.guard(now, until);
        }
    }

    /// Passes the leadership state to the board, and tracks whether its leader work may still be running.
    pub(crate) fn lead_or_step_down(&mut self, mut leadership: Leadership) -> Option<Remains> {
        let now = self.clock.now();
        if let Leadership::Lead { ballot, .. } | Leadership::StepDown { ballot, .. } = leadership
            && self.clock.has_failed()
        {
            // A failed clock cannot time a lease or a grace period, so the step-down is due at once.
            let by = now;
            let until = now;
            leadership = Leadership::StepDown { ballot, by, until };
        }

        if matches!(leadership, Leadership::Lead { .. }) {
            Trace::Leads.report();
        }
        let remains = self.board.follow(now, leadership);
        match (leadership, remains) {
            (Leadership::Lead { ballot, .. }, _) => self.leading_ballot = Some(ballot),
            (Leadership::StepDown { .. }, Some(Remains::Nothing)) => {
                self.leading_ballot = None;
                Trace::HasSteppedDown.report();
            }
            _ => {}
        }
        remains
    }

    /// Sends a final step-down request if the board still leads, because no further turn will run.
    pub(crate) fn final_step_down(&mut self) {
        if let Some(ballot) = self.leading_ballot {
            let now = self.clock.now();
            let by = now;
            let until = now;
            self.lead_or_step_down(Leadership::StepDown { ballot, by, until });
        }
    }

    /// Records another leader that is seen alive.
    pub(crate) fn note_leader(&mut self, leader: Rid) {
        if self.last_seen_leader.replace(leader) != Some(leader) {
            self.has_twin = false;
            // Until its next message, it may be a board without the promise.
            self.peer_promise = Some(false);
        }
    }

    /// Records that this leader has the board's own identity, and warns once.
    pub(crate) fn note_twin(&mut self) {
        if !core::mem::replace(&mut self.has_twin, true) {
            self.board.warn(Error::Twin);
        }
    }

    /// Passes on the warnings of the disk and the fence. Returns whether the fence is known to be faulty.
    pub(crate) fn check_hardware(&mut self, now: Instant, has_sign_of_life: bool) -> bool {
        if let Some(warning) = self.disk.take_warning() {
            self.board.warn(warning);
        }

        if has_sign_of_life {
            let [_, second, third, fourth] = self.signs_of_life;
            self.signs_of_life = [second, third, fourth, now];
        }
        let can_fence = self.board.check_fence(now, self.signs_of_life[0]);
        let was_faulty = core::mem::replace(&mut self.can_fence, can_fence) == Some(false);
        let is_faulty = can_fence == Some(false);
        if is_faulty && !was_faulty {
            self.board.warn(Error::ResetLine);
        }
        is_faulty
    }

    /// Passes a fence request to the board, unless the board would fence itself.
    pub(crate) fn fence_victim(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        let victim = &request.victim;
        let own = self.board.fence_param();
        if victim.fence_param != own || is_empty(&own) {
            // The board may wrap a `PinBoard`, which needs this to notice a cut wire.
            let at = self.signs_of_life[0];
            if self.can_fence.is_none() && at > Instant(0) {
                self.board.tell(&Event::PeerWasAlive { at });
            }
            let outcome = self.board.fence(self.clock.now(), request)?;
            return Some(self.outcome_on_disk(outcome));
        }

        // The victim has our own parameter, so it is normally an earlier run of this controller. Return
        // `Done` rather than `Drained`, because its last write may still be in flight. But if we saw it
        // alive, it is a peer with a duplicate parameter, and the fence must fail. So it must for any
        // later boot of that peer.
        if !self.has_twin && self.last_seen_leader != Some(victim.ballot.rid) {
            return Some(self.outcome_on_disk(FenceOutcome::Done));
        }

        self.board.warn(Error::Twin);
        Some(FenceOutcome::Failed)
    }

    /// A candidate reads and writes the superblock after its fence. On some disks, their success proves that the
    /// victim's last write has ended.
    pub(crate) fn outcome_on_disk(&self, outcome: FenceOutcome) -> FenceOutcome {
        match outcome {
            FenceOutcome::Done if self.disk.is_drained_by_fence() => FenceOutcome::Drained,
            other => other,
        }
    }
}

/// Whether the parameter is all zeros, and so identifies no controller.
pub(crate) fn is_empty(param: &FenceParam) -> bool {
    param.0.iter().all(|&byte| byte == 0)
}

//! Runs an elector, which is a voter without a network, on a `Kit`.
//!
//! Each *turn* (event loop iteration) lets core act on the disk completions and board commands delivered
//! since the last one. `mount.rs` is the equivalent for nodes with a network.

use core::mem::MaybeUninit;
use core::ops::ControlFlow;

use ostrakon_core::{
    Config, DiskRequest, Duration, Elector, ElectorPlatform, Event, FenceOutcome, FenceRequest, Instant,
    Leadership, Remains, Unmounted,
};

use crate::kit::{KitPlatform, StartEntropy, is_empty};
use crate::wire::WireRole;
use crate::{Board, Clock, Disk, Error, Kit, Order};

impl<C: Clock, D: Disk, B: Board> Kit<C, D, B> {
    /// Constructs an elector in `place`, with a new random node ID (rid). `adjust` may change its
    /// configuration, which is [`Config::elector`] with the disk's transfer size and the compact
    /// checksum.
    ///
    /// # Errors
    /// If the configuration is invalid or incompatible with the clock, disk or board, if the random
    /// source fails, or if the board has not stepped down from an earlier leadership.
    pub fn start_elector<'a>(
        &mut self,
        place: &'a mut MaybeUninit<Elector>,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<&'a mut Elector, Error> {
        let mut random = StartEntropy::default();
        let mut config = Config::elector(self.generate_rid(&mut random)?, self.board.fence_param());
        self.apply_defaults(&mut config);
        adjust(&mut config);

        let log_limit = self.disk.log_entries_max(&config)?;
        self.begin_elector_run(&config)?;

        // Word 0 of the entropy has become the rid. An elector's seed needs only one more word.
        let seed = u64::from_le_bytes(random[1]);
        let elector = Elector::new_in(place, self.clock.now(), config, seed);
        if let Some(entries) = log_limit {
            elector.limit_log(entries);
        }
        Ok(elector)
    }

    /// Validates an elector's configuration, and resets the disk for a new run.
    pub(crate) fn begin_elector_run(&mut self, config: &Config) -> Result<(), Error> {
        let voter = config.voter.as_ref().ok_or(Error::NoVoter)?;
        // An elector has no address, so only the fence parameter identifies it for fencing.
        if voter.lease.is_none() && is_empty(&voter.fence_param) {
            return Err(Error::FenceParam);
        }
        self.begin_run(config)
    }

    /// Runs the elector until it ends. After [`Unmounted::Superseded`], start a new one. If the board is
    /// still leading at the end, it receives one final step-down request.
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    ///
    /// # Disk load
    ///
    /// These rates are for the default timers, in blocks of 4 KiB:
    ///
    /// | elector | blocks written per second | blocks read per second |
    /// |---|---|---|
    /// | leader | 10 | 12, of which 5 check for a swapped card. A lease adds 68 blocks, three times per lease period |
    /// | standby | 0.5, to announce itself | about 10 |
    ///
    /// A takeover reads the *quorum region*, the 64 blocks (22 for a pair) that hold the votes, three times. It also makes
    /// about 70 single-block requests. A larger disk buffer reads the region in fewer requests.
    ///
    /// After about 20 resets of a pair during takeovers, or 6 with 16 electors, the next takeover first clears
    /// the election log. That adds 64 writes and a wait of `write_time_max`. If the log has overflowed, the
    /// boards report `Fault::LogFull` meanwhile.
    ///
    /// # Errors
    /// If the disk or the clock has failed. Reset the machine.
    pub fn run_elector(&mut self, elector: &mut Elector) -> Result<Unmounted, Error> {
        loop {
            if let Some(outcome) = self.turn_elector(elector) {
                return outcome;
            }
            let deadline = elector.next_deadline();
            self.wait(elector, deadline);
        }
    }

    /// Runs one event loop iteration, for your own loop that also calls [`wait`](Self::wait). Once
    /// the elector has ended, returns the result of [`run_elector`](Self::run_elector), after the same
    /// final step-down request.
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    #[doc(alias = "tick")]
    pub fn turn_elector(&mut self, elector: &mut Elector) -> Option<Result<Unmounted, Error>> {
        let pairing = self.pairing(elector.take_promise());
        elector.set_pairing(self.clock.now(), pairing);
        let rid = elector.rid();
        let how = elector.turn(&mut KitPlatform { kit: self, rid });

        self.has_outage = elector.has_outage();
        let outcome = self.outcome(how)?;
        self.final_step_down();
        Some(outcome)
    }

    /// Sleeps in [`Board::sleep`] until `deadline` at the latest, and then delivers the input for the next
    /// [`turn_elector`](Self::turn_elector). Pass `Elector::next_deadline`, or an earlier time.
    pub fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        self.report_leader(elector);
        self.disk.scrub_between_turns(&self.clock, elector);
        self.sleep(deadline, None);
        self.deliver_elector_input(elector);
    }

    /// Delivers pending input and runs one event loop iteration, without calling [`Board::sleep`].
    ///
    /// `Continue` holds the maximum time until the next call. Call sooner if input arrives. `Break` holds
    /// the result of [`run_elector`](Self::run_elector).
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    pub fn poll_elector(&mut self, elector: &mut Elector) -> ControlFlow<Result<Unmounted, Error>, Duration> {
        self.deliver_elector_input(elector);
        if let Some(outcome) = self.turn_elector(elector) {
            return ControlFlow::Break(outcome);
        }

        self.report_leader(elector);
        self.disk.scrub_between_turns(&self.clock, elector);
        ControlFlow::Continue(self.time_to_sleep(elector.next_deadline(), None))
    }

    /// Records the live leader for duplicate fence parameter detection, and reports the followed leader
    /// to the board. Called before each sleep.
    fn report_leader(&mut self, elector: &Elector) {
        if let Some(leader) = elector.sees_alive() {
            self.note_leader(leader.rid);
            // A live leader with this board's fence parameter is a *twin*: a misconfigured peer that
            // must not be taken for an earlier run of this board, which would need no fence.
            if elector.follows_namesake() {
                self.note_twin();
            }
        }
        self.board.hear(elector.follows());
    }

    /// Delivers disk completions, the peer signal and board commands. Called after each sleep.
    fn deliver_elector_input(&mut self, elector: &mut Elector) {
        // It counts as a power-on until this boot has seen a leader. The last leader then goes first.
        elector.use_board_timing(self.last_seen_leader.is_none());
        self.disk.complete(&self.clock, |id, outcome| {
            self.disk_health.note_outcome(&outcome);
            elector.handle_disk(self.clock.now(), id, outcome);
        });
        if let Some(fault) = self.disk.take_fault(&self.clock) {
            elector.report_fault(fault);
        }

        let role = if elector.is_beating() {
            WireRole::Answers
        } else if elector.follows().is_some() {
            WireRole::AsksOften
        } else {
            WireRole::Idle
        };
        // A pulse stands for a heartbeat, so the writes must work too.
        let is_disk_working = self.disk_health.has_succeeded && !self.disk_health.has_failed_write;
        if let Some(signal) = self.poll_peer_signal(role, is_disk_working) {
            elector.set_peer_signal(self.clock.now(), signal);
        }

        let now = loop {
            let now = self.clock.now();
            match self.board.next_order(now) {
                Some(Order::Fenced(victim, outcome)) => {
                    elector.handle_fence(now, victim, self.outcome_on_disk(outcome));
                }
                Some(Order::Unmount) => elector.unmount(now),
                Some(Order::ConvertVolume) => elector.convert_volume(now),
                Some(Order::Force) => elector.force(),
                // Reachability concerns the network, and an elector has none.
                Some(Order::Reachable(_)) => {}
                None => break now,
            }
        };

        let is_fence_faulty = self.check_hardware(now, elector.take_sign_of_life());
        elector.set_fence_faulty(is_fence_faulty);

        // An elector writes nothing before it has read the superblock.
        if !self.is_volume_bound
            && let Some(view) = elector.super_view()
        {
            self.bind_volume(view.state.volume);
        }
    }
}

impl<C: Clock, D: Disk, B: Board> ElectorPlatform for KitPlatform<'_, C, D, B, ()> {
    fn now(&self) -> Instant {
        self.kit.clock.now()
    }

    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        self.kit.wait(elector, deadline);
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.kit.lead_or_step_down(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.kit.set_watchdog(until);
    }

    /// The start has already refused a lease that the board does not support.
    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        crate::Trace::Event(&event).report();
        self.kit.board.tell(&event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.kit.fence_for(self.rid, request)
    }

    fn has_power_fence(&self) -> bool {
        !self.kit.board.is_fence_immediate()
    }

    fn prepare_write(&mut self, now: Instant) {
        self.kit.disk.check_medium(now);
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.kit.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.kit.submit(request);
    }
}

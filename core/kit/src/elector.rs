//! The kit as the platform of an elector.

use core::mem::MaybeUninit;
use core::ops::ControlFlow;

use ostrakon_core::{
    Config, DiskRequest, Duration, Elector, ElectorPlatform, Event, FenceOutcome, FenceRequest, Instant,
    Leadership, Remains, Unmounted,
};

use crate::kit::{Random, is_empty};
use crate::{Board, Clock, Disk, Error, Kit, Order};

impl<C: Clock, D: Disk, B: Board> Kit<C, D, B> {
    /// Builds an elector with a new rid in `place`. `adjust` may change its configuration, which
    /// is [`Config::elector`] with the disk's buffer and the small checksum.
    ///
    /// # Errors
    /// If the configuration does not fit the parts, or if the board gives no random bytes or has
    /// not stepped down.
    pub fn start_elector<'a>(
        &mut self,
        place: &'a mut MaybeUninit<Elector>,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<&'a mut Elector, Error> {
        let mut random = Random::default();
        let mut config = Config::elector(self.draw(&mut random)?, self.board.fence_param());
        self.fit(&mut config);
        adjust(&mut config);
        let voter = config.voter.as_ref().ok_or(Error::NoVoter)?;
        // An elector has no address, so only the parameter tells the others whom to fence.
        if voter.lease.is_none() && is_empty(&voter.fence_param) {
            return Err(Error::FenceParam);
        }
        self.begin(&config)?;
        let seed = u64::from_le_bytes(random[1]);
        Ok(Elector::new_in(place, self.clock.now(), config, seed))
    }

    /// Drives the elector until it has ended. After [`Unmounted::Superseded`], start another one.
    /// A board that still leads at the end is told once to step down.
    ///
    /// # Errors
    /// If the disk or the clock is lost. Reset the machine then.
    pub fn run_elector(&mut self, elector: &mut Elector) -> Result<Unmounted, Error> {
        loop {
            if let Some(outcome) = self.turn_elector(elector) {
                return outcome;
            }
            let deadline = elector.next_deadline();
            ElectorPlatform::wait(self, elector, deadline);
        }
    }

    /// One turn, for a loop of your own that also calls [`ElectorPlatform::wait`]. Returns what
    /// [`run_elector`](Self::run_elector) returns, once the elector has ended. A board that still
    /// leads then is told once to step down.
    pub fn turn_elector(&mut self, elector: &mut Elector) -> Option<Result<Unmounted, Error>> {
        let how = elector.turn(self);
        let outcome = self.outcome(how)?;
        self.end();
        Some(outcome)
    }

    /// Takes the input and makes one turn, for a loop that sleeps by itself. Continues with the
    /// longest time until the next call, which is also due after any input. Breaks with what
    /// [`run_elector`](Self::run_elector) returns. [`Board::sleep`] is not called.
    pub fn poll_elector(&mut self, elector: &mut Elector) -> ControlFlow<Result<Unmounted, Error>, Duration> {
        self.feed_elector(elector);
        if let Some(outcome) = self.turn_elector(elector) {
            return ControlFlow::Break(outcome);
        }
        self.hear_leader(elector);
        ControlFlow::Continue(self.time_to_sleep(elector.next_deadline(), None))
    }

    /// Notes whose heartbeat the elector hears. This comes before each sleep.
    fn hear_leader(&mut self, elector: &Elector) {
        self.heard = elector.sees_alive().map(|leader| leader.rid).or(self.heard);
        self.board.hear(elector.follows());
    }

    /// Passes all input to the elector. This comes after each sleep.
    fn feed_elector(&mut self, elector: &mut Elector) {
        let clock = &self.clock;
        self.disk
            .complete(clock, |id, outcome| elector.handle_disk(clock.now(), id, outcome));
        if let Some(signal) = self.board.peer_signal() {
            elector.set_peer_signal(clock.now(), signal);
        }
        loop {
            let now = clock.now();
            match self.board.next_order(now) {
                Some(Order::Fenced(victim, outcome)) => elector.handle_fence(now, victim, outcome),
                Some(Order::Unmount) => elector.unmount(now),
                Some(Order::Force) => elector.force(),
                Some(Order::Reachable(_)) => {}
                None => break,
            }
        }
    }
}

impl<C: Clock, D: Disk, B: Board> ElectorPlatform for Kit<C, D, B> {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        self.hear_leader(elector);
        self.sleep(deadline, None);
        self.feed_elector(elector);
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.lead_or_step_down(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.set_watchdog(until);
    }

    fn tell(&mut self, event: Event) {
        self.board.tell(&event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.fence_victim(request)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.submit(request);
    }
}

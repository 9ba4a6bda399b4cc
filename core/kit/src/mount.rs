//! The kit as the platform of a mount.

use core::mem::MaybeUninit;
use core::net::SocketAddr;
use core::ops::ControlFlow;

use ostrakon_core::platform::net::NetSink;
use ostrakon_core::{
    Closed, Config, ConnId, DiskRequest, Duration, Event, FenceOutcome, FenceRequest, Instant, Leadership,
    Memory, Mount, NetRequest, Platform, Remains, Rid, SEED_BYTES, Service, Unmounted, VoterConfig,
};

use crate::kit::Random;
use crate::{Board, Clock, Disk, Error, Kit, LinkState, Order};

/// A leader counts as unreachable once its link's recent drops add up to this.
const LINK_GRACE: Duration = Duration::from_secs(2);

/// The connections of a mount, with the guarantees of `docs/firmware/porting.md#network`. No method
/// may wait for the peer. Implement this trait if you have a TCP stack other than smoltcp.
pub trait Network {
    /// A new mount begins. Drops all connections, and stops listening. `seed` is random.
    fn restart(&mut self, seed: u64);

    /// Listens, begins to connect, or closes.
    ///
    /// # Errors
    /// If it cannot listen or connect.
    fn request(&mut self, request: NetRequest) -> Result<(), Closed>;

    /// The buffer of the next message, with room for
    /// [`MESSAGE_BYTES_MAX`](ostrakon_core::bounds::MESSAGE_BYTES_MAX) bytes.
    fn message_buffer(&mut self) -> &mut [u8];

    /// Queues the first `length` bytes of the message buffer.
    ///
    /// # Errors
    /// If the connection is gone. Its end is then not reported again.
    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed>;

    /// Whether at most one message's worth of output waits on this connection.
    fn has_room(&mut self, conn: ConnId) -> bool;

    /// Sends what is queued. Returns when [`receive`](Self::receive) is due if no interrupt comes.
    fn flush(&mut self, now: Instant) -> Option<Instant>;

    /// Passes a bounded amount of input to `sink`.
    fn receive(&mut self, now: Instant, sink: &mut impl NetSink);

    /// Since when this controller has no link, if the network can tell.
    fn cut_since(&self) -> Option<Instant> {
        None
    }

    /// The state of the link, for [`Board::link_changed`]. `None` if the network cannot tell yet.
    fn link_state(&self) -> Option<LinkState> {
        None
    }

    /// Whether the network will not work again.
    fn is_lost(&self, _clock: &impl Clock) -> bool {
        false
    }
}

pub(crate) fn seed(random: &Random) -> [u8; SEED_BYTES] {
    let mut seed = [0; SEED_BYTES];
    seed.copy_from_slice(random[1..].as_flattened());
    seed
}

impl<C: Clock, D: Disk, B: Board, N: Network> Kit<C, D, B, N> {
    /// Builds a mount with a new rid in `place`. With a `server_addr` it is a voter that can fence,
    /// and otherwise a plain client. `adjust` may change the configuration. It returns the service.
    ///
    /// # Errors
    /// If the configuration does not fit the parts, or if the board gives no random bytes or has
    /// not stepped down.
    pub fn start_mount<'a, M: Memory + Default, S: Service>(
        &mut self,
        place: &'a mut MaybeUninit<Mount<M, S>>,
        server_addr: Option<SocketAddr>,
        adjust: impl FnOnce(&mut Config) -> S,
    ) -> Result<&'a mut Mount<M, S>, Error> {
        // A call of `prepare_mount` would copy the configuration twice.
        let mut random = Random::default();
        let rid = self.draw(&mut random)?;
        let mut config = self.mount_config(rid, server_addr);
        let service = adjust(&mut config);
        self.begin_mount(&config, &random)?;
        Ok(Mount::new_in(
            place,
            self.clock.now(),
            config,
            seed(&random),
            service,
        ))
    }

    /// Does all of [`start_mount`](Self::start_mount) but to build the mount, for memory that is
    /// sized at run time. Returns the configuration and the seed of one mount, and what `adjust`
    /// has returned.
    ///
    /// # Errors
    /// As for `start_mount`.
    pub fn prepare_mount<S>(
        &mut self,
        server_addr: Option<SocketAddr>,
        adjust: impl FnOnce(&mut Config) -> S,
    ) -> Result<(Config, [u8; SEED_BYTES], S), Error> {
        let mut random = Random::default();
        let rid = self.draw(&mut random)?;
        let mut config = self.mount_config(rid, server_addr);
        let service = adjust(&mut config);
        self.begin_mount(&config, &random)?;
        Ok((config, seed(&random), service))
    }

    #[inline(always)]
    fn mount_config(&self, rid: Rid, server_addr: Option<SocketAddr>) -> Config {
        let mut config = Config::client(rid);
        config.voter = server_addr.map(|addr| VoterConfig::fencing(addr, self.board.fence_param()));
        self.fit(&mut config);
        config
    }

    pub(crate) fn begin_mount(&mut self, config: &Config, random: &Random) -> Result<(), Error> {
        if cfg!(not(feature = "voter")) && config.voter.is_some() {
            return Err(Error::VoterFeature);
        }
        self.begin(config)?;
        #[cfg(feature = "kv")]
        {
            self.is_leaving = false;
        }
        // The network shows its seed to peers, so it gets the rid, which is no secret.
        self.network.restart(u64::from_le_bytes(random[0]));
        Ok(())
    }

    /// Drives the mount until it has ended. After [`Unmounted::Evicted`] or
    /// [`Unmounted::Superseded`], start another one.
    ///
    /// # Errors
    /// If the disk, the clock or the network is lost. Reset the machine then.
    pub fn run_mount<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) -> Result<Unmounted, Error> {
        loop {
            if let Some(outcome) = self.turn_mount(mount) {
                return outcome;
            }
            let deadline = mount.next_deadline();
            Platform::wait(self, mount, deadline);
        }
    }

    /// One turn, for a loop of your own that also calls [`Platform::wait`]. Returns what
    /// [`run_mount`](Self::run_mount) returns, once the mount has ended. A board that still leads
    /// then is told once to step down.
    pub fn turn_mount<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
    ) -> Option<Result<Unmounted, Error>> {
        let how = mount.turn(self);
        let outcome = match self.outcome(how) {
            Some(outcome) => outcome,
            None if self.network.is_lost(&self.clock) => Err(Error::NetworkLost),
            None => return None,
        };
        self.end();
        self.network.flush(self.clock.now());
        Some(outcome)
    }

    /// Takes the input and makes one turn, for a loop that sleeps by itself. Continues with the
    /// longest time until the next call, which is also due after any input. Breaks with what
    /// [`run_mount`](Self::run_mount) returns. [`Board::sleep`] is not called.
    pub fn poll_mount<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
    ) -> ControlFlow<Result<Unmounted, Error>, Duration> {
        self.feed_mount(mount);
        if let Some(outcome) = self.turn_mount(mount) {
            return ControlFlow::Break(outcome);
        }
        let network = self.network.flush(self.clock.now());
        ControlFlow::Continue(self.time_to_sleep(mount.next_deadline(), network))
    }

    /// Passes all input to the mount. This comes after each sleep.
    fn feed_mount<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        let clock = &self.clock;
        // The disk goes first. It may block, and the other input must be fresh in the next turn.
        self.disk
            .complete(clock, |id, outcome| mount.handle_disk(clock.now(), id, outcome));
        if let Some(signal) = self.board.peer_signal() {
            mount.set_peer_signal(clock.now(), signal);
        }
        loop {
            let now = clock.now();
            match self.board.next_order(now) {
                Some(Order::Fenced(victim, outcome)) => mount.handle_fence(now, victim, outcome),
                Some(Order::Unmount) => mount.unmount(now),
                Some(Order::Force) => mount.force(),
                Some(Order::Reachable(is_reachable)) => self.is_reachable = is_reachable,
                None => {
                    self.network.receive(now, mount);
                    if cfg!(feature = "voter") {
                        let is_up = self.is_reachable && self.network.cut_since().is_none();
                        let health = self.debouncer.sample(now, is_up, LINK_GRACE);
                        // The board's own report of a loss gets no grace period.
                        let has_grace = self.is_reachable && mount.writes_until(now).is_some();
                        mount.set_reachable(now, health.is_reachable(has_grace));
                    }
                    return self.tell_of_link();
                }
            }
        }
    }

    fn tell_of_link(&mut self) {
        let state = self.network.link_state();
        let Some(state) = state.filter(|&state| self.link.replace(state) != Some(state)) else {
            return;
        };
        self.board.link_changed(state);
        match state {
            LinkState::Up => {}
            LinkState::Down => self.board.warn(Error::LinkDown),
            LinkState::Echoes => self.board.warn(Error::LinkEchoes),
        }
    }
}

impl<C: Clock, D: Disk, B: Board, N: Network> Platform for Kit<C, D, B, N> {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let network = self.network.flush(self.clock.now());
        self.sleep(deadline, network);
        self.feed_mount(mount);
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.lead_or_step_down(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.set_watchdog(until);
    }

    fn tell(&mut self, event: Event) {
        // Only the server of another mount has an address.
        if let Event::Connected {
            server,
            addr: Some(_),
        } = &event
        {
            self.heard = Some(server.rid);
        }
        #[cfg(feature = "kv")]
        if let Event::Unmounting = event {
            self.is_leaving = true;
        }
        self.board.tell(&event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.network.request(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.network.message_buffer()
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        // With a failed clock, core may have taken a lease for valid that has ended.
        if self.clock.has_failed() {
            return Ok(());
        }
        self.network.send(conn, length)
    }

    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool {
        self.network.has_room(conn)
    }

    fn has_keeper(&self) -> bool {
        false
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

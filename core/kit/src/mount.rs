//! Runs a mount, which is a node with a network, on a `Kit`.
//!
//! Also defines the `Network` trait, which `link` and `tcp` implement. A *turn* is one event loop
//! iteration, and a *rid* is a node's random ID.

#[cfg(test)]
mod tests;

use core::mem::MaybeUninit;
use core::net::SocketAddr;
use core::ops::ControlFlow;

use ostrakon_core::{
    Closed, Config, ConnId, DiskOutcome, DiskRequest, Duration, Event, Fault, FenceOutcome, FenceRequest,
    Instant, IoId, Leadership, Memory, Mount, NetRequest, NetSink, Platform, Remains, Rid, SEED_BYTES,
    Service, Unmounted, VoterConfig,
};

use crate::kit::{KitPlatform, StartEntropy};
use crate::wire::WireRole;
use crate::{Board, Clock, Disk, Error, Kit, LinkState, Order};

/// A leader counts as unreachable once its link's recent outages add up to this.
const LINK_GRACE: Duration = Duration::from_secs(2);

/// A mount's connections, as reliable, ordered byte streams. Implement this trait for a TCP stack other
/// than smoltcp.
///
/// - No method may wait for the peer. Disable Nagle's algorithm.
/// - Keep the bytes that core does not consume, and offer them again with those that follow.
/// - Withhold a connection's input while more than 1 KiB of its output is queued, except on `ConnId::CLIENT`.
/// - After a close request, still send the queued bytes. Core reuses the IDs of closed connections.
pub trait Network {
    /// Resets the network for a new mount: drops all connections and stops listening. `seed` is random.
    fn restart(&mut self, seed: u64);

    /// Starts or stops listening, starts connecting, or closes a connection.
    ///
    /// # Errors
    /// If it cannot listen or connect.
    fn request(&mut self, request: NetRequest) -> Result<(), Closed>;

    /// Closes a connection whose peer has stopped responding. Discard its queued bytes and free it at once,
    /// if the stack can. The default makes a close request. Only a kit with the feature `store` calls this,
    /// and a wrapper should forward it.
    fn abort_connection(&mut self, conn: ConnId) {
        let _ = self.request(NetRequest::Close(conn));
    }

    /// The buffer for the next outgoing message. It must hold
    /// [`MESSAGE_BYTES_MAX`](ostrakon_core::bounds::MESSAGE_BYTES_MAX) bytes.
    fn message_buffer(&mut self) -> &mut [u8];

    /// Queues the first `length` bytes of the message buffer.
    ///
    /// # Errors
    /// If the connection is closed. Do not report that to the sink as well.
    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed>;

    /// Flow control: whether at most one maximum-size message (1 KiB) is queued on this connection.
    #[doc(alias = "backpressure")]
    fn has_room(&mut self, conn: ConnId) -> bool;

    /// Sends queued output. Returns when to call [`receive`](Self::receive) if no interrupt occurs.
    fn flush(&mut self, now: Instant) -> Option<Instant>;

    /// Passes a bounded amount of input to `sink`.
    fn receive(&mut self, now: Instant, sink: &mut impl NetSink);

    /// When the link went down. `None` if it is up or its state is unknown.
    #[doc(alias = "down_since")]
    fn cut_since(&self) -> Option<Instant> {
        None
    }

    /// The link state, for [`Board::link_changed`]. `None` while it is unknown.
    fn link_state(&self) -> Option<LinkState> {
        None
    }

    /// Whether the network is one cable to the peer, and ignores addresses. A leader that its peer cannot
    /// reach then stays, because a switchover would not help.
    fn is_point_to_point(&self) -> bool {
        false
    }

    /// Whether the network has failed permanently, which ends the run.
    fn is_lost(&self, _clock: &impl Clock) -> bool {
        false
    }
}

/// The secret seed: all of the entropy except the rid.
pub(crate) fn seed(random: &StartEntropy) -> [u8; SEED_BYTES] {
    let mut seed = [0; SEED_BYTES];
    seed.copy_from_slice(random[1..].as_flattened());
    seed
}

impl<C: Clock, D: Disk, B: Board, N: Network> Kit<C, D, B, N> {
    /// Constructs a mount in `place`, with a new random node ID (rid). With a `server_addr` it is a voter
    /// that can fence, and otherwise a plain client. `adjust` may change the configuration, and returns
    /// the mount's service.
    ///
    /// # Errors
    /// If the configuration is invalid or incompatible with the clock, disk or board, if the random
    /// source fails, or if the board has not stepped down from an earlier leadership.
    pub fn start_mount<'a, M: Memory + Default, S: Service>(
        &mut self,
        place: &'a mut MaybeUninit<Mount<M, S>>,
        server_addr: Option<SocketAddr>,
        adjust: impl FnOnce(&mut Config) -> S,
    ) -> Result<&'a mut Mount<M, S>, Error> {
        // This duplicates `prepare_mount`, because calling it would copy the configuration twice.
        let mut random = StartEntropy::default();
        let rid = self.generate_rid(&mut random)?;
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

    /// Like [`start_mount`](Self::start_mount), but leaves constructing the mount to the caller, for
    /// memory that is sized at run time. Returns the configuration and seed, which are valid for one
    /// mount, and the result of `adjust`.
    ///
    /// # Errors
    /// As for `start_mount`.
    pub fn prepare_mount<S>(
        &mut self,
        server_addr: Option<SocketAddr>,
        adjust: impl FnOnce(&mut Config) -> S,
    ) -> Result<(Config, [u8; SEED_BYTES], S), Error> {
        let mut random = StartEntropy::default();
        let rid = self.generate_rid(&mut random)?;
        let mut config = self.mount_config(rid, server_addr);
        let service = adjust(&mut config);
        self.begin_mount(&config, &random)?;
        Ok((config, seed(&random), service))
    }

    #[inline(always)]
    fn mount_config(&self, rid: Rid, server_addr: Option<SocketAddr>) -> Config {
        let mut config = Config::client(rid);
        config.voter = server_addr.map(|addr| VoterConfig::fencing(addr, self.board.fence_param()));
        self.apply_defaults(&mut config);
        config
    }

    /// Like `begin_run`, and also resets the network.
    pub(crate) fn begin_mount(&mut self, config: &Config, random: &StartEntropy) -> Result<(), Error> {
        if cfg!(not(feature = "voter")) && config.voter.is_some() {
            return Err(Error::VoterFeature);
        }

        self.begin_run(config)?;
        self.has_reused_rid = false;
        #[cfg(feature = "kv")]
        {
            self.is_unmounting = false;
            self.has_unmount_order = false;
            self.listener.is_wanted = false;
        }

        // Peers can observe the network's seed, so use the public rid and not the secret seed.
        self.network.restart(u64::from_le_bytes(random[0]));
        Ok(())
    }

    /// Runs the mount until it ends. After [`Unmounted::Evicted`] or [`Unmounted::Superseded`], start a
    /// new one.
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    ///
    /// # Errors
    /// If the disk, the clock or the network has failed, or the random source has repeated an earlier
    /// node ID. Reset the machine.
    pub fn run_mount<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) -> Result<Unmounted, Error> {
        loop {
            if let Some(outcome) = self.turn_mount(mount) {
                return outcome;
            }
            let deadline = mount.next_deadline();
            self.wait(mount, deadline);
        }
    }

    /// Runs one event loop iteration, for your own loop that also calls `wait`. Once the
    /// mount has ended, returns the result of [`run_mount`](Self::run_mount). If the board is still
    /// leading then, it receives one final step-down request.
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    #[doc(alias = "tick")]
    pub fn turn_mount<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
    ) -> Option<Result<Unmounted, Error>> {
        if cfg!(feature = "voter") {
            let pairing = self.pairing(mount.take_promise());
            mount.set_pairing(self.clock.now(), pairing);
        }
        let rid = mount.rid();
        let how = mount.turn(&mut KitPlatform { kit: self, rid });

        self.has_outage = mount.has_outage();
        let outcome = match self.outcome(how) {
            // The random source has repeated itself. Fail, because a caller would otherwise just start a new
            // mount, whose session keys may repeat too.
            _ if self.has_reused_rid => Err(Error::Entropy),
            Some(outcome) => outcome,
            None if self.network.is_lost(&self.clock) => Err(Error::NetworkLost),
            None => return None,
        };

        self.final_step_down();
        self.network.flush(self.clock.now());
        Some(outcome)
    }

    /// Sleeps in [`Board::sleep`] until `deadline` at the latest, and then delivers the input for the next
    /// [`turn_mount`](Self::turn_mount). Pass `Mount::next_deadline`, or an earlier time.
    pub fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let network = self.network.flush(self.clock.now());
        self.sleep(deadline, network);
        self.deliver_mount_input(mount);
    }

    /// Delivers pending input and runs one event loop iteration, without calling [`Board::sleep`].
    ///
    /// `Continue` holds the maximum time until the next call. Call sooner if input arrives. `Break` holds
    /// the result of [`run_mount`](Self::run_mount).
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    pub fn poll_mount<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
    ) -> ControlFlow<Result<Unmounted, Error>, Duration> {
        self.deliver_mount_input(mount);
        if let Some(outcome) = self.turn_mount(mount) {
            return ControlFlow::Break(outcome);
        }

        let network = self.network.flush(self.clock.now());
        ControlFlow::Continue(self.time_to_sleep(mount.next_deadline(), network))
    }

    /// Delivers disk completions, the peer signal, board commands and network input after each sleep.
    #[inline(never)]
    fn deliver_mount_input<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        // It counts as a power-on until this boot has seen a leader. The last leader then goes first.
        // This is set here, because the caller of `prepare_mount` constructs its own mount.
        mount.use_board_timing(self.last_seen_leader.is_none());
        if self.network.is_point_to_point() {
            mount.set_useful_alone(true);
        }

        // Disk first: it may block, and the other input must be fresh when the next turn runs.
        self.complete_disk(|now, id, outcome| mount.handle_disk(now, id, outcome));

        // A mount writes nothing before it has read the superblock.
        if !self.is_volume_bound
            && let Some(view) = mount.super_view()
        {
            self.bind_volume(view.state.volume);
        }

        let role = if mount.sees_alive().is_some() {
            WireRole::AsksRarely
        } else {
            WireRole::Answers
        };
        if let Some(signal) = self.poll_peer_signal(role, self.disk_health.has_succeeded) {
            mount.set_peer_signal(self.clock.now(), signal);
        }

        loop {
            let now = self.clock.now();
            let order = self.board.next_order(now);
            #[cfg(feature = "kv")]
            if let Some(Order::Unmount | Order::Force) = order {
                self.has_unmount_order = true;
            }
            match order {
                Some(Order::Fenced(victim, outcome)) => {
                    mount.handle_fence(now, victim, self.outcome_on_disk(outcome));
                }
                Some(Order::Unmount) => mount.unmount(now),
                Some(Order::ConvertVolume) => mount.convert_volume(now),
                Some(Order::Force) => mount.force(),
                Some(Order::Reachable(is_reachable)) => self.is_reachable = is_reachable,
                None => {
                    // All commands are delivered. The network's input follows, and then its effect on
                    // reachability.
                    self.network.receive(now, mount);
                    if cfg!(feature = "voter") {
                        let is_up = self.is_reachable && self.network.cut_since().is_none();
                        #[cfg(feature = "kv")]
                        let is_up = is_up && !self.listener.has_failed();
                        let health = self.debouncer.sample(now, is_up, LINK_GRACE);
                        // Only a leader gets a grace period, and not if the board itself reported the outage.
                        let has_grace = self.is_reachable && mount.writes_until(now).is_some();
                        mount.set_reachable(now, health.is_reachable(has_grace));

                        self.watch_peer(now, mount);
                    }
                    return self.report_link_change();
                }
            }
        }
    }

    /// Checks this voter's fence and identity against a peer that is seen alive.
    fn watch_peer<M: Memory, S: Service>(&mut self, now: Instant, mount: &mut Mount<M, S>) {
        let is_fence_faulty = self.check_hardware(now, mount.take_sign_of_life());
        mount.set_fence_faulty(is_fence_faulty);

        if let Some(leader) = mount.sees_alive() {
            self.note_leader(leader.rid);
            // A *twin* is a misconfigured peer that has this board's identity.
            if mount.follows_twin() {
                self.note_twin();
            }
        }
    }

    /// Passes the disk's completions to `handle`. A blocking disk executes its request here.
    pub(crate) fn complete_disk(&mut self, mut handle: impl FnMut(Instant, IoId, DiskOutcome<'_>)) {
        self.disk.complete(&self.clock, |id, outcome| {
            #[cfg(feature = "kv")]
            {
                self.has_disk_error =
                    matches!(outcome, DiskOutcome::Failed(ostrakon_core::DiskError::Failed));
                self.has_new_timeout |=
                    matches!(outcome, DiskOutcome::Failed(ostrakon_core::DiskError::TimedOut));
            }
            self.disk_health.note_outcome(&outcome);
            handle(self.clock.now(), id, outcome);
        });
    }

    fn report_link_change(&mut self) {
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

impl<C: Clock, D: Disk, B: Board, N: Network> Platform for KitPlatform<'_, C, D, B, N> {
    fn now(&self) -> Instant {
        self.kit.clock.now()
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        self.kit.wait(mount, deadline);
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
        // The event has an address only if the leader is another node.
        if let Event::Connected {
            server,
            addr: Some(_),
        } = &event
        {
            self.kit.note_leader(server.rid);
        }
        if let Event::Fault(Fault::RidInUse) = event {
            self.kit.has_reused_rid = true;
        }
        #[cfg(feature = "kv")]
        if let Event::Unmounting = event {
            self.kit.is_unmounting = true;
        }

        crate::Trace::Event(&event).report();
        self.kit.board.tell(&event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        let result = self.kit.network.request(request);
        #[cfg(feature = "kv")]
        let result = self.kit.listener.filter(request, result);
        result
    }

    #[cfg(feature = "store")]
    fn abort_connection(&mut self, conn: ConnId) {
        self.kit.network.abort_connection(conn);
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.kit.network.message_buffer()
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        // Drop the message: with a failed clock, core may have treated an expired lease as valid.
        if self.kit.clock.has_failed() {
            return Ok(());
        }
        self.kit.network.send(conn, length)
    }

    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool {
        self.kit.network.has_room(conn)
    }

    /// Firmware has no helper process that could notify the peers of a crash.
    fn has_keeper(&self) -> bool {
        false
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.kit.fence_for(self.rid, request)
    }

    fn has_power_fence(&self) -> bool {
        !self.kit.board.is_fence_immediate()
    }

    fn prepare_disk(&mut self, is_write_due: impl FnOnce(Instant) -> bool) {
        let now = self.kit.clock.now();
        // Core counts failed reads, so a burst of errors must pass before it tries again.
        #[cfg(feature = "kv")]
        if self.kit.has_disk_error {
            return self.kit.disk.check_medium(now);
        }
        if is_write_due(now) {
            self.kit.disk.check_medium(now);
        }
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.kit.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        #[cfg(feature = "kv")]
        {
            self.kit.has_new_write = matches!(request, DiskRequest::Write { .. });
        }
        self.kit.submit(request);
    }
}

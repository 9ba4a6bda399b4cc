//! A node's event loop, and the [`Platform`] trait through which it reaches the clock, disk, network and
//! fence. [`Mount::turn`] is one iteration. It dispatches leadership and the watchdog before any I/O.

use super::{Election, Leadership, Lifecycle, Mount, Remains};
use crate::bounds::MESSAGES_PER_TURN;
use crate::format::ids::Ballot;
use crate::platform::disk::DiskRequest;
use crate::platform::event::{Event, Unmounted};
use crate::platform::fence::{FenceOutcome, FenceRequest, FenceStatus};
use crate::platform::leadership::ContractBreach;
use crate::platform::net::{Closed, ConnId, NetRequest, NetSink, ProofOfDeath};
use crate::platform::request_ids::Owner;
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;

/// The interface that a port implements. Only [`wait`](Self::wait) may block.
///
/// [`crate::platform`] states what a port must guarantee.
///
/// ```
/// use core::mem::MaybeUninit;
/// use core::net::SocketAddr;
///
/// use ostrakon_core::platform::checksum;
/// use ostrakon_core::{
///     Config, ConfigError, FenceParam, FixedMemory, Mount, NoService, Platform, Rid, SEED_BYTES,
///     Unmounted, VoterConfig,
/// };
///
/// /// Room for 8 clients. Of the 24 connections, 16 are for peers that have not proved yet that they
/// /// know the key.
/// type Node = Mount<FixedMemory<8, 24>, NoService>;
///
/// /// A voter that serves at `addr` when it is elected. `rid` and `seed` are fresh random bytes.
/// fn node<'a>(
///     place: &'a mut MaybeUninit<Node>,
///     board: &impl Platform,
///     rid: Rid,
///     seed: [u8; SEED_BYTES],
///     addr: SocketAddr,
///     param: FenceParam,
/// ) -> Result<&'a mut Node, ConfigError> {
///     let config = Config {
///         voter: Some(VoterConfig::fencing(addr, param)),
///         // As many as the board's disk buffer has room for.
///         transfer_blocks: 1,
///         checksum: checksum::compact,
///         ..Config::client(rid)
///     };
///     config.check()?;
///     Ok(Mount::new_in(place, board.now(), config, seed, NoService))
/// }
///
/// fn run(node: &mut Node, board: &mut impl Platform) -> Unmounted {
///     node.run(board)
/// }
/// ```
///
/// A `Mount` is large, so keep it in a `static`. `static_cell`'s `StaticCell::uninit` provides `place` without
/// `unsafe`. `Mount::new_in` needs about 4 KiB of stack on a 32-bit target, and the next mount can reuse the place.
/// `Mount::new` may need the mount's full size on the stack, as both do in an unoptimized build.
/// `FixedMemory<8, 12>` saves 1.7 KB, but admits simultaneous clients one after another.
///
/// A voter with too little memory for the volume's clients reports `Fault::TableTooLarge`. It keeps voting, but
/// never becomes a candidate again. An evicted mount ends, so start another one with a new rid.
#[doc(alias = "port")]
pub trait Platform {
    /// The time on a monotonic clock that keeps running while the machine is suspended.
    fn now(&self) -> Instant;

    /// Waits for input, or until `deadline`. `None` means no deadline.
    ///
    /// Then passes all pending input to the node's `handle_*` methods, so that the node finds no
    /// false timeout. Limit the amount if a peer can flood you.
    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>);

    /// Starts or stops the service, as `leadership` commands. Called in every turn.
    ///
    /// For `StepDown`, returns `None` while the service is stopping, and then what is left running.
    #[doc(alias = "set_leadership")]
    fn follow(&mut self, leadership: Leadership) -> Option<Remains>;

    /// Arms a watchdog, which must reset a host that hangs beyond this time. The time is the end of this
    /// node's right to write, or `None` without that right. Only a lease needs a watchdog, and the
    /// default arms none.
    ///
    /// This is called before [`follow`](Self::follow) receives a `Lead` with that time. After `None`,
    /// keep the last deadline for as long as any part of the service still runs.
    #[doc(alias = "watchdog")]
    fn guard(&mut self, _until: Option<Instant>) {}

    /// Whether [`guard`](Self::guard) arms a watchdog. If not, a node with a lease reports
    /// [`Fault::LeaseWithoutWatchdog`](crate::Fault::LeaseWithoutWatchdog), and ends in its first turn.
    fn supports_lease(&self) -> bool {
        false
    }

    /// Reports an event. [`Event::Unmounted`] is the last.
    #[doc(alias = "on_event")]
    fn tell(&mut self, event: Event);

    /// Listens, begins to connect, or closes. Returns an error if it cannot listen or connect.
    fn net(&mut self, request: NetRequest) -> Result<(), Closed>;

    /// Closes a connection whose peer has stopped responding, and may discard its unsent bytes. A small TCP
    /// stack would otherwise retransmit them for minutes. The default makes a [`NetRequest::Close`].
    #[cfg(feature = "store")]
    fn abort_connection(&mut self, conn: ConnId) {
        let _ = self.net(NetRequest::Close(conn));
    }

    /// The buffer for the next message, at least [`MESSAGE_BYTES_MAX`](crate::bounds::MESSAGE_BYTES_MAX)
    /// long.
    fn message_buffer(&mut self) -> &mut [u8];

    /// Sends the first `length` bytes of the message buffer. An error says that the connection is
    /// gone.
    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed>;

    /// Backpressure: whether [`send`](Self::send) can take a stream frame now, and a few short messages
    /// after it. After `false`, run a turn when the send buffer has space again.
    ///
    /// A stream can be endless. With the default, it fills the connection until `send` fails.
    #[doc(alias = "backpressure")]
    #[cfg(feature = "store")]
    fn has_room(&mut self, _conn: ConnId) -> bool {
        true
    }

    /// Hands the crash notice for a voter's connection to a *keeper*: a helper that outlives this
    /// process. The keeper sends it on that connection when the process has died, and never before.
    /// Without a keeper, failover takes some seconds longer.
    #[doc(alias = "crash notice")]
    fn entrust(&mut self, _conn: ConnId, _proof: &ProofOfDeath) {}

    /// Whether [`entrust`](Self::entrust) may have a keeper. After `false` no proofs are made, and
    /// a small firmware saves their code.
    fn has_keeper(&self) -> bool {
        true
    }

    /// Begins to fence a victim. Returns the outcome if it is known at once; otherwise
    /// `handle_fence` takes it later.
    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome>;

    /// Whether a fence may leave its victim off, and may act after its node has died. A new leader then waits,
    /// for at most `fence_time_max`, until no attempt of an earlier candidate can be running. Otherwise the
    /// two could power each other off.
    ///
    /// Such a platform must end each attempt within `fence_time_max` of its request, and follow
    /// [`Mount::fence_status`] if it can cancel one. Return `false` if no fence can act after the call or the
    /// process that has begun it.
    fn has_power_fence(&self) -> bool {
        true
    }

    /// Precedes each [`disk_buffer`](Self::disk_buffer). `is_write_due` estimates whether core is about to
    /// authorize a write. A platform that must check its disk first can then withhold the buffer, so that
    /// the check does not count towards the write's limit.
    fn prepare_disk(&mut self, _is_write_due: impl FnOnce(Instant) -> bool) {}

    /// The buffer for the next disk request, `transfer_blocks` blocks long. `None` while all are in use.
    fn disk_buffer(&mut self) -> Option<&mut [u8]>;

    /// Starts a disk request with the buffer that [`disk_buffer`](Self::disk_buffer) last returned. The
    /// buffer holds a write's data, and is free again when the request completes.
    fn disk(&mut self, request: DiskRequest);
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// Drives this node until it has ended, and returns how it ended. A platform with other duties
    /// calls [`turn`](Self::turn) in its own loop.
    pub fn run(&mut self, platform: &mut impl Platform) -> Unmounted {
        let mut deadline = Some(platform.now());
        loop {
            platform.wait(self, deadline);
            if let Some(how) = self.turn(platform) {
                return how;
            }
            deadline = self.next_deadline();
        }
    }

    /// Runs one event loop iteration, and passes all requests and events to the platform. Returns how the
    /// node ended, once it has.
    ///
    /// Pass all pending input first. The next turn is due at
    /// [`next_deadline`](Self::next_deadline), or when input arrives.
    #[doc(alias = "tick")]
    pub fn turn(&mut self, platform: &mut impl Platform) -> Option<Unmounted> {
        let now = platform.now();
        self.check_platform_contract(now, platform);
        self.poll(now);

        self.dispatch_leadership(platform);
        let right = self.writes_until(platform.now());
        platform.guard(right.map(|(_, until)| until));

        while let Some(event) = self.poll_event() {
            platform.tell(event);
        }

        self.dispatch_net(platform);
        self.dispatch_messages(platform);
        #[cfg(feature = "store")]
        self.dispatch_streams(platform);
        while platform.has_keeper()
            && let Some((conn, proof)) = self.poll_proof_of_death()
        {
            platform.entrust(conn, &proof);
        }

        // An earlier candidate's power fence may still act. Wait it out, or the two hosts could power
        // each other off.
        let may_fence = !platform.has_power_fence() || self.await_fence_attempts(platform.now());
        while may_fence && let Some(request) = &self.poll_fence(platform.now()) {
            if let Some(outcome) = platform.fence(request) {
                self.handle_fence(platform.now(), request.victim.ballot, outcome);
            }
        }

        while !self
            .election
            .as_ref()
            .is_some_and(|election| election.leaves_bus_free())
        {
            #[cfg(feature = "voter")]
            platform.prepare_disk(|now| self.is_write_due(now));
            let now = platform.now();
            let Some(buffer) = platform.disk_buffer() else {
                break;
            };
            let Some(request) = self.poll_disk(now, buffer) else {
                break;
            };

            // The store's reads are not timed, because they may queue up even on a healthy disk.
            let is_timed = matches!(Owner::of(request.id()), Some(Owner::Election | Owner::Client));
            if let (true, Some(election)) = (is_timed, &mut self.election) {
                election.disk_begun(now, &request);
            }
            platform.disk(request);
        }

        match self.lifecycle {
            Lifecycle::Ended(how) => Some(how),
            Lifecycle::Mounted | Lifecycle::ShuttingDown { .. } => None,
        }
    }

    /// Whether the requested fence of `victim` is still needed. A platform with a
    /// [power fence](Platform::has_power_fence) asks after each turn, until it has reported the outcome.
    ///
    /// `start` is when the attempt became ready: at its request, or after the platform's own delay.
    /// [`FenceStatus::Needed`] rests on reads of the device that began at most 250 ms before that.
    ///
    /// A leaving node without [`unmount_time_max`](crate::Config::unmount_time_max) keeps fencing, because it
    /// cannot end without a leader.
    pub fn fence_status(&self, victim: Ballot, start: Instant) -> FenceStatus {
        let is_leaving = self.lifecycle != Lifecycle::Mounted
            || (self.is_leaving() && self.client.config().unmount_time_max.is_some());
        match &self.election {
            Some(election) if !is_leaving => election.fence_status(victim, start),
            _ => FenceStatus::Leaving,
        }
    }

    /// With a [power fence](Platform::has_power_fence): an earlier candidate whose request may still act, and
    /// until when. This node requests no fence before then, unless that candidate gives up.
    #[doc(hidden)]
    pub fn awaited_fence_attempt(&self, now: Instant) -> Option<(Ballot, Instant)> {
        self.election.as_ref()?.awaited_attempt(now)
    }

    /// Whether the configuration has a lease, which needs a watchdog in [`guard`](Platform::guard).
    #[doc(hidden)]
    pub fn has_lease(&self) -> bool {
        self.election.as_ref().is_some_and(Election::has_lease)
    }

    fn await_fence_attempts(&mut self, now: Instant) -> bool {
        self.election
            .as_mut()
            .is_some_and(|election| election.await_fence_attempts(now))
    }

    /// Whether `poll_disk` is likely to return a write. Safety does not depend on this.
    #[cfg(feature = "voter")]
    fn is_write_due(&mut self, now: Instant) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.is_write_due())
            || (self.may_act(now)
                && self
                    .supers
                    .writer()
                    .is_some_and(|writer| self.server.is_write_due(writer)))
    }

    fn check_platform_contract(&mut self, now: Instant, platform: &mut impl Platform) {
        let is_rid_in_use = self
            .election
            .as_ref()
            .is_some_and(|election| election.is_rid_in_use(&self.supers));
        #[cfg(feature = "store")]
        let is_rid_in_use = is_rid_in_use
            || self
                .server
                .service()
                .caller()
                .is_some_and(|caller| caller.has_reused_rid());
        let lacks_watchdog = !platform.supports_lease() && self.has_lease();

        if let Some(breach) = ContractBreach::find(now, self.polled_at, is_rid_in_use, lacks_watchdog)
            && !self.has_ended()
        {
            let acts_under = self
                .served
                .filter(|served| served.platform_acts())
                .map(|served| served.ballot);
            self.events.note_breach(breach);
            self.force();
            self.lifecycle = Lifecycle::Ended(ContractBreach::step_down(now, acts_under, |command| {
                platform.follow(command)
            }));
        }
    }

    fn dispatch_leadership(&mut self, platform: &mut impl Platform) {
        if let Leadership::Lead { until, .. } = self.leadership(platform.now()) {
            // Arm the watchdog before the service starts: the host may freeze until the lease has expired.
            platform.guard(Some(until));
        }

        // The clock is read again, because no watchdog has covered a freeze up to here.
        let leadership = self.leadership(platform.now());
        let remains = platform.follow(leadership);
        if let (Leadership::StepDown { ballot, .. }, Some(remains)) = (leadership, remains) {
            self.stepped_down(platform.now(), ballot, remains);
        }
    }

    fn dispatch_net(&mut self, platform: &mut impl Platform) {
        loop {
            // Asked first, because the request frees the connection's slot.
            #[cfg(feature = "store")]
            let timed_out = self.server.next_timed_out(self.polled_at);
            let Some(request) = &self.poll_net(platform.now()) else {
                return;
            };

            #[cfg(feature = "store")]
            if let &NetRequest::Close(conn) = request
                && (Some(conn) == timed_out || (conn == ConnId::CLIENT && self.client.has_given_up()))
            {
                platform.abort_connection(conn);
                continue;
            }

            let begun = platform.net(*request);
            match (request, begun) {
                (NetRequest::Listen(_), listens) => self.handle_listening(platform.now(), listens),
                (&NetRequest::Connect(conn, _), Err(Closed)) => self.handle_closed(platform.now(), conn),
                _ => {}
            }
        }
    }

    fn dispatch_messages(&mut self, platform: &mut impl Platform) {
        for _ in 0..MESSAGES_PER_TURN {
            let Some((conn, length)) = self.poll_transmit(platform.now(), platform.message_buffer()) else {
                return;
            };
            if let Err(Closed) = platform.send(conn, length) {
                self.handle_closed(platform.now(), conn);
            }
        }

        // More messages may be pending, so the next turn is due at once.
        self.has_input = true;
    }
}

impl<M: Memory, S: Service> NetSink for Mount<M, S> {
    fn may_accept(&mut self, now: Instant) -> bool {
        Mount::may_accept(self, now)
    }
    fn others_wait(&mut self) {
        self.server.others_wait();
    }
    fn accept(&mut self, now: Instant) -> Option<ConnId> {
        self.handle_accept(now)
    }
    fn connected(&mut self, now: Instant, conn: ConnId) {
        self.handle_connected(now, conn);
    }
    fn closed(&mut self, now: Instant, conn: ConnId) {
        self.handle_closed(now, conn);
    }
    fn bytes(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.handle_bytes(now, conn, bytes)
    }
}

//! The hardware abstraction that every `Kit` is built on: the `Board`, `Clock` and `Disk` traits.
//! Firmware implements `Board`, and usually gets the other two from the kit's adapters.

use ostrakon_core::{
    Ballot, Config, DiskOutcome, DiskRequest, Duration, Elector, Event, Fault, FenceOutcome, FenceParam,
    FenceRequest, Instant, IoId, Leadership, PeerSignal, Remains,
};

use crate::{Error, Peer, WireStatus, WireTurn};

/// Your controller's hooks for fencing, leadership, entropy, sleep and logging. Only
/// [`sleep`](Self::sleep) may block.
#[doc(alias("callbacks", "HAL"))]
pub trait Board {
    /// Fills `bytes` from a hardware random number generator. Returns `false` on failure.
    ///
    /// Omit this method only if `WithRng` wraps the board. With the default, every start fails with
    /// [`Error::Entropy`].
    fn random(&mut self, _bytes: &mut [u8]) -> bool {
        false
    }

    /// The value that other controllers use to fence this one, such as a slot number. It must be unique
    /// per machine.
    fn fence_param(&self) -> FenceParam;

    /// Starts fencing a former leader, the *victim*. Returns the outcome if it is known immediately.
    /// Otherwise an [`Order::Fenced`] must follow, or the candidate waits forever.
    ///
    /// Report `Done` only once the victim can issue no more writes. Report `Drained` only if, in
    /// addition, no write is in flight from the victim or from any leader that it fenced. On a timeout or
    /// in doubt, report `Failed`, and core retries.
    ///
    /// The kit itself handles a victim with this board's own parameter, unless that is all zeros.
    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome>;

    /// Whether no fence can act after [`fence`](Self::fence) has returned, as with a reset line.
    ///
    /// By default, the fence may be a slow power switch, which must act within half of `fence_time_max`. If a
    /// candidate dies during a takeover, its successor then waits for the other half too, or for 5 s more if that
    /// is longer, so that the two do not power each other off.
    ///
    /// If one scan of the quorum region takes more than 5 s, keep `fence_time_max` above two scans. Otherwise a
    /// board with such a switch never fences.
    fn is_fence_immediate(&self) -> bool {
        false
    }

    /// Whether a fence would work, or `None` if the board cannot tell. Called in every event loop iteration. The peer
    /// is known to have run at `peer_alive_at`, so its reset line cannot have been low since before then.
    ///
    /// With `Some(false)`, the kit warns with [`Error::ResetLine`], and this board is not ready. A wrapper should
    /// forward this call.
    fn check_fence(&mut self, _now: Instant, _peer_alive_at: Instant) -> Option<bool> {
        None
    }

    /// Whether the hardware lets exactly two boards reach the disk. The kit then formats a volume
    /// [for a pair](ostrakon_core::format::VolumeFormat::Pair), whose elections are faster. Nothing can stop a fifth
    /// elector there, and two could then lead. A wrapper should forward this call.
    fn is_one_of_two(&self) -> bool {
        false
    }

    /// The other board, if this one belongs to a pair, and can fence it at any time. **No third voter may exist.**
    /// The result must not change during a run. A wrapper should forward this call.
    ///
    /// The board then fences its peer once, before it becomes a volume's first leader. That request has the peer's
    /// fence parameter, and otherwise describes this board. If both boards do so, a leader without a lease keeps
    /// working when the disk fails: see `docs/firmware/kit.md#if-the-card-fails`.
    fn peer(&self) -> Option<Peer> {
        None
    }

    /// Applies the leadership state, by starting or stopping the leader's work. Called in every event
    /// loop iteration.
    ///
    /// On `StepDown`, return `None` while stopping, `Remains::Nothing` once all work has stopped and all
    /// caches are flushed, or `Remains::Something` if that is impossible. Returning `Nothing` too early
    /// causes split brain. With a lease, the work must also stop on its own at `until`.
    #[doc(alias = "on_leadership")]
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains>;

    /// Sleeps until a device has input, for at most `time_max`, which may be zero. The clock must keep
    /// running. The default returns immediately, so the kit busy-polls. With a tick-based scheduler, use
    /// [`TickRate::wait`](crate::TickRate::wait).
    fn sleep(&mut self, _time_max: Duration) {}

    /// Returns the next command for the kit. Polled after each sleep until it returns `None`.
    #[doc(alias = "next_command")]
    fn next_order(&mut self, _now: Instant) -> Option<Order> {
        None
    }

    /// Reads the peer's hardware liveness signal, such as a power-good pin. `None` keeps the last level.
    /// Polled after each sleep, so a level change should end the sleep.
    ///
    /// Return `Unknown` if you cannot tell any more. In async firmware, a task that owns the pin can store its
    /// level in an atomic, and wake the run's `sleep`. `TickRate` has an example.
    fn peer_signal(&mut self) -> Option<PeerSignal> {
        None
    }

    /// Reads and drives the heartbeat wire of a `PinBoard`, in every event loop iteration. A result replaces
    /// [`peer_signal`](Self::peer_signal). A wrapper should forward this call, or the wire stays unused.
    fn poll_heartbeat_wire(&mut self, _turn: WireTurn) -> Option<WireStatus> {
        None
    }

    /// Whether the leader's work stops on its own when a lease ends, even if the firmware hangs. That takes
    /// a watchdog in [`guard`](Self::guard). By default, a run with a lease fails to start, with [`Error::Lease`].
    fn supports_lease(&self) -> bool {
        false
    }

    /// Arms the lease watchdog. See [`ElectorPlatform::guard`](ostrakon_core::ElectorPlatform::guard).
    #[doc(alias = "watchdog")]
    fn guard(&mut self, _now: Instant, _until: Option<Instant>) {}

    /// Receives an event, for example to log it.
    #[doc(alias = "on_event")]
    fn tell(&mut self, _event: &Event) {}

    /// Receives a non-fatal error, such as [`Error::Twin`].
    fn warn(&mut self, _error: Error) {}

    /// Receives the other leader whose disk heartbeat this elector currently sees, before each sleep.
    #[doc(alias = "on_heartbeat")]
    fn hear(&mut self, _leader: Option<Ballot>) {}

    /// Receives each change of a mount's link state. Faults are also passed to [`warn`](Self::warn).
    fn link_changed(&mut self, _state: LinkState) {}
}

/// The state of the network link between this controller and the others.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LinkState {
    /// The serial peer responds, or the network interface is up.
    Up,
    /// The serial peer does not respond, or the network interface is down.
    Down,
    /// The serial line loops this controller's own frames back.
    #[doc(alias = "loopback")]
    Echoes,
}

/// A command or notification from the board to the kit. See [`Board::next_order`].
#[doc(alias = "Command")]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[repr(u8)]
pub enum Order {
    /// Fencing this victim has completed with this outcome.
    Fenced(Ballot, FenceOutcome),
    /// Shut down cleanly.
    Unmount,
    /// Stop immediately, without a clean shutdown.
    Force,
    /// Whether this controller's link is up and it has its address. See `Mount::set_reachable`. The value
    /// persists across remounts. An elector ignores it.
    ///
    /// A loss takes effect at once, and also counts towards flapping. After any loss, a standby holds back for
    /// another 1 to 2 s, or for 11 s after flapping.
    Reachable(bool),
    /// Converts a card that release 0.10.0 or earlier has formatted, as [`Elector::convert_volume`] does. It is ignored
    /// until the volume is open.
    ConvertVolume,
}

/// A monotonic clock that keeps running during sleep. Implemented for any `Fn() -> Instant`, which must never wrap.
///
/// A wrapper around another clock cannot omit [`span`](Self::span), or the kit would miss a wrap of its counter:
///
/// ```compile_fail,E0046
/// # use ostrakon_kit::*;
/// struct Traced<C>(C);
///
/// impl<C: Clock> Clock for Traced<C> {
///     fn now(&self) -> Instant {
///         self.0.now()
///     }
/// }
/// ```
pub trait Clock {
    /// The time in microseconds.
    fn now(&self) -> Instant;

    /// The longest time that the clock can measure between two readings: `Duration(u64::MAX)` if it never wraps,
    /// and zero after it has failed.
    fn span(&self) -> Duration;

    /// Whether any reading has failed. All deadlines then count as expired.
    fn has_failed(&self) -> bool {
        self.span() == Duration::ZERO
    }

    /// For `ostrakon-testkit`, whose checksum routines are also fast in an unoptimized build.
    #[doc(hidden)]
    #[inline(always)]
    fn replace_checksums(&self, _config: &mut Config) {}
}

impl<F: Fn() -> Instant> Clock for F {
    fn now(&self) -> Instant {
        self()
    }

    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }
}

/// The shared disk, addressed in 4096-byte blocks. Implement this trait only if the kit has no adapter
/// for your driver.
///
/// - A read must return the last completed write from any controller, so it must bypass local caches.
/// - Complete a `durable` write only once it would survive a power failure. Never retry a write whose
///   completion was lost.
/// - Complete each request within its `limit`, or report `TimedOut`. No write may take effect later than
///   `write_time_max` after it was submitted.
/// - After a timeout, do not reuse the buffer until the device releases it.
/// - A request succeeds or fails as a whole. Report `Medium` for bad blocks, but not for a lost device.
///
/// A method on which safety depends has no default, so a wrapper around another disk cannot omit it:
///
/// ```compile_fail,E0046
/// # use ostrakon_kit::*;
/// struct Traced<D>(D);
///
/// impl<D: Disk> Disk for Traced<D> {
///     // Everything except `bind_volume`, without which writes could go to a swapped card.
/// #   fn transfer_blocks(&self) -> u32 { self.0.transfer_blocks() }
/// #   fn log_entries_max(&self, config: &Config) -> Result<Option<u8>, Error> { self.0.log_entries_max(config) }
/// #   fn restart(&mut self, time: Duration) { self.0.restart(time) }
/// #   fn check_medium(&mut self, now: Instant) { self.0.check_medium(now) }
/// #   fn buffer(&mut self) -> Option<&mut [u8]> { self.0.buffer() }
/// #   fn submit(&mut self, now: Instant, request: DiskRequest) { self.0.submit(now, request) }
/// #   fn complete(&mut self, clock: &impl Clock, answer: impl FnMut(IoId, DiskOutcome<'_>)) { self.0.complete(clock, answer) }
/// #   fn next_deadline(&self) -> Option<Instant> { self.0.next_deadline() }
/// #   fn is_lost(&self, clock: &impl Clock) -> bool { self.0.is_lost(clock) }
/// #   fn scrub_between_turns(&mut self, clock: &impl Clock, elector: &mut Elector) { self.0.scrub_between_turns(clock, elector) }
/// }
/// ```
///
/// # Bus arbitration
///
/// If the controllers share a bus, the driver arbitrates for it, fairly and for one transfer at a time.
/// **If the peer holds the bus for much longer than a transfer takes, take the bus by force or reset the
/// peer**, well within `limit`. The standby needs the disk to win an election, and fences only after
/// that. A leader that hangs while it holds the bus would otherwise never be fenced.
pub trait Disk {
    /// The capacity of one buffer in blocks, from 1 to
    /// [`TRANSFER_BLOCKS_MAX`](ostrakon_core::bounds::TRANSFER_BLOCKS_MAX).
    fn transfer_blocks(&self) -> u32;

    /// The size of the disk in blocks of 4096 bytes, if it is known.
    fn capacity_blocks(&self) -> Option<u64> {
        None
    }

    /// The most election log entries that one block can store for an elector with this configuration.
    /// `None` for a disk that stores whole blocks.
    ///
    /// # Errors
    /// If the disk does not support the configuration.
    fn log_entries_max(&self, config: &Config) -> Result<Option<u8>, Error>;

    /// Resets the disk for a new elector or mount. Request IDs are reused, so completions of earlier
    /// requests must be discarded.
    fn restart(&mut self, write_time_max: Duration);

    /// Names the volume that an elector or a mount runs on, until the next [`restart`](Self::restart). A
    /// removable disk should fail writes to any other medium, and then count as [lost](Self::is_lost).
    fn bind_volume(&mut self, volume: ostrakon_core::VolumeId);

    /// A store node calls this after [`bind_volume`](Self::bind_volume). It limits how long [`check_medium`](Self::check_medium)
    /// may wait for read errors to pass. A wrapper should forward this call.
    fn set_read_retry_time(&mut self, _time_max: Duration) {}

    /// Whether a fence's `Done` counts as `Drained`, because this is the only shared storage, and no request can
    /// succeed before the earlier writes of all boards have ended. A wrapper should forward this call.
    fn is_drained_by_fence(&self) -> bool {
        false
    }

    /// Precedes the authorization of a write. A store node also calls it after a failed request. The disk may
    /// check its medium, and return no [`buffer`](Self::buffer) meanwhile.
    fn check_medium(&mut self, now: Instant);

    /// The buffer for the next request. `None` while no request can be submitted.
    fn buffer(&mut self) -> Option<&mut [u8]>;

    /// Submits a request without blocking. A write's data is in the buffer that was returned last.
    fn submit(&mut self, now: Instant, request: DiskRequest);

    /// Calls `answer` for each request that has completed or timed out. May block on the disk.
    fn complete(&mut self, clock: &impl Clock, answer: impl FnMut(IoId, DiskOutcome<'_>));

    /// When to call [`complete`](Self::complete) if no interrupt occurs.
    fn next_deadline(&self) -> Option<Instant>;

    /// Whether the disk has failed for so long that the run ends, unless its leader keeps working.
    fn is_lost(&self, clock: &impl Clock) -> bool;

    /// Whether a disk that fails still takes requests, and has not found another medium. Only then does a leader
    /// [keep working](Board::peer). A wrapper should forward this call.
    fn may_return(&self) -> bool {
        false
    }

    /// A fault that only the disk can diagnose, which an elector's kit passes to [`Board::tell`]. A wrapper
    /// around another disk should forward this call.
    fn take_fault(&mut self, _clock: &impl Clock) -> Option<Fault> {
        None
    }

    /// A warning that the kit passes to [`Board::warn`]. A wrapper around another disk should forward this call.
    fn take_warning(&mut self) -> Option<Error> {
        None
    }

    /// Lets the disk check and repair its redundant data, after each turn of an elector. It may block until
    /// the elector's next deadline.
    fn scrub_between_turns(&mut self, clock: &impl Clock, elector: &mut Elector);
}

//! The traits of the parts that every kit has: board, clock and disk.

use ostrakon_core::{
    Ballot, DiskOutcome, DiskRequest, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, IoId,
    Leadership, PeerSignal, Remains,
};

use crate::Error;

/// The things that only you can know of your controller. Only [`sleep`](Self::sleep) may wait.
///
/// `docs/firmware/porting.md` says what the fence and the work as leader must guarantee.
pub trait Board {
    /// Fills `bytes` from a hardware source of random bytes. Returns `false` if the source fails.
    ///
    /// Leave this method out only if `WithRng` wraps the board. The default has no source, so each
    /// start fails with [`Error::Entropy`].
    fn random(&mut self, _bytes: &mut [u8]) -> bool {
        false
    }

    /// Tells the other controllers how to fence this one. No two machines may have the same.
    fn fence_param(&self) -> FenceParam;

    /// Begins to fence another controller. Returns the outcome if it is known at once. Otherwise an
    /// [`Order::Fenced`] must follow.
    ///
    /// The kit itself answers for a victim that has this board's parameter, unless that is empty.
    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome>;

    /// Starts or stops the work as leader. After stepping down, returns what is left running.
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains>;

    /// Sleeps until a device has input, but for at most `time_max`, which may be zero. The clock
    /// must go on meanwhile. The default returns at once, so the kit polls. Under a scheduler with
    /// ticks, use [`TickRate::wait`](crate::TickRate::wait).
    fn sleep(&mut self, _time_max: Duration) {}

    /// The next order. The kit asks after each sleep, until the answer is `None`.
    fn next_order(&mut self, _now: Instant) -> Option<Order> {
        None
    }

    /// Reads the hardware signal about the other controller, if the board has one. The kit asks after
    /// each sleep, so let a change of the signal end the sleep.
    fn peer_signal(&mut self) -> Option<PeerSignal> {
        None
    }

    /// Sets the watchdog of a lease. See
    /// [`ElectorPlatform::guard`](ostrakon_core::ElectorPlatform::guard).
    fn guard(&mut self, _now: Instant, _until: Option<Instant>) {}

    /// Reports an event, for example to a log.
    fn tell(&mut self, _event: &Event) {}

    /// Reports a mistake that does not end the run, such as [`Error::Twin`].
    fn warn(&mut self, _error: Error) {}

    /// Reports before each sleep of an elector which other leader's heartbeat it hears.
    fn hear(&mut self, _leader: Option<Ballot>) {}

    /// Reports each change of a mount's link. A bad state also comes to [`warn`](Self::warn).
    fn link_changed(&mut self, _state: LinkState) {}
}

/// The state of the cable between this controller and the others.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LinkState {
    /// The peer of a serial link answers, or the card works.
    Up,
    /// The peer of a serial link does not answer, or the card does not work.
    Down,
    /// The serial line returns this controller's own frames.
    Echoes,
}

/// An input from the board.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[repr(u8)]
pub enum Order {
    /// The fence of this victim has ended.
    Fenced(Ballot, FenceOutcome),
    /// Leave cleanly.
    Unmount,
    /// Leave at once.
    Force,
    /// Whether this controller has its link and its address. See `Mount::set_reachable`. This also
    /// holds for later mounts. An elector ignores it.
    Reachable(bool),
}

/// A monotonic clock that goes on in sleep. A function that returns an [`Instant`] is one.
pub trait Clock {
    /// The time in microseconds.
    fn now(&self) -> Instant;

    /// The longest time that the clock can measure between two readings. Zero after it has failed.
    fn span(&self) -> Duration {
        Duration(u64::MAX)
    }

    /// Whether the last reading or an earlier one has failed. Every limit then counts as passed.
    fn has_failed(&self) -> bool {
        self.span() == Duration::ZERO
    }
}

impl<F: Fn() -> Instant> Clock for F {
    fn now(&self) -> Instant {
        self()
    }
}

/// The shared disk, with the guarantees of `docs/firmware/porting.md#disk`. Implement this trait
/// only if the kit has no adapter for your driver.
pub trait Disk {
    /// The blocks that one buffer holds, from 1 to
    /// [`TRANSFER_BLOCKS_MAX`](ostrakon_core::bounds::TRANSFER_BLOCKS_MAX).
    fn transfer_blocks(&self) -> u32;

    /// The size of the disk in blocks of 4096 bytes, if it is known.
    fn capacity_blocks(&self) -> Option<u64> {
        None
    }

    /// A new elector or mount begins. It reuses the ids of requests, so earlier requests must get
    /// no answer any more.
    fn restart(&mut self, write_time_max: Duration);

    /// The buffer of the next request. `None` while no request may begin.
    fn buffer(&mut self) -> Option<&mut [u8]>;

    /// Takes a request, and does not wait. The last buffer holds the bytes of a write.
    fn submit(&mut self, now: Instant, request: DiskRequest);

    /// Reports each request that has ended or timed out. This method may wait for the disk.
    fn complete(&mut self, clock: &impl Clock, answer: impl FnMut(IoId, DiskOutcome<'_>));

    /// When [`complete`](Self::complete) is due if no interrupt comes.
    fn next_deadline(&self) -> Option<Instant>;

    /// Whether the disk will not work again.
    fn is_lost(&self, _clock: &impl Clock) -> bool {
        false
    }
}

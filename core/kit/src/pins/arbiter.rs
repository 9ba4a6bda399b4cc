//! Mutual exclusion on a shared bus: Dekker's algorithm, with its turn variable split into two lines.
//!
//! A board takes the bus only if it has raised its request, and then reads the peer's as low. Exclusion
//! rests on that alone, so a reset at any step is harmless. The XOR of the two turn lines says who has
//! priority, and the other board withdraws its request. Whoever takes the bus gives the priority away.
//!
//! Kessels' algorithm needs the same wires, but its exclusion depends on the turn lines, which a
//! reset changes.
//!
//! A holder that *shows progress* keeps changing its turn line, and so takes the priority from a waiting board. No
//! other peer does that, except by a reset.
//!
//! A peer that hangs again after each reset would cost `hold_max` per transfer, so it is *suspended*: held in
//! reset for a while. The lines mean the same meanwhile, so the peer need not know about suspensions.

use embedded_hal::delay::DelayNs;
use embedded_hal::digital::{InputPin, OutputPin};
use ostrakon_core::volume::Slot;
use ostrakon_core::{DiskError, Duration, Instant};

use super::{EitherPin, ResetPeer, delay_at_least, transfer_failed};
use crate::Clock;

/// The time within which a raised request must reach the peer's input.
const SETTLE_US: u32 = 5;
const POLL_INTERVAL_US: u32 = 50;
/// A peer that holds the bus for this long without a change of its turn line no longer counts as showing progress.
const SILENT_HOLD: Duration = Duration::from_millis(50);
/// Replaces a shorter `hold_max` while the peer's request is stuck.
const STUCK_HOLD_MAX: Duration = Duration::from_secs(60);
/// The peer is suspended at this many hangs in a row.
const HANGS_TO_SUSPEND: u8 = 3;
// The next two count this board's transfers instead of time, because each call may bring a new clock.
/// The length of a probation. Hangs are in a row if fewer transfers than this lie between them.
const PROBATION_TRANSFERS: u8 = 128;
/// The length of a suspension. A takeover needs fewer transfers, and an idle leader about half a minute for them.
const SUSPENSION_TRANSFERS: u16 = 1_024;

/// One board's pair of arbitration lines. Each needs a pull-down, so that it is low while its board is in
/// reset or has no power.
pub struct Lines<P> {
    pub(super) request: P,
    pub(super) turn: P,
}

impl<P> Lines<P> {
    /// Outputs must start low.
    pub const fn new(request: P, turn: P) -> Self {
        Self { request, turn }
    }
}

impl<A, B> Lines<EitherPin<A, B>> {
    /// Like [`new`](Lines::new), for pins of different types.
    pub const fn mixed(request: A, turn: B) -> Self {
        Self::new(EitherPin::First(request), EitherPin::Second(turn))
    }
}

/// What the peer's resets have shown. `transfers_left` counts this board's transfers until the state ends,
/// and is never 0.
#[derive(Clone, Copy)]
enum PeerState {
    /// No hang is remembered.
    Trusted,
    /// The peer runs again after this many hangs in a row. Only those count that a reset has ended, so a
    /// stuck input suspends nobody.
    OnProbation { hangs: u8, transfers_left: u8 },
    /// The peer is held in reset. A probation follows, in which one more hang suspends it again.
    Suspended { transfers_left: u16 },
    /// The peer's request has not been low since its reset. The fault may be in this board's input, so this
    /// board must neither block the peer nor keep resetting it.
    Stuck,
}

impl PeerState {
    /// The state after a reset has ended a hang.
    fn after_hang(self) -> Self {
        let hangs = match self {
            Self::Trusted | Self::Stuck => 1,
            Self::OnProbation { hangs, .. } => hangs.saturating_add(1),
            Self::Suspended { .. } => return self,
        };

        if hangs >= HANGS_TO_SUSPEND && holds!(SuspendPeer) {
            Self::Suspended {
                transfers_left: SUSPENSION_TRANSFERS,
            }
        } else {
            Self::OnProbation {
                hangs,
                transfers_left: PROBATION_TRANSFERS,
            }
        }
    }
}

/// Shares a bus fairly between two boards, and resets a peer that hangs on it.
///
/// If that peer was the leader, the fence then resets it again.
///
/// A peer that hangs three times in quick succession is *suspended*: held in reset for the next 1,024 transfers,
/// which is enough for a takeover. One more hang renews that. `PinBoard` warns with `Error::PeerHangs` once a
/// minute. A closure in place of a `ResetLine` cannot hold the peer in reset. The arbiter then calls it whenever
/// the suspended peer requests the bus, and there is no warning.
///
/// If the peer's request stays high despite a reset, the fault may be this board's input. Until the line falls,
/// the arbiter keeps its own request low, fails each call with `Failed`, and resets the peer at most once a minute.
pub struct Arbiter<O, I, R, D> {
    is_second: bool,
    /// The level of this board's turn line.
    own_turn: bool,
    /// As last read. It changes when the peer takes the bus with priority, which proves progress.
    peer_turn: bool,
    /// The bus stays with this board across `acquire` and `release`.
    is_kept: bool,
    peer_shows_progress: bool,
    peer_state: PeerState,
    /// Replaces `hold_max` for a peer that shows progress.
    progress_limit: Duration,
    /// How long this board has waited without a change of `peer_turn`. It adds up across calls, so that a
    /// hung peer is reset even if each call's limit is below `hold_max`.
    blocked_for: Duration,
    hold_max: Duration,
    own: Lines<O>,
    peer: Lines<I>,
    buffer_enable: Option<O>,
    reset: R,
    delay: D,
}

/// One acquisition.
struct Wait {
    start: Instant,
    deadline: Instant,
    /// The time up to which `blocked_for` includes this wait.
    counted_until: Option<Instant>,
    /// The peer has taken the priority from this board.
    has_lost_priority: bool,
}

impl Wait {
    fn new(clock: &impl Clock, limit: Duration) -> Self {
        let start = clock.now();
        Self {
            start,
            deadline: start + limit,
            counted_until: None,
            has_lost_priority: false,
        }
    }
}

impl<O: OutputPin, I: InputPin, R: ResetPeer, D: DelayNs> Arbiter<O, I, R, D> {
    /// `own` is wired to the other board's `peer`. The peer is reset if it holds the bus for `hold_max`,
    /// which must exceed the longest driver call, and on a disk a block's read plus a write, including any preemption:
    /// for example 50 ms for an FRAM at 400 kHz, or 6 s for an SD card.
    pub const fn new(
        slot: Slot,
        own: Lines<O>,
        peer: Lines<I>,
        reset: R,
        delay: D,
        hold_max: Duration,
    ) -> Self {
        Self {
            is_second: !matches!(slot, Slot::First),
            own_turn: false,
            peer_turn: false,
            is_kept: false,
            peer_shows_progress: false,
            peer_state: PeerState::Trusted,
            progress_limit: hold_max,
            blocked_for: Duration::ZERO,
            hold_max,
            own,
            peer,
            buffer_enable: None,
            reset,
            delay,
        }
    }

    /// Drives `enable` low while this board holds the bus. SPI needs this for a tri-state buffer, because
    /// its outputs are push-pull. The pin must start high, and have a pull-up.
    #[must_use]
    pub fn with_buffer(mut self, enable: O) -> Self {
        self.buffer_enable = Some(enable);
        self
    }

    /// Like [`with_buffer`](Self::with_buffer), for a pin whose type differs from that of the lines.
    #[must_use]
    pub fn with_mixed_buffer<E: OutputPin>(self, enable: E) -> Arbiter<EitherPin<O, E>, I, R, D> {
        Arbiter {
            is_second: self.is_second,
            own_turn: self.own_turn,
            peer_turn: self.peer_turn,
            is_kept: self.is_kept,
            peer_shows_progress: self.peer_shows_progress,
            peer_state: self.peer_state,
            progress_limit: self.progress_limit,
            blocked_for: self.blocked_for,
            hold_max: self.hold_max,
            own: Lines::new(
                EitherPin::First(self.own.request),
                EitherPin::First(self.own.turn),
            ),
            peer: self.peer,
            buffer_enable: Some(EitherPin::Second(enable)),
            reset: self.reset,
            delay: self.delay,
        }
    }

    /// Resets a peer that holds the bus for `limit` without [`Progress`](super::Progress), if this board has seen it
    /// show progress. Any other peer still gets `hold_max`.
    ///
    /// `limit` must exceed the longest stall of a board, and the longest step of its driver between two delays: for
    /// example 1 s for electors, and 2 s for voters.
    #[must_use]
    pub fn with_progress_limit(mut self, limit: Duration) -> Self {
        self.set_progress_limit(limit);
        self
    }

    /// For the C API, whose arbiter cannot move.
    #[doc(hidden)]
    pub fn set_progress_limit(&mut self, limit: Duration) {
        self.progress_limit = limit.min(self.hold_max);
    }

    /// Whether the peer keeps hanging on the bus, and is held in reset for now.
    pub const fn is_peer_suspended(&self) -> bool {
        matches!(self.peer_state, PeerState::Suspended { .. })
    }

    const fn is_stuck(&self) -> bool {
        matches!(self.peer_state, PeerState::Stuck)
    }

    /// Waits for the bus, and returns what is left of `limit`, but at most 7/8 of `hold_max`. Call
    /// [`release`](Self::release) afterwards.
    ///
    /// # Errors
    /// After `limit`, if a pin or the clock fails, or if the peer's request stays high despite a reset.
    /// The bus is then released.
    pub fn acquire(&mut self, clock: &impl Clock, limit: Duration) -> Result<Duration, DiskError> {
        let mut wait = Wait::new(clock, limit);
        loop {
            match self.poll(clock, &mut wait) {
                Ok(None) => self.delay.delay_us(POLL_INTERVAL_US),
                Ok(Some(time_left)) => return Ok(time_left),
                Err(error) => return self.release().and(Err(error)),
            }
        }
    }

    /// [`acquire`](Self::acquire) in an async task. Do not cancel it: the request could stay raised, and
    /// the peer would then reset this board.
    ///
    /// # Errors
    /// As for `acquire`.
    #[cfg(feature = "embedded-hal-async")]
    pub async fn acquire_async(&mut self, clock: &impl Clock, limit: Duration) -> Result<Duration, DiskError>
    where
        D: embedded_hal_async::delay::DelayNs,
    {
        let mut wait = Wait::new(clock, limit);
        loop {
            match self.poll(clock, &mut wait) {
                Ok(None) => {
                    embedded_hal_async::delay::DelayNs::delay_us(&mut self.delay, POLL_INTERVAL_US).await;
                }
                Ok(Some(time_left)) => return Ok(time_left),
                Err(error) => return self.release().and(Err(error)),
            }
        }
    }

    /// Releases the bus.
    ///
    /// # Errors
    /// If a pin fails. The request stays raised if the buffer may still drive the bus.
    pub fn release(&mut self) -> Result<(), DiskError> {
        if self.is_kept {
            return Ok(());
        }
        if let Some(enable) = &mut self.buffer_enable {
            enable.set_high().map_err(transfer_failed)?;
        }
        self.own.request.set_low().map_err(transfer_failed)?;

        // This board's progress may have made the peer withdraw its request. Let it poll once more.
        if self.progress_limit < self.hold_max {
            self.delay.delay_us(POLL_INTERVAL_US + SETTLE_US);
        }
        Ok(())
    }

    /// Keeps the bus that was just acquired until [`end_hold`](Self::end_hold).
    #[doc(hidden)]
    pub const fn keep_bus(&mut self) {
        self.is_kept = true;
    }

    /// Releases a bus that was kept. If a pin fails, the next transfer reports that.
    #[doc(hidden)]
    pub fn end_hold(&mut self) {
        self.is_kept = false;
        let _ = self.release();
    }

    /// Holds the bus during `work`, which receives the result of [`acquire`](Self::acquire).
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire) and [`release`](Self::release).
    pub fn with_bus<T>(
        &mut self,
        clock: &impl Clock,
        limit: Duration,
        work: impl FnOnce(Duration) -> T,
    ) -> Result<T, DiskError> {
        let output = work(self.acquire(clock, limit)?);
        self.release().map(|()| output)
    }

    /// Returns the time left once this board holds the bus.
    fn poll(&mut self, clock: &impl Clock, wait: &mut Wait) -> Result<Option<Duration>, DiskError> {
        if self.is_kept {
            return Ok(Some(wait.deadline.since(wait.start).min(self.call_time_max())));
        }

        // The wait counts from the end of its first poll to the start of this one. So the peer is not blamed if
        // this board is preempted between reading the lines and reading the clock.
        if let Some(counted_until) = &mut wait.counted_until {
            let now = clock.now();
            self.blocked_for = self.blocked_for + now.since(core::mem::replace(counted_until, now));
        }

        let had_priority = self.has_priority();
        let silence = self.blocked_for;
        self.read_peer_turn()?;
        self.watch_progress(wait, had_priority);

        let is_held = self.try_take()?;
        if is_held {
            // The peer may have been replaced by an older one, or its turn line may be cut.
            self.peer_shows_progress &= silence < SILENT_HOLD;
            self.blocked_for = Duration::ZERO;
            self.count_transfer();
            if let Some(enable) = &mut self.buffer_enable {
                // After a reset, only a resistor disables the peer's buffer.
                delay_at_least(&mut self.delay, SETTLE_US);
                enable.set_low().map_err(transfer_failed)?;
            }
        } else if self.blocked_for >= self.time_to_reset() {
            self.reset_hung_peer()?;
            self.blocked_for = Duration::ZERO;
        }

        // Counting starts after the first poll, and starts over once the peer has made progress or was reset.
        let now = clock.now();
        if wait.counted_until.is_none() || self.blocked_for == Duration::ZERO {
            wait.counted_until = Some(now);
        }

        // One `hold_max` precedes the reset, and the second lets a slow reset take effect.
        let gives_up = self.is_stuck() && now.since(wait.start) >= self.hold_max + self.hold_max;
        if gives_up || clock.has_failed() || now >= wait.deadline {
            // The peer's turn line then reveals any transfer that it makes before the next call.
            self.yield_priority()?;
            return Err(if self.is_stuck() {
                DiskError::Failed
            } else {
                DiskError::TimedOut
            });
        }
        Ok(is_held.then(|| wait.deadline.since(now).min(self.call_time_max())))
    }

    /// A driver that waits for a dead medium must give up before the peer takes that for a hang.
    const fn call_time_max(&self) -> Duration {
        Duration(self.hold_max.0 - self.hold_max.0 / 8)
    }

    /// Notices a peer that takes the priority during a wait, and gives it back.
    const fn watch_progress(&mut self, wait: &mut Wait, had_priority: bool) {
        // At the first poll, a change may be old.
        if wait.counted_until.is_some() {
            let has_priority = self.has_priority();
            self.peer_shows_progress |= wait.has_lost_priority && has_priority && !had_priority;
            wait.has_lost_priority |= had_priority && !has_priority;
        }
    }

    /// How long the peer may block this board before it is reset.
    fn time_to_reset(&self) -> Duration {
        match self.peer_state {
            PeerState::Trusted | PeerState::OnProbation { .. } if self.peer_shows_progress => {
                self.progress_limit
            }
            PeerState::Trusted | PeerState::OnProbation { .. } => self.hold_max,
            // A suspended peer should be in reset. If it holds the bus, a fence has released the line or the
            // reset was only a pulse, so reset it again at once.
            PeerState::Suspended { .. } => Duration::ZERO,
            PeerState::Stuck => self.hold_max.max(STUCK_HOLD_MAX),
        }
    }

    /// A fence needs an election, which needs the bus. So only the arbiter can remove a peer that holds the bus.
    fn reset_hung_peer(&mut self) -> Result<(), DiskError> {
        #[cfg(feature = "defmt")]
        defmt::warn!("resetting the peer, which holds the bus");
        // It may boot other firmware.
        self.peer_shows_progress = false;
        let is_reset = self.reset.hold_peer_in_reset();
        // The peer is still in reset, so that a fast boot cannot look like a stuck line.
        let is_requested = self.peer.request.is_high().map_err(transfer_failed);

        // A request that stays high during a reset is stuck. If the reset has failed, it proves nothing new.
        let is_stuck = (self.is_stuck() || is_reset) && is_requested != Ok(false);
        self.peer_state = if is_stuck {
            PeerState::Stuck
        } else if is_reset {
            self.peer_state.after_hang()
        } else {
            PeerState::Trusted
        };

        if !self.is_peer_suspended() {
            self.reset.release_peer();
        }
        is_requested.map(drop)
    }

    /// Counts a transfer of this board towards the end of a suspension or a probation.
    fn count_transfer(&mut self) {
        match &mut self.peer_state {
            PeerState::Trusted | PeerState::Stuck => {}
            PeerState::OnProbation {
                transfers_left: 1, ..
            } => self.peer_state = PeerState::Trusted,
            PeerState::OnProbation { transfers_left, .. } => *transfers_left -= 1,
            PeerState::Suspended { transfers_left: 1 } => {
                // The suspension lasts until the release has worked.
                if self.reset.release_peer() {
                    self.peer_state = PeerState::OnProbation {
                        hangs: HANGS_TO_SUSPEND,
                        transfers_left: PROBATION_TRANSFERS,
                    };
                }
            }
            PeerState::Suspended { transfers_left } => *transfers_left -= 1,
        }
    }

    /// One round of Dekker's algorithm, after a read of the peer's turn line. Returns whether this board now holds the bus.
    fn try_take(&mut self) -> Result<bool, DiskError> {
        let must_yield = self.is_stuck() || !self.has_priority();
        if must_yield && self.peer.request.is_high().map_err(transfer_failed)? {
            self.own.request.set_low().map_err(transfer_failed)?;
            return Ok(false);
        }

        // A stuck request gets here only once it has been read as low.
        if self.is_stuck() {
            self.peer_state = PeerState::Trusted;
        }

        // The request must be visible before the peer's is read, or both boards could take the bus.
        self.own.request.set_high().map_err(transfer_failed)?;
        delay_at_least(&mut self.delay, SETTLE_US);
        if self.peer.request.is_high().map_err(transfer_failed)? {
            return Ok(false);
        }
        self.yield_priority().map(|()| true)
    }

    /// A change shows that the peer has taken the bus again, and so does not hang.
    fn read_peer_turn(&mut self) -> Result<(), DiskError> {
        let level = self.peer.turn.is_high().map_err(transfer_failed)?;
        if core::mem::replace(&mut self.peer_turn, level) != level {
            self.blocked_for = Duration::ZERO;
        }
        Ok(())
    }

    /// The first board has priority while the turn lines are equal, and the second while they differ.
    const fn has_priority(&self) -> bool {
        (self.own_turn ^ self.peer_turn) == self.is_second
    }

    /// Flips this board's turn line if it has priority, which the peer then has.
    fn yield_priority(&mut self) -> Result<(), DiskError> {
        self.read_peer_turn()?;
        let level = self.own_turn ^ self.has_priority();
        self.own.turn.set_state(level.into()).map_err(transfer_failed)?;
        self.own_turn = level;
        Ok(())
    }
}

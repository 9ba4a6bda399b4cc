//! A `Board` that fences by resetting its peer.

use embedded_hal::digital::{InputPin, OutputPin};
use ostrakon_core::volume::Slot;
use ostrakon_core::{Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Remains};

use super::{HeartbeatWire, LineMonitor, OptionalWire, ResetPeer};
use crate::{Board, Error, Peer, WireStatus, WireTurn};

/// A suspended peer is reported at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The fence parameter of the [`PinBoard`] in this slot: `A` or `B`.
pub const fn fence_param(slot: Slot) -> FenceParam {
    let mut param = FenceParam([0; _]);
    param.0[0] = if matches!(slot, Slot::First) { b'A' } else { b'B' };
    param
}

/// A [`Board`] for one of two controllers that can reset each other. It has no lease watchdog, so the
/// kit refuses a lease. It names its [peer](Board::peer), so its work outlasts a disk that fails.
pub struct PinBoard<R, E, L, W = ()> {
    slot: Slot,
    is_leader: bool,
    keeps_working: bool,
    reports_peer_from: Instant,
    line: LineMonitor,
    outcome_after_reset: FenceOutcome,
    sleep: fn(Duration),
    on_event: fn(&Event),
    on_warning: fn(Error),
    reset: R,
    entropy: E,
    on_leadership: L,
    wire: W,
}

impl<R: ResetPeer, E: FnMut(&mut [u8]) -> bool, L: FnMut(bool)> PinBoard<R, E, L> {
    /// `entropy` implements [`Board::random`]. `on_leadership` is called with `true` to start the leader's
    /// work, and with `false` to stop it. **The work must have stopped when that call returns.**
    pub fn new(slot: Slot, reset: R, entropy: E, on_leadership: L) -> Self {
        Self {
            slot,
            is_leader: false,
            keeps_working: true,
            reports_peer_from: Instant(0),
            line: LineMonitor::NEW,
            outcome_after_reset: FenceOutcome::Done,
            sleep: |_| {},
            on_event: |_| {},
            on_warning: |_| {},
            reset,
            entropy,
            on_leadership,
            wire: (),
        }
    }

    /// Adds the heartbeat wire. A standby then takes over at once when its leader loses power, and idle electors
    /// rarely write to the disk. The kit sleeps for at most 5 ms at a time.
    ///
    /// `own` is an output to the other board's `peer`, which is an input with a pull-down. A stop is noticed only if
    /// the reset line can be read, as a [`ResetLine`](super::ResetLine) can. The guide is
    /// `docs/firmware/failover.md#the-heartbeat-wire`.
    pub fn with_heartbeat_wire<O: OutputPin, I: InputPin>(
        self,
        own: O,
        peer: I,
    ) -> PinBoard<R, E, L, HeartbeatWire<O, I>> {
        PinBoard {
            slot: self.slot,
            is_leader: self.is_leader,
            keeps_working: self.keeps_working,
            reports_peer_from: self.reports_peer_from,
            line: self.line,
            outcome_after_reset: self.outcome_after_reset,
            sleep: self.sleep,
            on_event: self.on_event,
            on_warning: self.on_warning,
            reset: self.reset,
            entropy: self.entropy,
            on_leadership: self.on_leadership,
            wire: HeartbeatWire::new(own, peer),
        }
    }
}

impl<R, E, L, W> PinBoard<R, E, L, W> {
    /// Declares that no write outlives the peer's reset, so that a failover need not wait for W. This holds
    /// for an FRAM, but not for an SD card. Use it on both boards or on neither.
    #[must_use]
    pub const fn drained(mut self) -> Self {
        self.outcome_after_reset = FenceOutcome::Drained;
        self
    }

    /// Makes this board stop its work when it loses the disk, and end its run with [`Error::DiskLost`].
    #[must_use]
    pub const fn stopping_without_disk(mut self) -> Self {
        self.keeps_working = false;
        self
    }

    /// Sets [`Board::sleep`]. Without it, the kit's blocking run loops busy-poll.
    #[must_use]
    pub const fn with_sleep(mut self, sleep: fn(Duration)) -> Self {
        self.sleep = sleep;
        self
    }

    /// Sets [`Board::tell`] and [`Board::warn`]. With the feature `defmt`, both are logged anyway.
    #[must_use]
    pub const fn with_log(mut self, on_event: fn(&Event), on_warning: fn(Error)) -> Self {
        self.on_event = on_event;
        self.on_warning = on_warning;
        self
    }

    /// Whether the leader's work is running.
    pub const fn is_leader(&self) -> bool {
        self.is_leader
    }

    const fn peer_param(&self) -> FenceParam {
        fence_param(if matches!(self.slot, Slot::First) {
            Slot::Second
        } else {
            Slot::First
        })
    }
}

impl<R: ResetPeer, E: FnMut(&mut [u8]) -> bool, L: FnMut(bool), W: OptionalWire> Board
    for PinBoard<R, E, L, W>
{
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        (self.entropy)(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        fence_param(self.slot)
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        // The reset line cannot stop a third machine.
        let is_reset = request.victim.fence_param == self.peer_param()
            && self.line.allows_fence(now, &mut self.reset)
            && self.reset.reset_peer();
        Some(if is_reset {
            self.outcome_after_reset
        } else {
            FenceOutcome::Failed
        })
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn is_one_of_two(&self) -> bool {
        true
    }

    fn peer(&self) -> Option<Peer> {
        let peer = Peer::new(self.peer_param());
        Some(if self.keeps_working {
            peer
        } else {
            peer.stopping_without_disk()
        })
    }

    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        self.line.note_peer_alive(peer_alive_at);
        Some(self.line.sample(now, &mut self.reset))
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        // A wrapper may not forward `check_fence`. This sample and `Event::PeerWasAlive` then protect the fence.
        self.line.sample(now, &mut self.reset);
        if self.reset.is_peer_in_reset() && now >= self.reports_peer_from {
            self.reports_peer_from = now + REPORT_INTERVAL;
            self.warn(Error::PeerHangs);
        }

        let is_leader = matches!(leadership, Leadership::Lead { .. });
        if core::mem::replace(&mut self.is_leader, is_leader) != is_leader {
            (self.on_leadership)(is_leader);
        }
        (!is_leader).then_some(Remains::Nothing)
    }

    fn poll_heartbeat_wire(&mut self, turn: WireTurn) -> Option<WireStatus> {
        self.wire.poll(turn, &mut self.reset, &mut self.line)
    }

    fn supports_lease(&self) -> bool {
        false
    }

    fn sleep(&mut self, time_max: Duration) {
        (self.sleep)(time_max);
    }

    fn tell(&mut self, event: &Event) {
        if let &Event::PeerWasAlive { at } = event {
            self.line.note_peer_alive(at);
        }
        // No further transfer would end a suspension.
        if matches!(event, Event::Unmounted(_)) && self.reset.is_peer_in_reset() {
            self.reset.release_peer();
        }
        (self.on_event)(event);
    }

    fn warn(&mut self, error: Error) {
        #[cfg(feature = "defmt")]
        defmt::warn!("{}", error);
        (self.on_warning)(error);
    }
}

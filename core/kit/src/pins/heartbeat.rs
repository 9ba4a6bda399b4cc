//! The heartbeat wire: one line in each direction, which rests high, and is low while its board is off or in reset.
//!
//! A pulse is a handshake, so neither board needs an interrupt. The standby *asks* by lowering its line, and the
//! leader *answers* by lowering its own. The standby then raises its line, and so does the leader.
//!
//! A leader lowers its line only to answer. So a fall without an ask is no pulse, however long the leader stalls.
//! `docs/internals/design.md#the-heartbeat-wire` has the argument for each fault.

use embedded_hal::digital::{InputPin, OutputPin};
use ostrakon_core::{Duration, Instant, PeerSignal};

use super::reset::POWER_DOWN_TIME;
use super::{LineMonitor, ResetPeer};
use crate::wire::{WireRole, WireStatus, WireTurn};

const POLL_MS: u8 = 5;
/// The poll interval at the start of each step, which keeps a handshake short.
const FAST_POLL_MS: u8 = 1;
const FAST_POLL_TIME: Duration = Duration::from_millis(10);

/// A level counts once it has lasted this long.
const SETTLE_TIME: Duration = Duration::from_millis(2);

const ELECTOR_ASK_INTERVAL: Duration = Duration::from_millis(100);
const VOTER_ASK_INTERVAL: Duration = Duration::from_secs(1);

/// An ask is withdrawn after this time, so that a later reset of a hung leader counts as a stop. The time doubles
/// with each unanswered ask, for a leader whose loop is slow.
const ASK_TIME: Duration = Duration::from_millis(50);
/// This many unanswered asks in a row take over 6 s, and show a fault.
const UNANSWERED_MAX: u8 = 7;

/// Below `ASK_TIME`, so that a withdrawn ask does not look like an acknowledgement.
const ACKNOWLEDGE_TIME: Duration = Duration::from_millis(25);
/// An answer ends after this time even if the peer's line stays low, as it does without power.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a pulse replaces the heartbeat on the disk. The leader relies on it for less time than its standby, so
/// it is already writing again when the standby begins to count missed heartbeats.
const LEADER_PULSE_LIFE: Duration = Duration::from_millis(130);
const STANDBY_PULSE_LIFE: Duration = Duration::from_millis(150);

/// After a line has been low without a stop, its contact may be loose. A second fault could then fake a stop.
const DISTRUST_TIME: Duration = Duration::from_secs(600);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Waits for the peer's line to be high.
    Settling,
    Resting,
    Asking,
    Answering,
    /// The leader's line has fallen without an ask.
    Fallen,
}

/// The pins of [`PinBoard::with_heartbeat_wire`](super::PinBoard::with_heartbeat_wire), and their handshake.
pub struct HeartbeatWire<O, I> {
    role: WireRole,
    step: Step,
    unanswered: u8,
    /// A stop of this leader was reported.
    is_stopped: bool,
    step_began: Instant,
    asked_at: Instant,
    pulsing_until: Instant,
    /// The time of the last answered ask.
    peer_alive_at: Instant,
    /// The first ask since which the peer's line has stayed high, or `NEVER`.
    unanswered_since: Instant,
    /// `NEVER` while the reset line is high.
    reset_low_since: Instant,
    /// When the leader's line first did what a running leader's would not. `NEVER` if it has not.
    suspect_since: Instant,
    /// No stop counts before this time.
    trusts_from: Instant,
    warns_from: Instant,
    own: O,
    peer: I,
}

impl<O: OutputPin, I: InputPin> HeartbeatWire<O, I> {
    #[doc(hidden)]
    pub fn new(mut own: O, peer: I) -> Self {
        // A pin that fails looks like a faulty wire to the peer, which warns.
        let _ = own.set_high();
        Self {
            role: WireRole::Idle,
            step: Step::Settling,
            unanswered: 0,
            is_stopped: false,
            step_began: Instant(0),
            asked_at: Instant(0),
            pulsing_until: Instant(0),
            peer_alive_at: Instant(0),
            unanswered_since: Instant::NEVER,
            reset_low_since: Instant::NEVER,
            suspect_since: Instant::NEVER,
            trusts_from: Instant(0),
            warns_from: Instant(0),
            own,
            peer,
        }
    }

    fn enter(&mut self, now: Instant, step: Step) {
        self.step = step;
        self.step_began = now;
        let is_high = !matches!(step, Step::Asking | Step::Answering);
        let _ = self.own.set_state(is_high.into());
    }

    fn change_role(&mut self, now: Instant, role: WireRole) {
        self.role = role;
        self.unanswered = 0;
        self.is_stopped = false;
        self.pulsing_until = Instant(0);
        self.suspect_since = Instant::NEVER;
        self.enter(now, Step::Settling);
    }

    fn poll_as_leader(&mut self, turn: &WireTurn, is_high: bool) {
        let now = turn.now;
        let waited = now.since(self.step_began);

        match self.step {
            Step::Resting if !is_high && turn.is_disk_working => self.enter(now, Step::Answering),
            Step::Answering if is_high => {
                if waited <= ACKNOWLEDGE_TIME {
                    self.pulsing_until = self.step_began + LEADER_PULSE_LIFE;
                }
                self.peer_alive_at = self.step_began;
                self.enter(now, Step::Resting);
            }
            Step::Answering if waited >= ANSWER_TIME_MAX => self.enter(now, Step::Settling),
            Step::Settling if is_high => self.enter(now, Step::Resting),
            _ => {}
        }
    }

    fn poll_as_standby(&mut self, turn: &WireTurn, is_high: bool) {
        let now = turn.now;
        let waited = now.since(self.step_began);

        match self.step {
            Step::Resting if !is_high => {
                self.suspect_since = self.suspect_since.min(now);
                self.enter(now, Step::Fallen);
            }
            Step::Resting if self.is_ask_due(turn) => {
                self.asked_at = now;
                self.enter(now, Step::Asking);
            }
            Step::Asking if !is_high => {
                self.unanswered = 0;
                self.is_stopped = false;
                self.pulsing_until = now + STANDBY_PULSE_LIFE;
                self.peer_alive_at = self.asked_at;
                self.enter(now, Step::Settling);
            }
            Step::Asking if waited >= ASK_TIME.times(1 << self.unanswered) => {
                self.unanswered = (self.unanswered + 1).min(UNANSWERED_MAX);
                self.unanswered_since = self.unanswered_since.min(now);
                self.enter(now, Step::Settling);
            }
            // After a withdrawn ask, an answer may still be on its way.
            Step::Settling if is_high && (self.unanswered == 0 || waited >= SETTLE_TIME) => {
                self.enter(now, Step::Resting);
            }
            Step::Fallen if is_high => {
                self.distrust(now);
                self.enter(now, Step::Resting);
            }
            _ => {}
        }
    }

    fn is_ask_due(&self, turn: &WireTurn) -> bool {
        let interval = if self.role == WireRole::AsksOften {
            ELECTOR_ASK_INTERVAL
        } else {
            VOTER_ASK_INTERVAL
        };
        // A leader that has not answered may hang. An open ask would then hide its reset.
        let may_answer = self.unanswered == 0 || turn.peer_seen_at > self.step_began;
        turn.is_disk_working && may_answer && turn.now >= self.asked_at + interval
    }

    /// Whether the current leader is the board at the other end of the wire.
    fn has_leader_answered(&self) -> bool {
        matches!(self.role, WireRole::AsksOften | WireRole::AsksRarely) && self.pulsing_until > Instant(0)
    }

    /// Notes that a line of a running leader has been low. The lines of a board that is still booting prove nothing.
    fn distrust(&mut self, now: Instant) {
        if self.has_leader_answered() && !self.is_stopped {
            self.trusts_from = now + DISTRUST_TIME;
        }
    }

    /// Whether both lines have fallen together, and have stayed low.
    fn has_peer_stopped(&self, now: Instant) -> bool {
        if self.step != Step::Fallen || !self.has_leader_answered() || now < self.trusts_from {
            return false;
        }

        // After a withdrawn ask, the fall may be a late answer. A watchdog's reset lowers both lines at once.
        let gap_max = if self.unanswered == 0 {
            POWER_DOWN_TIME
        } else {
            SETTLE_TIME
        };
        let first = self.step_began.min(self.reset_low_since);
        let last = self.step_began.max(self.reset_low_since);
        last.since(first) <= gap_max && now.since(last) >= SETTLE_TIME
    }

    /// Whether a leader that is known to run has a line that does not answer, stays low, or has fallen by itself.
    fn is_faulty(&self, turn: &WireTurn) -> bool {
        let alive_at = turn.peer_alive_at.max(self.peer_alive_at);
        let has_outlived = |time: Instant| alive_at.since(time) > POWER_DOWN_TIME;
        let is_low = matches!(self.step, Step::Settling | Step::Fallen);

        self.unanswered == UNANSWERED_MAX
            || has_outlived(self.suspect_since)
            || (is_low && has_outlived(self.step_began))
    }
}

/// A [`HeartbeatWire`], or `()` for a board without one.
#[doc(hidden)]
pub trait OptionalWire {
    /// Reads and drives the lines. Tells `monitor` when the peer has last answered.
    fn poll(
        &mut self,
        turn: WireTurn,
        reset: &mut impl ResetPeer,
        monitor: &mut LineMonitor,
    ) -> Option<WireStatus>;
}

impl OptionalWire for () {
    fn poll(&mut self, _: WireTurn, _: &mut impl ResetPeer, _: &mut LineMonitor) -> Option<WireStatus> {
        None
    }
}

impl<O: OutputPin, I: InputPin> OptionalWire for HeartbeatWire<O, I> {
    fn poll(
        &mut self,
        turn: WireTurn,
        reset: &mut impl ResetPeer,
        monitor: &mut LineMonitor,
    ) -> Option<WireStatus> {
        let now = turn.now;
        if turn.role != self.role {
            self.change_role(now, turn.role);
        }

        // A failed read counts as high, or one broken port expander would show both lines as low.
        let level = self.peer.is_high().ok();
        let is_high = level.unwrap_or(true);
        if !is_high {
            self.unanswered_since = Instant::NEVER;
        }
        // The level shows nothing if a running peer has not answered, because the line may be stuck.
        let may_be_stuck = turn.peer_alive_at > self.unanswered_since;
        monitor.note_wire(now, level == Some(true) && !may_be_stuck);

        if !reset.is_line_high() {
            self.reset_low_since = self.reset_low_since.min(now);
        } else if core::mem::replace(&mut self.reset_low_since, Instant::NEVER) != Instant::NEVER {
            self.distrust(now);
        }

        let mut must_warn = false;
        match self.role {
            WireRole::Idle => {}
            WireRole::Answers => self.poll_as_leader(&turn, is_high),
            WireRole::AsksOften | WireRole::AsksRarely => {
                self.poll_as_standby(&turn, is_high);
                must_warn = now >= self.warns_from && self.is_faulty(&turn);
            }
        }
        if must_warn {
            self.warns_from = now + WARNING_INTERVAL;
            self.suspect_since = Instant::NEVER;
        }
        // The disk shows few signs of life while pulses replace the heartbeat.
        monitor.note_peer_alive(self.peer_alive_at);

        let signal = if self.has_peer_stopped(now) {
            self.is_stopped = true;
            PeerSignal::Stopped
        } else if now < self.pulsing_until {
            PeerSignal::Pulsing
        } else {
            PeerSignal::Unknown
        };
        let is_changing = self.step != Step::Resting && now.since(self.step_began) < FAST_POLL_TIME;
        Some(WireStatus {
            signal,
            poll_ms: if is_changing { FAST_POLL_MS } else { POLL_MS },
            must_warn,
        })
    }
}

//! The failure-detection time (`Config::silence_max`), from which heartbeat and doorbell timers are
//! scaled, and hardware signals about the peer. Safety depends on neither.
//!
//! A leader *announces* its setting in the high bits of its write counter, so that a standby with a
//! shorter setting does not presume it dead too early.

use super::time::Duration;

/// What a board's hardware says about the other board of a pair, for example through a power-good pin or
/// a heartbeat wire. Pass it to `set_peer_signal`.
///
/// After `Down`, the standby still checks on the disk before it fences. An elector does that for half of
/// `silence_max`, and a voter for as long as after a lost heartbeat.
///
/// | fault of the signal | cost |
/// |---|---|
/// | `Down`, although the leader runs | At most one election. The leader is fenced only if it also stalls just then: an elector for a sixth of `silence_max`, a voter for half of it, or for 1.2 s from a setting of 500 ms on |
/// | A loose wire | The same, at most once a minute. In between, the standby ignores `Down`. Each check costs some seconds of disk writes |
/// | Stuck at either level | Detection takes as long as without a signal, or 12 s with a slow heartbeat |
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum PeerSignal {
    /// There is no signal.
    #[default]
    Unknown,
    /// The peer runs.
    Alive,
    /// The peer has failed. After `Alive`, this starts a failover at once. A leader that still responds
    /// on the disk is not fenced.
    Down,
    /// Two independent lines show that the other board of a pair is off or in reset. After `Alive`, this starts an
    /// election without any check on the disk, so **a wrong `Stopped` gets a healthy leader fenced.**
    Stopped,
    /// For the kit: a handshake on the heartbeat wire has just shown that the peer runs, and that its disk works.
    #[doc(hidden)]
    Pulsing,
}

/// A shorter setting counts as this one.
pub(super) const MIN_MS: u32 = 20;

/// The longest setting that can be announced: 70 minutes. Its microseconds fit in 32 bits.
const MAX_MS: u32 = (1 << 22) - 1;

/// A `Mount`'s timers scale with a setting below this one. From here on they keep their defaults.
const SHORT_BELOW_MS: u32 = 500;

/// Scaled timers would reach their defaults at this setting.
const FULL_SCALE_MS: u32 = 2_000;

/// Bits of a write counter. The announcement is stored above them.
const COUNTER_BITS: u32 = 40;

/// A failure-detection time in milliseconds, or 0 for a node that announces none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Detection(u32);

impl Detection {
    #[inline(never)]
    pub(crate) fn of(silence_max: Duration) -> Self {
        let ms = u32::try_from(silence_max.0).unwrap_or(u32::MAX) / 1_000;
        Self(ms.clamp(MIN_MS, MAX_MS))
    }

    /// The time that a leader announces in this write counter.
    pub(crate) const fn announced_in(counter: u64) -> Self {
        Self((counter >> COUNTER_BITS) as u32 & MAX_MS)
    }

    /// The high bits of a write counter that announce this time.
    pub(crate) const fn announcement(self) -> u64 {
        (self.0 as u64) << COUNTER_BITS
    }

    /// The time that this node allows a `leader`: the longer of the two. A leader without an
    /// announcement has the default timers.
    pub(crate) fn for_leader(self, leader: Self) -> Self {
        const ELECTOR_DEFAULT_MS: u32 = 600;
        Self(self.0.max(if leader.0 == 0 {
            ELECTOR_DEFAULT_MS
        } else {
            leader.0
        }))
    }

    pub(crate) const fn is_short(self) -> bool {
        self.0 < SHORT_BELOW_MS
    }

    /// A `Mount` announces only a time that changes its timers.
    pub(crate) const fn if_short(self) -> Self {
        if self.is_short() { self } else { Self(0) }
    }

    pub(crate) const fn micros(self) -> u32 {
        self.0 * 1_000
    }

    /// The length of a `Mount`'s timer whose default is `usual`, a constant of a few seconds at most.
    #[inline(never)]
    pub(crate) fn scale(self, usual: Duration) -> Duration {
        if self.is_short() {
            Duration((usual.0 as u32 / FULL_SCALE_MS * self.0).into())
        } else {
            usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::DEAD_AFTER_MIN;

    fn detection(ms: u64) -> Detection {
        Detection::of(Duration::from_millis(ms))
    }

    #[test]
    fn detection_uses_longer_of_own_and_leader_intervals() {
        let announcing = |ms: u64| detection(ms).announcement() | 77;
        for (own_ms, counter, dead_after_ms) in [
            (100, announcing(100), 60),
            (100, announcing(400), 240),
            (400, announcing(100), 240),
            (500, announcing(100), 1_200),
            (100, announcing(u64::MAX), 1_200),
            (100, 77, 1_200),
            (1, announcing(1), 12),
        ] {
            let allowed = detection(own_ms).for_leader(Detection::announced_in(counter));
            assert_eq!(
                allowed.scale(DEAD_AFTER_MIN),
                Duration::from_millis(dead_after_ms)
            );
        }
    }
}

//! Undoes a switchover to a host that no other voter can reach.
//!
//! The new leader decides this, because the operator's command may not reach it either. It only tells core
//! that it is unreachable. Core hands over if the disk shows a voter that can lead, and stays otherwise.

use ostrakon_core::{Duration, Instant};

use crate::roster::HANDBACK_TIME;

/// How long the other voters get to connect to the new leader.
const CONNECT_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Handback {
    #[default]
    Idle,
    /// This host is the target of a switchover.
    Invited,
    /// It has led since this time, and no other voter has connected.
    Alone(Instant),
}

impl Handback {
    /// Advances a leader's state, and returns whether it should hand back.
    pub(super) fn is_due(&mut self, now: Instant, has_follower: bool) -> bool {
        *self = match *self {
            Self::Invited if !has_follower => Self::Alone(now),
            Self::Alone(since) if !has_follower && now.since(since) < HANDBACK_TIME => *self,
            _ => Self::Idle,
        };
        matches!(*self, Self::Alone(since) if now.since(since) >= CONNECT_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_move_target_returns_leadership_within_time_limit() {
        for (mut state, is_reached, expected) in [
            (Handback::Invited, false, true),
            (Handback::Invited, true, false),
            (Handback::Idle, false, false),
        ] {
            assert!(!state.is_due(Instant(0), false) && !state.is_due(Instant(1), is_reached));
            assert_eq!(state.is_due(Instant(0) + CONNECT_TIME, false), expected);
            assert!(!state.is_due(Instant(0) + HANDBACK_TIME, false));
        }
    }
}

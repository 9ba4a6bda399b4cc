//! Renews the stamp of the service's filesystems before a planned stop, and lets the other hosts hear of it. A
//! successor then refuses every clone from before the stop request.
//!
//! The service keeps running meanwhile, so a write that hangs causes no outage.

use ostrakon_core::{Duration, Instant};
use ostrakon_supervisor::service::Stamp;

use super::{Board, HostReport};

/// How long a stop waits for the write, and then for the other hosts. It exceeds their poll interval.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default, Debug)]
pub(super) enum FinalStamp {
    #[default]
    Unwanted,
    Writing {
        previous: Option<Stamp>,
        deadline: Instant,
    },
    Announcing {
        stamp: Option<Stamp>,
        deadline: Instant,
    },
    Done,
}

fn stamp_of(host: &HostReport) -> Option<Stamp> {
    Some(host.stamp.as_ref()?.stamp)
}

impl FinalStamp {
    /// Call this in every loop iteration in which a stop is planned. Returns whether to request a renewal now.
    pub(super) fn advance(&mut self, now: Instant, newest: Option<Stamp>, board: &mut Board) -> bool {
        let bulletin = board.bulletin();
        let published = bulletin.leading().and_then(stamp_of);

        match *self {
            Self::Unwanted => {
                *self = Self::Writing {
                    previous: newest,
                    deadline: now + WAIT_MAX,
                };
                return true;
            }
            Self::Writing { previous, .. } if published > previous => {
                board.urge_polls();
                *self = Self::Announcing {
                    stamp: published,
                    deadline: now + WAIT_MAX,
                };
            }
            Self::Announcing { stamp, .. } if bulletin.hosts.values().all(|host| stamp_of(host) >= stamp) => {
                // A switchover waits until all hosts have fetched the bulletin that these reports have changed.
                board.urge_polls();
                *self = Self::Done;
            }
            _ if self.deadline().is_some_and(|deadline| now >= deadline) => *self = Self::Done,
            _ => {}
        }
        false
    }

    /// The time until which the stop must wait. `None` if it may begin.
    pub(super) const fn deadline(self) -> Option<Instant> {
        match self {
            Self::Writing { deadline, .. } | Self::Announcing { deadline, .. } => Some(deadline),
            Self::Unwanted | Self::Done => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_proceeds_if_the_write_hangs() {
        let mut stop = FinalStamp::default();
        let mut board = Board::default();
        assert!(stop.advance(Instant(0), None, &mut board));
        assert!(!stop.advance(Instant(1), None, &mut board));

        let deadline = stop.deadline().unwrap();
        assert!(!stop.advance(deadline, None, &mut board));
        assert_eq!(stop.deadline(), None);
    }
}

//! Decides when the event loop forces a node out of the cluster (*unmounts* it) after it has lost its
//! persistent reservation key.
//!
//! In a normal unmount, the last quorum of voters stays so that it can still vote. But a voter without a
//! key cannot write its vote until it has remounted and registered again, so it must not wait.

use ostrakon_core::{Duration, Event, Instant};

/// How long to wait for the leader to acknowledge the leave request, which frees this voter's slot.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Rejoin {
    lost_at: Option<Instant>,
    /// A leader gets time to stop cleanly, because that avoids a fence.
    is_elected: bool,
}

impl Rejoin {
    pub(super) const fn handle_event(&mut self, event: &Event) {
        match event {
            Event::Elected(_) => self.is_elected = true,
            Event::GaveUp { .. } | Event::StoppedServing { clean: true, .. } => self.is_elected = false,
            _ => {}
        }
    }

    /// Notes that a registration is lost. Returns false if that was known.
    pub(super) fn begin(&mut self, now: Instant) -> bool {
        let is_new = self.lost_at.is_none();
        self.lost_at.get_or_insert(now);
        is_new
    }

    /// When to force the unmount.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.is_elected {
            return None;
        }
        self.lost_at.map(|at| at + LEAVE_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Ballot, Term};

    use super::*;

    #[test]
    fn rejoin_deadline_starts_after_leader_stops() {
        let term = Term(1);
        let rid = ostrakon_linux_shim::entropy::rid();
        let ballot = Ballot { term, rid };
        let mut rejoin = Rejoin::default();
        assert_eq!(rejoin.deadline(), None);
        rejoin.handle_event(&Event::Elected(ballot));
        assert!(rejoin.begin(Instant(5)) && !rejoin.begin(Instant(9)));
        assert_eq!(rejoin.deadline(), None);
        rejoin.handle_event(&Event::StoppedServing { ballot, clean: true });
        assert_eq!(rejoin.deadline(), Some(Instant(5) + LEAVE_TIMEOUT));
    }
}

//! Tells the standbys of the leader's newest marker (see `write_proof`), and delays a planned stop or
//! switchover until they have heard of a *final marker*, which follows every write before the stop request.
//! The leader knocks (see `ports`), so that they ask at once.
//!
//! Without a service or a newer write, the existing marker is the final one. If the knock does not arrive,
//! the standby's next poll serves instead, within 0.5 s. The leader proceeds when it has responded to every
//! standby that has asked before, which excludes firmware. It waits at most 1 s for the write, and 1 s for
//! the requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ostrakon_core::{Duration, Instant};

use super::ports::Knocks;
use super::write_proof::Marker;
use crate::MountId;
use crate::roster::{Role, Roster};

/// How long a stop waits for the final marker's write, and then for the standbys. It exceeds their poll
/// interval, because a firewall may drop the knock.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Stage {
    Due,
    Writing { number: u64 },
    Announcing { number: u64, _knocks: Knocks },
    Done,
}

#[derive(Debug)]
struct FinalMarker {
    stage: Stage,
    deadline: Instant,
    /// Whether the stop was requested in this loop iteration. A switchover can be cancelled.
    is_requested: bool,
}

/// The leader's side of the proof. Each leadership starts with a new one.
#[derive(Debug, Default)]
pub(crate) struct MarkerServer {
    pub(super) durable: Option<Marker>,
    /// Whether a standby has asked since the last marker was begun.
    pub(super) is_wanted: bool,
    /// The number of the last marker that was sent to each node that asks. Firmware never asks.
    sent: BTreeMap<MountId, u64>,
    final_marker: Option<FinalMarker>,
}

impl MarkerServer {
    pub(crate) fn answer(&mut self, from: MountId) -> Vec<u8> {
        self.is_wanted = true;
        self.sent
            .insert(from, self.durable.map_or(0, |marker| marker.number));
        self.durable.map(Marker::to_bytes).unwrap_or_default()
    }

    pub(crate) fn client_gone(&mut self, id: MountId) {
        self.sent.remove(&id);
    }

    /// Returns whether a planned stop may begin. Call this in every loop iteration until it does.
    pub(crate) fn prepare_stop(&mut self, now: Instant, roster: &Roster) -> bool {
        let stop = self.final_marker.get_or_insert(FinalMarker {
            stage: Stage::Due,
            deadline: now + WAIT_MAX,
            is_requested: true,
        });
        stop.is_requested = true;

        // Before the final marker has a number, `u64::MAX` makes every standby count as not having heard it.
        let number = match stop.stage {
            Stage::Writing { number } | Stage::Announcing { number, .. } => number,
            Stage::Due | Stage::Done => u64::MAX,
        };
        let awaited = standbys_before(number, &self.sent, roster);
        if awaited.is_empty() || now >= stop.deadline {
            stop.stage = Stage::Done;
            stop.deadline = now;
        }
        matches!(stop.stage, Stage::Done)
    }

    /// Whether a planned stop would have to wait for a standby.
    pub(super) fn has_standbys(&self) -> bool {
        !self.sent.is_empty()
    }

    pub(super) fn is_final_marker_due(&self) -> bool {
        (self.final_marker.as_ref()).is_some_and(|stop| matches!(stop.stage, Stage::Due))
    }

    /// Makes this marker the final one, if that is due. It must follow every write so far.
    pub(super) fn offer_as_final(&mut self, number: u64) {
        if let Some(stop) = &mut self.final_marker
            && matches!(stop.stage, Stage::Due)
        {
            stop.stage = Stage::Writing { number };
        }
    }

    /// Lets a stop proceed, because no marker can be written.
    pub(super) fn skip_final_marker(&mut self, now: Instant) {
        if let Some(stop) = &mut self.final_marker {
            stop.deadline = now;
        }
    }

    /// Knocks once the final marker is durable. Returns when the event loop must next run.
    pub(crate) fn finish_turn(&mut self, now: Instant, roster: &Roster) -> Option<Instant> {
        // Clear the request, and drop a stop that was not requested again in this iteration.
        self.final_marker
            .take_if(|stop| !std::mem::take(&mut stop.is_requested));
        let stop = self.final_marker.as_mut()?;

        if let Stage::Writing { number } = stop.stage
            && self.durable.is_some_and(|marker| marker.number >= number)
        {
            let standbys = standbys_before(number, &self.sent, roster);
            stop.deadline = if standbys.is_empty() { now } else { now + WAIT_MAX };
            stop.stage = Stage::Announcing {
                number,
                _knocks: Knocks::at(standbys),
            };
        }
        Some(stop.deadline)
    }
}

/// The addresses of the possible successors that have not heard of the marker with this number.
fn standbys_before(number: u64, sent: &BTreeMap<MountId, u64>, roster: &Roster) -> Vec<SocketAddr> {
    // The leader is in `sent` if the request that it made as a standby was still pending at its election.
    sent.iter()
        .filter(|&(&id, &heard)| heard < number && id != roster.leader)
        .filter_map(|(id, _)| roster.voters.get(id))
        .filter(|voter| voter.role != Role::OnlyVotes && voter.stopping.is_none())
        .map(|voter| voter.addr)
        .collect()
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Ballot, Rid, Term};

    use super::*;
    use crate::roster::Voter;

    const NOW: Instant = Instant(1);
    const STANDBY: MountId = 2;

    fn roster(addr: SocketAddr) -> Roster {
        let mut roster = Roster::default();
        let voter = Voter::new("b".to_owned(), addr, Role::Server);
        roster.voters.insert(STANDBY, voter);
        roster
    }

    fn marker(number: u64) -> Option<Marker> {
        let leader = Ballot {
            term: Term(1),
            rid: Rid::new(1).unwrap(),
        };
        Some(Marker { leader, number })
    }

    #[test]
    fn stop_waits_only_until_the_standbys_that_ask_have_heard_of_a_later_marker() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let roster = roster(listener.local_addr().unwrap());
        assert!(MarkerServer::default().prepare_stop(NOW, &roster));

        let mut server = MarkerServer {
            durable: marker(1),
            ..MarkerServer::default()
        };
        server.answer(STANDBY);
        assert!(!server.prepare_stop(NOW, &roster));
        server.offer_as_final(2);
        server.answer(STANDBY);
        assert!(!server.prepare_stop(NOW, &roster));

        server.durable = marker(2);
        server.finish_turn(NOW, &roster);
        listener.set_nonblocking(true).unwrap();
        ostrakon_harness::wait::until("the knock", || listener.accept().is_ok());
        assert!(!server.prepare_stop(NOW, &roster));
        server.answer(STANDBY);
        assert!(server.prepare_stop(NOW, &roster));
    }

    #[test]
    fn leader_does_not_wait_for_itself() {
        let mut roster = roster(([127, 0, 0, 1], 0).into());
        roster.leader = STANDBY;
        let mut server = MarkerServer::default();
        server.answer(STANDBY);

        assert!(server.prepare_stop(NOW, &roster));
    }

    #[test]
    fn wait_is_bounded_and_starts_over_after_a_cancelled_switchover() {
        let roster = roster(([127, 0, 0, 1], 0).into());
        let mut server = MarkerServer::default();
        server.answer(STANDBY);

        let later = NOW + WAIT_MAX;
        assert!(!server.prepare_stop(NOW, &roster));
        assert_eq!(server.finish_turn(NOW, &roster), Some(later));
        assert!(server.prepare_stop(later, &roster));

        server.finish_turn(later, &roster);
        assert_eq!(server.finish_turn(later, &roster), None);
        assert!(!server.prepare_stop(later, &roster));
    }
}

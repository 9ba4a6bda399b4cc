//! Passes state between a node's client, election and server, in a fixed order, at every poll. This is
//! where a lost connection starts an election, and a won election starts the server.

use super::leadership::ServedBallot;
use super::timers::{RECONNECT_TIME, UNPUBLISHED_TIME};
use super::{Lifecycle, Mount};
use crate::client::{Link, Parting};
use crate::election::{LeaderFacts, Lost};
use crate::format::ids::Ballot;
use crate::platform::time::Instant;
use crate::server::service::Service;
use crate::server::{Memory, State};

/// A voter that was never connected to the server joins the election after this many failed attempts. One
/// failed connect does not show that the server is dead.
const FAILURES_BEFORE_ELECTION: u32 = 2;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Polls each state machine once, in dependency order. The election's outcome decides whether the
    /// server runs. The server's state decides what the election publishes, and where the client
    /// connects. The client's link decides whether this node takes part in the election. The leave
    /// request comes last, because it must wait until the election has stopped writing.
    pub(super) fn poll_machines(&mut self, now: Instant) {
        self.polled_at = now;
        #[cfg(all(feature = "store", feature = "voter"))]
        self.use_seat_when_quiet(now);

        self.start_or_stop_server(now);
        let may_act = self.may_act(now);
        self.server.poll(now, may_act);
        self.forget_ended_leadership(now);
        self.release_evicted(now, may_act);
        self.update_leader_facts(now);

        let local = match self.served {
            Some(served) if self.server.state() == State::Serving => Some(served.ballot),
            _ => None,
        };
        self.client.set_local_server(now, local);
        self.watch_fitness(now);
        self.client.poll(now, self.supers.view());

        self.join_or_leave_election(now);
        if let Some(election) = &mut self.election {
            election.poll(now);
        }

        let votes = self.election.as_ref().is_some_and(|election| !election.is_off());
        self.client.poll_farewell(votes && self.served.is_none());
    }

    /// Whether the volume has no fence.
    pub(super) fn has_seats(&self) -> bool {
        self.supers
            .view()
            .is_some_and(|view| view.state.geometry.has_seats())
    }

    fn join_or_leave_election(&mut self, now: Instant) {
        let wanted = self.wants_election(now);
        let silent = self.client.silent_server();
        let heard = self.client.heard();
        let lost = match self.client.link() {
            Link::Seeking {
                lost: Some(server),
                parting,
                ..
            } => Some(Lost {
                server,
                heard,
                died: parting == Parting::Died,
            }),
            Link::Connected => {
                // A server responds, so earlier failures of the local server no longer matter.
                self.start_failures = 0;
                silent.map(|server| Lost {
                    server,
                    heard,
                    died: false,
                })
            }
            _ => None,
        };

        let admitted = self.client.welcome().is_some_and(|welcome| welcome.voter);
        if let Some(election) = &mut self.election {
            // A voter that was denied a voter slot must wait before its first write, like a new one, because
            // only a limited number of voters may take part in an election (A5).
            election.set_admitted(admitted);
            // Only another node's server has an address, so this matches a healthy remote connection.
            if let (Some((_, Some(_))), None) = (self.client.connected_to(), lost) {
                election.reached_server();
            }
            if silent.is_some() {
                election.server_is_silent(now);
            }
            election.set_wanted(now, wanted, lost);
        }
    }

    /// Whether this voter takes part in the election: it cannot reach a server, its peer is reported
    /// down, or it leads.
    fn wants_election(&self, now: Instant) -> bool {
        if self.lifecycle != Lifecycle::Mounted {
            return false;
        }
        if self.served.is_some()
            || self
                .election
                .as_ref()
                .is_some_and(|election| election.is_alarmed(now, self.client.heard()))
        {
            return true;
        }

        let Some(view) = self.supers.view() else {
            return false;
        };
        match self.client.link() {
            Link::Connected => self.client.silent_server().is_some(),
            Link::Ended => false,
            Link::Seeking {
                since,
                lost,
                parting,
                failures,
            } => {
                let age = now.since(since);
                let unpublished = view.state.server_addr.is_none() && age >= UNPUBLISHED_TIME;
                // A connection that merely broke gets one attempt to reconnect, within `RECONNECT_TIME`.
                let gone =
                    lost.is_some() && (parting != Parting::Broke || failures > 0 || age >= RECONNECT_TIME);
                let unreachable = gone || failures >= FAILURES_BEFORE_ELECTION;
                // A late write may name an earlier ballot of this node again. No connect fails then.
                let is_own = |server: Ballot| self.has_seats() && server.rid == self.rid();
                view.live_server().is_none_or(is_own) || unpublished || unreachable
            }
        }
    }

    /// Frees the slots of evicted voters that have stopped writing.
    fn release_evicted(&mut self, now: Instant, may_act: bool) {
        if let (true, Some(election)) = (may_act, &self.election) {
            self.server
                .release_silent_evicted(now, |rid, since| election.wrote_since(rid, since));
        }
    }

    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn start_or_stop_server(&mut self, now: Instant) {
        let Some(election) = &mut self.election else {
            return;
        };
        match (self.served, election.elected()) {
            (None, Some(ballot)) => {
                if let (Some(writer), Some(voter)) = (self.supers.writer(), &self.client.config().voter) {
                    self.server
                        .start(now, writer.current(), ballot, voter.server_addr);
                    // With seats no predecessor is fenced, so one of its writes may land for another W.
                    let quiet_at = if writer.current().geometry.has_seats() {
                        now + self.client.config().write_time_max
                    } else {
                        election.settles_at()
                    };

                    self.server.expect_late_write(now, quiet_at);
                    election.set_server_off(now, false);
                    self.served = Some(ServedBallot::begin(ballot));
                }
            }
            (Some(served), Some(ballot)) if served.ballot == ballot => {
                if election.has_outage() {
                    // Its pings would keep a standby that still reaches the medium from taking over.
                    if self.server.state() != State::Failed {
                        self.server.abort();
                    }
                } else if self.server.state() == State::Failed && !election.outlasts_server_failure(now) {
                    self.depose(now);
                    self.resign_and_hold_off(now);
                    self.start_failures = self.start_failures.saturating_add(1);
                    if let (true, Some(election)) = (self.server.is_too_small(), &mut self.election) {
                        election.only_vote();
                    }
                }
            }
            (Some(_), _) => self.end_leadership(now),
            (None, None) => {}
        }
    }

    fn end_leadership(&mut self, now: Instant) {
        if self.depose(now) {
            let clean = self.may_act(now)
                && !self
                    .election
                    .as_ref()
                    .is_some_and(|election| election.is_disk_failing());
            if clean {
                self.server.stop(now, true);
            } else {
                self.server.abort();
            }
        }
    }

    /// A leadership has ended when its server is off and its platform has stepped down.
    fn forget_ended_leadership(&mut self, now: Instant) {
        let over = self.server.is_off() && self.served.is_some_and(|served| served.is_over());
        if let (true, Some(election)) = (over, &mut self.election) {
            self.served = None;
            election.set_server_off(now, true);
        }
    }

    /// Lets the platform lead if it may, and reports the server's state and voter counts to the election.
    fn update_leader_facts(&mut self, now: Instant) {
        let begins = self.lead_if_serving(now);
        let serving = self.served.is_some() && self.server.state() == State::Serving;
        let Some(election) = &mut self.election else {
            return;
        };

        if begins {
            // The recovery does not wait for a node that was fenced.
            for rid in election.fenced_predecessors() {
                self.server.remove_fenced(rid);
            }
        }

        let bell = election.bell_since();
        if bell != self.pinged {
            self.pinged = bell;
            self.server.ping_voters();
        }

        let wrote = |rid| election.wrote_since(rid, Instant(0));
        // These counts may visit every client, and are needed only while the doorbell rings.
        let (refused, in_reach) = match bell {
            Some(_) => (
                self.server.voters_refused(now, wrote),
                self.server.voters_in_reach(now),
            ),
            None => (0, 0),
        };
        let facts = LeaderFacts {
            serving,
            voters: self.server.voters_heard(bell.unwrap_or(now), wrote) + refused,
            in_reach,
            remote_seen: serving && (self.useful_alone || self.server.remote_client_seen()),
        };
        election.set_facts(now, facts);
    }
}

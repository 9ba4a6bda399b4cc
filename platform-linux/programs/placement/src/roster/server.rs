//! The leader's side of the *roster*, the list of reachable voters and their health. `Board` forwards the
//! requests. It collects the voters' reports, drops voters that stop polling, and relays the operator's
//! switchover and growth commands.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::format::wire::Command;
use ostrakon_core::{Duration, Instant};

use super::{Departures, Message, Roster, Voter};
use crate::chunks::{Arrival, Commands, GetRequest, HOSTS_MAX, Inbox, Published};
use crate::{ClusterView, MountId};

/// Far from the first command codes, which a firmware leader may use for its own service.
pub(crate) const COMMANDS: Commands = Commands {
    put: Command(0xf10f),
    get: Command(0xf110),
};

/// A voter that has not polled for this long is dropped, unless it is stopping.
const ABSENT_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct RosterServer {
    roster: Roster,
    inbox: Inbox,
    published: Published,
    /// When each voter last polled, and the version that it has fetched completely.
    last_polls: BTreeMap<MountId, (Instant, Option<u64>)>,
    /// The target for which the leader has resigned.
    resigned_for: Option<MountId>,
    /// The client that sent the current growth command, which is withdrawn when that client leaves.
    growth_client: Option<MountId>,
    departures: Departures,
    /// The clients that have fetched the roster.
    pollers: BTreeSet<MountId>,
    /// Whether a command has arrived that the voters have not been told of.
    pub(crate) has_new_command: bool,
}

impl RosterServer {
    pub(crate) fn of(leader: MountId) -> Self {
        let mut server = Self {
            published: Published::begin(),
            ..Self::default()
        };
        server.roster.leader = leader;
        server.publish();
        server
    }

    pub(crate) const fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The switchover target, from when it has fetched the roster that names it until `take_target`.
    pub(crate) fn pending_target(&self) -> Option<MountId> {
        let target = self.roster.target?;
        let knows = self.last_polls.get(&target)?.1 == Some(self.published.version);
        (knows && self.resigned_for != Some(target)).then_some(target)
    }

    /// The pending target's name. Returned only once.
    pub(crate) fn take_target(&mut self) -> Option<String> {
        let target = self.pending_target()?;
        self.resigned_for = Some(target);
        Some(self.roster.name_of(self.roster.voters.get(&target)?))
    }

    /// Records which nodes are stopping. `own` is the leader's report, once it can no longer send that as
    /// a request.
    pub(crate) fn set_departures(&mut self, now: Instant, departures: Departures, own: Option<Voter>) {
        self.departures = departures;
        match own {
            Some(own) => self.handle_message(now, self.roster.leader, Message::Voter(Box::new(own))),
            None => self.publish(),
        }
    }

    /// Receives a chunk of a message. `None` if either is invalid.
    pub(crate) fn put(&mut self, now: Instant, from: MountId, body: &[u8]) -> Option<()> {
        if let Arrival::Message(text) = self.inbox.put(from, body)? {
            self.handle_message(now, from, serde_json::from_slice(&text).ok()?);
        }
        Some(())
    }

    fn handle_message(&mut self, now: Instant, from: MountId, message: Message) {
        self.has_new_command |= !matches!(message, Message::Voter(_));

        let voters = &mut self.roster.voters;
        match message {
            Message::Voter(voter) if voters.len() < HOSTS_MAX || voters.contains_key(&from) => {
                let voter = *voter;
                // A restarted voter reports before its old entry expires, so replace entries by address.
                voters.retain(|&id, old| old.addr != voter.addr || id == self.roster.leader);
                voters.insert(from, voter);
                self.last_polls.insert(from, (now, None));
            }
            Message::Voter(_) => {}
            Message::Grow(command) => {
                self.roster.growth = Some(command);
                self.growth_client = Some(from);
            }
            Message::HandOver(to) => self.roster.target = Some(to),
        }

        self.publish();
    }

    pub(crate) fn get(&mut self, now: Instant, from: MountId, body: &[u8]) -> Option<Vec<u8>> {
        let request = GetRequest::parse(body)?;
        if let Some((at, version)) = self.last_polls.get_mut(&from) {
            *at = now;
            *version = self.published.confirmed_by(&request).or(*version);
        }
        // A stopping voter's entry names the nodes that it waits for. A new poller may be a command such
        // as `status`, which leaves by itself and so must be dropped from that text.
        if self.pollers.insert(from) && !self.departures.stopping.is_empty() {
            self.publish();
        }

        // A stopping voter stays listed even if it no longer polls, so count it as having polled now.
        for id in self.departures.stopping.keys() {
            self.last_polls.entry(*id).and_modify(|(at, _)| *at = now);
        }
        self.retain_voters(|_, at| now.since(at) < ABSENT_TIME);

        self.published.answer(&request)
    }

    pub(crate) fn client_gone(&mut self, client: MountId) {
        self.inbox.0.remove(&client);
        self.pollers.remove(&client);
        self.departures.staying.retain(|&id| id != client);
        if self.departures.stopping.remove(&client).is_some() {
            self.publish();
        }

        if self.growth_client == Some(client) {
            self.roster.growth = None;
            self.publish();
        }

        self.retain_voters(|id, _| id != client);
    }

    fn retain_voters(&mut self, keeps: impl Fn(MountId, Instant) -> bool) {
        let before = self.last_polls.len();
        self.last_polls.retain(|&id, &mut (at, _)| keeps(id, at));
        if self.last_polls.len() < before {
            self.roster
                .voters
                .retain(|id, _| self.last_polls.contains_key(id));
            self.publish();
        }
    }

    /// Drops a switchover target that cannot take over, and publishes the roster if it has changed.
    fn publish(&mut self) {
        let mut roster = self.departures.applied_to(&self.roster, &self.pollers);
        // The quorum of 0 is a placeholder, because `host_blocker` does not use it.
        let view = ClusterView::new(0, Some(&roster), None);
        let target = view.standbys().find(|host| Some(host.id) == self.roster.target);
        let target = target.filter(|&host| {
            !view
                .host_blocker(host)
                .is_some_and(|blocker| blocker.blocks_move())
        });

        // With a service, switchovers use the service status (`Bulletin`) instead.
        self.roster.target = match target {
            Some(host) if !view.has_service() => Some(host.id),
            _ => None,
        };

        roster.target = self.roster.target;
        self.published.set(&roster);
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_host::Part;

    use super::*;
    use crate::roster::Role;

    const NOW: Instant = Instant(1);

    fn roster_server() -> RosterServer {
        let mut roster_server = RosterServer::of(1);
        for (id, node) in [(1, "a"), (2, "b")] {
            let voter = Voter::new(node.to_owned(), ([10, 0, 0, id as u8], 340).into(), Role::Server);
            roster_server.handle_message(NOW, id, Message::Voter(Box::new(voter)));
        }
        roster_server
    }

    fn confirm(roster_server: &mut RosterServer, now: Instant, id: MountId) {
        let Published { text, version } = &roster_server.published;
        let body = [&version.to_le_bytes()[..], &(text.len() as u16).to_le_bytes()].concat();
        roster_server.get(now, id, &body).unwrap();
    }

    #[test]
    fn report_with_many_long_texts_still_fits_into_a_message() {
        let mut voter = roster_server().roster.voters[&2].clone();
        voter.impaired = Part::WATCHED.map(|part| (part, "ä".repeat(300))).into();
        voter.risks = vec!["\"".repeat(400); 3];
        let text = serde_json::to_vec(&voter.to_message()).unwrap();
        assert!(text.len() <= crate::chunks::MESSAGE_BYTES_MAX);
    }

    #[test]
    fn handover_waits_for_target_and_cancels_if_impaired() {
        let mut roster_server = roster_server();
        roster_server.handle_message(NOW, 9, Message::HandOver(2));
        assert_eq!(roster_server.take_target(), None);
        confirm(&mut roster_server, NOW, 2);
        assert_eq!(roster_server.take_target().as_deref(), Some("b"));
        let mut voter = roster_server.roster.voters[&2].clone();
        voter.impaired.insert(Part::Disk, String::new());
        roster_server.handle_message(NOW, 2, Message::Voter(Box::new(voter)));
        assert_eq!(roster_server.roster.target, None);
    }

    #[test]
    fn stopping_voters_stay_listed_with_what_they_wait_for() {
        let mut roster_server = roster_server();
        let own = roster_server.roster.voters[&1].clone();
        let departures = Departures {
            stopping: [1, 2, 3]
                .map(|id| (id, ([10, 0, 0, id as u8], 340).into()))
                .into(),
            staying: vec![7, 9],
            is_leader_active: false,
        };
        roster_server.set_departures(NOW, departures, Some(own));
        confirm(&mut roster_server, NOW + ABSENT_TIME, 9);
        let roster: Roster = serde_json::from_slice(&roster_server.published.text).unwrap();
        assert_eq!(roster.voters.len(), 3);
        assert_eq!(roster.voters[&2].node, "b");
        assert_eq!(roster.voters[&3].release, None);
        for voter in roster.voters.values() {
            let text = voter.stopping.as_ref().unwrap();
            assert!(
                text.contains("waits for client 0000000000000007 to leave"),
                "{text}"
            );
            assert_eq!(voter.unsupported_release(), None);
        }
        assert!(ClusterView::new(1, Some(&roster), None).successors().is_empty());
    }

    #[test]
    fn voter_that_stops_polling_is_not_a_successor() {
        let mut roster_server = roster_server();
        assert_eq!(
            ClusterView::new(1, Some(&roster_server.roster), None).successors(),
            ["b"]
        );
        confirm(&mut roster_server, NOW + ABSENT_TIME, 1);
        assert!(
            roster_server.roster.leading().is_some()
                && ClusterView::new(1, Some(&roster_server.roster), None)
                    .successors()
                    .is_empty()
        );
    }
}

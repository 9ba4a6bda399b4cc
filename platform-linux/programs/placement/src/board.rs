//! The leader's side of service placement. It collects each host's report and the operator's commands,
//! and publishes them as the *bulletin*: the service status of the cluster, as JSON sent in chunks.
//!
//! As core's `Service`, it also dispatches requests for the voter roster, the client connection table,
//! the longest I/O timeout and the proof of a shared disk. All state is in memory, and each new leader
//! rebuilds it from reports.
//!
//! *Directives* are the operator's cluster-wide settings. Their version is a leader's term and a counter.

use std::collections::BTreeMap;
use std::sync::Arc;

use ostrakon_core::format::wire::{Command, Status};
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::{Ballot, Duration, Instant, Rid, Service};
use ostrakon_linux_shim::clock;

use super::chunks::{Arrival, Commands, GetRequest, HOSTS_MAX, Inbox, Published};
use super::clients::{NEXT_CLIENT, SharedConnections};
use super::health::{LAST_MARKER, MarkerServer};
use super::roster::{self, RosterServer};
use super::snapshot::{BulletinExtras, ExtendedMessage};
use super::write_times::{WRITE_TIME, WriteTimeTable};
use super::{Bulletin, ClusterView, HostReport, Message, MountId, Profile, ServiceSnapshot};

pub(super) const COMMANDS: Commands = Commands {
    put: Command::SERVICE,
    get: Command(Command::SERVICE.0 + 1),
};

/// A host that has not polled for this long is dropped from the bulletin.
const ABSENT_TIME: Duration = Duration::from_secs(3);

/// The last request of a host.
#[derive(Debug)]
struct LastPoll {
    at: Instant,
    /// The bulletin version that the host has fetched completely.
    version: u64,
}

/// Runs on the leader: collects the hosts' reports, and publishes the service status.
///
/// A service that wraps it must forward [`Service::handles_admin_commands`], or it gets no reports. Forward
/// [`Service::tolerates_late_writes`] too, unless the wrapper stores data.
#[doc(alias = "placement server")]
#[derive(Debug, Default)]
pub struct Board {
    /// The TCP connections to the floating IPs. `None` for a service without any.
    pub(super) clients: Option<Arc<SharedConnections>>,
    term: u64,
    bulletin: Bulletin,
    extras: BulletinExtras,
    write_times: WriteTimeTable,
    marker_server: MarkerServer,
    /// The `ServiceSnapshot` as JSON.
    published: Published,
    last_polls: BTreeMap<MountId, LastPoll>,
    inbox: Inbox,
    roster_server: RosterServer,
    /// Whether a command has arrived that the hosts have not been told of.
    has_new_command: bool,
}

impl Board {
    /// The bulletin as it is now. The copy that a host has fetched may be older.
    pub(super) const fn bulletin(&self) -> &Bulletin {
        &self.bulletin
    }

    pub(super) const fn roster_server(&mut self) -> &mut RosterServer {
        &mut self.roster_server
    }

    pub(super) const fn write_times(&mut self) -> &mut WriteTimeTable {
        &mut self.write_times
    }

    pub(super) const fn marker_server(&mut self) -> &mut MarkerServer {
        &mut self.marker_server
    }

    /// Whether the voters should poll at once, because an operator waits for them. Clears that state.
    pub(super) fn take_new_command(&mut self) -> bool {
        std::mem::take(&mut self.has_new_command) | std::mem::take(&mut self.roster_server.has_new_command)
    }

    /// Makes the voters poll at once, as after a command.
    pub(super) const fn urge_polls(&mut self) {
        self.has_new_command = true;
    }

    /// See [`MarkerServer::prepare_stop`].
    pub(super) fn prepare_stop(&mut self, now: Instant) -> bool {
        self.marker_server.prepare_stop(now, self.roster_server.roster())
    }

    /// See [`MarkerServer::finish_turn`].
    pub(super) fn announce_final_marker(&mut self, now: Instant) -> Option<Instant> {
        self.marker_server.finish_turn(now, self.roster_server.roster())
    }

    /// Without a service: the name of the switchover target, once this leader may resign for it.
    pub(super) fn take_switchover_target(&mut self, now: Instant) -> Option<String> {
        let is_ready = self.roster_server.pending_target().is_some() && self.prepare_stop(now);
        if is_ready {
            self.roster_server.take_target()
        } else {
            None
        }
    }

    /// The switchover target, once every host has fetched the bulletin that names it.
    pub(super) fn announced_target(&self) -> Option<&str> {
        let all_know = self
            .last_polls
            .values()
            .all(|poll| poll.version == self.published.version);
        if !all_know {
            return None;
        }

        let target = self.bulletin.heir()?;
        Some(&self.bulletin.hosts.get(&target)?.node)
    }

    /// Takes the report of a leader that is stopping, and so can no longer send it as a request.
    pub(super) fn set_own_report(
        &mut self,
        now: Instant,
        id: MountId,
        report: &HostReport,
        profile: &Profile,
    ) {
        if id != self.bulletin.leader {
            return;
        }

        self.last_polls.entry(id).and_modify(|poll| poll.at = now);
        if self.bulletin.leading() != Some(report) {
            self.extras.profiles.insert(id, profile.clone());
            self.handle_message(now, id, Message::Report(report.clone()));
        }
    }

    /// Receives a chunk of a message. `None` if it is out of sequence, or the message is invalid.
    fn put(&mut self, now: Instant, from: MountId, body: &[u8]) -> Option<()> {
        let Arrival::Message(message) = self.inbox.put(from, body)? else {
            return Some(());
        };

        match serde_json::from_slice(&message) {
            Ok(ExtendedMessage::Report { report, profile }) => {
                self.extras.profiles.insert(from, profile);
                self.handle_message(now, from, Message::Report(*report));
            }
            Ok(ExtendedMessage::Standby(command)) => {
                self.extras.standby_commands.insert(command.host, command);
                self.has_new_command = true;
                self.publish();
            }
            Err(_) => {
                // Not an extended message: an operator command, or a report without a profile.
                let message: Message = serde_json::from_slice(&message).ok()?;
                if matches!(message, Message::Report(_)) {
                    self.extras.profiles.remove(&from);
                }
                self.handle_message(now, from, message);
            }
        }
        Some(())
    }

    fn handle_message(&mut self, now: Instant, from: MountId, message: Message) {
        self.has_new_command |= !matches!(message, Message::Report(_));

        let Bulletin {
            directives,
            hosts,
            target,
            ..
        } = &mut self.bulletin;
        let next_version = (self.term, directives.version.1.wrapping_add(1));
        match message {
            Message::Report(report) => {
                let theirs = report.directives;
                // Adopt newer directives only from earlier terms: we issued this term's, and no later
                // term exists.
                if theirs.version > directives.version && theirs.version.0 < self.term {
                    *directives = theirs;
                }
                if hosts.len() < HOSTS_MAX || hosts.contains_key(&from) {
                    hosts.insert(from, report);
                    self.last_polls.insert(from, LastPoll { at: now, version: 0 });
                }
            }
            Message::Move(to) => *target = Some(to),
            Message::Maintenance(on) => {
                directives.version = next_version;
                directives.maintenance = on;
            }
            Message::Cleanup => {
                directives.version = next_version;
                directives.cleaned = next_version;
            }
        }

        self.publish();
    }

    fn get(&mut self, now: Instant, from: MountId, body: &[u8]) -> Option<Vec<u8>> {
        let request = GetRequest::parse(body)?;
        if let Some(poll) = self.last_polls.get_mut(&from) {
            poll.at = now;
            poll.version = self.published.confirmed_by(&request).unwrap_or(poll.version);
        }
        self.keep_hosts(|_, poll| now.since(poll.at) < ABSENT_TIME);
        self.published.answer(&request)
    }

    fn keep_hosts(&mut self, keeps: impl Fn(MountId, &LastPoll) -> bool) {
        let before = self.last_polls.len();
        self.last_polls.retain(|&id, poll| keeps(id, poll));
        if self.last_polls.len() < before {
            self.bulletin
                .hosts
                .retain(|id, _| self.last_polls.contains_key(id));
            self.publish();
        }
    }

    /// Drops stale targets, profiles and commands, and publishes a new version if anything has changed.
    fn publish(&mut self) {
        let Bulletin {
            leader,
            directives,
            hosts,
            target,
        } = &mut self.bulletin;
        let may_run = |id| hosts.get(&id).is_some_and(|host| host.obstacle.is_none());
        target.take_if(|&mut id| id == *leader || !may_run(id) || directives.maintenance);

        let BulletinExtras {
            profiles,
            standby_commands,
        } = &mut self.extras;
        profiles.retain(|id, _| hosts.contains_key(id));
        // A command is kept until its host reports that it has executed it.
        standby_commands.retain(|id, command| {
            profiles.get(id).is_some_and(
                |host| !matches!(host.last_executed, Some((number, _)) if number == command.number),
            )
        });

        let bulletin = self.bulletin.clone();
        let extras = self.extras.clone();
        let mut snapshot = ServiceSnapshot { bulletin, extras };
        // `heir` picks a successor by rank, and ignores health. If another host is better, name that one as
        // the explicit target, which all hosts obey.
        if let (None, Some(default)) = (self.bulletin.target, self.bulletin.heir()) {
            self.bulletin.target = ClusterView::new(0, None, Some(&snapshot))
                .best_successor()
                .filter(|&id| id != default);
            snapshot.bulletin.target = self.bulletin.target;
        }

        self.published.set(&snapshot);
    }
}

impl Service for Board {
    fn started(&mut self, server: Ballot) {
        *self = Self::default();
        self.term = server.term.0;
        self.published = Published::begin();
        self.roster_server = RosterServer::of(server.rid.value());
        self.bulletin.leader = server.rid.value();
        self.publish();
    }

    fn stopped(&mut self) {
        *self = Self::default();
    }

    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        let now = clock::now();
        let from = request.client.value();
        let answered = match request.command {
            put if put == COMMANDS.put => self.put(now, from, request.body).map(|()| Vec::new()),
            get if get == COMMANDS.get => self.get(now, from, request.body),
            put if put == roster::COMMANDS.put => self
                .roster_server
                .put(now, from, request.body)
                .map(|()| Vec::new()),
            get if get == roster::COMMANDS.get => self.roster_server.get(now, from, request.body),
            NEXT_CLIENT => self.clients.as_ref().and_then(|known| known.answer(request.body)),
            WRITE_TIME => self.write_times.answer(request.body),
            LAST_MARKER => Some(self.marker_server.answer(from)),
            _ => return Reply::Unknown,
        };

        let Some(bytes) = answered else {
            return Reply::Now(Status::ServiceError, 0);
        };
        answer[..bytes.len()].copy_from_slice(&bytes);
        Reply::Now(Status::Ok, bytes.len())
    }

    fn tolerates_late_writes(&self) -> bool {
        true
    }

    fn handles_admin_commands(&self) -> bool {
        true
    }

    fn client_gone(&mut self, client: Rid) {
        self.inbox.0.remove(&client.value());
        self.roster_server.client_gone(client.value());
        self.marker_server.client_gone(client.value());
        self.keep_hosts(|id, _| id != client.value());
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::Term;

    use super::*;
    use crate::{Directives, HostReport, Obstacle};

    const NOW: Instant = Instant(1);

    /// Host 1 leads in term 5, and hosts 1 to 3 have reported.
    fn board() -> Board {
        let mut board = Board::default();
        board.started(Ballot {
            term: Term(5),
            rid: Rid::new(1).unwrap(),
        });
        for id in 1..=3 {
            report(&mut board, id, Directives::default());
        }
        board
    }

    fn report(board: &mut Board, id: MountId, directives: Directives) {
        let report = HostReport {
            node: id.to_string(),
            directives,
            ..HostReport::default()
        };
        board.handle_message(NOW, id, Message::Report(report));
    }

    /// The host acknowledges the whole current version.
    fn confirm(board: &mut Board, now: Instant, id: MountId) {
        let body = [
            &board.published.version.to_le_bytes()[..],
            &(board.published.text.len() as u16).to_le_bytes(),
        ]
        .concat();
        board.get(now, id, &body).unwrap();
    }

    #[test]
    fn move_request_keeps_host_profile() {
        let mut board = board();
        board.extras.profiles.entry(1).or_default();
        let text = serde_json::to_vec(&Message::Move(2)).unwrap();
        board
            .put(NOW, 1, &[&[0, 0, text.len() as u8, 0], &text[..]].concat())
            .unwrap();
        assert!(board.bulletin.target == Some(2) && board.extras.profiles.contains_key(&1));
    }

    #[test]
    fn move_waits_until_every_host_knows_of_it_or_is_absent() {
        let mut board = board();
        board.handle_message(NOW, 9, Message::Move(2));
        let soon = NOW + Duration::from_secs(1);
        for id in [1, 2] {
            confirm(&mut board, soon, id);
        }
        assert_eq!(board.announced_target(), None);
        for id in [1, 2, 1] {
            confirm(&mut board, NOW + ABSENT_TIME, id);
        }
        assert_eq!(board.announced_target(), Some("2"));
        board.client_gone(Rid::new(2).unwrap());
        assert_eq!(board.bulletin.target, None);
    }

    #[test]
    fn handover_prefers_healthy_host() {
        for (faulty, target) in [(&[][..], 2), (&[2], 3), (&[2, 3], 2)] {
            let mut board = board();
            for &id in faulty {
                let profile = board.extras.profiles.entry(id).or_default();
                (profile.unfit, profile.cannot_run) = (Some("no disk".to_owned()), true);
            }
            board.bulletin.hosts.entry(1).or_default().obstacle = Some(Obstacle::Standby);
            board.publish();
            assert_eq!(board.bulletin.heir(), Some(target), "{faulty:?}");
        }
    }

    #[test]
    fn newest_directives_win() {
        let mut board = board();
        let on = |version| Directives {
            version,
            maintenance: true,
            cleaned: (0, 0),
        };
        report(&mut board, 2, on((5, u64::MAX)));
        assert!(!board.bulletin.directives.maintenance, "a forged term");
        report(&mut board, 2, on((4, 7)));
        assert!(board.bulletin.directives.maintenance);
        board.handle_message(NOW, 9, Message::Maintenance(false));
        report(&mut board, 3, on((4, 100)));
        assert!(!board.bulletin.directives.maintenance);
    }

    #[test]
    fn malformed_member_input_is_rejected_and_bounded() {
        let mut board = board();
        for body in [
            &[][..],
            &[0, 0, 2, 0, b'{', b'}'],
            &[1, 0, 9, 0, 0],
            &[0, 0, 255, 255, 0],
        ] {
            assert_eq!(board.put(NOW, 7, body), None, "{body:?}");
        }
        let beyond = [&board.published.version.to_le_bytes()[..], &[255, 255]].concat();
        assert_eq!((board.get(NOW, 7, &[]), board.get(NOW, 7, &beyond)), (None, None));
        for id in 10..100 {
            board.put(NOW, id, &[0, 0, 9, 0, b'"']).unwrap();
            report(&mut board, id, Directives::default());
        }
        assert_eq!(
            (board.inbox.0.len(), board.bulletin.hosts.len()),
            (HOSTS_MAX, HOSTS_MAX)
        );
    }
}

//! The event loop side of an operator command such as `status` or `move`. The command joins the cluster
//! as a plain client, and polls the leader's *roster* (voter health) and *bulletin* (service status). A
//! callback sees each update, and decides to send a message, wait, or finish.
//!
//! [`Subject`] says which of the two documents make a reply complete, and [`Phase`] which timeout applies.

use std::net::SocketAddr;

use ostrakon_core::platform::earliest;
use ostrakon_core::{Ballot, Duration, Event, Instant, Mount, NoService};
use ostrakon_host::{HeapMemory, HostEvent, SUCCESSION_TIME, Steering};

use super::exchange::Exchange;
use super::roster::{self, Role, Roster};
use super::snapshot::ExtendedMessage;
use super::{ClusterView, Message, ServiceSnapshot, StandbyCommand};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a slow leader may take to admit a switchover, or to complete its reply to any command.
pub(super) const SLOW_LEADER_TIME: Duration = Duration::from_secs(10);

/// How long a command for a service waits for a leader without it to hand over.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// The next step of a command, after a bulletin.
#[derive(Debug)]
pub enum Progress<T> {
    /// Sends a message. The next bulletin is fetched after the leader has received it.
    Send(Message),
    /// Waits for another bulletin.
    Wait,
    /// Ends with this result.
    Done(T),
}

/// What a command asks the leader about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    /// The roster, and the bulletin only if the roster shows a service. The leader may be firmware,
    /// to which the bulletin's commands mean something else.
    Voters,
    /// Both, from a leader that runs the service.
    Service,
    /// Like `Service`, unless the roster shows that no voter runs one.
    Undetermined,
}

/// What a leader has reported.
#[derive(Clone, Debug)]
pub struct LeaderReply {
    pub server: Ballot,
    pub addr: SocketAddr,
    pub quorum: usize,
    pub roster: Option<Roster>,
    pub snapshot: Option<ServiceSnapshot>,
    /// Whether this host's device shows the client record that the leader has written for the
    /// command. `None` if that is unknown.
    pub shares_disk: Option<bool>,
    /// The leader has announced that it has no admin commands.
    pub lacks_admin: bool,
}

impl LeaderReply {
    pub const LACKS_ADMIN: &str = "the leader is firmware or an application with its own service, and \
        does not support health reports, switchovers or service commands";

    /// The leader's role. `None` without a roster, or if the leader is missing from it, as is one that only
    /// wraps a `Board`.
    fn leader_role(&self) -> Option<Role> {
        Some(self.roster.as_ref()?.leading()?.role)
    }

    pub fn view(&self) -> ClusterView<'_> {
        ClusterView::new(self.quorum, self.roster.as_ref(), self.snapshot.as_ref())
    }
}

/// How far a command has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waits for a leader's first complete reply. From then on, the command may take `timeout`.
    Starting { timeout: Duration },
    /// The command has seen a reply, and waits for the cluster to react.
    Running,
    /// The command has finished or given up.
    Done,
}

/// Polls the leader for one command. `AdminClient` is built on it.
pub(super) struct Poller {
    subject: Subject,
    phase: Phase,
    roster: Exchange,
    bulletin: Exchange,
    /// A message that waits for the request in flight.
    outbox: Option<Message>,
    /// Whether the reply has changed since the command last saw it.
    has_update: bool,
    reply: Option<LeaderReply>,
    /// When the current phase ends, unless [`deadline`](Self::deadline) extends it.
    until: Instant,
    /// Since when we have been connected to the leader and waiting for its reply.
    awaiting_since: Option<Instant>,
    /// When the command first lost its leader.
    leaderless_since: Option<Instant>,
    /// How long a leader that has admitted the command may take to complete its reply.
    pub(super) reply_time: Duration,
}

impl Poller {
    /// Waits for a leader until `until`. After its first complete reply, the command may take `timeout`.
    pub(super) const fn new(subject: Subject, until: Instant, timeout: Duration) -> Self {
        Self {
            subject,
            phase: Phase::Starting { timeout },
            roster: Exchange::of(roster::COMMANDS, POLL_INTERVAL).eager(),
            bulletin: Exchange::new(POLL_INTERVAL).eager(),
            outbox: None,
            has_update: false,
            reply: None,
            awaiting_since: None,
            leaderless_since: None,
            until,
            reply_time: SLOW_LEADER_TIME,
        }
    }

    /// Sends this before the first poll.
    pub(super) fn begin_with(&mut self, command: StandbyCommand) {
        self.bulletin.post(&ExtendedMessage::Standby(command));
    }

    pub(super) fn begin_with_growth(&mut self, command: roster::GrowthCommand) {
        self.roster.post(&roster::Message::Grow(command));
    }

    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        if let HostEvent::Mount(Event::Connected { .. }) = event {
            self.roster.on_new_leader();
        }
        self.roster.handle_event(event) || self.bulletin.handle_event(event)
    }

    /// The last reply, unless a timeout left it incomplete: it would then look like one from firmware,
    /// or from a leader without the service.
    pub(super) fn into_reply(self) -> Option<LeaderReply> {
        self.reply.filter(|reply| match &reply.roster {
            // Without a roster, the reply is complete only if the leader is known to keep none.
            None => reply.lacks_admin || self.roster.is_unsupported(),
            // A leader that runs the service owes a bulletin too, which `snapshot` holds.
            Some(_) => reply.snapshot.is_some() || reply.leader_role() != Some(Role::Service),
        })
    }

    /// Runs one loop iteration, and passes a changed view to `decide`.
    pub(super) fn turn<T>(
        &mut self,
        now: Instant,
        mount: &mut Mount<HeapMemory, NoService>,
        decide: impl FnOnce(&ClusterView<'_>) -> Progress<T>,
        result: &mut Option<T>,
    ) -> Steering {
        // The leader has changed, as in a switchover, and the next one is about to serve.
        if self.phase == Phase::Running && mount.connected_to().is_none() {
            let since = *self.leaderless_since.get_or_insert(now);
            if now < since + SUCCESSION_TIME {
                mount.expect_server(now);
            }
        }

        let is_complete = self.receive(now, mount);
        // While a message is unsent, the reply cannot show its effect.
        let has_news = is_complete && self.has_update && self.outbox.is_none();
        if has_news {
            self.step_command(now, decide, result);
        }

        if self.awaits_handover() {
            self.until = self.until.min(now + HANDOVER_TIME);
        }
        let deadline = self.deadline(now, is_complete);

        let next_turn = if now >= deadline || self.is_unsupported(mount) {
            self.phase = Phase::Done;
            None
        } else if self.outbox.is_some() {
            // Do not poll, so that both exchanges become free. A new message may find them free already.
            Some(if has_news { now } else { deadline })
        } else {
            self.poll(now, mount, deadline)
        };

        Steering {
            next_turn,
            ..Steering::default()
        }
    }

    /// Processes responses, and returns whether the reply is complete.
    fn receive(&mut self, now: Instant, mount: &Mount<HeapMemory, NoService>) -> bool {
        let text = self.roster.receive_text(now, mount);
        let roster = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok());
        let snapshot = self.bulletin.receive(now, mount);

        // A reply describes one leader, so it starts empty with the next one.
        // Only a node's own server has no address, and a command runs no server.
        if let Some((server, Some(addr))) = mount.connected_to() {
            self.reply.take_if(|reply| reply.server != server);
            let Some(superblock) = mount.super_view() else {
                return false;
            };
            self.reply.get_or_insert(LeaderReply {
                server,
                addr,
                quorum: superblock.state.quorum_count.into(),
                roster: None,
                snapshot: None,
                shares_disk: None,
                lacks_admin: mount.leader_lacks_admin(),
            });
        }

        self.update_reply(roster, snapshot);
        self.post_outbox();
        self.is_complete()
    }

    /// Replaces those documents of the reply that have arrived.
    fn update_reply(&mut self, roster: Option<Roster>, snapshot: Option<ServiceSnapshot>) {
        let Some(reply) = &mut self.reply else { return };
        self.has_update |= roster.is_some() || snapshot.is_some();

        reply.roster = roster.or(reply.roster.take());
        if self.subject == Subject::Undetermined && reply.roster.as_ref().is_some_and(Roster::lacks_service) {
            self.subject = Subject::Voters;
        }

        // Ignore a new leader's bulletin until it contains the leader's own report.
        let snapshot = snapshot.filter(|snapshot| snapshot.bulletin.leading().is_some());
        reply.snapshot = snapshot.or(reply.snapshot.take());
    }

    /// Posts the waiting message, once no request is in flight. Discards the document that the message
    /// affects, so that the reply is incomplete until a later one has arrived.
    fn post_outbox(&mut self) {
        let Some(reply) = &mut self.reply else { return };
        if !self.roster.is_free() || !self.bulletin.is_free() {
            return;
        }

        match self.outbox.take() {
            // Without a service, a switchover goes through the roster.
            Some(Message::Move(to)) if self.subject == Subject::Voters => {
                self.roster.post(&roster::Message::HandOver(to));
                reply.roster = None;
            }
            Some(message) => {
                self.bulletin.post(&message);
                reply.snapshot = None;
            }
            None => {}
        }
    }

    /// Whether the reply has every document that the subject needs.
    fn is_complete(&self) -> bool {
        let Some(reply) = &self.reply else { return false };
        match self.subject {
            Subject::Voters => match reply.leader_role() {
                Some(Role::Service) => reply.snapshot.is_some(),
                Some(Role::Server | Role::OnlyVotes) => true,
                None => false,
            },
            Subject::Service | Subject::Undetermined => {
                reply.snapshot.is_some() && (reply.roster.is_some() || self.roster.is_unsupported())
            }
        }
    }

    /// Shows the reply to the command, and follows its decision.
    fn step_command<T>(
        &mut self,
        now: Instant,
        decide: impl FnOnce(&ClusterView<'_>) -> Progress<T>,
        result: &mut Option<T>,
    ) {
        let Some(reply) = &self.reply else { return };
        self.has_update = false;
        if let Phase::Starting { timeout } = self.phase {
            self.phase = Phase::Running;
            self.until = now + timeout;
        }

        match decide(&reply.view()) {
            Progress::Send(message) => self.outbox = Some(message),
            Progress::Wait => {}
            Progress::Done(done) => {
                *result = Some(done);
                // `turn` then finds the deadline expired.
                self.until = now;
            }
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    const fn is_starting(&self) -> bool {
        matches!(self.phase, Phase::Starting { .. })
    }

    /// Whether a command for a service cannot start, because the leader does not run the service.
    fn awaits_handover(&self) -> bool {
        let role = self.reply.as_ref().and_then(LeaderReply::leader_role);
        self.is_starting() && self.subject != Subject::Voters && role == Some(Role::Server)
    }

    /// The command's deadline, extended while a reply is outstanding.
    fn deadline(&mut self, now: Instant, is_complete: bool) -> Instant {
        let is_awaited = self.reply.as_ref().is_some_and(|reply| {
            // Only a leader that runs the service is certain to send a bulletin after its roster.
            let expects_more = reply.roster.is_none() || reply.leader_role() == Some(Role::Service);
            self.outbox.is_some() || (!is_complete && expects_more)
        });
        if !is_awaited {
            self.awaiting_since = None;
            return self.until;
        }

        let since = *self.awaiting_since.get_or_insert(now);
        self.until.max(since + self.reply_time)
    }

    /// Whether the leader cannot answer this command, so that waiting is pointless.
    fn is_unsupported(&self, mount: &Mount<HeapMemory, NoService>) -> bool {
        // Once a command is running, a leader without admin commands may be a brief stage of its switchover.
        let lacks_admin = self.is_starting() && mount.leader_lacks_admin();
        let lacks_roster = self.subject == Subject::Voters && self.roster.is_unsupported();
        lacks_admin || lacks_roster
    }

    /// Sends the requests that are due. Returns when the event loop must next run.
    fn poll(
        &mut self,
        now: Instant,
        mount: &mut Mount<HeapMemory, NoService>,
        deadline: Instant,
    ) -> Option<Instant> {
        let roster = self.reply.as_ref().and_then(|reply| reply.roster.as_ref());
        let needs_bulletin = self.subject != Subject::Voters || roster.is_some_and(Roster::has_service);

        let bulletin_at = if needs_bulletin {
            self.bulletin.send(now, mount)
        } else {
            None
        };
        let roster_at = self.roster.send(now, mount);
        earliest(&[bulletin_at, roster_at, Some(deadline)])
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Rid, Term};

    use super::*;

    #[test]
    fn slow_leader_gets_more_time_and_is_not_mistaken_for_firmware() {
        let now = Instant(5);
        let rid = Rid::new(1).unwrap();
        let mut poller = Poller::new(Subject::Voters, now, Duration::ZERO);
        assert_eq!(poller.deadline(now, false), now, "not admitted");
        let server = Ballot { term: Term(1), rid };
        poller.reply = Some(LeaderReply {
            server,
            addr: ([10, 0, 0, 1], 340).into(),
            quorum: 1,
            roster: None,
            snapshot: None,
            shares_disk: None,
            lacks_admin: false,
        });
        let end = now + SLOW_LEADER_TIME;
        assert_eq!([now, end].map(|at| poller.deadline(at, false)), [end; 2]);
        assert!(poller.into_reply().is_none());
    }
}

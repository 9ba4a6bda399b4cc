//! The event loop side of an operator command such as `status` or `move`. The command joins the cluster
//! as a plain client, and polls the leader's *roster* (voter health) and *bulletin* (service status). A
//! callback sees each update, and decides to send a message, wait, or finish and unmount.

use std::net::SocketAddr;

use ostrakon_core::format::ids::Ballot;
use ostrakon_core::mount::Mount;
use ostrakon_core::platform::event::Event;
use ostrakon_core::platform::time::{Duration, Instant, earliest};
use ostrakon_core::server::service::NoService;

use super::exchange::Exchange;
use super::roster::{self, Role, Roster};
use super::snapshot::ExtendedMessage;
use super::{ClusterView, Message, ServiceSnapshot, StandbyCommand};
use crate::host::{HeapMemory, HostEvent, Steering};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a slow leader may take to admit a switchover, or to complete its reply to any command.
pub(super) const SLOW_LEADER_TIME: Duration = Duration::from_secs(10);

/// How long a command for a service waits for a leader without it to hand over.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// The next step of a command, after a bulletin.
#[derive(Debug)]
pub(crate) enum Progress<T> {
    /// Sends a message. The next bulletin is fetched after the leader has received it.
    Send(Message),
    /// Waits for another bulletin.
    Wait,
    /// Ends with this result.
    Done(T),
}

/// What a command asks the leader about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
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
pub(crate) struct LeaderReply {
    pub(crate) server: Ballot,
    pub(crate) addr: SocketAddr,
    pub(crate) quorum: usize,
    pub(crate) roster: Option<Roster>,
    pub(crate) snapshot: Option<ServiceSnapshot>,
    /// Whether this host's device shows the client record that the leader has written for the
    /// command. `None` if that is unknown.
    pub(crate) shares_disk: Option<bool>,
    /// The leader has announced that it has no admin commands.
    pub(crate) lacks_admin: bool,
}

impl LeaderReply {
    pub(crate) const LACKS_ADMIN: &str = "the leader is firmware or an application with its own service, and \
        does not support health reports, switchovers or service commands";

    pub(crate) fn view(&self) -> ClusterView<'_> {
        ClusterView::new(self.quorum, self.roster.as_ref(), self.snapshot.as_ref())
    }
}

/// Polls the leader for one command. `AdminClient` is built on it.
pub(super) struct Poller {
    subject: Subject,
    roster: Exchange,
    bulletin: Exchange,
    /// A message that waits for the request in flight.
    outbox: Option<Message>,
    /// Whether the reply has changed since the command last saw it.
    has_update: bool,
    reply: Option<LeaderReply>,
    /// When the command times out. `NEVER` once it is unmounting.
    until: Instant,
    /// Since when we have been connected to the leader and waiting for its reply.
    awaiting_since: Option<Instant>,
    /// How long the command may take after the first complete reply.
    timeout: Option<Duration>,
    /// How long a leader that has admitted the command may take to complete its reply.
    pub(super) reply_time: Duration,
}

impl Poller {
    pub(super) const fn new(subject: Subject, until: Instant, timeout: Duration) -> Self {
        Self {
            subject,
            roster: Exchange::of(roster::COMMANDS, POLL_INTERVAL).eager(),
            bulletin: Exchange::new(POLL_INTERVAL).eager(),
            outbox: None,
            has_update: false,
            reply: None,
            awaiting_since: None,
            until,
            timeout: Some(timeout),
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
            None => reply.lacks_admin || self.roster.is_unsupported(),
            Some(roster) => {
                reply.snapshot.is_some() || roster.leading().is_none_or(|leader| leader.role != Role::Service)
            }
        })
    }

    /// The command's deadline, extended while a reply is outstanding.
    fn deadline(&mut self, now: Instant, is_complete: bool) -> Instant {
        let is_awaited = self.reply.as_ref().is_some_and(|reply| {
            // A leader that only wraps a `Board` is missing from its own roster.
            let awaits_bulletin = |roster: &Roster| {
                roster
                    .leading()
                    .is_some_and(|leader| leader.role == Role::Service)
            };
            self.outbox.is_some() || (!is_complete && reply.roster.as_ref().is_none_or(awaits_bulletin))
        });

        self.awaiting_since = is_awaited.then(|| self.awaiting_since.unwrap_or(now));
        self.awaiting_since
            .map_or(self.until, |since| self.until.max(since + self.reply_time))
    }

    /// Processes responses, and returns whether the reply is complete.
    fn receive(&mut self, now: Instant, mount: &Mount<HeapMemory, NoService>) -> Option<bool> {
        let text = self.roster.receive_text(now, mount);
        let roster = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok());
        let snapshot = self.bulletin.receive(now, mount);

        if let Some((server, Some(addr))) = mount.connected_to() {
            self.reply.take_if(|reply| reply.server != server);
            let quorum = mount.super_view()?.state.quorum_count.into();
            self.reply.get_or_insert(LeaderReply {
                server,
                addr,
                quorum,
                roster: None,
                snapshot: None,
                shares_disk: None,
                lacks_admin: mount.leader_lacks_admin(),
            });
        }

        let reply = self.reply.as_mut()?;
        self.has_update |= roster.is_some() || snapshot.is_some();
        reply.roster = roster.or(reply.roster.take());
        if self.subject == Subject::Undetermined && reply.roster.as_ref().is_some_and(Roster::lacks_service) {
            self.subject = Subject::Voters;
        }

        // Ignore a new leader's bulletin until it contains the leader's own report.
        let snapshot = snapshot.filter(|snapshot| snapshot.bulletin.leading().is_some());
        reply.snapshot = snapshot.or(reply.snapshot.take());

        let is_free = self.roster.is_free() && self.bulletin.is_free();
        let message = if is_free { self.outbox.take() } else { None };
        match message {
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

        Some(match self.subject {
            Subject::Voters => {
                reply.roster.as_ref()?.leading()?.role != Role::Service || reply.snapshot.is_some()
            }
            Subject::Service | Subject::Undetermined => {
                reply.snapshot.is_some() && (reply.roster.is_some() || self.roster.is_unsupported())
            }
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
        if self.until == Instant::NEVER {
            return Steering::default();
        }

        let is_complete = self.receive(now, mount) == Some(true);
        let is_due = is_complete && self.has_update && self.outbox.is_none();
        if let Some(reply) = &self.reply
            && is_due
        {
            self.has_update = false;
            self.until = self.timeout.take().map_or(self.until, |timeout| now + timeout);
            match decide(&reply.view()) {
                Progress::Send(message) => self.outbox = Some(message),
                Progress::Wait => {}
                Progress::Done(done) => {
                    *result = Some(done);
                    self.until = now;
                }
            }
        }

        let role = self
            .reply
            .as_ref()
            .and_then(|reply| Some(reply.roster.as_ref()?.leading()?.role));
        if self.subject != Subject::Voters && self.timeout.is_some() && role == Some(Role::Server) {
            self.until = self.until.min(now + HANDOVER_TIME);
        }

        let deadline = self.deadline(now, is_complete);
        // Once a command is in progress, such a leader may be a brief stage of its switchover.
        let is_unsupported = (mount.leader_lacks_admin() && self.timeout.is_some())
            || (self.subject == Subject::Voters && self.roster.is_unsupported());

        let next_turn = if now >= deadline || is_unsupported {
            self.until = Instant::NEVER;
            mount.unmount(now);
            Some(now)
        } else if self.outbox.is_some() {
            Some(if is_due { now } else { deadline })
        } else {
            let roster = self.reply.as_ref().and_then(|reply| reply.roster.as_ref());
            let has_service = self.subject != Subject::Voters || roster.is_some_and(Roster::has_service);
            let bulletin = has_service.then(|| self.bulletin.send(now, mount));
            let roster = self.roster.send(now, mount);
            earliest(&[bulletin.flatten(), roster, Some(deadline)])
        };

        Steering {
            next_turn,
            ..Steering::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::format::ids::{Rid, Term};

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

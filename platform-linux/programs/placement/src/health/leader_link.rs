//! A voter's exchange with the leader: it sends its own entry, and fetches the roster and the bulletin.

use ostrakon_core::platform::earliest;
use ostrakon_core::{Duration, Event, Instant};
use ostrakon_host::HostEvent;

use crate::exchange::Exchange;
use crate::roster::{COMMANDS, Message, Roster, Voter};
use crate::{ServiceSnapshot, VoterMount};

/// How often the roster is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct LeaderLink {
    /// Sends this voter's entry to the leader, and fetches the roster.
    pub(super) exchange: Exchange,
    /// The last entry sent to the current leader.
    posted: Option<Voter>,
    /// A leader's request to itself, until the exchange is free.
    pub(super) request: Option<Message>,
    /// The last roster from the current leader.
    pub(super) roster: Option<Roster>,
    /// For a voter without the service, which has no `Member` to fetch the bulletin.
    bulletin: Exchange,
    /// The last response to `bulletin`.
    pub(super) snapshot: Option<ServiceSnapshot>,
    /// Whether the monitor or the member has consumed an event since the last turn, usually a response. The
    /// cluster's state may then have changed.
    pub(super) has_response: bool,
}

impl LeaderLink {
    pub(super) fn new() -> Self {
        Self {
            exchange: Exchange::of(COMMANDS, POLL_INTERVAL),
            posted: None,
            request: None,
            roster: None,
            bulletin: Exchange::new(POLL_INTERVAL),
            snapshot: None,
            has_response: false,
        }
    }

    /// Returns whether the event is a response to this link.
    pub(super) fn handle_event(&mut self, event: &HostEvent) -> bool {
        match event {
            HostEvent::Mount(Event::Started) => {
                self.exchange = Exchange::of(COMMANDS, POLL_INTERVAL);
                self.bulletin = Exchange::new(POLL_INTERVAL);
            }
            HostEvent::Mount(Event::Connected { .. }) => {
                self.exchange.on_new_leader();
                self.posted = None;
                self.roster = None;
                self.request = None;
            }
            _ => {}
        }
        self.exchange.handle_event(event) || self.bulletin.handle_event(event)
    }

    /// Processes pending responses. Call this before any new request is submitted to the mount.
    pub(super) fn receive(&mut self, now: Instant, mount: &VoterMount) {
        self.snapshot = self.bulletin.receive(now, mount).or(self.snapshot.take());
        let text = self.exchange.receive_text(now, mount);
        if let Some(roster) = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok()) {
            // Report again if the leader has dropped this voter as absent.
            if !roster.voters.contains_key(&mount.rid().value()) {
                self.posted = None;
            }
            self.roster = Some(roster);
        }
    }

    /// Sends `own` if it has changed, and polls. Returns when the next poll is due.
    pub(super) fn send(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        own: &Voter,
        fetches_bulletin: bool,
    ) -> Option<Instant> {
        let bulletin_due_at = if fetches_bulletin {
            self.bulletin.send(now, mount)
        } else {
            None
        };

        // The exchange holds one message at a time, and this voter's entry goes first.
        if self.exchange.is_free() && self.posted.as_ref() != Some(own) {
            self.exchange.post(&self.posted.insert(own.clone()).to_message());
        }
        if self.exchange.is_free()
            && let Some(request) = self.request.take()
        {
            self.exchange.post(&request);
        }

        let can_ask_leader = mount.connected_to().is_some() && !self.exchange.is_unsupported();
        let roster_due_at = if can_ask_leader {
            self.exchange.send(now, mount)
        } else {
            None
        };
        earliest(&[roster_due_at, bulletin_due_at])
    }
}

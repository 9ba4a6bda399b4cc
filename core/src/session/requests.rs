//! The client's side of a session: a ring of requests, kept for retransmission after a reconnect.
//!
//! A response overwrites its request, and stays there for the platform to read.

use super::ring_index;
use crate::base::least;
use crate::bounds::{REQUEST_KEPT_BYTES, REQUESTS_IN_FLIGHT_MAX};
use crate::format::wire::{Command, RequestId};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum State {
    #[default]
    Empty,
    Unsent,
    Sent,
    /// The response has arrived but is not yet reported to the platform, so it must stay.
    Answered,
    /// The response was reported, and stays until the entry is reused.
    Reported,
}

/// A request, and later its response, truncated to fit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Entry {
    id: RequestId,
    command: Command,
    state: State,
    /// An admin command, which an application's service must never receive.
    #[cfg(feature = "store")]
    is_admin: bool,
    length: u8,
    bytes: [u8; REQUEST_KEPT_BYTES],
}

impl Entry {
    const EMPTY: Self = Self {
        id: RequestId(0),
        command: Command(0),
        state: State::Empty,
        #[cfg(feature = "store")]
        is_admin: false,
        length: 0,
        bytes: [0; REQUEST_KEPT_BYTES],
    };

    const fn is_open(&self) -> bool {
        matches!(self.state, State::Unsent | State::Sent)
    }

    fn body(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    fn keep(&mut self, body: &[u8]) {
        let length = body.len().min(REQUEST_KEPT_BYTES);
        self.bytes[..length].copy_from_slice(&body[..length]);
        // The bounds assert that the length fits.
        self.length = length as u8;
    }
}

/// The outstanding requests, and the most recent responses.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Requests {
    next: RequestId,
    /// The connected server has no admin commands.
    #[cfg(feature = "store")]
    pub(crate) withholds_admin: bool,
    entries: [Entry; REQUESTS_IN_FLIGHT_MAX],
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            next: RequestId(1),
            #[cfg(feature = "store")]
            withholds_admin: false,
            entries: [Entry::EMPTY; REQUESTS_IN_FLIGHT_MAX],
        }
    }
}

impl Requests {
    /// Queues a request. `None` if the window is full, or the body is too long.
    pub(crate) fn submit(&mut self, command: Command, body: &[u8]) -> Option<RequestId> {
        let is_in_window = self.next.0 < self.released().0 + REQUESTS_IN_FLIGHT_MAX as u64;
        let id = self.next;
        // The window may have moved past a response that the platform has not been told of yet.
        let free = self.entries[ring_index(id)].state != State::Answered;
        if !is_in_window || !free || body.len() > REQUEST_KEPT_BYTES {
            return None;
        }

        let kept = &mut self.entries[ring_index(id)];
        *kept = Entry {
            id,
            command,
            state: State::Unsent,
            ..Entry::EMPTY
        };
        kept.keep(body);
        self.next = RequestId(id.0 + 1);
        Some(id)
    }

    /// Marks the request that was just queued as an admin command.
    #[cfg(feature = "store")]
    pub(crate) fn mark_admin(&mut self, id: RequestId) {
        self.entries[ring_index(id)].is_admin = true;
    }

    /// The lowest id without a response. The server may forget all lower ones.
    pub(crate) fn released(&self) -> RequestId {
        let open = self.entries.iter().filter(|kept| kept.is_open());
        open.map(|kept| kept.id).fold(self.next, RequestId::min)
    }

    /// Whether every request has its response.
    pub(crate) fn all_answered(&self) -> bool {
        self.released() == self.next
    }

    /// Marks all outstanding requests for retransmission on a new connection.
    pub(crate) fn send_again(&mut self) {
        for kept in self.entries.iter_mut().filter(|kept| kept.is_open()) {
            kept.state = State::Unsent;
        }
    }

    /// The unsent request with the lowest id. `farewell_held` skips a request to leave the cluster.
    pub(crate) fn next_to_send(&mut self, farewell_held: bool) -> Option<(RequestId, Command, &[u8])> {
        let unsent = self.entries.iter_mut().filter(|kept| {
            kept.state == State::Unsent && !(farewell_held && kept.command == Command::FAREWELL)
        });
        let unsent = least(unsent, |kept| kept.id)?;
        unsent.state = State::Sent;

        // Decided for each transmission, because a failover may bring another kind of leader.
        #[cfg(feature = "store")]
        if unsent.is_admin && self.withholds_admin {
            return Some((unsent.id, Command::UNSUPPORTED, unsent.body()));
        }
        Some((unsent.id, unsent.command, unsent.body()))
    }

    /// Stores a response, and returns the stored length. `None` for a duplicate or an unknown id.
    pub(crate) fn store_response(&mut self, id: RequestId, body: &[u8]) -> Option<usize> {
        let kept = &mut self.entries[ring_index(id)];
        if kept.id != id || !kept.is_open() {
            return None;
        }
        kept.state = State::Answered;
        kept.keep(body);
        Some(usize::from(kept.length))
    }

    /// Allows the entry to be reused, because its response was reported to the platform.
    pub(crate) fn mark_reported(&mut self, id: RequestId) {
        let kept = &mut self.entries[ring_index(id)];
        // The request may have been abandoned meanwhile.
        if kept.id == id {
            kept.state = State::Reported;
        }
    }

    /// The stored part of a response. Empty once the entry has been reused.
    pub(crate) fn response(&self, id: RequestId) -> &[u8] {
        self.poll_response(id).unwrap_or_default()
    }

    /// Like [`response`](Self::response), but tells a missing response from an empty one.
    pub(crate) fn poll_response(&self, id: RequestId) -> Option<&[u8]> {
        let kept = &self.entries[ring_index(id)];
        match kept.state {
            State::Answered | State::Reported if kept.id == id => Some(kept.body()),
            _ => None,
        }
    }

    /// Drops every request, because the session has ended.
    pub(crate) fn abandon(&mut self) {
        self.entries = [Entry::EMPTY; REQUESTS_IN_FLIGHT_MAX];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ECHO: Command = Command(Command::SERVICE.0 + 7);

    fn sent(requests: &mut Requests) -> heapless::Vec<u64, 8> {
        let mut ids = heapless::Vec::new();
        while let Some((id, ..)) = requests.next_to_send(false) {
            ids.push(id.0).unwrap();
        }
        ids
    }

    #[test]
    fn only_unanswered_requests_are_resent_in_order() {
        let mut requests = Requests::default();
        for body in [b"a", b"b", b"c"] {
            assert!(requests.submit(Command::SERVICE, body).is_some());
        }
        assert_eq!(sent(&mut requests)[..], [1, 2, 3]);
        assert_eq!(requests.store_response(RequestId(2), b"two"), Some(3));
        requests.send_again();
        assert_eq!(sent(&mut requests)[..], [1, 3]);
        assert_eq!(requests.released(), RequestId(1));
        assert_eq!(requests.response(RequestId(2)), b"two");
    }

    #[test]
    fn undelivered_response_keeps_its_request_slot() {
        let mut requests = Requests::default();
        for body in [b"a", b"b", b"c", b"d"] {
            assert!(requests.submit(Command::SERVICE, body).is_some());
        }
        assert_eq!(requests.store_response(RequestId(1), b"one"), Some(3));
        assert_eq!(requests.submit(Command::SERVICE, b"e"), None);
        assert_eq!(requests.response(RequestId(1)), b"one");
        requests.mark_reported(RequestId(1));
        assert_eq!(requests.response(RequestId(1)), b"one");
        assert_eq!(requests.submit(Command::SERVICE, b"e"), Some(RequestId(5)));
        assert_eq!(requests.store_response(RequestId(5), b"five"), Some(4));
        assert_eq!(requests.response(RequestId(5)), b"five");
        assert_eq!(requests.response(RequestId(1)), b"", "its place was needed");
    }

    #[test]
    fn window_moves_with_the_oldest_unanswered_request() {
        let mut requests = Requests::default();
        for _ in 0..REQUESTS_IN_FLIGHT_MAX {
            assert!(requests.submit(Command::SERVICE, b"").is_some());
        }
        assert_eq!(requests.submit(Command::SERVICE, b""), None);
        for id in 2..=4 {
            assert!(requests.store_response(RequestId(id), b"").is_some());
        }
        assert_eq!(
            requests.submit(Command::SERVICE, b""),
            None,
            "1 still holds the window"
        );
        assert!(requests.store_response(RequestId(1), b"").is_some());
        assert!(requests.all_answered());
        requests.mark_reported(RequestId(1));
        assert_eq!(requests.submit(Command::SERVICE, b""), Some(RequestId(5)));
    }

    #[test]
    fn unknown_responses_are_ignored_and_long_ones_truncated() {
        let mut requests = Requests::default();
        assert_eq!(
            requests.submit(Command::SERVICE, &[0; REQUEST_KEPT_BYTES + 1]),
            None
        );
        let longest = [9; REQUEST_KEPT_BYTES];
        let id = requests.submit(ECHO, &longest).unwrap();
        assert_eq!(requests.next_to_send(false), Some((id, ECHO, &longest[..])));
        assert_eq!(requests.store_response(RequestId(0), b""), None);
        assert_eq!(requests.store_response(RequestId(id.0 + 4), b""), None);
        assert_eq!(requests.store_response(id, &[7; 200]), Some(REQUEST_KEPT_BYTES));
        assert_eq!(requests.store_response(id, b"again"), None);
        assert_eq!(requests.response(id), [7; REQUEST_KEPT_BYTES]);
    }

    #[test]
    fn resent_leave_request_can_be_deferred() {
        let mut requests = Requests::default();
        let farewell = requests.submit(Command::FAREWELL, &[]);
        for _ in 0..2 {
            assert_eq!(requests.next_to_send(true), None);
            assert_eq!(requests.next_to_send(false).map(|(id, ..)| id), farewell);
            requests.send_again();
        }
    }
}

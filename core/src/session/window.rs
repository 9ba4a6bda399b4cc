//! The server's side of a session: a sliding window over one client's requests.
//!
//! It caches short responses, so that their requests are not executed again when retransmitted. The
//! window advances when the client *releases* requests, by confirming that it has their responses.

use super::ring_index;
use crate::bounds::{ANSWER_KEPT_BYTES, REQUEST_KEPT_BYTES, REQUESTS_IN_FLIGHT_MAX};
use crate::format::wire::{Command, RequestId, Status};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum State {
    /// No request with this number has arrived.
    #[default]
    Empty,
    /// The request has arrived. It is executed when its response can be sent.
    Waiting,
    /// The cached response must be sent.
    Due,
    /// The response was sent, and is cached.
    Answered,
    /// The response was too long to cache, so a retransmitted request is executed again.
    TooLongToKeep,
}

/// A request, and later its response. Its id follows from its ring index and the window's start.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Exchange {
    command: Command,
    status: Status,
    state: State,
    length: u8,
    bytes: [u8; REQUEST_KEPT_BYTES],
}

impl Exchange {
    const EMPTY: Self = Self {
        command: Command(0),
        status: Status::Ok,
        state: State::Empty,
        length: 0,
        bytes: [0; REQUEST_KEPT_BYTES],
    };

    fn keep(&mut self, body: &[u8]) {
        self.bytes[..body.len()].copy_from_slice(body);
        // The bounds assert that the length fits.
        self.length = body.len() as u8;
    }
}

/// What to do about an incoming request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Arrival {
    /// The request, new or repeated, needs a response on the connection that delivered it.
    Due,
    /// The client has already released the request.
    Ignored,
}

/// The client has more requests in flight than the protocol allows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct BeyondWindow;

/// The next thing to send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Due<'a> {
    /// Execute this request, then pass the result to `Window::cache_response`.
    Execute(RequestId, Command, &'a [u8]),
    /// Send this cached response.
    Answer(RequestId, Command, Status, &'a [u8]),
}

/// The newest requests of one client, at most [`REQUESTS_IN_FLIGHT_MAX`] of them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Window {
    released: RequestId,
    exchanges: [Exchange; REQUESTS_IN_FLIGHT_MAX],
}

impl Default for Window {
    fn default() -> Self {
        Self {
            released: RequestId(1),
            exchanges: [Exchange::EMPTY; REQUESTS_IN_FLIGHT_MAX],
        }
    }
}

impl Window {
    /// Forgets the requests below `released`. The window never moves back.
    pub(crate) fn release(&mut self, released: RequestId) {
        let advance = released.0.saturating_sub(self.released.0);
        // The ring has only this many entries, so a longer jump clears each of them once.
        for skip in 0..advance.min(REQUESTS_IN_FLIGHT_MAX as u64) as u32 {
            self.exchanges[ring_index(RequestId(self.released.0 + u64::from(skip)))] = Exchange::EMPTY;
        }
        self.released = self.released.max(released);
    }

    /// The window's entries, in id order.
    fn entries(&self) -> impl Iterator<Item = (RequestId, &Exchange)> {
        let numbers = (0..REQUESTS_IN_FLIGHT_MAX).map(|skip| self.released.0.saturating_add(skip as u64));
        numbers.map(|number| (RequestId(number), &self.exchanges[ring_index(RequestId(number))]))
    }

    /// Whether a number lies in the window; `Ok(false)` for one that the client has released.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn admits(&self, id: RequestId) -> Result<bool, BeyondWindow> {
        if id.0 >= self.released.0.saturating_add(REQUESTS_IN_FLIGHT_MAX as u64) {
            return Err(BeyondWindow);
        }
        Ok(id >= self.released)
    }

    /// Records an incoming request. A duplicate is executed again only if its response was too long to cache.
    pub(crate) fn arrive(
        &mut self,
        id: RequestId,
        command: Command,
        body: &[u8],
    ) -> Result<Arrival, BeyondWindow> {
        if !self.admits(id)? {
            return Ok(Arrival::Ignored);
        }

        let exchange = &mut self.exchanges[ring_index(id)];
        match exchange.state {
            // The original may have come on an earlier connection, but the response belongs on this one.
            State::Waiting | State::Due => return Ok(Arrival::Due),
            State::Answered => {
                exchange.state = State::Due;
                return Ok(Arrival::Due);
            }
            State::Empty | State::TooLongToKeep => {}
        }

        *exchange = Exchange {
            command,
            state: State::Waiting,
            ..Exchange::EMPTY
        };
        if body.len() > REQUEST_KEPT_BYTES {
            exchange.status = Status::Malformed;
            exchange.state = State::Due;
        } else {
            exchange.keep(body);
        }
        Ok(Arrival::Due)
    }

    /// The next thing to do; with `execute` this may be a request to execute.
    pub(crate) fn next_due(&self, execute: bool) -> Option<Due<'_>> {
        let (id, exchange) = self.entries().find(|(_, exchange)| match exchange.state {
            State::Waiting => execute,
            state => state == State::Due,
        })?;

        let bytes = &exchange.bytes[..usize::from(exchange.length)];
        Some(match exchange.state {
            State::Waiting => Due::Execute(id, exchange.command, bytes),
            _ => Due::Answer(id, exchange.command, exchange.status, bytes),
        })
    }

    /// Whether a request waits to be executed.
    pub(crate) fn has_waiting(&self) -> bool {
        self.exchanges
            .iter()
            .any(|exchange| exchange.state == State::Waiting)
    }

    /// Caches the response that is being sent for a request, if it fits.
    pub(crate) fn cache_response(&mut self, id: RequestId, status: Status, body: &[u8]) {
        let exchange = &mut self.exchanges[ring_index(id)];
        assert!(exchange.state == State::Waiting, "only what arrived is answered");

        exchange.status = status;
        if body.len() > ANSWER_KEPT_BYTES {
            exchange.state = State::TooLongToKeep;
            exchange.length = 0;
        } else {
            exchange.keep(body);
            exchange.state = State::Answered;
        }
    }

    /// Records that a cached response was sent.
    pub(crate) fn sent(&mut self, id: RequestId) {
        let exchange = &mut self.exchanges[ring_index(id)];
        assert!(exchange.state == State::Due, "only what is due is sent");
        exchange.state = State::Answered;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ECHO: Command = Command::SERVICE;

    fn executed(window: &mut Window, answer: &[u8]) -> Option<u64> {
        let Some(Due::Execute(id, ..)) = window.next_due(true) else {
            return None;
        };
        window.cache_response(id, Status::Ok, answer);
        Some(id.0)
    }

    #[test]
    fn duplicate_request_executes_once() {
        let mut window = Window::default();
        let id = RequestId(1);
        assert!(!window.has_waiting());
        assert_eq!(window.arrive(id, ECHO, b"x"), Ok(Arrival::Due));
        assert_eq!(window.arrive(id, ECHO, b"x"), Ok(Arrival::Due));
        assert!(window.has_waiting());
        assert_eq!(executed(&mut window, b"y"), Some(1));
        assert!(!window.has_waiting());
        assert_eq!(window.next_due(true), None);
        assert_eq!(window.arrive(id, ECHO, b"x"), Ok(Arrival::Due));
        assert_eq!(
            window.next_due(false),
            Some(Due::Answer(id, ECHO, Status::Ok, b"y"))
        );
        window.sent(id);
        window.release(RequestId(2));
        assert_eq!(window.arrive(id, ECHO, b"x"), Ok(Arrival::Ignored));
        assert_eq!(window.next_due(true), None);
    }

    #[test]
    fn oversized_response_is_recomputed() {
        let mut window = Window::default();
        assert_eq!(window.arrive(RequestId(1), ECHO, b""), Ok(Arrival::Due));
        assert_eq!(executed(&mut window, &[0; ANSWER_KEPT_BYTES + 1]), Some(1));
        assert_eq!(window.arrive(RequestId(1), ECHO, b""), Ok(Arrival::Due));
        assert_eq!(executed(&mut window, &[0; ANSWER_KEPT_BYTES]), Some(1));
        assert_eq!(window.arrive(RequestId(1), ECHO, b""), Ok(Arrival::Due));
        assert_eq!(executed(&mut window, b""), None, "this time it was kept");
    }

    #[test]
    fn rejects_request_beyond_window() {
        let mut window = Window::default();
        for id in 1..=REQUESTS_IN_FLIGHT_MAX as u64 {
            assert_eq!(window.arrive(RequestId(id), ECHO, b""), Ok(Arrival::Due));
        }
        assert_eq!(window.arrive(RequestId(5), ECHO, b""), Err(BeyondWindow));
        window.release(RequestId(2));
        assert_eq!(window.arrive(RequestId(5), ECHO, b""), Ok(Arrival::Due));
        assert_eq!(window.arrive(RequestId(u64::MAX), ECHO, b""), Err(BeyondWindow));
        window.release(RequestId(u64::MAX));
        window.release(RequestId(3));
        assert_eq!(window.arrive(RequestId(6), ECHO, b""), Ok(Arrival::Ignored));
    }

    #[test]
    fn new_server_resumes_session_mid_sequence() {
        let mut window = Window::default();
        window.release(RequestId(1000));
        assert_eq!(window.arrive(RequestId(1002), ECHO, b"b"), Ok(Arrival::Due));
        assert_eq!(window.arrive(RequestId(1001), ECHO, b"a"), Ok(Arrival::Due));
        assert_eq!(
            window.next_due(true),
            Some(Due::Execute(RequestId(1001), ECHO, b"a"))
        );
        assert_eq!(window.next_due(false), None, "not before the service has started");
        assert!(window.has_waiting());
    }

    #[test]
    fn release_frees_only_acknowledged_slots() {
        let mut window = Window::default();
        for id in 1..=4 {
            assert_eq!(window.arrive(RequestId(id), ECHO, b""), Ok(Arrival::Due));
            assert_eq!(executed(&mut window, b"y"), Some(id));
        }
        window.release(RequestId(3));
        for id in [3, 4] {
            assert_eq!(window.arrive(RequestId(id), ECHO, b""), Ok(Arrival::Due));
            let kept = Due::Answer(RequestId(id), ECHO, Status::Ok, b"y");
            assert_eq!(window.next_due(true), Some(kept));
            window.sent(RequestId(id));
        }
        for id in [5, 6] {
            assert_eq!(window.arrive(RequestId(id), ECHO, b""), Ok(Arrival::Due));
            assert_eq!(executed(&mut window, b"z"), Some(id));
        }
    }

    #[test]
    fn oversized_body_is_malformed() {
        let mut window = Window::default();
        let longest = [7; REQUEST_KEPT_BYTES];
        let fits = RequestId(2);
        assert_eq!(window.arrive(fits, ECHO, &longest), Ok(Arrival::Due));
        let execute = Due::Execute(fits, ECHO, &longest);
        assert_eq!(window.next_due(true), Some(execute));
        let id = RequestId(1);
        assert_eq!(
            window.arrive(id, ECHO, &[0; REQUEST_KEPT_BYTES + 1]),
            Ok(Arrival::Due)
        );
        assert_eq!(
            window.next_due(false),
            Some(Due::Answer(id, ECHO, Status::Malformed, b""))
        );
    }
}

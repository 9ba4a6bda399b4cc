//! Services: the work of a server for its clients beyond greeting and farewell.
//!
//! The service runs in the mount that leads. It gets every request with a command from
//! [`crate::format::wire::Command::SERVICE`] on. The client sends a request again, also to the next
//! server, until it is answered. One server executes a request once, and repeats the answer that it
//! kept. The next server may execute it again. If that does harm, the service must store the last
//! (rid, request id) together with its data, in one atomic step.

#[cfg(feature = "store")]
use super::stream::{Backend, Caller};
use crate::format::ids::{Ballot, Rid};
use crate::format::wire::{Command, RequestId, Status};

/// A request that reached the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// The client that sent the request.
    pub client: Rid,
    /// Number of the request in its session.
    pub id: RequestId,
    /// The command.
    pub command: Command,
    /// The payload.
    pub body: &'a [u8],
    /// The ballot under which this server acts: its term is the fencing token.
    pub server: Ballot,
}

/// The answer of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The status, and the length of the answer in the buffer. The server keeps an answer of up to
    /// [`crate::bounds::ANSWER_KEPT_BYTES`], and repeats it in this session. A request with a
    /// longer answer must be safe to execute again.
    Now(Status, usize),
    /// Not a command of this service.
    Unknown,
}

/// The work of a server for its clients.
pub trait Service {
    /// This mount leads and has recovered its table; the service may begin.
    fn started(&mut self, server: Ballot);
    /// This mount no longer leads. The service must stop all its work.
    fn stopped(&mut self);
    /// Executes a request and writes the answer into `answer`.
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply;
    /// A client left or was evicted. The service may free what the client held.
    fn client_gone(&mut self, client: Rid);

    /// The server's end of the streams, if this mount has one.
    #[cfg(feature = "store")]
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        None
    }

    /// The client's end of this mount's stream, if it has one.
    #[cfg(feature = "store")]
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        None
    }
}

/// A server that only elects, greets and says farewell.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct NoService;

impl Service for NoService {
    fn started(&mut self, _server: Ballot) {}
    fn stopped(&mut self) {}
    fn handle(&mut self, _request: &Request<'_>, _answer: &mut [u8]) -> Reply {
        Reply::Unknown
    }
    fn client_gone(&mut self, _client: Rid) {}
}

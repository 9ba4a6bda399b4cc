//! Application-defined requests, which the leader executes for its clients.

#[cfg(feature = "store")]
use super::stream::{Backend, Caller};
use crate::format::ids::{Ballot, Rid};
use crate::format::wire::{Command, RequestId, Status};

/// The longest response that a client can receive. See [`Service::response_too_long`].
pub const RESPONSE_BYTES_MAX: usize = crate::bounds::REQUEST_KEPT_BYTES;

/// A request that reached the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request<'a> {
    /// The client that sent the request.
    pub client: Rid,
    /// The request's sequence number in the client's session.
    pub id: RequestId,
    /// The command.
    pub command: Command,
    /// The payload.
    pub body: &'a [u8],
    /// The ballot under which this server acts: its term is the fencing token.
    pub server: Ballot,
}

/// A service's response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The status, and the length of the response in the buffer. The server caches up to
    /// [`crate::bounds::ANSWER_KEPT_BYTES`] for retries in this session. A request with a longer response
    /// must be safe to execute again. The limit is [`RESPONSE_BYTES_MAX`].
    Now(Status, usize),
    /// Not a command of this service.
    Unknown,
}

/// The request handler that runs on the leader.
///
/// It gets every request whose command is [`Command::SERVICE`] or higher.
/// A client retries a request until it has a response, also across a failover. A leader replays a
/// response that was short enough to cache, but the next leader may execute the request again. If that is
/// harmful, the service must store the last client id and request id atomically with its data.
/// The `durable` module does that for you: see docs/own-service.md.
pub trait Service {
    /// This node leads, and no write of a former leader can still land, so the service may load its data.
    /// After a fence, that takes up to [`write_time_max`](crate::Config::write_time_max). Clients join and
    /// leave meanwhile, but their requests and [`client_gone`](Self::client_gone) wait for this call.
    fn started(&mut self, server: Ballot);
    /// This node no longer leads. The service must stop all its work.
    fn stopped(&mut self);
    /// Executes a request, and writes a response of at most [`RESPONSE_BYTES_MAX`] into `answer`.
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply;
    /// A client left or was evicted. The service may free what the client held. If the leadership
    /// ends first, the next leader does not repeat this call.
    fn client_gone(&mut self, client: Rid);

    /// Whether the service may start while a fenced leader's last write can still land, for example
    /// because it stores nothing. That shortens a failover. The result must not change during a leadership.
    fn tolerates_late_writes(&self) -> bool {
        false
    }

    /// [`handle`](Self::handle) has returned more than [`RESPONSE_BYTES_MAX`]. The client receives
    /// [`Status::ServiceError`] with an empty body instead.
    fn response_too_long(&mut self, _request: &Request<'_>) {}

    /// Whether this service implements the admin commands of the `ostrakon` program. If not, the tools and
    /// other nodes do not send them. A service that wraps another, such as the `Board` of `ostrakon-linux`,
    /// must forward this method, and [`tolerates_late_writes`](Self::tolerates_late_writes) if it stores nothing.
    fn handles_admin_commands(&self) -> bool {
        false
    }

    /// The server's end of the streams, if this node has one.
    #[cfg(feature = "store")]
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        None
    }

    /// The client's end of this node's stream, if it has one.
    #[cfg(feature = "store")]
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        None
    }
}

/// The empty service, for a node that needs only election and membership.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct NoService;

impl Service for NoService {
    fn started(&mut self, _server: Ballot) {}
    fn stopped(&mut self) {}
    fn handle(&mut self, _request: &Request<'_>, _answer: &mut [u8]) -> Reply {
        Reply::Unknown
    }
    fn client_gone(&mut self, _client: Rid) {}
    fn tolerates_late_writes(&self) -> bool {
        true
    }
}

//! Runs your own server on the leader, with a small state that survives failovers. Implement
//! [`Application`], pass it to [`run_voter`] on each voter, and send requests through a [`Connection`].
//! The guide is docs/own-service.md.

use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::{fmt, io};

pub use ostrakon_core::Rid;
use ostrakon_core::durable::Client;
pub use ostrakon_core::durable::{Application, Buffer, Error, Problem, Request, Spec};
use ostrakon_core::server::stream::WithStreams;
use ostrakon_core::{Duration, Instant, Mount, NoService};

pub use crate::cli::application::run_voter;
use crate::clock;
use crate::disk::Access;
use crate::host::{HeapMemory, Host, HostEvent, HostOptions, Order, Orders, Steer, Steering};
use crate::offline::Volume;
use crate::offline::reserved::check_owner;

/// How long a closing connection tries to unmount cleanly. Failing that, the leader evicts it later.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Effectively forever. A longer timeout could overflow.
const TIMEOUT_MAX_MICROS: u128 = 1 << 62;

/// Why a call has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CallError {
    /// The request has failed.
    Request(Error),
    /// No response came in time, perhaps for this reason. The request may still be applied.
    TimedOut(Option<Problem>),
    /// The client was evicted, or has lost its device. What it held is reclaimed, and the request may have
    /// been applied. Open a new connection.
    Ended,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(error) => error.fmt(f),
            Self::TimedOut(Some(problem)) => write!(f, "timed out, because {problem}"),
            Self::TimedOut(None) => f.write_str("no leader has responded in time: see `ostrakon status`"),
            Self::Ended => f.write_str(
                "this client was evicted or has lost its device, so it no longer holds any resources",
            ),
        }
    }
}

impl std::error::Error for CallError {}

/// A client of the application, whichever host leads. Its own thread keeps it in the cluster. Dropping it
/// leaves the cluster, and the leader then reclaims what it held.
#[derive(Debug)]
pub struct Connection {
    rid: Rid,
    timeout: Duration,
    orders: Orders,
    calls: Sender<Call>,
    thread: Option<JoinHandle<()>>,
}

impl Connection {
    /// Joins the cluster of the volume on `device`, without waiting for a leader. `timeout` limits each
    /// call, and should outlast a failover.
    ///
    /// # Errors
    /// If the volume cannot be opened, or belongs to a store or another application.
    pub fn open(device: impl AsRef<Path>, spec: Spec, timeout: std::time::Duration) -> io::Result<Self> {
        let volume = Volume::open(device.as_ref(), Access::Read).map_err(io::Error::other)?;
        check_owner(&volume, spec.label()).map_err(io::Error::other)?;
        let orders = Orders::default();
        let (calls, queue) = mpsc::channel();
        let mut options = HostOptions::client(volume, orders.clone())?;
        options.config.unmount_time_max = Some(UNMOUNT_TIMEOUT);
        let rid = options.config.rid;
        let service = WithStreams {
            service: NoService,
            backend: (),
            caller: Client::new(spec),
        };
        let mut event_loop = Host::start(options, service)
            .map_err(io::Error::other)?
            .into_embedded();
        let thread = std::thread::Builder::new()
            .name("ostrakon-client".to_owned())
            .spawn(move || {
                let mut dispatcher = Dispatcher { queue, current: None };
                while event_loop
                    .turn(&mut dispatcher)
                    .is_some_and(|wait| event_loop.take_events(wait).is_ok())
                {}
            })?;
        let timeout = Duration(timeout.as_micros().min(TIMEOUT_MAX_MICROS) as u64);
        Ok(Self {
            rid,
            timeout,
            orders,
            calls,
            thread: Some(thread),
        })
    }

    /// Sends a request, and waits for its response. It is applied once, across any number of failovers.
    /// The calls of several threads run one after another.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn call(&self, request: &[u8]) -> Result<Vec<u8>, CallError> {
        let (reply, response) = mpsc::channel();
        let call = Call {
            request: request.to_vec(),
            deadline: clock::now() + self.timeout,
            reply,
        };
        self.calls.send(call).map_err(|_| CallError::Ended)?;
        self.orders.wake_up();
        response.recv().unwrap_or(Err(CallError::Ended))
    }

    /// The node ID, which the application sees as [`Request::client`].
    pub const fn rid(&self) -> Rid {
        self.rid
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.orders.give(Order::Unmount);
        // If the thread panicked, that has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

type ClientService = WithStreams<NoService, (), Client>;

struct Call {
    request: Vec<u8>,
    deadline: Instant,
    reply: Sender<Result<Vec<u8>, CallError>>,
}

/// Passes the queued calls to core's client.
struct Dispatcher {
    queue: Receiver<Call>,
    current: Option<Call>,
}

impl Dispatcher {
    /// Returns when the next turn is due.
    fn poll(&mut self, now: Instant, client: &mut Client) -> Option<Instant> {
        let result = match (&self.current, client.take_response()) {
            (Some(_), Some(response)) => response.map(<[u8]>::to_vec).map_err(CallError::Request),
            (Some(call), None) if now < call.deadline => return Some(call.deadline),
            (Some(_), None) => Err(CallError::TimedOut(client.problem())),
            (None, _) => match client.send(&self.current.insert(self.queue.try_recv().ok()?).request) {
                Ok(()) => return Some(now),
                Err(error) => Err(CallError::Request(error)),
            },
        };
        client.cancel();
        // The caller blocks until it has this result.
        let _ = self.current.take()?.reply.send(result);
        Some(now)
    }
}

impl Steer<ClientService> for Dispatcher {
    fn hear(&mut self, _: &HostEvent) -> bool {
        false
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, ClientService>, _: bool) -> Steering {
        Steering {
            next_turn: self.poll(now, &mut mount.service().caller),
            ..Steering::default()
        }
    }
}

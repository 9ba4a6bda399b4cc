//! A program's handle to a durable application. It queues calls for the `Dispatcher`.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender};
use std::thread::JoinHandle;
use std::{fmt, io};

use ostrakon_core::durable::{Client, Error, Problem, Spec};
use ostrakon_core::server::stream::WithStreams;
use ostrakon_core::{Duration, NoService, Rid};

use super::dispatcher::{Call, Dispatcher, Operation, Shared};
use super::ended::ended_clients;
use super::shutdown;
use crate::clock;
use crate::disk::Access;
use crate::fence::is_address_of_this_host;
use crate::host::{Host, HostOptions, Order};
use crate::offline::Volume;
use crate::offline::reserved::check_owner;
use crate::runtime::{MountLock, Note, RuntimeDir};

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
    /// The client was evicted or has lost its device, or this process's voter has stopped. What it held is
    /// reclaimed, and the request may have been applied. Open a new connection.
    Ended,
    /// A fenced client was evicted, and the request may have been applied. Stop writing, and
    /// [`close`](Connection::close) the connection before this host is fenced.
    Evicted,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(error) => error.fmt(f),
            Self::TimedOut(Some(problem)) => write!(f, "timed out, because {problem}"),
            Self::TimedOut(None) => f.write_str("no leader has responded in time: see `ostrakon status`"),
            Self::Ended => f.write_str(
                "this client was evicted or has lost its device, or its voter has stopped, so it no longer \
                 holds any resources",
            ),
            Self::Evicted => f.write_str(
                "this client was evicted, because the leader could not reach it for its recovery time: stop \
                 writing and close the connection, or this host is fenced",
            ),
        }
    }
}

impl std::error::Error for CallError {}

/// A client of the application, whichever host leads. Its own thread keeps it in the cluster. Dropping it
/// leaves the cluster, and the leader then reclaims what it held. A fenced client must [`close`](Self::close)
/// instead.
#[derive(Debug)]
pub struct Connection {
    rid: Rid,
    spec: Spec,
    timeout: Duration,
    shared: Arc<Shared>,
    calls: Sender<Call>,
    thread: Option<JoinHandle<()>>,
    /// A fenced client's lock file, which shows other processes of this host that it may still write.
    lock: Option<MountLock>,
}

impl Connection {
    /// Joins the cluster of the volume on `device`, without waiting for a leader. `timeout` limits each
    /// call, and should outlast a failover.
    ///
    /// # Errors
    /// If the volume cannot be opened, or belongs to a store or another application.
    pub fn open(device: impl AsRef<Path>, spec: Spec, timeout: std::time::Duration) -> io::Result<Self> {
        if spec.label().has_fenced_clients() {
            return Err(invalid(
                "the Spec has fenced clients: use Connection::open_fenced",
            ));
        }
        let connection = Self::start(open_owned(device.as_ref(), spec)?, spec, limited(timeout))?;
        shutdown::register(&connection.shared);
        Ok(connection)
    }

    /// Joins as a [fenced client](Spec::with_fenced_clients), and waits until the leader has registered it.
    /// `address` is this host's, as the voters' fence maps list it. This also reports the earlier clients
    /// that have closed or died on this host, so that they need no fence. All of them must use the same
    /// runtime directory.
    ///
    /// Fenced clients are **experimental** until a release passes without a loss in them.
    ///
    /// # Errors
    /// As for [`open`](Self::open), or if this host lacks the address. A failed registration has a
    /// [`CallError`] as its inner error.
    pub fn open_fenced(
        device: impl AsRef<Path>,
        spec: Spec,
        address: IpAddr,
        timeout: std::time::Duration,
    ) -> io::Result<Self> {
        let address = address.to_canonical();
        if !spec.label().has_fenced_clients() {
            return Err(invalid(
                "the Spec has no fenced clients: add Spec::with_fenced_clients",
            ));
        } else if !is_address_of_this_host(address) {
            return Err(invalid(format!(
                "this host does not have the address {address}, so another host would be fenced in its place"
            )));
        }
        let volume = open_owned(device.as_ref(), spec)?;
        let ended = ended_clients(&volume).unwrap_or_default();
        let runtime = RuntimeDir::default_dir();
        for &client in &ended {
            runtime.renew_client_record(volume.state().volume, client);
        }
        runtime.prune_client_records(volume.state().volume);
        let mut connection = Self::start(volume, spec, limited(timeout))?;
        connection.confirm(&ended).map_err(io::Error::other)?;
        let lock = runtime.lock(connection.shared.volume, connection.rid())?;
        lock.set_note(Note::Client, true);
        if let Err(error) = connection.run(Operation::Register(address)) {
            if matches!(
                error,
                CallError::Request(Error::NotFenceable | Error::TooManyFencedClients)
            ) {
                lock.remove();
            } else {
                // It may be registered, and must not cost its host a fence. It has written nothing.
                lock.close_client();
                connection.timeout = UNMOUNT_TIMEOUT;
                let _ = connection.run(Operation::Release(None));
            }
            return Err(io::Error::other(error));
        }
        connection.lock = Some(lock);
        // The first read misses a client that died before its registration was committed.
        if let Ok(volume) = Volume::open(device.as_ref(), Access::Read) {
            let _ = connection.confirm(&ended_clients(&volume).unwrap_or_default());
        }
        shutdown::register(&connection.shared);
        Ok(connection)
    }

    /// Tells the leader that these clients of this application are fenced, or have ended.
    pub(crate) fn confirm_fences(
        volume: Volume,
        spec: Spec,
        clients: &[Rid],
        timeout: std::time::Duration,
    ) -> io::Result<()> {
        let connection = Self::start(volume, spec, limited(timeout))?;
        shutdown::register(&connection.shared);
        connection.confirm(clients).map_err(io::Error::other)
    }

    fn confirm(&self, clients: &[Rid]) -> Result<(), CallError> {
        for &client in clients {
            self.run(Operation::ConfirmFence(client))?;
        }
        Ok(())
    }

    fn start(volume: Volume, spec: Spec, timeout: Duration) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(&volume, spec));
        let (calls, queue) = mpsc::channel();
        let mut options = HostOptions::client(volume, shared.orders.clone())?;
        options.config.unmount_time_max = Some(UNMOUNT_TIMEOUT);
        let rid = options.config.rid;
        let mut dispatcher = Dispatcher::new(queue, Arc::clone(&shared), &options.config);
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
                while event_loop
                    .turn(&mut dispatcher)
                    .is_some_and(|wait| event_loop.take_events(wait).is_ok())
                {}
            })?;
        Ok(Self {
            rid,
            spec,
            timeout,
            shared,
            calls,
            thread: Some(thread),
            lock: None,
        })
    }

    /// Sends a request, and waits for its response. It is applied once, across any number of failovers.
    /// The calls of several threads run one after another.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn call(&self, request: &[u8]) -> Result<Vec<u8>, CallError> {
        self.run(Operation::Request(request.to_vec()))
    }

    fn run(&self, operation: Operation) -> Result<Vec<u8>, CallError> {
        let (reply, response) = mpsc::channel();
        let call = Call {
            operation,
            deadline: clock::now() + self.timeout,
            reply,
        };
        self.calls.send(call).map_err(|_| self.shared.end_reason())?;
        self.shared.orders.wake_up();
        response.recv().unwrap_or_else(|_| Err(self.shared.end_reason()))
    }

    /// The node ID, which the application sees as [`Request::client`](ostrakon_core::durable::Request::client).
    pub const fn rid(&self) -> Rid {
        self.rid
    }

    /// Whether the connection has ended or was evicted, or this process's voter is stopping or has stopped. It
    /// then stays true. A fenced client should stop writing, and [`close`](Self::close). This does not block,
    /// and replaces no fence: a process may freeze right after it.
    pub fn must_close(&self) -> bool {
        self.shared.is_evicted.load(Ordering::SeqCst)
            || self.shared.has_ended.load(Ordering::SeqCst)
            || shutdown::has_begun_for(self.shared.volume)
    }

    /// Leaves the cluster. A fenced client thereby promises that all its write calls have returned, and that it
    /// makes no more. The leader reclaims what it holds after its `io-timeout`, because a failed write may still
    /// land. This call does not wait for that, and also works after an eviction.
    ///
    /// # Errors
    /// If no leader has recorded that promise. This host is then fenced, unless an
    /// [`open_fenced`](Self::open_fenced) in this or another of its processes reports it in time.
    pub fn close(mut self) -> Result<(), CallError> {
        let Some(lock) = self.lock.take() else {
            return Ok(());
        };
        lock.close_client();
        match self.run(Operation::Release(None)) {
            // A node ID can join only once.
            Err(CallError::Ended | CallError::Evicted) => {
                let volume = Volume::open(&self.shared.device, Access::Read).map_err(|_| CallError::Ended)?;
                let second = Self::start(volume, self.spec, self.timeout).map_err(|_| CallError::Ended)?;
                second.run(Operation::Release(Some(self.rid)))?
            }
            result => result?,
        };
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // The process may go on writing, so only its end may free the lock.
        std::mem::forget(self.lock.take());
        self.shared.orders.give(Order::Unmount);
        // If the thread panicked, that has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why.into())
}

fn limited(timeout: std::time::Duration) -> Duration {
    Duration(timeout.as_micros().min(TIMEOUT_MAX_MICROS) as u64)
}

fn open_owned(device: &Path, spec: Spec) -> io::Result<Volume> {
    let volume = Volume::open(device, Access::Read).map_err(io::Error::other)?;
    check_owner(&volume, spec.label()).map_err(io::Error::other)?;
    Ok(volume)
}

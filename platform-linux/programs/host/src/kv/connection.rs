//! The application's handle to the store. It encodes requests, and queues them for the `Dispatcher`.
//!
//! That runs in the event loop of the connection's *mount*, a non-voting cluster node. A *turn* is one
//! iteration of this loop.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::Waker;
use std::thread::JoinHandle;

use ostrakon_core::store::{Extension, Lane, LeaseId, Request, precondition};
use ostrakon_core::{Ballot, Duration, Rid};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;

use super::dispatcher::{Call, Dispatcher, FIRST_ELECTION_TIME, PartialKeys, TimeoutScope, caller};
use super::lock::EVICTION_TIME_MIN;
use super::mailbox::Mailbox;
use super::{Answer, Error, PolledMount};
use crate::{EmbeddedClient, HostOptions, Order, Orders};

/// How long a closing connection tries to unmount cleanly. Failing that, the leader evicts it later.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest timeout. A connection that times out leaves the cluster, which releases its locks. Their
/// holders rely on them for `EVICTION_TIME_MIN` after a confirmation, so it must not leave sooner.
const TIMEOUT_MIN_MICROS: u128 = EVICTION_TIME_MIN.0 as u128;

/// Effectively forever. A longer timeout could overflow.
const TIMEOUT_MAX_MICROS: u128 = 1 << 62;

/// State shared between the event loop and the application's threads.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    /// Wakes the event loop, or asks it to unmount.
    pub(super) orders: Orders,
    ended: OnceLock<Error>,
    leader: Mutex<Option<Ballot>>,
    is_turn_due: AtomicBool,
    /// Whether the last leader had more than `LANES_MAX` request slots, and this connection uses them.
    pub(super) has_wide_lanes: AtomicBool,
    /// The task that drives the event loop, if that has no thread of its own.
    task: Mutex<Option<Waker>>,
}

impl SharedState {
    /// Wakes the event loop. Only the first call since its last turn costs a system call.
    pub(super) fn wake_loop(&self) {
        if !self.is_turn_due.swap(true, Ordering::SeqCst) {
            match &*self.task.lock().unwrap_or_else(PoisonError::into_inner) {
                Some(task) => task.wake_by_ref(),
                None => self.orders.wake_up(),
            }
        }
    }

    /// Returns whether a turn is due. Otherwise this task is woken when one is.
    pub(super) fn is_turn_due(&self, task: &Waker) -> bool {
        let mut known = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        known.get_or_insert_with(|| task.clone()).clone_from(task);
        self.is_turn_due.load(Ordering::SeqCst)
    }

    /// Clears the wake-up flag, and publishes the leader. Must precede processing the calls, or a wake-up
    /// could be lost.
    pub(super) fn begin_turn(&self, leader: Option<Ballot>) {
        self.is_turn_due.swap(false, Ordering::SeqCst);
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
    }

    /// Starts unmounting. Only the first reason is kept.
    pub(super) fn end(&self, why: Error) {
        self.ended.get_or_init(|| why);
        self.orders.give(Order::Unmount);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    pub(super) fn end_reason(&self) -> Error {
        let unexpected = || Error::system("the node stopped unexpectedly: check the device");
        self.ended.get().cloned().unwrap_or_else(unexpected)
    }
}

/// A connection to the store of a volume, whichever host leads. Many threads can share it.
///
/// Up to [`LANES_MAX`](ostrakon_core::store::LANES_MAX) requests are in flight at once, including
/// watches. Further requests are queued.
#[derive(Debug)]
pub struct Connection {
    rid: Rid,
    calls: Sender<Call>,
    wide_calls: Option<Sender<Call>>,
    shared: Arc<SharedState>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Connection {
    /// Joins the cluster of the volume on `device`, without waiting for a leader. The connection ends
    /// after `timeout` without a leader. A shorter timeout than one second is raised to that.
    ///
    /// While the store has an unfinished import, requests for keys and leases fail with
    /// [`Error::UnfinishedImport`].
    ///
    /// # Errors
    /// [`Error::Volume`] or [`Error::System`].
    pub fn open(device: &Path, timeout: std::time::Duration) -> Result<Self, Error> {
        Self::open_for(TimeoutScope::Leader, PartialKeys::Refused, device, timeout)
    }

    /// Like [`open`](Self::open), but the connection also ends when a response makes no progress for
    /// `timeout`. A watch may stay idle indefinitely, as long as the leader responds to other requests.
    ///
    /// It also serves the keys of an unfinished import.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    #[doc(hidden)]
    pub fn open_with_timeout(device: &Path, timeout: std::time::Duration) -> Result<Self, Error> {
        Self::open_for_command(device, timeout, PartialKeys::Accepted)
    }

    /// Like [`open_with_timeout`](Self::open_with_timeout), but the caller says whether it may use the keys of
    /// an unfinished import.
    #[doc(hidden)]
    pub fn open_for_command(
        device: &Path,
        timeout: std::time::Duration,
        partial_keys: PartialKeys,
    ) -> Result<Self, Error> {
        Self::open_for(TimeoutScope::Responses, partial_keys, device, timeout)
    }

    /// Like [`open`](Self::open), but without a thread or a timeout. An async program drives the
    /// [`PolledMount`] itself, which saves two context switches per request. Blocking methods must then
    /// be called from other threads.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_polled(device: &Path) -> Result<(Self, PolledMount), Error> {
        Self::start(
            TimeoutScope::Leader,
            PartialKeys::Refused,
            device,
            std::time::Duration::MAX,
        )
    }

    /// Like [`open_polled`](Self::open_polled), but serves the keys of an unfinished import. The gateway
    /// checks for one itself, because it also refuses its own metadata then.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    #[doc(hidden)]
    pub fn open_for_gateway(device: &Path) -> Result<(Self, PolledMount), Error> {
        let (mut connection, mut mount) = Self::start(
            TimeoutScope::Leader,
            PartialKeys::Accepted,
            device,
            std::time::Duration::MAX,
        )?;
        connection.wide_calls = Some(mount.use_wide_lanes());
        Ok((connection, mount))
    }

    /// Whether the gateway can have more than `LANES_MAX` requests in flight.
    #[doc(hidden)]
    pub fn has_wide_lanes(&self) -> bool {
        self.shared.has_wide_lanes.load(Ordering::Relaxed)
    }

    fn open_for(
        timeout_scope: TimeoutScope,
        partial_keys: PartialKeys,
        device: &Path,
        timeout: std::time::Duration,
    ) -> Result<Self, Error> {
        let (mut connection, mount) = Self::start(timeout_scope, partial_keys, device, timeout)?;
        let thread = std::thread::Builder::new().name("ostrakon-kv".to_owned());
        connection.thread = Mutex::new(Some(thread.spawn(|| mount.run()).map_err(Error::system)?));
        Ok(connection)
    }

    fn start(
        timeout_scope: TimeoutScope,
        partial_keys: PartialKeys,
        device: &Path,
        timeout: std::time::Duration,
    ) -> Result<(Self, PolledMount), Error> {
        let volume = Volume::open(device, Access::Read).map_err(|error| Error::Volume(error.into()))?;

        let shared = Arc::<SharedState>::default();
        let (calls, waiting) = mpsc::channel();
        let dispatcher = Dispatcher {
            waiting,
            shared: Arc::clone(&shared),
            timeout: Duration(timeout.as_micros().clamp(TIMEOUT_MIN_MICROS, TIMEOUT_MAX_MICROS) as u64),
            timeout_scope,
            leaderless_since: None,
            expects_leader_until: clock::now() + FIRST_ELECTION_TIME,
            device: volume.mirror().is_none().then(|| device.to_owned()),
            space_check: None,
            next_lane: Lane(0),
            waiting_wide: None,
        };

        let mut options = HostOptions::client(volume, shared.orders.clone()).map_err(Error::system)?;
        options.config.unmount_time_max = Some(UNMOUNT_TIMEOUT);
        let connection = Self::new(options.config.rid, calls, shared);
        let event_loop = EmbeddedClient::start(options, caller(partial_keys)).map_err(Error::system)?;
        Ok((connection, PolledMount::new(event_loop, dispatcher)))
    }

    pub(super) const fn new(rid: Rid, calls: Sender<Call>, shared: Arc<SharedState>) -> Self {
        Self {
            rid,
            calls,
            wide_calls: None,
            shared,
            thread: Mutex::new(None),
        }
    }

    /// Sends a request without blocking. Concurrent requests may be applied in any order.
    pub fn send(&self, request: &Request<'_>) -> Answer {
        self.send_encoded(matches!(request, Request::Watch(_)), |bytes| {
            request.encode(bytes)
        })
    }

    /// Like [`send`](Self::send), for the requests that [`Request`] lacks.
    pub fn send_extension(&self, request: &Extension<'_>) -> Answer {
        self.send_encoded(may_wait(request), |bytes| request.encode(bytes))
    }

    /// Like [`send`](Self::send), but the request fails as [`STALE`](super::Failure::STALE) unless the
    /// private values (metadata outside the key space) have this
    /// [version](super::StoreStatus::private_version). This needs format 3 or later.
    pub fn send_if(&self, private_version: u64, request: &Request<'_>) -> Answer {
        let encode = with_precondition(private_version, |bytes| request.encode(bytes));
        self.send_encoded(matches!(request, Request::Watch(_)), encode)
    }

    /// Like [`send_if`](Self::send_if), for an extension.
    pub fn send_extension_if(&self, private_version: u64, request: &Extension<'_>) -> Answer {
        self.send_encoded(
            may_wait(request),
            with_precondition(private_version, |bytes| request.encode(bytes)),
        )
    }

    /// `encode` returns the request's length, as an error if the buffer is too short.
    fn send_encoded(&self, is_watch: bool, encode: impl Fn(&mut [u8]) -> Result<usize, usize>) -> Answer {
        self.enqueue(&self.calls, is_watch, encode)
    }

    /// Sends one of the gateway's writes on a wide lane. It fails as `Failure::NoStore` if a leader without those
    /// takes over, and may have been applied.
    #[doc(hidden)]
    pub fn send_wide(
        &self,
        private_version: Option<u64>,
        encode: impl Fn(&mut [u8]) -> Result<usize, usize>,
    ) -> Answer {
        let queue = self.wide_calls.as_ref().unwrap_or(&self.calls);
        match private_version {
            Some(version) => self.enqueue(queue, false, with_precondition(version, encode)),
            None => self.enqueue(queue, false, encode),
        }
    }

    fn enqueue(
        &self,
        queue: &Sender<Call>,
        is_watch: bool,
        encode: impl Fn(&mut [u8]) -> Result<usize, usize>,
    ) -> Answer {
        let mailbox = Arc::<Mailbox>::default();
        // If the mount has ended, the call is dropped, and the response reports why.
        let _ = queue.send(Call::new(encode, is_watch, Arc::clone(&mailbox)));
        self.shared.wake_loop();
        Answer {
            mailbox: Some(mailbox),
            shared: Arc::clone(&self.shared),
        }
    }

    /// The ballot of the connected leader. `None` during a failover, and after the connection has ended.
    #[doc(alias = "leader")]
    pub fn server(&self) -> Option<Ballot> {
        let leader = *self.shared.leader.lock().unwrap_or_else(PoisonError::into_inner);
        if self.ended().is_none() { leader } else { None }
    }

    /// Why this connection has ended, if it has. Only a new connection can then make requests.
    pub fn ended(&self) -> Option<&Error> {
        self.shared.ended.get()
    }

    /// The lease that ends when this connection is closed or evicted.
    pub const fn own_lease(&self) -> LeaseId {
        LeaseId::of_mount(self.rid)
    }

    /// Leaves the cluster, which takes at most a second. Dropping the connection does the same. A
    /// [`PolledMount`] leaves in its next turns.
    pub fn close(&self) {
        self.shared.end(Error::Closed);
        self.shared.wake_loop();
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        // If the thread panicked, that has already been printed.
        let _ = thread.take().map(JoinHandle::join);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

/// Whether the request may stay without a response for any time, as a watch does.
const fn may_wait(request: &Extension<'_>) -> bool {
    matches!(request, Extension::AwaitDeletion { .. })
}

/// Wraps an encoder so that it writes the precondition before the request.
fn with_precondition(
    private_version: u64,
    encode: impl Fn(&mut [u8]) -> Result<usize, usize>,
) -> impl Fn(&mut [u8]) -> Result<usize, usize> {
    let prefix = precondition(private_version);
    move |bytes| {
        // The buffer may be shorter than the prefix, because `Call::new` measures with an empty one.
        let (head, rest) = bytes.split_at_mut(prefix.len().min(bytes.len()));
        head.copy_from_slice(&prefix[..head.len()]);
        let with_prefix = |length| prefix.len() + length;
        encode(rest).map(with_prefix).map_err(with_prefix)
    }
}

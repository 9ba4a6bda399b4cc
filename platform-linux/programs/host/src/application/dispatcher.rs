//! Passes a connection's calls to core's client, and finds out why one gets no response.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use ostrakon_core::durable::{Client, Error, Problem, Spec};
use ostrakon_core::format::wire::Status;
use ostrakon_core::platform::earliest;
use ostrakon_core::server::stream::WithStreams;
use ostrakon_core::{
    BootId, Config, Duration, Event, Fault, HostId, Instant, Mount, NoService, Rid, VolumeId,
};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::{Table, Volume};

use super::{CallError, shutdown};
use crate::{HeapMemory, HostEvent, LoopExtension, Order, Orders, Steering};

/// How often a client without a leader reads the client table. Most failovers end before the first read.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

type ClientService = WithStreams<NoService, (), Client>;

/// What a connection shares with its event loop.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) device: PathBuf,
    pub(super) volume: VolumeId,
    pub(super) is_fenced: bool,
    pub(super) orders: Orders,
    pub(super) is_evicted: AtomicBool,
    pub(super) has_ended: AtomicBool,
    pub(super) is_closing: AtomicBool,
    calls: Sender<Call>,
}

impl Shared {
    /// Also returns the [`Dispatcher`]'s end of the queue.
    pub(super) fn new(volume: &Volume, spec: Spec) -> (Arc<Self>, Receiver<Call>) {
        let path = volume.device().path();
        let (calls, queue) = mpsc::channel();
        let shared = Self {
            device: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            volume: volume.state().volume,
            is_fenced: spec.label().has_fenced_clients(),
            orders: Orders::default(),
            is_evicted: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            calls,
        };
        (Arc::new(shared), queue)
    }

    /// Queues an operation, and waits for its result.
    pub(super) fn run(&self, operation: Operation, timeout: Duration) -> Result<Vec<u8>, CallError> {
        let (reply, response) = mpsc::channel();
        let call = Call {
            operation,
            deadline: ostrakon_linux_shim::clock::now() + timeout,
            reply,
        };
        self.calls.send(call).map_err(|_| self.end_reason())?;
        self.orders.wake_up();
        response.recv().unwrap_or_else(|_| Err(self.end_reason()))
    }

    /// Tells the leader that these clients issue no more writes.
    pub(super) fn confirm(&self, clients: &[Rid], timeout: Duration) -> Result<(), CallError> {
        for &client in clients {
            self.run(Operation::ConfirmFence(client), timeout)?;
        }
        Ok(())
    }

    /// Ends the connection if the client table shows that `rid` was evicted. This reads the disk.
    fn check_record(&self, rid: Rid) {
        if has_lost_record(&self.device, self.volume, rid) {
            self.is_evicted.store(true, Ordering::SeqCst);
            self.orders.give(Order::Force);
        }
    }

    pub(super) fn end_reason(&self) -> CallError {
        if self.is_fenced && self.is_evicted.load(Ordering::SeqCst) {
            CallError::Evicted
        } else {
            CallError::Ended
        }
    }
}

pub(super) enum Operation {
    Request(Vec<u8>),
    /// The address of this host, and how long a write to its data disks can take to land.
    Register(IpAddr, Duration),
    /// Releases the client with this node ID, or this connection's own client for `None`.
    Release(Option<Rid>),
    ConfirmFence(Rid),
}

pub(super) struct Call {
    operation: Operation,
    deadline: Instant,
    reply: Sender<Result<Vec<u8>, CallError>>,
}

pub(super) struct Dispatcher {
    queue: Receiver<Call>,
    current: Option<Call>,
    shared: Arc<Shared>,
    host: HostId,
    boot: BootId,
    /// The leader has refused this client for lack of a slot.
    is_refused: bool,
    /// When to look for this client's record. `None` while it is connected, or has never had one.
    check_at: Option<Instant>,
    check: Option<JoinHandle<()>>,
}

impl Dispatcher {
    pub(super) const fn new(queue: Receiver<Call>, shared: Arc<Shared>, config: &Config) -> Self {
        Self {
            queue,
            current: None,
            shared,
            host: config.host,
            boot: config.boot,
            is_refused: false,
            check_at: None,
            check: None,
        }
    }

    /// Returns when the next turn is due.
    fn poll(&mut self, now: Instant, client: &mut Client) -> Option<Instant> {
        let refusal = self.is_refused.then_some(Problem::ClientTableFull);
        // The arms are in order of precedence: a response, a refusal, waiting, and then the timeout.
        // The last arm starts the next call, if none is in progress.
        let result = match (&self.current, client.take_response(), refusal) {
            (Some(_), Some(Err(Error::Evicted)), _) if self.shared.is_fenced => {
                self.shared.is_evicted.store(true, Ordering::SeqCst);
                Err(CallError::Evicted)
            }
            (Some(_), Some(response), _) => response.map(<[u8]>::to_vec).map_err(CallError::Request),
            // A fenced client fails at once if the table is full. Others wait for a free slot.
            (Some(_), None, Some(problem)) if self.shared.is_fenced => {
                Err(CallError::Request(Error::Unavailable(problem)))
            }
            (Some(call), None, _) if now < call.deadline => return Some(call.deadline),
            (Some(_), None, _) => Err(CallError::TimedOut(refusal.or(client.problem()))),
            (None, ..) => {
                let sent = match &self.current.insert(self.queue.try_recv().ok()?).operation {
                    Operation::Request(request) => client.send(request),
                    Operation::Register(address, write_time) => {
                        client.register_with_write_time(*address, self.host, self.boot, *write_time)
                    }
                    Operation::Release(former) => client.release(*former),
                    Operation::ConfirmFence(lost) => client.confirm_fence(*lost),
                };
                match sent {
                    Ok(()) => return Some(now),
                    Err(error) => Err(CallError::Request(error)),
                }
            }
        };

        client.cancel();
        // The caller blocks until it has this result.
        let _ = self.current.take()?.reply.send(result);
        Some(now)
    }

    /// A client that has lost its network learns of its eviction from the disk. That may hang, so a thread
    /// reads it. Returns when the next check is due.
    fn check_eviction(&mut self, now: Instant, rid: Rid) -> Option<Instant> {
        if self.current.is_none() && !self.shared.is_fenced {
            return None;
        }

        if self.check_at.is_some_and(|due| now >= due) {
            self.check_at = Some(now + EVICTION_CHECK_INTERVAL);
            if self.check.as_ref().is_none_or(JoinHandle::is_finished) {
                let shared = Arc::clone(&self.shared);
                let check = move || shared.check_record(rid);
                self.check = std::thread::Builder::new().spawn(check).ok();
            }
        }
        self.check_at
    }
}

fn has_lost_record(device: &Path, id: VolumeId, rid: Rid) -> bool {
    Volume::open(device, Access::Read).is_ok_and(|volume| {
        let table = Table::read(&volume);
        let mut records = table.records(volume.state().unmount_barrier);
        // A missing record proves an eviction only in the same volume, and in an undamaged table.
        volume.state().volume == id
            && table.damaged().next().is_none()
            && records.all(|record| record.rid != rid)
    })
}

impl LoopExtension<ClientService> for Dispatcher {
    fn hear(&mut self, event: &HostEvent) -> bool {
        match event {
            HostEvent::Mount(Event::Connected { .. }) => {
                self.is_refused = false;
                self.check_at = None;
            }
            HostEvent::Mount(Event::Disconnected { .. }) => {
                self.check_at = Some(ostrakon_linux_shim::clock::now() + EVICTION_CHECK_INTERVAL);
            }
            HostEvent::Mount(Event::Evicted) => self.shared.is_evicted.store(true, Ordering::SeqCst),
            HostEvent::Mount(Event::Fault(Fault::Refused(Status::Full))) => self.is_refused = true,
            _ => {}
        }
        false
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, ClientService>, _: bool) -> Steering {
        let mut stop_at = shutdown::deadline(self.shared.volume);
        if stop_at.take_if(|at| now >= *at).is_some() && self.shared.orders.standing() == Order::Stay {
            self.shared.orders.give(Order::Unmount);
        }

        let call_at = self.poll(now, &mut mount.service().caller);
        Steering {
            next_turn: earliest(&[call_at, self.check_eviction(now, mount.rid()), stop_at]),
            ..Steering::default()
        }
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Ordering::SeqCst);
    }
}

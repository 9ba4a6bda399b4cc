//! What every node's event loop has: the disk, the network, and the orders from other threads.
//!
//! `System` executes the I/O of core's state machine (the *mount*), waits for it, and delivers the completions.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mio::event::Event as ReadyEvent;
use mio::{Events, Poll, Token, Waker};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::platform::earliest;
use ostrakon_core::{
    BlockNo, Closed, Config, ConnId, DiskRequest, Duration, Event, Instant, Memory, Mount, NetRequest,
    Service, Unmounted,
};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{
    AlignedBuffer, BlockIo, Caching, DeviceFile, IoError, Outcome, Plain, Pool, Writing,
};
use ostrakon_linux_shim::net::{NET_TOKENS, Net};
use ostrakon_sys::runtime::MountLock;

use super::mirror::{SuperblockFinder, Wake};
use super::{Guard, HostEvent, Notice, Order, Orders};

const WAKER: Token = Token(0);
pub(super) const DISK: Token = Token(1);
pub(super) const LINK: Token = Token(2);
const _: () = assert!(DISK.0 < NET_TOKENS && LINK.0 < NET_TOKENS);

/// The most socket events that the system returns at once.
pub(super) const EVENTS_MAX: usize = 1024;

/// Batches of socket events taken before the mount is polled, in addition to one event for each
/// connection. Without this limit, a flood could keep the mount from checking the time.
const BATCHES_MAX: usize = 8;

/// A wait of at least this length counts as idle, and spare buffers are freed before it.
const IDLE_WAIT_MIN: Duration = Duration::from_millis(250);

/// The longest wait. It keeps distant deadlines from overflowing the poll timeout.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The device of a mount, with the lock that is held while any thread may use the device.
pub(super) struct LockedDevice {
    pub(super) device: DeviceFile,
    pub(super) lock: Option<Arc<MountLock>>,
    /// An exclusive open of the same device.
    pub(super) claim: Option<DeviceFile>,
    pub(super) guard: Option<Guard>,
    /// See [`DeviceHandle::data_writes`](super::DeviceHandle::data_writes).
    pub(super) data_writes: AtomicU64,
}

impl BlockIo for LockedDevice {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.device.read_at(first, bytes)
    }
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        self.device.write_before(Some(deadline), first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        self.device.flush()
    }
    fn plain(&self) -> Option<Plain<'_>> {
        let file = self.device.plain_file()?;
        let lock = self.lock.as_ref()?.as_fd();
        let claim = self.claim.as_ref().map(AsFd::as_fd);
        Some(Plain { file, lock, claim })
    }
    fn writing(&self) -> Option<Writing> {
        Some(Box::new(self.guard.as_ref()?.writing()?))
    }
}

/// The I/O resources of a mount.
pub(super) struct System {
    pub(super) poll: Poll,
    pub(super) net: Net,
    pub(super) pool: Pool,
    /// What `pool` reads for a client of a replicated volume.
    pub(super) finder: Option<Arc<SuperblockFinder>>,
    pub(super) wake: Wake,
    /// Buffer for the next outgoing message.
    pub(super) message: Box<[u8]>,
    /// Buffer for the next disk request.
    pub(super) buffer: Option<AlignedBuffer>,
    pub(super) device: Arc<LockedDevice>,
    /// A request has failed, and the device's size was 0.
    pub(super) device_is_gone: bool,
    pub(super) orders: Orders,
    pub(super) applied_command: Order,
    /// Events to report before core's next ones.
    pub(super) pending_events: Vec<HostEvent>,
    pub(super) last_disk_error: Option<String>,
    pub(super) ended: Option<Unmounted>,
    /// The events of this turn.
    pub(super) emitted: Vec<HostEvent>,
    /// Whether the start was reported. The host knows of it before core does.
    started_reported: bool,
}

impl System {
    /// Starts the disk threads.
    pub(super) fn start(config: &Config, device: LockedDevice, orders: Orders) -> io::Result<Self> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let wake: Wake = Arc::new(move || {
            // This only fails if the counter is full, and then the loop wakes up anyway.
            let _ = waker.wake();
        });
        orders.set_wake(Arc::clone(&wake));

        // The caller has already read a valid superblock, so report `Started` without waiting for core.
        let device = Arc::new(device);
        let mut pending_events = vec![HostEvent::Mount(Event::Started)];
        if device.device.caching() == Caching::PageCache {
            let path = device.device.path().to_owned();
            pending_events.push(HostEvent::Notice(Notice::PageCache(path)));
        }

        // In replicated mode, the pool reads the newest superblock of the witness and the local replicas.
        // A voter's requests bypass the pool, and go to the mirror.
        let finder =
            (device.device.mirrored()).map(|id| Arc::new(SuperblockFinder::of(device.device.path(), id)));
        let io: Arc<dyn BlockIo> = match &finder {
            Some(finder) => finder.clone(),
            None => device.clone(),
        };
        let start_pool = if config.voter.is_some() {
            Pool::start
        } else {
            Pool::start_for_client
        };
        let pool = start_pool(io, config.transfer_blocks, Arc::clone(&wake))?;

        Ok(Self {
            poll,
            net: Net::new(registry),
            pool,
            finder,
            wake,
            message: vec![0; MESSAGE_BYTES_MAX].into(),
            buffer: None,
            device,
            device_is_gone: false,
            orders,
            applied_command: Order::Stay,
            pending_events,
            last_disk_error: None,
            ended: None,
            emitted: Vec::new(),
            started_reported: false,
        })
    }

    /// Waits for events, and notes which sockets are ready. `on_link` gets the events of a replica's link.
    pub(super) fn take_events(
        &mut self,
        events: &mut Events,
        mut wait: Duration,
        mut on_link: impl FnMut(&ReadyEvent),
    ) -> io::Result<()> {
        let batches = BATCHES_MAX + self.net.connections() / EVENTS_MAX;
        for _ in 0..batches {
            match self.poll.poll(events, Some(clock::std_duration(wait))) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }

            let ours = events.iter().filter(|event| event.token().0 >= NET_TOKENS);
            for event in ours {
                self.net.ready(event);
            }
            for event in events.iter().filter(|event| event.token() == LINK) {
                on_link(event);
            }

            if events.iter().count() < EVENTS_MAX {
                break;
            }
            wait = Duration::ZERO;
        }
        Ok(())
    }

    /// Delivers the completed disk requests. `on_error` gets each error.
    pub(super) fn take_disk<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
        on_error: impl Fn(IoError),
    ) {
        if let Some(error) = self.pool.take_ring_error() {
            let notice = Notice::IoUringRefused(error.to_string());
            self.pending_events.push(HostEvent::Notice(notice));
        }

        while let Some(completed) = self.pool.next_completed(clock::now()) {
            let message = match completed.outcome {
                Outcome::Done => None,
                Outcome::Failed(error) => {
                    on_error(error);
                    // A witness may hang, and is reopened for each read anyway.
                    let device = &self.device.device;
                    self.device_is_gone |=
                        device.mirrored().is_none() && device.size().is_ok_and(|size| size == 0);
                    Some(error.to_string())
                }
                Outcome::TimedOut { begun: true } => Some("the device does not respond".to_owned()),
                Outcome::TimedOut { begun: false } => {
                    Some("timed out in the queue: earlier requests are stuck in the device".to_owned())
                }
            };

            if let (DiskRequest::Write { first, .. }, Some(view)) = (completed.request, mount.super_view())
                && first >= view.state.geometry.clients
            {
                self.device.data_writes.fetch_add(1, Ordering::Relaxed);
            }
            mount.handle_disk(clock::now(), completed.id(), completed.outcome());

            if message != self.last_disk_error
                && let Some(words) = message.clone()
            {
                let request = completed.request;
                self.pending_events
                    .push(HostEvent::Notice(Notice::DiskError { request, words }));
            }
            self.last_disk_error = message;
            self.pool.release(completed);
        }

        // A clean stop begins with a read, so this takes effect before its first write.
        if mount.is_stopping() {
            self.pool.forbid_writes_while_hung();
        }
    }

    /// The standing order, if it is more urgent than the one that was applied.
    pub(super) fn new_order(&self) -> Option<Order> {
        Some(self.orders.standing()).filter(|&order| order > self.applied_command)
    }

    /// Queues an event. `Started` comes from both the host and core, and is reported only once.
    pub(super) fn emit(&mut self, event: HostEvent) {
        if let HostEvent::Mount(Event::Unmounted(how)) = event {
            self.ended = Some(how);
        }

        let started = event == HostEvent::Mount(Event::Started);
        if !started || !std::mem::replace(&mut self.started_reported, true) {
            self.emitted.push(event);
        }
    }

    pub(super) fn emit_pending(&mut self) {
        for event in std::mem::take(&mut self.pending_events) {
            self.emit(event);
        }
    }

    pub(super) fn request_net(&mut self, request: NetRequest) -> Result<(), Closed> {
        if matches!(self.ended, Some(Unmounted::Forced | Unmounted::NotSteppedDown)) {
            // This process is about to exit. Leave the connections open, so that the reporter process can
            // send the proof of death on them, which speeds up the failover.
            return Ok(());
        }

        let begun = self.net.request(request);
        if let Some(message) = self.net.take_listen_error() {
            let notice = Notice::CannotListen(message);
            self.pending_events.push(HostEvent::Notice(notice));
        }
        begun
    }

    /// Sends the first `length` bytes of `message`.
    pub(super) fn send(&mut self, conn: ConnId, length: usize) {
        self.net.transmit(conn, &self.message[..length]);
    }

    pub(super) fn disk_buffer(&mut self) -> &mut [u8] {
        self.buffer.get_or_insert_with(|| self.pool.buffer()).bytes_mut()
    }

    /// Submits a request, and with it the buffer.
    pub(super) fn submit(&mut self, request: DiskRequest) {
        if let Some(buffer) = self.buffer.take() {
            self.pool.submit(clock::now(), request, buffer);
        }
    }

    /// Tells the finder which leader this client of a replicated volume has reached.
    pub(super) fn follow_leader<M: Memory, S: Service>(&self, mount: &Mount<M, S>) {
        if let (Some(finder), Some((leader, _))) = (&self.finder, mount.connected_to()) {
            finder.follow(leader, mount.last_response_at());
        }
    }

    /// How the mount has ended, once it may be dropped.
    pub(super) fn ended(&self, mount_has_ended: bool) -> Option<Unmounted> {
        let how = self.ended?;
        let over = how == Unmounted::Forced || mount_has_ended;
        let clean = matches!(
            how,
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted
        );
        // A leader that lost its reservation key can leave cleanly while one of its writes still hangs.
        // The lock must then stay, so that this host does not register again before that write ends.
        let is_quiesced = self.pool.stuck() == 0;
        if let Some(lock) = &self.device.lock
            && over
            && clean
            && is_quiesced
        {
            lock.remove();
        }
        over.then_some(how)
    }

    /// Submits the disk requests and sends the messages of this iteration. Returns how long the loop may
    /// sleep.
    pub(super) fn begin_wait(&mut self, deadline: Option<Instant>) -> Duration {
        self.pool.begin(clock::now(), self.poll.registry(), DISK);
        self.net.flush();

        let wait = self.next_wait(deadline);
        if wait >= IDLE_WAIT_MIN && !self.pool.is_busy(clock::now()) {
            // Keep an unused buffer: every iteration asks for one, and would otherwise map a new one.
            self.buffer.take_if(|buffer| buffer.is_used);
            self.pool.rest();
        }
        wait
    }

    fn next_wait(&mut self, deadline: Option<Instant>) -> Duration {
        if self.net.has_work() || !self.pending_events.is_empty() {
            return Duration::ZERO;
        }

        let due = earliest(&[deadline, self.pool.next_deadline(), self.net.next_deadline()]);
        due.map_or(WAIT_MAX, |due| due.since(clock::now())).min(WAIT_MAX)
    }
}

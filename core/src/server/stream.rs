//! The interface for a service, such as the store, that needs long messages, streaming responses and its
//! own disk blocks.
//!
//! A *stream* is a bidirectional sequence of frames between a client's [`Caller`] and the leader's
//! [`Backend`]. It lasts as long as its connection. The `Mount` buffers no frames, and asks for one only
//! when the connection can send it, so retransmission is up to the two ends.

use super::service::{Reply, Request, Service};
use crate::format::ids::{Ballot, BlockNo, Rid, Term, VolumeId};
use crate::format::wire::BODY_BYTES_MAX;
use crate::platform::checksum::Checksum;
use crate::platform::disk::DiskOutcome;
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};

/// The buffer of one frame.
pub type FrameBuffer = [u8; BODY_BYTES_MAX];

/// A client's index in the client table, below [`Site::clients`]. Unrelated to the seats of a volume
/// without fencing.
#[doc(alias = "client index")]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Seat(pub u32);

/// A backend's startup parameters: its disk area, and the leader's term.
#[doc(alias = "backend context")]
#[derive(Clone, Copy, Debug)]
pub struct Site {
    /// The volume.
    pub volume: VolumeId,
    /// The first block that belongs to the backend.
    pub first: BlockNo,
    /// The number of its blocks.
    pub blocks: u64,
    /// The term of this leader. No other leader has it, unless the volume has seats.
    pub term: Term,
    /// The capacity of the client table.
    pub clients: u32,
    /// The platform's CRC-32C.
    pub checksum: Checksum,
}

/// The state of a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The backend cannot accept frames yet, so the server does not listen yet.
    Starting,
    /// The backend accepts frames.
    Running,
    /// The backend cannot start, and will retry. The server listens, but refuses streams.
    Unavailable,
    /// The backend has nothing to do on this volume. The server refuses streams.
    Off,
    /// This leader must stop. The fault, if any, is reported to the platform.
    Failed(Option<Fault>),
}

/// A backend's disk request. Block numbers are relative to [`Site::first`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// Passed back with the completion.
    pub tag: u8,
    /// The operation.
    pub action: Action,
    /// The first block.
    pub first: u64,
    /// The number of blocks. It is 0 for a flush.
    pub count: u32,
}

impl Transfer {
    /// As `first`, selects the one block that a backend has outside its area. It lies between the superblock
    /// copies, so a label there distinguishes an erased area from a new one.
    pub const OWNER: u64 = u64::MAX;

    /// The device block for this value of `first`, if the backend's area begins at `area`.
    pub const fn locate(area: BlockNo, first: u64) -> BlockNo {
        const OWNER_BLOCK: BlockNo = BlockNo(28);
        match first {
            Self::OWNER => OWNER_BLOCK,
            _ => BlockNo(area.0 + first),
        }
    }
}

/// The operation of a [`Transfer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads blocks.
    Read,
    /// Writes blocks, which are durable after the next flush.
    Write,
    /// Writes blocks, which are durable when the write completes.
    WriteDurably,
    /// Makes every completed write durable.
    Flush,
}

/// The peer broke the protocol of the stream. Its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadFrame;

/// Says whether a client is still mounted. A client that is not will never be mounted again.
pub type IsMounted<'a> = &'a dyn Fn(Rid) -> bool;

/// What the server knows about its clients, for a backend that frees their resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Membership {
    /// Follows each [`Backend::start`].
    Started(Instant, Timeouts),
    /// This client has unmounted cleanly.
    Left(Rid),
    /// This client was evicted or fenced, and its record is deleted.
    Evicted(Rid),
    /// An eviction begins. [`Evicted`](Self::Evicted) follows when it is durable.
    Evicting {
        /// The time.
        now: Instant,
        /// Whether no client could have joined until now.
        is_table_full: bool,
    },
    /// A client is evicted before its recovery time has passed, because all others are leaving.
    EvictingEarly(Instant),
    /// Another voter has pinged this leader, so the network works.
    VoterHeard(Instant),
}

/// The leader's timeouts, as in its [`Config`](crate::Config).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Timeouts {
    /// How long a client may be absent.
    pub recovery_time: Duration,
    /// How long a peer may be silent.
    pub silence_max: Duration,
    /// How long a write may stay in flight.
    pub write_time_max: Duration,
}

/// The server's end of all streams.
///
/// The server polls the backend, and fetches its frames and transfers, only while the election lets the
/// leader act. A clean stop waits for the backend's writes, because no successor fences a leader that
/// has stopped cleanly (R9).
///
/// A backend that stores data must:
///
/// - load nothing before the time given to [`expect_late_writes`](Self::expect_late_writes);
/// - respond only after a durable commit, and return [`Phase::Failed`] after a failed write;
/// - recognize the duplicates that its caller resends in [`Caller::begin_stream`]. An unmount does not wait
///   for responses;
/// - return true from [`is_required`](Self::is_required) if some voters lack it, so that they hand over;
/// - reclaim by comparing its state with the `is_mounted` of [`poll`](Self::poll), because no later leader
///   repeats [`client_gone`](Self::client_gone);
/// - forward [`handle_membership`](Self::handle_membership) and [`finish`](Self::finish), if it wraps a
///   `durable::Server`.
pub trait Backend {
    /// This node was elected, and all former leaders have stopped issuing writes. On a volume with seats,
    /// they may still run.
    fn start(&mut self, site: &Site);
    /// Follows each [`start`](Self::start). A write of an earlier leader may land until this time.
    fn expect_late_writes(&mut self, until: Instant);

    /// Whether the backend can serve this frame. If not, the server responds as if there were no backend.
    fn accepts(&self, _frame: &[u8]) -> bool {
        true
    }

    /// Returns true once after the backend has discarded its streams. The server then closes all client
    /// connections, and the clients resend their requests.
    fn take_restart(&mut self) -> bool {
        false
    }

    /// The backend's size in blocks, if it has grown beyond [`Site::blocks`].
    fn grown_blocks(&self) -> u64 {
        0
    }

    /// Whether this backend is safe while former leaders still run. Only such a node may lead a
    /// volume [with seats](crate::Geometry::has_seats).
    fn has_seat(&self) -> bool {
        false
    }
    /// Whether the last start has shown that this host cannot serve the volume. The node then hands over
    /// as soon as another voter can lead, and does not count as a standby.
    fn is_unfit(&self) -> bool {
        false
    }
    /// Whether the cluster needs this backend. A leader that runs none then hands over while this node is
    /// a standby.
    fn is_required(&self) -> bool {
        false
    }
    /// The format of the stored data, if the backend is unfit because this build cannot serve it.
    fn unsupported_format(&self) -> Option<u32> {
        None
    }
    /// Called periodically while this node does not lead and the backend [is unfit](Self::is_unfit).
    /// The backend may check, without I/O, whether the cause is gone.
    fn recheck_fitness(&mut self) {}
    /// Begins a clean stop: no more frames are exchanged. Returns whether the backend has final writes to
    /// make. If so, it is polled until it is [`Phase::Off`], for at most 500 ms.
    fn finish(&mut self) -> bool {
        false
    }
    /// This node no longer leads. No further completions are delivered.
    fn stop(&mut self);
    /// Does a bounded amount of work. `is_mounted` is `None` until the server knows its clients.
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase;
    /// When the next poll is due, if no input comes earlier.
    fn next_deadline(&self) -> Option<Instant>;
    /// Handles a frame from a client.
    ///
    /// # Errors
    /// If the frame is invalid.
    #[doc(alias = "receive")]
    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame>;
    /// This client's stream has ended, if it had one.
    fn end_stream(&mut self, seat: Seat);
    /// A client left or was evicted.
    fn client_gone(&mut self);
    /// Reports a change of the membership.
    fn handle_membership(&mut self, change: Membership);
    /// Chooses the client for the next frame, among those whose connection can send (`has_room`).
    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat>;
    /// Writes a frame for the client that was just chosen, and returns its length.
    #[doc(alias = "send")]
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize>;
    /// Estimates whether [`poll_disk`](Self::poll_disk) has a write, so that the platform can prepare its disk.
    fn is_write_due(&self) -> bool {
        false
    }
    /// The next disk request. It must fit into `buffer`, which receives the data of a write.
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer>;
    /// Handles a disk completion.
    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>);
}

/// The client's end of a stream.
pub trait Caller {
    /// A new stream begins. Its backend knows nothing of the frames that were sent before.
    fn begin_stream(&mut self);
    /// Writes the next frame, and returns its length.
    #[doc(alias = "send")]
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize>;
    /// Handles a frame from the backend.
    ///
    /// # Errors
    /// If the frame is invalid.
    #[doc(alias = "receive")]
    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame>;
    /// The leader has no running backend that can serve this stream.
    fn refused(&mut self);
    /// Whether the backend has shown that an earlier node had this rid. The caller itself must then fail its
    /// writes. The mount reports [`Fault::RidInUse`], and ends.
    fn has_reused_rid(&self) -> bool {
        false
    }
}

/// A service with one or both ends of a stream. `()` stands for an end that is missing.
#[derive(Clone, Debug, Default)]
pub struct WithStreams<S, B, C> {
    /// Handles the ordinary, short requests.
    pub service: S,
    /// Runs while this node leads.
    pub backend: B,
    /// Talks to the current leader's backend.
    pub caller: C,
}

impl<S: Service, B: Backend, C: Caller> Service for WithStreams<S, B, C> {
    fn started(&mut self, server: Ballot) {
        self.service.started(server);
    }
    fn stopped(&mut self) {
        self.service.stopped();
    }
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.service.handle(request, answer)
    }
    fn client_gone(&mut self, client: Rid) {
        self.service.client_gone(client);
    }
    fn tolerates_late_writes(&self) -> bool {
        self.service.tolerates_late_writes()
    }
    fn response_too_long(&mut self, request: &Request<'_>) {
        self.service.response_too_long(request);
    }
    fn handles_admin_commands(&self) -> bool {
        self.service.handles_admin_commands()
    }
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(&mut self.backend)
    }
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(&mut self.caller)
    }
}

impl Backend for () {
    fn start(&mut self, _: &Site) {}
    fn expect_late_writes(&mut self, _: Instant) {}
    fn stop(&mut self) {}
    fn poll(&mut self, _: Instant, _: Option<IsMounted<'_>>) -> Phase {
        Phase::Off
    }
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
    fn take(&mut self, _: Seat, _: Rid, _: &[u8]) -> Result<(), BadFrame> {
        Err(BadFrame)
    }
    fn end_stream(&mut self, _: Seat) {}
    fn client_gone(&mut self) {}
    fn handle_membership(&mut self, _: Membership) {}
    fn choose_seat(&mut self, _: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        None
    }
    fn give(&mut self, _: &mut FrameBuffer) -> Option<usize> {
        None
    }
    fn poll_disk(&mut self, _: Instant, _: &mut [u8]) -> Option<Transfer> {
        None
    }
    fn handle_disk(&mut self, _: Instant, _: u8, _: DiskOutcome<'_>) {}
}

impl Caller for () {
    fn begin_stream(&mut self) {}
    fn give(&mut self, _: &mut FrameBuffer) -> Option<usize> {
        None
    }
    fn take(&mut self, _: &[u8]) -> Result<(), BadFrame> {
        Err(BadFrame)
    }
    fn refused(&mut self) {}
}

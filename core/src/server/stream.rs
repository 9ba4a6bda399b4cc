//! Streams: the seam for a service with long messages, endless answers and blocks of its own.
//!
//! A stream is a sequence of frames in both directions, between a client's [`Caller`] and the
//! server's [`Backend`]. It begins and ends with its connection. The mount keeps no frame, and asks
//! for one only when the connection has room. So the two ends decide what to repeat.

use super::service::{Reply, Request, Service};
use crate::format::ids::{Ballot, BlockNo, Rid, Term, VolumeId};
use crate::format::wire::BODY_BYTES_MAX;
use crate::platform::checksum::Checksum;
use crate::platform::disk::DiskOutcome;
use crate::platform::event::Fault;
use crate::platform::time::Instant;

/// The buffer of one frame.
pub type FrameBuffer = [u8; BODY_BYTES_MAX];

/// A client's place in the client table. It is below [`Site::clients`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Seat(pub u32);

/// The place and the leadership in which a backend runs.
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
    /// Clients that the volume has room for.
    pub clients: u32,
    /// The platform's CRC-32C.
    pub checksum: Checksum,
}

/// The state of a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The backend cannot take frames yet. The server waits before it listens.
    Starting,
    /// The backend takes frames.
    Running,
    /// The backend cannot begin, and tries again later. The server listens, and refuses streams.
    Unavailable,
    /// The backend has nothing to do on this volume. The server refuses streams.
    Off,
    /// This leader must stop. The platform is told of the fault, if there is one.
    Failed(Option<Fault>),
}

/// A disk request of a backend. Blocks count from [`Site::first`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// Comes back with the outcome.
    pub tag: u8,
    /// The operation.
    pub action: Action,
    /// The first block.
    pub first: u64,
    /// The number of blocks. It is 0 for a flush.
    pub count: u32,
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

/// The server's end of all streams.
///
/// The server polls the backend, and takes its frames and transfers, only while the leader has the
/// right to act. The clean stop waits for the backend's writes (R9).
pub trait Backend {
    /// This mount was elected, and all earlier leaders are silent. With a seat, they need not be.
    fn start(&mut self, site: &Site);
    /// Follows each [`start`](Self::start). A write of an earlier leader may land until this time.
    fn expect_late_writes(&mut self, _until: Instant) {}

    /// Whether the backend can serve this frame. If not, the client hears that there is no backend.
    fn accepts(&self, _frame: &[u8]) -> bool {
        true
    }

    /// Says once that the backend has forgotten its streams. The server then closes the connections
    /// of all clients, which send their requests again.
    fn take_restart(&mut self) -> bool {
        false
    }

    /// The blocks of a backend that has grown beyond [`Site::blocks`].
    fn grown_blocks(&self) -> u64 {
        0
    }

    /// Whether this backend is safe beside earlier leaders that still run. Only such a mount leads a
    /// volume [with seats](crate::Geometry::has_seats).
    fn has_seat(&self) -> bool {
        false
    }
    /// Whether the last start has shown that this host cannot serve the volume. Its mount then hands
    /// over as soon as another voter can take over, and counts as no standby.
    fn is_unfit(&self) -> bool {
        false
    }
    /// The format of the stored data, if the backend is unfit because this build cannot serve it.
    fn unsupported_format(&self) -> Option<u32> {
        None
    }
    /// Called now and then while this mount does not lead and the backend [is unfit](Self::is_unfit).
    /// The backend may check, without I/O, whether the cause is gone.
    fn recheck_fitness(&mut self) {}
    /// The leader stops cleanly, and no more frames come or go. Returns whether the backend has last
    /// writes to make. It is then polled until it is [`Phase::Off`], but only for a moment.
    fn finish(&mut self) -> bool {
        false
    }
    /// This mount no longer leads. No outcome of a transfer follows.
    fn stop(&mut self);
    /// Does a bounded amount of work. `is_mounted` is `None` until the server knows its clients.
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase;
    /// When the next poll is due, if no input comes earlier.
    fn next_deadline(&self) -> Option<Instant>;
    /// Takes a frame of a client.
    ///
    /// # Errors
    /// If the frame is invalid.
    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame>;
    /// The stream of this seat has ended, if it had one.
    fn end_stream(&mut self, seat: Seat);
    /// A client left or was evicted.
    fn client_gone(&mut self);
    /// Chooses the seat of the next frame, among the seats that have room.
    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat>;
    /// Writes a frame for the seat that was just chosen, and returns its length.
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize>;
    /// The next transfer. It is no longer than `buffer`, which takes the bytes of a write.
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer>;
    /// A transfer has ended.
    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>);
}

/// The client's end of a stream.
pub trait Caller {
    /// A new stream begins. Its backend knows nothing of the frames that were sent before.
    fn begin_stream(&mut self);
    /// Writes the next frame, and returns its length.
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize>;
    /// Takes a frame of the backend.
    ///
    /// # Errors
    /// If the frame is invalid.
    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame>;
    /// The server has no backend that runs.
    fn refused(&mut self);
}

/// A service with one or both ends of a stream. `()` stands for an end that is missing.
#[derive(Clone, Debug, Default)]
pub struct WithStreams<S, B, C> {
    /// Takes the short requests.
    pub service: S,
    /// Runs while this mount leads.
    pub backend: B,
    /// Talks to the backend of whichever mount leads.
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
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(&mut self.backend)
    }
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(&mut self.caller)
    }
}

impl Backend for () {
    fn start(&mut self, _: &Site) {}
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

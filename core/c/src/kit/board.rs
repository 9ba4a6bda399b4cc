//! Adapts the C callbacks in `ostrakon_board` to the Rust kit's `Clock`, `Driver` and `Board` traits.
//! Every kit constructor in the C API starts from this structure.

use core::ffi::c_void;
use core::mem::offset_of;

use ::ostrakon_kit::{
    BlockingDisk, Board, Clock, CounterClock, Driver, Error, Kit, LinkState, Order, Peer, WireStatus,
    WireTurn,
};
use ostrakon_core::{
    Ballot, DiskError, DiskOutcome, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant,
    Leadership, PeerSignal, Remains,
};

use super::error::{ErrorCode, KitOutcome};
use super::pins::{State as PinBoard, is_pin_board};
use super::{ostrakon_link, ostrakon_link_state};
use crate::convert::{Outcome, buffer, read_callbacks};
use crate::input::{disk_outcome, immediate_fence_outcome};
use crate::leadership::read_remains;
use crate::status::ballot_or_zero;
use crate::{
    OSTRAKON_BLOCK_BYTES, OSTRAKON_FENCE_PARAM_BYTES, ostrakon_ballot, ostrakon_event,
    ostrakon_fence_request, ostrakon_leadership,
};

/// The drivers and callbacks that a kit needs. The kit copies this structure.
///
/// Only `sleep` and the disk callbacks may block. Only `sleep` may call into the kit, its elector or its
/// mount. No callback may exit by `longjmp` or an exception.
///
/// If the controllers share a bus and the peer does not release it, the disk callbacks must take the bus by
/// force or reset the peer. A leader that hangs on the bus is otherwise never fenced.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_board {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Reads a counter that counts up, wraps to 0 and keeps running during sleep. For a down-counter,
    /// invert the bits.
    pub counter: unsafe extern "C" fn(context: *mut c_void) -> u64,
    /// Counter width, from 16 to 64.
    pub counter_bits: u32,
    /// Counter frequency, at least 100.
    pub counter_hz: u32,
    /// Reads whole sectors, starting at `sector`, bypassing this controller's caches. Must return an
    /// `ostrakon_disk_outcome` within `limit_us`. Any other value counts as FAILED. The kit pre-fills
    /// `bytes` to detect short reads, so with a data cache, invalidate the buffer both before and after
    /// the DMA.
    pub disk_read: unsafe extern "C" fn(
        context: *mut c_void,
        sector: u64,
        bytes: *mut u8,
        length: usize,
        limit_us: u64,
    ) -> u32,
    /// Writes whole sectors, and returns like `disk_read`. The device must have released the buffer by
    /// then. Never retry a write whose completion was lost.
    pub disk_write: unsafe extern "C" fn(
        context: *mut c_void,
        sector: u64,
        bytes: *const u8,
        length: usize,
        limit_us: u64,
    ) -> u32,
    /// Makes all earlier writes durable, and returns as `disk_read` does.
    pub disk_flush: unsafe extern "C" fn(context: *mut c_void, limit_us: u64) -> u32,
    /// Disk size in sectors.
    pub sectors: u64,
    /// The size of a sector: 512 or 4096.
    pub sector_bytes: u32,
    /// 0.
    pub reserved: u32,
    /// The buffer for all disk I/O, owned by the kit from now on. Every transfer starts at its beginning,
    /// so align it for your DMA.
    pub disk_buffer: *mut u8,
    /// At least `OSTRAKON_BLOCK_BYTES`. 64 blocks give the fastest elections.
    pub disk_buffer_bytes: usize,
    /// Fills `bytes` from a hardware random number generator. Returns 0, or 1 on failure.
    pub random: unsafe extern "C" fn(context: *mut c_void, bytes: *mut u8, length: usize) -> u32,
    /// The value that other controllers use to fence this one. It must be unique per machine.
    pub fence_param: [u8; OSTRAKON_FENCE_PARAM_BYTES],
    /// Starts fencing another controller, and returns an `ostrakon_fence_outcome`. After PENDING you must
    /// call `ostrakon_kit_handle_fence`, with FAILED on a timeout.
    pub fence: unsafe extern "C" fn(
        context: *mut c_void,
        now_us: u64,
        request: *const ostrakon_fence_request,
    ) -> u32,
    /// Starts or stops the leader's work, and returns an `ostrakon_remains`. Called in every turn.
    pub follow: unsafe extern "C" fn(
        context: *mut c_void,
        now_us: u64,
        leadership: *const ostrakon_leadership,
    ) -> u32,
    /// Sleeps until there is input, for at most `time_max_us`, which may be 0. Used by `ostrakon_kit_run`
    /// and `ostrakon_kv_...`. If null, the kit busy-polls.
    pub sleep: Option<unsafe extern "C" fn(context: *mut c_void, time_max_us: u64)>,
    /// Arms the lease watchdog, like `guard` in `ostrakon_platform`. May be null without a lease.
    pub guard: Option<unsafe extern "C" fn(context: *mut c_void, now_us: u64, until_us: u64)>,
    /// Receives an event. May be null.
    pub tell: Option<unsafe extern "C" fn(context: *mut c_void, event: *const ostrakon_event)>,
    /// Receives a non-fatal `ostrakon_kit_error`. May be null.
    pub warn: Option<unsafe extern "C" fn(context: *mut c_void, error: i32)>,
    /// Electors: receives, in every turn, the other leader whose disk heartbeat is visible. The ballot is
    /// all 0 if there is none. May be null.
    pub hear: Option<unsafe extern "C" fn(context: *mut c_void, leader: ostrakon_ballot)>,
    /// 1 if no fence can act after `fence` has returned, as with a reset line. With 0, the fence may be a slow
    /// power switch, which must act within half of `fence_time_max_us`. If a candidate dies during a takeover,
    /// its successor then waits for the other half too, or for 5 s more if that is longer, so that the two do
    /// not power each other off.
    pub is_fence_immediate: u32,
}

/// Offsets of the callbacks that must not be null.
const REQUIRED: [usize; 7] = [
    offset_of!(ostrakon_board, counter),
    offset_of!(ostrakon_board, disk_read),
    offset_of!(ostrakon_board, disk_write),
    offset_of!(ostrakon_board, disk_flush),
    offset_of!(ostrakon_board, random),
    offset_of!(ostrakon_board, fence),
    offset_of!(ostrakon_board, follow),
];

/// A kit whose disk and board are C callbacks.
pub(super) type BoardKit<C, N> = Kit<C, BlockingDisk<'static, DiskCalls>, BoardCalls, N>;

impl ostrakon_board {
    /// # Safety
    /// `board` is null or valid, except that its callbacks may be null.
    pub(super) unsafe fn read(board: *const Self) -> Outcome<Self> {
        // SAFETY: the caller guarantees the pointer.
        let board = unsafe { read_callbacks(board, &REQUIRED) }?;
        (board.reserved == 0 && board.is_fence_immediate <= 1)
            .then_some(board)
            .ok_or(crate::ostrakon_error::UnknownValue)
    }

    /// # Safety
    /// `counter` must satisfy this structure's contract forever.
    pub(super) unsafe fn clock(&self) -> Result<impl Clock + use<>, Error> {
        let context = self.context;
        let counter = self.counter;
        // SAFETY: the function takes this context.
        let read = move || unsafe { counter(context) };
        CounterClock::new(read, self.counter_bits, self.counter_hz)
    }

    pub(super) fn calls(self, link: Option<ostrakon_link>) -> BoardCalls {
        BoardCalls {
            board: self.hooks(),
            link_changed: link.and_then(|link| Some((link.changed?, link.context))),
            peer: None,
            peer_signal: None,
            reachable: None,
            is_fence_immediate: self.is_fence_immediate == 1,
        }
    }

    /// Builds the Rust kit. Link state changes go to the `changed` callback of `link`.
    ///
    /// # Safety
    /// The callbacks and the buffer must satisfy this structure's contract forever.
    pub(super) unsafe fn kit<N>(
        self,
        network: N,
        link: Option<ostrakon_link>,
    ) -> KitOutcome<BoardKit<impl Clock + use<N>, N>> {
        // SAFETY: the caller guarantees the callbacks.
        let clock = unsafe { self.clock() }?;

        let blocks = self.disk_buffer_bytes / OSTRAKON_BLOCK_BYTES;
        // The minimum of one block makes `buffer` refuse a smaller buffer. Core never transfers more than
        // the maximum, so any excess stays unused.
        let used =
            blocks.clamp(1, ostrakon_core::bounds::TRANSFER_BLOCKS_MAX as usize) * OSTRAKON_BLOCK_BYTES;
        // SAFETY: the caller guarantees the buffer.
        let buffer = unsafe { buffer(self.disk_buffer, self.disk_buffer_bytes, used) }?;

        let driver = DiskCalls {
            context: self.context,
            read: self.disk_read,
            write: self.disk_write,
            flush: self.disk_flush,
            sectors: self.sectors,
            sector_bytes: self.sector_bytes,
            is_pin_board: is_pin_board(self.follow),
        };
        Ok(Kit::new(
            clock,
            BlockingDisk::new(driver, buffer)?,
            self.calls(link),
            network,
        ))
    }
}

/// The disk callbacks of an `ostrakon_board`. Calling them is sound because the C caller guarantees that
/// structure's contract.
pub(super) struct DiskCalls {
    context: *mut c_void,
    read: unsafe extern "C" fn(*mut c_void, u64, *mut u8, usize, u64) -> u32,
    write: unsafe extern "C" fn(*mut c_void, u64, *const u8, usize, u64) -> u32,
    flush: unsafe extern "C" fn(*mut c_void, u64) -> u32,
    sectors: u64,
    sector_bytes: u32,
    is_pin_board: bool,
}

impl DiskCalls {
    fn pin_board(&self) -> Option<&'static PinBoard> {
        // SAFETY: `ostrakon_pin_board_init` has replaced the board's context with the pin board's address.
        self.is_pin_board.then(|| unsafe { &*self.context.cast() })
    }
}

pub(super) fn disk_result(outcome: u32) -> Result<(), DiskError> {
    match disk_outcome(outcome) {
        Ok(DiskOutcome::Done) => Ok(()),
        Ok(DiskOutcome::Failed(error)) => Err(error),
        _ => Err(DiskError::Failed),
    }
}

impl Driver for DiskCalls {
    fn sector_bytes(&self) -> u32 {
        self.sector_bytes
    }

    fn sectors(&self) -> u64 {
        self.sectors
    }

    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        // SAFETY: see `DiskCalls`.
        disk_result(unsafe { (self.read)(self.context, sector, bytes.as_mut_ptr(), bytes.len(), limit.0) })
    }

    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        // SAFETY: see `DiskCalls`.
        disk_result(unsafe { (self.write)(self.context, sector, bytes.as_ptr(), bytes.len(), limit.0) })
    }

    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        // SAFETY: see `DiskCalls`.
        disk_result(unsafe { (self.flush)(self.context, limit.0) })
    }

    fn has_ordered_writes(&self) -> bool {
        self.pin_board().is_some_and(PinBoard::is_drained)
    }

    fn begin_hold(&mut self, limit: Duration) -> Result<bool, DiskError> {
        match self.pin_board() {
            Some(pin_board) => pin_board.begin_hold(limit).map(|()| true),
            None => Ok(false),
        }
    }

    fn end_hold(&mut self) {
        if let Some(pin_board) = self.pin_board() {
            pin_board.end_hold();
        }
    }
}

/// The fields of an `ostrakon_board` that neither the clock nor the disk has copied. The whole structure
/// would exceed `OSTRAKON_KIT_BASE_BYTES`.
pub(super) struct BoardHooks {
    context: *mut c_void,
    random: unsafe extern "C" fn(*mut c_void, *mut u8, usize) -> u32,
    fence: unsafe extern "C" fn(*mut c_void, u64, *const ostrakon_fence_request) -> u32,
    follow: unsafe extern "C" fn(*mut c_void, u64, *const ostrakon_leadership) -> u32,
    guard: Option<unsafe extern "C" fn(*mut c_void, u64, u64)>,
    tell: Option<unsafe extern "C" fn(*mut c_void, *const ostrakon_event)>,
    warn: Option<unsafe extern "C" fn(*mut c_void, i32)>,
    hear: Option<unsafe extern "C" fn(*mut c_void, ostrakon_ballot)>,
    pub(super) fence_param: [u8; OSTRAKON_FENCE_PARAM_BYTES],
}

impl ostrakon_board {
    pub(super) const fn hooks(&self) -> BoardHooks {
        BoardHooks {
            context: self.context,
            random: self.random,
            fence: self.fence,
            follow: self.follow,
            guard: self.guard,
            tell: self.tell,
            warn: self.warn,
            hear: self.hear,
            fence_param: self.fence_param,
        }
    }
}

/// The other callbacks of an `ostrakon_board`. Calling them is sound because the C caller guarantees that
/// structure's contract.
pub(super) struct BoardCalls {
    pub(super) board: BoardHooks,
    link_changed: Option<(
        unsafe extern "C" fn(*mut c_void, ostrakon_link_state),
        *mut c_void,
    )>,
    /// From `ostrakon_kit_set_peer`. A pin board knows its own.
    pub(super) peer: Option<Peer>,
    pub(super) peer_signal: Option<PeerSignal>,
    /// A pending `Order::Reachable`. Storing a full `Order` would exceed `OSTRAKON_KIT_BASE_BYTES`.
    pub(super) reachable: Option<bool>,
    is_fence_immediate: bool,
}

impl BoardCalls {
    fn pin_board(&self) -> Option<&'static PinBoard> {
        // SAFETY: `ostrakon_pin_board_init` has replaced the board's context with the pin board's address.
        is_pin_board(self.board.follow).then(|| unsafe { &*self.board.context.cast() })
    }
}

impl Board for BoardCalls {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        // SAFETY: see `BoardCalls`.
        unsafe { (self.board.random)(self.board.context, bytes.as_mut_ptr(), bytes.len()) == 0 }
    }

    fn fence_param(&self) -> FenceParam {
        FenceParam(self.board.fence_param)
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        // SAFETY: see `BoardCalls`.
        immediate_fence_outcome(unsafe { (self.board.fence)(self.board.context, now.0, &request.into()) })
    }

    fn is_fence_immediate(&self) -> bool {
        self.is_fence_immediate
    }

    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        let Some(pin_board) = self.pin_board() else {
            return Some(true);
        };
        Some(pin_board.check_fence(now, peer_alive_at))
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        // SAFETY: see `BoardCalls`.
        read_remains(unsafe { (self.board.follow)(self.board.context, now.0, &leadership.into()) })
    }

    fn next_order(&mut self, _now: Instant) -> Option<Order> {
        self.reachable.take().map(Order::Reachable)
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        self.peer_signal
    }

    fn is_one_of_two(&self) -> bool {
        super::pins::is_pin_board(self.board.follow)
    }

    fn peer(&self) -> Option<Peer> {
        self.pin_board().map(PinBoard::peer).or(self.peer)
    }

    fn poll_heartbeat_wire(&mut self, turn: WireTurn) -> Option<WireStatus> {
        self.pin_board()?.poll_heartbeat_wire(turn)
    }

    fn supports_lease(&self) -> bool {
        // A pin board, which fences through a reset pin, refuses leases. Its `follow` callback identifies it.
        self.board.guard.is_some() && !is_pin_board(self.board.follow)
    }

    fn guard(&mut self, now: Instant, until: Option<Instant>) {
        if let Some(guard) = self.board.guard {
            // SAFETY: see `BoardCalls`.
            unsafe { guard(self.board.context, now.0, until.map_or(0, |until| until.0)) }
        }
    }

    fn tell(&mut self, event: &Event) {
        if let Some(tell) = self.board.tell {
            // SAFETY: see `BoardCalls`.
            unsafe { tell(self.board.context, &event.into()) }
        }
    }

    fn warn(&mut self, error: Error) {
        if let Some(warn) = self.board.warn {
            // SAFETY: see `BoardCalls`.
            unsafe { warn(self.board.context, ErrorCode::from(error).0) }
        }
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        if let Some(hear) = self.board.hear {
            // SAFETY: see `BoardCalls`.
            unsafe { hear(self.board.context, ballot_or_zero(leader)) }
        }
    }

    fn link_changed(&mut self, state: LinkState) {
        if let Some((changed, context)) = self.link_changed {
            // SAFETY: the function of the link takes its context.
            unsafe { changed(context, state.into()) }
        }
    }
}

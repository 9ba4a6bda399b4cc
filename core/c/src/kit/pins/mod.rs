//! The kit's pin adapters for C. A *pin board* wraps an `ostrakon_board`: it supplies the fence, puts the
//! bus arbiter around the disk callbacks, and forwards the others.

mod callbacks;
mod fram;
mod hal;
mod options;

use core::cell::{Cell, RefCell, RefMut};
use core::ffi::c_void;
use core::mem::{MaybeUninit, offset_of};

use ::ostrakon_kit::pins::{
    Arbiter, EitherPin, HeartbeatWire, LineMonitor, Lines, Progress, ProgressPin, ResetPeer, fence_param,
};
use ::ostrakon_kit::{Clock, Peer, WireStatus, WireTurn};
use ostrakon_core::volume::Slot;
use ostrakon_core::{DiskError, Duration, Instant};

use super::error::{KitOutcome, code};
use super::shared_memory::read_diskless_board;
use crate::convert::{check_pointer, read_callbacks};
use crate::{ostrakon_board, ostrakon_disk_outcome, ostrakon_kit_error};
pub(super) use callbacks::is_pin_board;
pub use fram::*;
use hal::{Gpio, Pin};
pub use hal::{OSTRAKON_TRANSFER_NACK, ostrakon_transfer, ostrakon_transfer_fn};
pub use options::*;

/// A pin of `ostrakon_pins`. docs/firmware/adapters.md has the wiring.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_pin {
    /// Output to the peer's PEER_REQUEST. It starts low.
    Request = 0,
    /// Output to the peer's PEER_TURN. It starts low.
    Turn = 1,
    /// Input with a pull-down.
    PeerRequest = 2,
    /// Input with a pull-down.
    PeerTurn = 3,
    /// Open-drain output to the peer's reset input. It starts high, and is read in every turn.
    Reset = 4,
    /// Output that is low while this controller holds the bus. Ignore it if there is no bus buffer.
    BufferEnable = 5,
    /// Open-drain access to the I2C clock, for the bus clear. It is read too.
    Scl = 6,
    /// The same for the I2C data line.
    Sda = 7,
    /// Output to the peer's PEER_HEARTBEAT. Used only after `ostrakon_pin_board_use_heartbeat_wire`.
    Heartbeat = 8,
    /// Input with a pull-down. Used only after that call too.
    PeerHeartbeat = 9,
}

/// The GPIO callbacks of one of two controllers. The library copies this structure.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_pins {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Sets an output to 0 or 1.
    pub set: unsafe extern "C" fn(context: *mut c_void, pin: ostrakon_pin, level: u32),
    /// Returns 0 if the line is low.
    pub get: unsafe extern "C" fn(context: *mut c_void, pin: ostrakon_pin) -> u32,
    /// Waits for at least this time, which is from 5 to the length of the reset pulse.
    pub delay_us: unsafe extern "C" fn(context: *mut c_void, time_us: u32),
    /// Starts (1) or stops (0) the leader's work. The work must have stopped when the call returns.
    pub on_leadership: unsafe extern "C" fn(context: *mut c_void, is_leader: u32),
    /// 1 on one controller, and 2 on the other.
    pub slot: u32,
    /// The peer is reset if it holds the bus for this long: for example 50 ms for an FRAM at 400 kHz, or 6 s
    /// for an SD card.
    pub hold_max_us: u32,
    /// 1 if no write outlives the peer's reset, so that a failover need not wait for W. This holds for an
    /// FRAM. For an SD card, it needs a driver that waits until the card is not busy before each command. It must be
    /// the same on both controllers. With 1, the kit repeats a failed `disk_write`, so the disk must have no write cache.
    pub is_drained: u32,
    /// The pulse length that the peer's reset input needs. Values below 1000, such as 0, mean 25000.
    pub reset_pulse_us: u32,
}

/// The memory of a pin board. Keep it in a static, because the kit uses it until the machine is reset.
#[repr(C)]
pub struct ostrakon_pin_board {
    opaque: [u64; 88],
}

pub(super) struct State {
    /// Distinguishes an initialized pin board from a zeroed or copied one.
    own_address: *const State,
    pins: ostrakon_pins,
    progress: Progress<Pin>,
    body: Body,
}

type PinArbiter = Arbiter<EitherPin<ProgressPin<'static, Pin>, Pin>, Pin, Gpio, Gpio>;
type PollWire = fn(&'static State, WireTurn) -> Option<WireStatus>;

struct Body {
    peer: Slot,
    is_leader: Cell<bool>,
    keeps_working: Cell<bool>,
    has_transfer_failed: Cell<bool>,
    block_protection: Cell<u8>,
    /// The second from which a suspended peer is reported again.
    reports_peer_from_s: Cell<u32>,
    line: Cell<LineMonitor>,
    chip: Cell<Option<fram::Chip>>,
    /// A pointer, so that the linker drops the wire's code from a firmware that does not use it.
    poll_wire: Cell<Option<PollWire>>,
    wire: RefCell<Option<HeartbeatWire<Pin, Pin>>>,
    arbiter: RefCell<PinArbiter>,
    /// The caller's callbacks.
    board: ostrakon_board,
}

const _: () = assert!(size_of::<State>() <= size_of::<ostrakon_pin_board>());
const _: () = assert!(align_of::<State>() <= align_of::<ostrakon_pin_board>());

impl State {
    /// # Safety
    /// `pin_board` is null or valid forever.
    unsafe fn from_c(pin_board: *mut ostrakon_pin_board) -> KitOutcome<Option<&'static Self>> {
        check_pointer(pin_board)?;
        let state: *const Self = pin_board.cast();
        // SAFETY: only `ostrakon_pin_board_init` stores this address, after all other fields.
        Ok(unsafe { ((*state).own_address == state).then(|| &*state) })
    }

    fn is_peer_suspended(&self) -> bool {
        self.body
            .arbiter
            .try_borrow()
            .is_ok_and(|arbiter| arbiter.is_peer_suspended())
    }

    /// See `Board::peer`.
    pub(super) fn peer(&self) -> Peer {
        let peer = Peer::new(fence_param(self.body.peer));
        if self.body.keeps_working.get() {
            peer
        } else {
            peer.stopping_without_disk()
        }
    }

    fn allows_fence(&'static self, now: Instant) -> bool {
        let mut line = self.body.line.get();
        let is_allowed = line.allows_fence(now, &mut Gpio(&self.pins));
        self.body.line.set(line);
        is_allowed
    }

    /// See `Board::check_fence`.
    pub(super) fn check_fence(&'static self, now: Instant, peer_alive_at: Instant) -> bool {
        let mut line = self.body.line.get();
        line.note_peer_alive(peer_alive_at);
        let can_fence = line.sample(now, &mut Gpio(&self.pins));
        self.body.line.set(line);
        can_fence
    }

    /// See `Board::poll_heartbeat_wire`.
    pub(super) fn poll_heartbeat_wire(&'static self, turn: WireTurn) -> Option<WireStatus> {
        self.body.poll_wire.get()?(self, turn)
    }

    pub(super) const fn is_drained(&self) -> bool {
        self.pins.is_drained == 1
    }

    /// See `Driver::begin_hold`.
    pub(super) fn begin_hold(&self, limit: Duration) -> Result<(), DiskError> {
        let (clock, mut arbiter) = self.clock_and_arbiter()?;
        arbiter.acquire(&clock, limit)?;
        arbiter.keep_bus();
        Ok(())
    }

    pub(super) fn end_hold(&self) {
        if let Ok(mut arbiter) = self.body.arbiter.try_borrow_mut() {
            arbiter.end_hold();
        }
    }

    /// Holds the bus during `transfer`, which returns an `ostrakon_disk_outcome`.
    fn with_bus(&self, limit_us: u64, transfer: impl FnOnce(Duration) -> u32) -> u32 {
        self.clock_and_arbiter()
            .and_then(|(clock, mut arbiter)| arbiter.with_bus(&clock, Duration(limit_us), transfer))
            .unwrap_or_else(failure)
    }

    fn clock_and_arbiter(&self) -> Result<(impl Clock, RefMut<'_, PinArbiter>), DiskError> {
        // SAFETY: the C caller guarantees the counter. The clock is new, because the counter may have
        // wrapped since the last transfer.
        let clock = unsafe { self.body.board.clock() };
        match (clock, self.body.arbiter.try_borrow_mut()) {
            (Ok(clock), Ok(arbiter)) => Ok((clock, arbiter)),
            _ => Err(DiskError::Failed),
        }
    }
}

const fn failure(error: DiskError) -> u32 {
    match error {
        DiskError::Medium => ostrakon_disk_outcome::Medium as u32,
        DiskError::TimedOut => ostrakon_disk_outcome::TimedOut as u32,
        DiskError::Failed => ostrakon_disk_outcome::Failed as u32,
    }
}

/// # Safety
/// `pins` is null or valid, except that its callbacks may be null.
unsafe fn read_pins(pins: *const ostrakon_pins) -> KitOutcome<ostrakon_pins> {
    const REQUIRED: [usize; 4] = [
        offset_of!(ostrakon_pins, set),
        offset_of!(ostrakon_pins, get),
        offset_of!(ostrakon_pins, delay_us),
        offset_of!(ostrakon_pins, on_leadership),
    ];

    check_pointer(pins)?;
    // SAFETY: the caller guarantees the pointer.
    match unsafe { read_callbacks(pins, &REQUIRED) } {
        Ok(pins) if pins.hold_max_us > 0 && pins.is_drained <= 1 => Ok(pins),
        _ => Err(ostrakon_kit_error::Pins.into()),
    }
}

/// Copies a board without a fence, and adds the pin board's.
///
/// # Safety
/// As for [`ostrakon_board::read`].
unsafe fn read_board(board: *const ostrakon_board, slot: Slot) -> KitOutcome<ostrakon_board> {
    check_pointer(board)?;
    // SAFETY: the pointer is valid, and a function pointer has the size of a `usize`. The copy is not used
    // as a board until it is checked.
    unsafe {
        let is_set = |offset: usize| -> bool { board.byte_add(offset).cast::<usize>().read() != 0 };
        if is_set(offset_of!(ostrakon_board, fence))
            || is_set(offset_of!(ostrakon_board, follow))
            || (*board).fence_param != [0; _]
        {
            return Err(ostrakon_kit_error::PinBoard.into());
        }

        // The board is not a valid Rust value while `fence` and `follow` are null, hence `MaybeUninit`.
        let mut copy = board.cast::<MaybeUninit<ostrakon_board>>().read();
        let copy: *mut ostrakon_board = copy.as_mut_ptr();
        (&raw mut (*copy).fence).write(callbacks::fence);
        (&raw mut (*copy).follow).write(callbacks::FOLLOW);
        (*copy).fence_param = fence_param(slot).0;
        (*copy).is_fence_immediate = 1;

        // A board without a sector size has no disk callbacks, because it uses a shared memory chip.
        Ok(match (*board).sector_bytes {
            0 => read_diskless_board(copy)?,
            _ => ostrakon_board::read(copy)?,
        })
    }
}

/// Completes `*board` for a controller that resets its peer through a pin. Fill in the board first, but
/// leave `fence`, `follow` and `fence_param` 0. Afterwards, change none of its callbacks or its context.
///
/// The board's disk callbacks, if any, then run behind a fair bus arbiter, which resets a peer that hangs
/// on the bus. All your callbacks still receive your context. A pin board refuses a lease.
///
/// # Safety
/// The pointers are null or valid, and `pin_board` stays so.
#[unsafe(export_name = link_name!("ostrakon_pin_board_init"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_init(
    pin_board: *mut ostrakon_pin_board,
    pins: *const ostrakon_pins,
    board: *mut ostrakon_board,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init_pin_board(pin_board, pins, board) })
}

/// # Safety
/// As for [`ostrakon_pin_board_init`].
unsafe fn init_pin_board(
    pin_board: *mut ostrakon_pin_board,
    pins: *const ostrakon_pins,
    board: *mut ostrakon_board,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers, and `State` fits the pin board.
    unsafe {
        check_pointer(pin_board)?;
        let pins = read_pins(pins)?;
        let (slot, peer) = match pins.slot {
            1 => (Slot::First, Slot::Second),
            2 => (Slot::Second, Slot::First),
            _ => return Err(ostrakon_kit_error::Slot.into()),
        };
        let inner = read_board(board, slot)?;
        // Check the counter's width and frequency now. Otherwise every transfer would fail later.
        inner.clock()?;

        let state: *mut State = pin_board.cast();
        (&raw mut (*state).pins).write(pins);
        let gpio = Gpio(&(*state).pins);
        let own = Lines::new(gpio.pin(ostrakon_pin::Request), gpio.pin(ostrakon_pin::Turn));
        (&raw mut (*state).progress).write(Progress::new(own, Duration(pins.hold_max_us.into())));
        (&raw mut (*state).body).write(Body {
            peer,
            is_leader: Cell::new(false),
            keeps_working: Cell::new(true),
            has_transfer_failed: Cell::new(false),
            block_protection: Cell::new(0),
            reports_peer_from_s: Cell::new(0),
            line: Cell::new(LineMonitor::NEW),
            chip: Cell::new(None),
            poll_wire: Cell::new(None),
            wire: RefCell::new(None),
            arbiter: RefCell::new(arbiter(slot, gpio, &(*state).progress)),
            board: inner,
        });
        (*state).own_address = state;

        board.write(callbacks::wrap(&inner, state));
        Ok(())
    }
}

/// The reset line of these pins.
///
/// # Safety
/// As for [`read_pins`]. `pins` stays valid and unchanged while the result is used.
pub(super) unsafe fn reset_line(pins: *const ostrakon_pins) -> KitOutcome<impl ResetPeer> {
    // SAFETY: the caller guarantees the pointer, and `read_pins` has checked the callbacks.
    unsafe { read_pins(pins).map(|_| Gpio(&*pins)) }
}

fn arbiter(slot: Slot, gpio: Gpio, progress: &'static Progress<Pin>) -> PinArbiter {
    let peer = Lines::new(
        gpio.pin(ostrakon_pin::PeerRequest),
        gpio.pin(ostrakon_pin::PeerTurn),
    );
    Arbiter::new(
        slot,
        progress.lines(),
        peer,
        gpio,
        gpio,
        Duration(gpio.0.hold_max_us.into()),
    )
    .with_mixed_buffer(gpio.pin(ostrakon_pin::BufferEnable))
}

/// Holds the bus during `work`, for example to initialize a shared SD card. `work` receives the context of
/// `ostrakon_pins`, and what is left of `limit_us`, but at most 7/8 of `hold_max_us`. Returns its
/// `ostrakon_disk_outcome`, or the arbiter's.
///
/// # Safety
/// `pin_board` is null or valid. No other task is using it or its kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_pin_board_with_bus(
    pin_board: *mut ostrakon_pin_board,
    limit_us: u64,
    work: Option<unsafe extern "C" fn(context: *mut c_void, limit_us: u64) -> u32>,
) -> u32 {
    // SAFETY: the caller guarantees the pointer and the callback.
    unsafe {
        match (State::from_c(pin_board), work) {
            (Ok(Some(state)), Some(work)) => {
                state.with_bus(limit_us, |limit| work(state.pins.context, limit.0))
            }
            _ => failure(DiskError::Failed),
        }
    }
}

//! The C kit variant that runs an elector, and keeps a settings record, on a shared FRAM or MRAM.

use core::ffi::c_void;
use core::mem::{MaybeUninit, offset_of};
use core::ptr::NonNull;

use ::ostrakon_kit::shared_memory::{self, Area, BUFFER_BYTES, Error, MemoryDisk, SharedMemory};
use ::ostrakon_kit::{Clock, Kit};
use ostrakon_core::{Ballot, DiskError, Duration, FenceOutcome, Instant};

use super::board::{BoardCalls, disk_result};
use super::elector::ElectorKit;
use super::error::{ErrorCode, KitOutcome, code};
use super::pins::{
    is_pin_board, ostrakon_pin_board, ostrakon_pins, ostrakon_spi_fram_block_protection, reset_line,
};
use super::{Controller, KitBody, PollResult, RunState, enter, init};
use crate::convert::{self, Outcome, check_pointer, read_callbacks, write_out};
use crate::guard::enter_body;
use crate::{
    OSTRAKON_ELECTOR_BYTES, ostrakon_board, ostrakon_config, ostrakon_elector, ostrakon_error, ostrakon_kit,
    ostrakon_kit_error,
};

/// Bytes of memory for `ostrakon_kit_init_shared_memory`, aligned to `OSTRAKON_MOUNT_ALIGN`. This includes
/// the buffer of all transfers.
pub const OSTRAKON_KIT_SHARED_MEMORY_BYTES: usize = 5280 + OSTRAKON_ELECTOR_BYTES;
const ELECTOR_OFFSET: usize = OSTRAKON_KIT_SHARED_MEMORY_BYTES - OSTRAKON_ELECTOR_BYTES - BUFFER_BYTES;

/// The size of a shared memory area without settings. Each byte of settings needs two more.
pub const OSTRAKON_AREA_BYTES_MIN: u32 = 24416;

/// The longest settings record in any area.
pub const OSTRAKON_SETTINGS_BYTES_MAX: usize = 4096;

/// The size of the buffer for `ostrakon_shared_memory_convert`.
pub const OSTRAKON_CONVERT_BUFFER_BYTES: usize = 4464;

const _: () = assert!(OSTRAKON_CONVERT_BUFFER_BYTES == BUFFER_BYTES);
const _: () = assert!(OSTRAKON_AREA_BYTES_MIN == shared_memory::AREA_BYTES_MIN);
const _: () = assert!(OSTRAKON_SETTINGS_BYTES_MAX == shared_memory::SETTINGS_BYTES_MAX);

/// A byte-writable, non-volatile memory that both controllers reach. The kit copies this structure.
///
/// Each callback holds the bus for its whole transfer of at most 368 bytes, and returns an
/// `ostrakon_disk_outcome` within `limit_us`. If the peer does not release the bus, take the bus by force or
/// reset the peer: a leader that hangs on the bus is otherwise never fenced.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_shared_memory {
    /// Passed to both callbacks; may be null.
    pub context: *mut c_void,
    /// Reads at this offset from the start of the chip.
    pub read: unsafe extern "C" fn(
        context: *mut c_void,
        offset: u32,
        bytes: *mut u8,
        length: usize,
        limit_us: u64,
    ) -> u32,
    /// Writes durably. If it is interrupted, each byte must be either old or new.
    pub write: unsafe extern "C" fn(
        context: *mut c_void,
        offset: u32,
        bytes: *const u8,
        length: usize,
        limit_us: u64,
    ) -> u32,
    /// The size of the whole chip.
    pub chip_bytes: u32,
    /// The first byte that ostrakon may write.
    pub area_start: u32,
    /// The offset after the last such byte.
    pub area_end: u32,
}

/// Calling these callbacks is sound because the C caller guarantees their contract.
struct MemoryCalls {
    context: *mut c_void,
    read: unsafe extern "C" fn(*mut c_void, u32, *mut u8, usize, u64) -> u32,
    write: unsafe extern "C" fn(*mut c_void, u32, *const u8, usize, u64) -> u32,
    /// Knows the chip's protection.
    pin_board: Option<NonNull<ostrakon_pin_board>>,
}

impl MemoryCalls {
    /// # Safety
    /// `chip` is null or valid, except that its callbacks may be null.
    unsafe fn from_c(chip: *const ostrakon_shared_memory) -> KitOutcome<(Self, Area)> {
        const REQUIRED: [usize; 2] = [
            offset_of!(ostrakon_shared_memory, read),
            offset_of!(ostrakon_shared_memory, write),
        ];

        // SAFETY: the caller guarantees the pointer.
        let chip = unsafe { read_callbacks(chip, &REQUIRED) }?;
        let area = Area::new(chip.chip_bytes, chip.area_start..chip.area_end)?;
        let calls = Self {
            context: chip.context,
            read: chip.read,
            write: chip.write,
            pin_board: None,
        };
        Ok((calls, area))
    }
}

impl SharedMemory for MemoryCalls {
    fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        // SAFETY: see `MemoryCalls`.
        disk_result(unsafe { (self.read)(self.context, offset, bytes.as_mut_ptr(), bytes.len(), limit.0) })
    }

    fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        // SAFETY: see `MemoryCalls`.
        disk_result(unsafe { (self.write)(self.context, offset, bytes.as_ptr(), bytes.len(), limit.0) })
    }

    fn block_protection(&self) -> u8 {
        // SAFETY: a pin board is valid forever.
        self.pin_board.map_or(
            0,
            |pin_board| unsafe { ostrakon_spi_fram_block_protection(pin_board.as_ptr()) } as u8,
        )
    }
}

/// The settings calls, without the kit's type parameter.
pub(super) trait Settings {
    fn load(&mut self, buffer: &mut [u8]) -> Outcome<Result<Option<usize>, Error>>;
    fn save(&mut self, settings: &[u8]) -> Outcome<Result<(), Error>>;
}

struct MemoryKit<C>(ElectorKit<C, MemoryDisk<'static, MemoryCalls>>);

impl<C: Clock> Settings for MemoryKit<C> {
    fn load(&mut self, buffer: &mut [u8]) -> Outcome<Result<Option<usize>, Error>> {
        // SAFETY: the kit owns this memory.
        unsafe {
            enter_body(self.0.elector, |body| {
                Ok(self.0.kit.load(&mut body.elector, buffer)?.map(<[u8]>::len))
            })
        }
    }

    fn save(&mut self, settings: &[u8]) -> Outcome<Result<(), Error>> {
        // SAFETY: the kit owns this memory.
        unsafe {
            enter_body(self.0.elector, |body| {
                self.0.kit.save(&mut body.elector, settings)
            })
        }
    }
}

impl<C: Clock> Controller for MemoryKit<C> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn board(&mut self) -> &mut BoardCalls {
        self.0.board()
    }

    unsafe fn start(&mut self, config: &ostrakon_config) -> KitOutcome {
        // SAFETY: the caller guarantees the configuration.
        unsafe { self.0.start(config) }
    }

    fn poll(&mut self) -> Outcome<PollResult> {
        self.0.poll()
    }

    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome {
        self.0.handle_fence(victim, outcome)
    }

    fn unmount(&mut self) -> Outcome {
        self.0.unmount()
    }

    fn elector(&self) -> Option<*mut ostrakon_elector> {
        self.0.elector()
    }

    fn settings(&mut self) -> Option<&mut dyn Settings> {
        Some(self)
    }
}

impl KitBody {
    fn settings(&mut self) -> KitOutcome<&mut dyn Settings> {
        match (self.controller.settings(), self.state) {
            (None, _) => Err(ostrakon_kit_error::WrongKind.into()),
            (_, RunState::NotStarted) => Err(ostrakon_kit_error::NotStarted.into()),
            (_, RunState::Ended(Err(error))) => Err(error),
            (Some(settings), _) => Ok(settings),
        }
    }
}

impl From<Error> for ErrorCode {
    fn from(error: Error) -> Self {
        use ostrakon_kit_error as Kit;
        Self::from(match error {
            Error::Kit(error) => return error.into(),
            Error::Bus(_) => Kit::Transfer,
            Error::AreaTooSmall { .. } | Error::ChipTooSmall { .. } => Kit::AreaSize,
            Error::Aliased { .. } => Kit::Aliased,
            Error::Foreign { .. } => Kit::Foreign,
            Error::OtherArea { .. } => Kit::OtherArea,
            Error::Version { .. } => Kit::Version,
            Error::LabelCorrupt => Kit::Corrupt,
            Error::Unwritable { .. } => Kit::Unwritable,
            Error::NotLeader => Kit::NotLeader,
            Error::Deposed => Kit::Deposed,
            Error::Stale => Kit::SettingsStale,
            Error::TooLong { .. } => Kit::SettingsLength,
            Error::BufferTooSmall { .. } => Kit::SettingsBuffer,
            Error::SettingsCorrupt => Kit::SettingsCorrupt,
            Error::Busy => Kit::SettingsBusy,
            Error::PeerNotHeld => Kit::PeerNotHeld,
            _ => Kit::Other,
        })
    }
}

/// Copies a board whose disk callbacks may be null. Their Rust types forbid that, so they are replaced.
///
/// # Safety
/// As for [`ostrakon_board::read`].
pub(super) unsafe fn read_diskless_board(board: *const ostrakon_board) -> Outcome<ostrakon_board> {
    const FAILED: u32 = crate::ostrakon_disk_outcome::Failed as u32;
    extern "C" fn no_transfer<P>(_: *mut c_void, _: u64, _: P, _: usize, _: u64) -> u32 {
        FAILED
    }
    extern "C" fn no_flush(_: *mut c_void, _: u64) -> u32 {
        FAILED
    }

    check_pointer(board)?;
    // SAFETY: the pointer is valid. The copy is not used as a board until `read` has checked it.
    unsafe {
        let mut copy = board.cast::<MaybeUninit<ostrakon_board>>().read();
        let copy: *mut ostrakon_board = copy.as_mut_ptr();
        (&raw mut (*copy).disk_read).write(no_transfer);
        (&raw mut (*copy).disk_write).write(no_transfer);
        (&raw mut (*copy).disk_flush).write(no_flush);
        ostrakon_board::read(copy)
    }
}

/// Initializes a kit for an elector on a shared memory chip. The memory needs
/// `OSTRAKON_KIT_SHARED_MEMORY_BYTES`. The board's disk fields are ignored. Call `ostrakon_kit_start` next.
///
/// A blank area is formatted, for which the call reads the whole chip three times. This is safe while the
/// peer does the same, and after a power failure at any byte. Foreign data is refused. Check first that the chip
/// answers, for example by its device ID: one whose reads return only zeros or ones looks blank. A formatted chip
/// keeps its layout and its range, if that lies within the given area.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; the other pointers are null or valid.
#[unsafe(export_name = link_name!("ostrakon_kit_init_shared_memory"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_init_shared_memory(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    chip: *const ostrakon_shared_memory,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init_shared_memory(memory, bytes, board, chip, kit) })
}

/// # Safety
/// As for [`ostrakon_kit_init_shared_memory`].
unsafe fn init_shared_memory(
    memory: *mut c_void,
    bytes: usize,
    board: *const ostrakon_board,
    chip: *const ostrakon_shared_memory,
    kit: *mut *mut ostrakon_kit,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers. `init` checks that the memory includes the buffer.
    unsafe {
        let board = read_diskless_board(board)?;
        let (mut chip, area) = MemoryCalls::from_c(chip)?;
        if is_pin_board(board.follow) {
            // `ostrakon_pin_board_init` has replaced the board's context with the pin board's address.
            chip.pin_board = NonNull::new(board.context.cast());
        }

        init::<ELECTOR_OFFSET, _>(
            memory,
            bytes,
            OSTRAKON_KIT_SHARED_MEMORY_BYTES,
            &board,
            kit,
            |rest| {
                // The transfer buffer is the last part of the kit's memory, after the elector.
                let buffer: *mut [u8; BUFFER_BYTES] = rest.byte_add(OSTRAKON_ELECTOR_BYTES).cast();
                buffer.write_bytes(0, 1);
                let disk = MemoryDisk::open_or_format(chip, area, &mut *buffer)?;
                // The clock starts after the format, which may outlast a period of the counter.
                Ok(MemoryKit(ElectorKit {
                    elector: rest.cast(),
                    kit: Kit::new(board.clock()?, disk, board.calls(None), ()),
                }))
            },
        )
    }
}

/// Fills the chip's area with zeros, so that the next `ostrakon_kit_init_shared_memory` formats it. Whatever it
/// holds is lost, including the settings of a formatted area. Repeat an interrupted erase.
///
/// Call this on an operator's command, before the kit is initialized and while the peer is off or in reset.
/// Never call it in response to an error. `buffer` is used for the transfers, and needs 368 bytes: with fewer,
/// the result is MEMORY_TOO_SMALL.
///
/// # Safety
/// `chip` is null or valid; `buffer` is null or has `bytes` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_shared_memory_erase(
    chip: *const ostrakon_shared_memory,
    buffer: *mut c_void,
    bytes: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { erase_chip(chip, buffer, bytes) })
}

/// # Safety
/// As for [`ostrakon_shared_memory_erase`].
unsafe fn erase_chip(chip: *const ostrakon_shared_memory, buffer: *mut c_void, bytes: usize) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let (chip, area) = MemoryCalls::from_c(chip)?;
        match shared_memory::erase_area(chip, area, convert::bytes_mut(buffer.cast(), bytes)?) {
            Err(Error::BufferTooSmall { .. }) => Err(ostrakon_kit_error::MemoryTooSmall.into()),
            erased => Ok(erased?),
        }
    }
}

/// Converts a chip that release 0.9.1 or earlier has formatted to the layout in which one stray write cannot
/// destroy the settings. Those releases cannot open it afterwards, so update both controllers first.
///
/// Call this before the kit is initialized. It holds the peer in reset through the RESET pin of `pins`, or fails
/// with PEER_NOT_HELD. Nothing is lost if the power fails: the chip opens as usual, and another call completes the
/// conversion. If the chip has the new layout and both labels, the call neither writes nor resets the peer.
///
/// `buffer` needs `OSTRAKON_CONVERT_BUFFER_BYTES`, and may be the memory that the kit gets later.
///
/// # Safety
/// `chip` and `pins` are null or valid; `buffer` is null or has `bytes` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_shared_memory_convert(
    chip: *const ostrakon_shared_memory,
    pins: *const ostrakon_pins,
    buffer: *mut c_void,
    bytes: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { convert_chip(chip, pins, buffer, bytes) })
}

/// # Safety
/// As for [`ostrakon_shared_memory_convert`].
unsafe fn convert_chip(
    chip: *const ostrakon_shared_memory,
    pins: *const ostrakon_pins,
    buffer: *mut c_void,
    bytes: usize,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let (chip, area) = MemoryCalls::from_c(chip)?;
        let buffer = convert::bytes_mut(buffer.cast(), bytes)?
            .first_chunk_mut()
            .ok_or(ostrakon_kit_error::MemoryTooSmall)?;
        Ok(shared_memory::convert_area(
            chip,
            area,
            buffer,
            reset_line(pins)?,
        )?)
    }
}

/// Reads the settings on either controller, and sets `*length`, also with SETTINGS_BUFFER. Returns NOTHING
/// if none were ever saved. The result is never older than an acknowledged save or an earlier load. After
/// an error, the content of `buffer` is unspecified. The leader also checks the second copy, and repairs it.
///
/// Call it between turns or from `sleep`. It runs turns itself, and the next turn is due at once.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `buffer` is null or has `capacity` bytes; `length`
/// is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_load(
    kit: *mut ostrakon_kit,
    buffer: *mut c_void,
    capacity: usize,
    length: *mut usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            write_out(length, 0)?;
            let loaded = body
                .settings()?
                .load(convert::bytes_mut(buffer.cast(), capacity)?)?;
            // Report the length both on success and if the buffer is too small, so that C can retry.
            if let Ok(Some(needed)) | Err(Error::BufferTooSmall { needed }) = loaded {
                write_out(length, needed)?;
            }
            loaded?.map(drop).ok_or(ostrakon_error::Nothing.into())
        })
    })
}

/// Replaces the settings atomically and durably. Call it like `ostrakon_kit_load`. NOT_LEADER,
/// SETTINGS_LENGTH and SETTINGS_STALE leave the settings unchanged. After another error they are either the
/// old or the new ones.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `settings` is null or has `length` bytes, which no
/// callback changes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_save(
    kit: *mut ostrakon_kit,
    settings: *const c_void,
    length: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            Ok(body
                .settings()?
                .save(convert::bytes(settings.cast(), length)?)??)
        })
    })
}

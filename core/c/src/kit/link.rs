//! Adapts the C serial port callbacks in `ostrakon_link` to the `embedded-io` traits that the Rust kit's
//! `Link` uses. Also exposes the link's state and statistics to C.

use core::ffi::c_void;
use core::mem::offset_of;

use ::ostrakon_kit::LinkState;
use ::ostrakon_kit::link::Counters;
use ::ostrakon_kit::link::embedded_io::{ErrorKind, ErrorType, Read, ReadReady, Write, WriteReady};

use crate::convert::{Outcome, read_callbacks};

/// The serial port to the other controller. The kit copies this structure. No callback may call into the kit.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_link {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Reads up to `length` bytes without blocking. Returns the count, which may be 0, or a negative
    /// number on an error such as an overrun.
    pub read: unsafe extern "C" fn(context: *mut c_void, bytes: *mut u8, length: usize) -> i32,
    /// Sends or queues up to `length` bytes without blocking. Returns like `read`.
    pub write: unsafe extern "C" fn(context: *mut c_void, bytes: *const u8, length: usize) -> i32,
    /// Starts transmitting what `write` has queued, without blocking. Returns 0, or a negative number on
    /// an error. May be null if the port needs no flush.
    pub flush: Option<unsafe extern "C" fn(context: *mut c_void) -> i32>,
    /// Receives each change of the link's state. May be null.
    pub changed: Option<unsafe extern "C" fn(context: *mut c_void, state: ostrakon_link_state)>,
    /// The speed of the port, at least 9600.
    pub bits_per_second: u32,
    /// 0.
    pub reserved: u32,
}

/// Whether the link works.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_link_state {
    /// The other controller responds.
    Up = 0,
    /// The other controller does not respond.
    Down = 1,
    /// The line loops this controller's own bytes back.
    Echoes = 2,
}

impl From<LinkState> for ostrakon_link_state {
    fn from(state: LinkState) -> Self {
        match state {
            LinkState::Up => Self::Up,
            LinkState::Echoes => Self::Echoes,
            _ => Self::Down,
        }
    }
}

/// Link statistics. All counters wrap. Many corrupt frames and no good ones indicate a baud rate mismatch.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ostrakon_link_counters {
    /// Intact frames received.
    pub good_frames: u32,
    /// Corrupt or truncated frames.
    pub damaged_frames: u32,
    /// This controller's own frames that the line looped back.
    pub echoed_frames: u32,
    /// Retransmissions.
    pub repeats: u32,
    /// Errors reported by the port.
    pub port_errors: u32,
}

impl From<Counters> for ostrakon_link_counters {
    fn from(counters: Counters) -> Self {
        Self {
            good_frames: counters.good_frames,
            damaged_frames: counters.damaged_frames,
            echoed_frames: counters.echoed_frames,
            repeats: counters.repeats,
            port_errors: counters.port_errors,
        }
    }
}

impl ostrakon_link {
    /// # Safety
    /// `link` is null or valid, except that its callbacks may be null.
    pub(super) unsafe fn read(link: *const Self) -> Outcome<Self> {
        // SAFETY: the caller guarantees the pointer.
        let link = unsafe { read_callbacks(link, &[offset_of!(Self, read), offset_of!(Self, write)]) }?;
        (link.reserved == 0)
            .then_some(link)
            .ok_or(crate::ostrakon_error::UnknownValue)
    }
}

/// The callbacks of an `ostrakon_link`. Calling them is sound because the C caller guarantees that
/// structure's contract. They never block, so the port is always ready but may transfer 0 bytes.
pub(super) struct PortCalls(pub(super) ostrakon_link);

/// Converts a callback's result to a byte count. A negative value or one above `length` is an error.
fn byte_count(result: i32, length: usize) -> Result<usize, ErrorKind> {
    let count = usize::try_from(result).ok().filter(|&count| count <= length);
    count.ok_or(ErrorKind::Other)
}

impl ErrorType for PortCalls {
    type Error = ErrorKind;
}

impl ReadReady for PortCalls {
    fn read_ready(&mut self) -> Result<bool, ErrorKind> {
        Ok(true)
    }
}

impl WriteReady for PortCalls {
    fn write_ready(&mut self) -> Result<bool, ErrorKind> {
        Ok(true)
    }
}

impl Read for PortCalls {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        // SAFETY: see `PortCalls`.
        let result = unsafe { (self.0.read)(self.0.context, bytes.as_mut_ptr(), bytes.len()) };
        byte_count(result, bytes.len())
    }
}

impl Write for PortCalls {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        // SAFETY: see `PortCalls`.
        let result = unsafe { (self.0.write)(self.0.context, bytes.as_ptr(), bytes.len()) };
        byte_count(result, bytes.len())
    }

    fn flush(&mut self) -> Result<(), ErrorKind> {
        // SAFETY: see `PortCalls`.
        let result = self.0.flush.map_or(0, |flush| unsafe { flush(self.0.context) });
        byte_count(result, usize::MAX).map(drop)
    }
}

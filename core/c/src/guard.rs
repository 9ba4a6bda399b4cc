//! Validates the opaque handles (mount, elector, kit) that C passes to the entry points.
//!
//! Each object lives in caller-provided memory, behind a header with a magic number and a reentrancy
//! flag. These detect uninitialized, moved, released or mistyped handles, and calls from callbacks.

use core::ptr;

use crate::convert::Outcome;
use crate::{OSTRAKON_MOUNT_ALIGN, OSTRAKON_MOUNT_CLIENT_BYTES, ostrakon_error};

/// An opaque type of the interface: a mount, an elector or a kit.
pub(crate) trait Opaque {
    /// The object's state, which one call at a time may borrow.
    type Body;
    /// A type tag from 0 to [`KIND_MAX`], to detect a wrong cast in C.
    const KIND: u64;
    /// The required memory, excluding the per-client slots.
    const BASE_BYTES: usize;

    fn has_ended(body: &Self::Body) -> bool;
}

const KIND_MAX: u64 = 2;

/// "ostrakon" in ASCII. It is mixed with the address, so that moved memory is detected.
const MAGIC: u64 = 0x6e6f_6b61_7274_736f;

/// The header and body at the start of the caller's memory.
#[repr(C)]
pub(crate) struct Guarded<T: Opaque> {
    magic: u64,
    /// Nonzero while a call is in progress.
    entered: u8,
    /// Several threads use this kit, and lock it before they enter.
    is_shared: bool,
    /// Number of clients that the memory was sized for.
    clients: u32,
    body: T::Body,
}

fn magic<T>(at: *const T) -> u64 {
    MAGIC ^ (at.addr() as u64).rotate_left(32)
}

/// Checks that the pointer is aligned and not null.
fn checked_cast<T: Opaque>(memory: *mut T) -> Outcome<*mut Guarded<T>> {
    const {
        assert!(align_of::<Guarded<T>>() <= OSTRAKON_MOUNT_ALIGN);
        assert!(size_of::<Guarded<T>>() <= T::BASE_BYTES);
    }

    if memory.is_null() {
        return Err(ostrakon_error::NullPointer);
    }
    if !memory.addr().is_multiple_of(OSTRAKON_MOUNT_ALIGN) {
        return Err(ostrakon_error::Misaligned);
    }
    Ok(memory.cast())
}

/// The [`Opaque::KIND`] of the live object at this address, or a larger number if there is none.
///
/// # Safety
/// `guarded` is aligned and valid for reading its first eight bytes, whatever they are.
unsafe fn kind<T: Opaque>(guarded: *mut Guarded<T>) -> u64 {
    // `start` stores `magic ^ KIND`, so a second XOR with the magic leaves only the kind.
    // A volatile read, because C may pass uninitialized memory.
    // SAFETY: `magic` is the first field, readable as the caller promises.
    unsafe { ptr::read_volatile(guarded.cast::<u64>()) ^ magic(guarded) }
}

/// Whether this is a valid handle, and shared. Unlike [`enter_body`], any thread may ask.
///
/// # Safety
/// `memory` is null, or valid for reading eight bytes.
#[cfg(all(feature = "kit", feature = "store"))]
pub(crate) unsafe fn is_shared<T: Opaque>(memory: *mut T) -> bool {
    // SAFETY: the magic is checked first, and shows that `start` initialized the fields.
    checked_cast(memory).is_ok_and(|guarded| unsafe { kind(guarded) == T::KIND && (*guarded).is_shared })
}

/// # Safety
/// The memory holds a body, and no other thread uses it yet.
#[cfg(all(feature = "kit", feature = "store"))]
pub(crate) unsafe fn mark_shared<T: Opaque>(memory: *mut T) {
    // SAFETY: the caller guarantees the memory.
    unsafe { (*memory.cast::<Guarded<T>>()).is_shared = true }
}

/// Checks the caller's memory, and lets `build` write the body.
///
/// # Safety
/// `memory` is null or valid for reading and writing `bytes` bytes until it is released. `build`
/// initializes the whole body, or returns an error.
pub(crate) unsafe fn start<T: Opaque, E: From<ostrakon_error>>(
    memory: *mut T,
    bytes: usize,
    clients: u32,
    build: impl FnOnce(*mut T::Body) -> Result<(), E>,
) -> Result<(), E> {
    let guarded = checked_cast(memory)?;
    let needed = (clients as usize)
        .checked_mul(OSTRAKON_MOUNT_CLIENT_BYTES)
        .and_then(|slots| slots.checked_add(T::BASE_BYTES));
    if needed.is_none_or(|needed| bytes < needed) {
        return Err(ostrakon_error::MemoryTooSmall.into());
    }

    // SAFETY: aligned, and large enough for a `Guarded<T>`. The magic is written last, so only a complete
    // body is accepted.
    unsafe {
        // A live object of any kind occupies this memory, and must be released first.
        if kind(guarded) <= KIND_MAX {
            return Err(ostrakon_error::AlreadyStarted.into());
        }

        build(&raw mut (*guarded).body)?;
        (&raw mut (*guarded).entered).write(0);
        (&raw mut (*guarded).is_shared).write(false);
        (&raw mut (*guarded).clients).write(clients);
        (&raw mut (*guarded).magic).write_volatile(magic(guarded) ^ T::KIND);
    }
    Ok(())
}

/// Calls `act` on the body, if the handle is valid and no other call is in progress.
///
/// # Safety
/// `memory` is null, or valid for reading eight bytes. If an object was started there, all its memory is
/// still valid, and no other thread is using it.
pub(crate) unsafe fn enter_body<T: Opaque, R>(
    memory: *mut T,
    act: impl FnOnce(&mut T::Body) -> R,
) -> Outcome<R> {
    let guarded = checked_cast(memory)?;
    // SAFETY: the magic is checked first, and shows that `start` initialized the fields. A reentrant call
    // finds `entered` set and returns, so the borrow of the body is exclusive.
    unsafe {
        if kind(guarded) != T::KIND {
            return Err(ostrakon_error::NotAMount);
        }
        let entered = &raw mut (*guarded).entered;
        if entered.read_volatile() != 0 {
            return Err(ostrakon_error::Reentered);
        }

        entered.write_volatile(1);
        let result = act(&mut (*guarded).body);
        entered.write_volatile(0);
        Ok(result)
    }
}

/// Zeroes an object that has ended, so that the caller can reuse its memory.
///
/// # Safety
/// As for [`enter_body`].
pub(crate) unsafe fn release<T: Opaque>(memory: *mut T) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    match unsafe { enter_body(memory, |body| T::has_ended(body)) } {
        Ok(true) => {}
        Ok(false) => return ostrakon_error::NotEnded,
        Err(error) => return error,
    }

    // SAFETY: `enter_body` found a body here.
    unsafe { wipe(memory) };
    ostrakon_error::None
}

/// Wipes the body in this memory if there is one, even if it has not ended.
///
/// # Safety
/// As for [`enter_body`].
#[cfg(feature = "kit")]
pub(crate) unsafe fn discard<T: Opaque>(memory: *mut T) -> Outcome {
    // SAFETY: the caller guarantees the pointer, and only a body that was found is wiped.
    match unsafe { enter_body(memory, |_| ()).map(|()| wipe(memory)) } {
        Err(ostrakon_error::NotAMount) => Ok(()),
        outcome => outcome,
    }
}

/// # Safety
/// The memory holds a body, and no call is in progress.
unsafe fn wipe<T: Opaque>(memory: *mut T) {
    // Zero everything, starting with the magic. Destructors would miss the volume key and the copies that
    // moves leave behind. Nothing leaks, because a body owns nothing outside this memory.
    // SAFETY: `start` has checked that the memory has these bytes.
    unsafe {
        let clients = (*memory.cast::<Guarded<T>>()).clients as usize;
        for at in 0..T::BASE_BYTES + clients * OSTRAKON_MOUNT_CLIENT_BYTES {
            memory.cast::<u8>().add(at).write_volatile(0);
        }
    }
}

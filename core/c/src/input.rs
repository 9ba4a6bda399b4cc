//! The `ostrakon_handle_...` entry points, through which a C platform delivers disk, network and fence
//! completions to a mount (a node). Also the client side of service requests.

use ostrakon_core::format::wire::Command;
use ostrakon_core::{ConnId, DiskError, DiskOutcome, FenceOutcome, Instant, IoId};

use crate::convert::{Outcome, buffer, bytes as read_bytes, bytes_mut, write_out};
use crate::memory::enter;
use crate::{
    OSTRAKON_COMMAND_SERVICE, OSTRAKON_REQUEST_BYTES, ostrakon_ballot, ostrakon_disk_outcome, ostrakon_error,
    ostrakon_fence_outcome, ostrakon_mount,
};

/// Converts an `ostrakon_disk_outcome`. The caller adds the bytes of a read.
pub(crate) fn disk_outcome(outcome: u32) -> Outcome<DiskOutcome<'static>> {
    match outcome {
        done if done == ostrakon_disk_outcome::Done as u32 => Ok(DiskOutcome::Done),
        bad if bad == ostrakon_disk_outcome::Medium as u32 => Ok(DiskOutcome::Failed(DiskError::Medium)),
        late if late == ostrakon_disk_outcome::TimedOut as u32 => {
            Ok(DiskOutcome::Failed(DiskError::TimedOut))
        }
        other if other == ostrakon_disk_outcome::Failed as u32 => Ok(DiskOutcome::Failed(DiskError::Failed)),
        _ => Err(ostrakon_error::UnknownValue),
    }
}

/// Converts an `ostrakon_disk_outcome`, with the bytes of a read.
///
/// # Safety
/// `bytes` is null or valid for reading `length` bytes during the call.
pub(crate) unsafe fn disk_completion<'a>(
    outcome: u32,
    bytes: *const u8,
    length: usize,
) -> Outcome<DiskOutcome<'a>> {
    match disk_outcome(outcome)? {
        // C has one DONE for all requests. Only a read comes with bytes, which is how it is recognized.
        // SAFETY: the caller guarantees the bytes.
        DiskOutcome::Done if !bytes.is_null() => unsafe { read_bytes(bytes, length) }.map(DiskOutcome::Read),
        outcome => Ok(outcome),
    }
}

/// Completes a disk request with an `ostrakon_disk_outcome`. After a successful read, `bytes` holds all
/// requested blocks. Otherwise it is null.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_disk(
    mount: *mut ostrakon_mount,
    now_us: u64,
    id: u32,
    outcome: u32,
    bytes: *const u8,
    length: usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.handle_disk(
                Instant(now_us),
                IoId(id),
                disk_completion(outcome, bytes, length)?,
            );
            Ok(())
        })
    }
}

/// Checks whether the mount can accept a connection now. On NOTHING, leave it in the listen backlog, and
/// check again after any input or a few milliseconds.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_may_accept(mount: *mut ostrakon_mount, now_us: u64) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            if mount.may_accept(Instant(now_us)) {
                Ok(())
            } else {
                Err(ostrakon_error::Nothing)
            }
        })
    }
}

/// Reports an accepted connection, and stores its ID in `*conn`. On NOTHING no slot is free: close it.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `conn` is null or points to a `uint32_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_accept(
    mount: *mut ostrakon_mount,
    now_us: u64,
    conn: *mut u32,
) -> ostrakon_error {
    if conn.is_null() {
        return ostrakon_error::NullPointer;
    }

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let id = mount
                .handle_accept(Instant(now_us))
                .ok_or(ostrakon_error::Nothing)?;
            write_out(conn, id.0)
        })
    }
}

/// Reports that a requested connection is established.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_connected(
    mount: *mut ostrakon_mount,
    now_us: u64,
    conn: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.handle_connected(Instant(now_us), ConnId(conn));
            Ok(())
        })
    }
}

/// Reports that a connection has closed or failed to connect. Its ID may then be reused.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_closed(
    mount: *mut ostrakon_mount,
    now_us: u64,
    conn: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.handle_closed(Instant(now_us), ConnId(conn));
            Ok(())
        })
    }
}

/// Delivers received bytes, starting at the first unconsumed one. The mount consumes `*consumed` bytes,
/// and may modify them. Pass at least `OSTRAKON_MESSAGE_BYTES` if that much is available.
///
/// For backpressure, withhold input while more than `OSTRAKON_MESSAGE_BYTES` of output is queued on this
/// connection, except on `OSTRAKON_CONN_CLIENT`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `bytes` is null or points to `length` bytes;
/// `consumed` is null or points to a `size_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_bytes(
    mount: *mut ostrakon_mount,
    now_us: u64,
    conn: u32,
    bytes: *mut u8,
    length: usize,
    consumed: *mut usize,
) -> ostrakon_error {
    if consumed.is_null() {
        return ostrakon_error::NullPointer;
    }

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let bytes = bytes_mut(bytes, length)?;
            write_out(consumed, mount.handle_bytes(Instant(now_us), ConnId(conn), bytes))
        })
    }
}

pub(crate) fn fence_outcome(outcome: u32) -> Outcome<FenceOutcome> {
    match outcome {
        done if done == ostrakon_fence_outcome::Done as u32 => Ok(FenceOutcome::Done),
        drained if drained == ostrakon_fence_outcome::Drained as u32 => Ok(FenceOutcome::Drained),
        failed if failed == ostrakon_fence_outcome::Failed as u32 => Ok(FenceOutcome::Failed),
        _ => Err(ostrakon_error::UnknownValue),
    }
}

/// Converts the `fence` callback's result. PENDING becomes `None`, and an unknown value FAILED.
pub(crate) fn immediate_fence_outcome(outcome: u32) -> Option<FenceOutcome> {
    let is_known = outcome != ostrakon_fence_outcome::Pending as u32;
    is_known.then(|| fence_outcome(outcome).unwrap_or(FenceOutcome::Failed))
}

/// Completes a fence for which `fence` returned PENDING. `outcome` is any other `ostrakon_fence_outcome`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_handle_fence(
    mount: *mut ostrakon_mount,
    now_us: u64,
    victim: ostrakon_ballot,
    outcome: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.handle_fence(Instant(now_us), victim.read()?, fence_outcome(outcome)?);
            Ok(())
        })
    }
}

/// Sends a request to the leader's service, and stores its ID in `*request`. An ANSWERED event follows,
/// even across failovers. Returns NOT_NOW if too many requests are in flight or the mount is shutting
/// down.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `body` is null or points to `length` bytes;
/// `request` is null or points to a `uint64_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_submit(
    mount: *mut ostrakon_mount,
    command: u16,
    body: *const u8,
    length: usize,
    request: *mut u64,
) -> ostrakon_error {
    if request.is_null() {
        return ostrakon_error::NullPointer;
    }
    if command < OSTRAKON_COMMAND_SERVICE {
        return ostrakon_error::ReservedCommand;
    }
    if length > OSTRAKON_REQUEST_BYTES {
        return ostrakon_error::BodyTooLong;
    }

    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let body = read_bytes(body, length)?;
            let id = mount
                .submit(Command(command), body)
                .ok_or(ostrakon_error::NotNow)?;
            write_out(request, id.0)
        })
    }
}

/// Copies the response body after an ANSWERED event, and stores its length in `*copied`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `body` is null or points to `length` bytes;
/// `copied` is null or points to a `size_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_answer(
    mount: *mut ostrakon_mount,
    request: u64,
    body: *mut u8,
    length: usize,
    copied: *mut usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let answer = mount.answer(ostrakon_core::format::wire::RequestId(request));
            buffer(body, length, answer.len())?.copy_from_slice(answer);
            write_out(copied, answer.len())
        })
    }
}

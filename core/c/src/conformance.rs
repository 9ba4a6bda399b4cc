//! `ostrakon_test_disk`: runs core's disk conformance test through a blocking C callback. The test writes
//! through one device handle and reads through another, to find stale caches and late completions.

use core::ffi::c_void;

use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::platform::conformance::{Conformance, Side, Violation};
use ostrakon_core::{BlockNo, DiskOutcome, DiskRequest, Duration, Instant};

use crate::convert::{Outcome, buffer, write_out};
use crate::input::disk_outcome;
use crate::{ostrakon_disk_request, ostrakon_error};

/// The two handles of the device under test.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_side {
    /// The first.
    Here = 0,
    /// The second, ideally on another host.
    There = 1,
}

/// Parameters of `ostrakon_test_disk`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_disk_test {
    /// Passed to both callbacks; may be null.
    pub context: *mut c_void,
    /// The clock, as in `ostrakon_platform`.
    pub now: Option<unsafe extern "C" fn(context: *mut c_void) -> u64>,
    /// Executes a request synchronously on this `ostrakon_side`, and returns an `ostrakon_disk_outcome`.
    /// `buffer` holds the data to write, or receives the data read.
    pub carry_out: Option<
        unsafe extern "C" fn(
            context: *mut c_void,
            side: u32,
            request: *const ostrakon_disk_request,
            buffer: *mut u8,
        ) -> u32,
    >,
    /// A buffer of `transfer_blocks` blocks.
    pub buffer: *mut u8,
    /// The first block of `transfer_blocks` blocks that the test overwrites.
    pub first_block: u64,
    /// Timeout of each request.
    pub limit_us: u64,
    /// Use a new number for each test, so that blocks left by an earlier test cannot pass this one.
    pub seed: u64,
    /// Maximum blocks per request, 1 to 128.
    pub transfer_blocks: u32,
    /// 0.
    pub reserved: u32,
}

/// The details of a failed disk test.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
pub struct ostrakon_disk_violation {
    /// Which side saw it: an `ostrakon_side`.
    pub side: u32,
    /// DISK_STALE: 1 if the other side wrote the block, which suggests a cache that the hosts do not share.
    pub written_by_other: u32,
    /// DISK_STALE: the block.
    pub block: u64,
    /// DISK_LATE: the request's latency.
    pub took_us: u64,
}

/// Tests whether a disk meets the election's assumptions. Returns NONE if it does. Otherwise returns
/// DISK_FAILED, DISK_LATE or DISK_STALE, with details in `*found`, which may be null.
///
/// The test cannot verify durability across a power failure, or that no write takes effect after
/// `write_time_max_us`.
///
/// # Safety
/// `test` is null or points to an `ostrakon_disk_test`, whose functions take its context; `found`
/// is null or points to an `ostrakon_disk_violation`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_test_disk(
    test: *const ostrakon_disk_test,
    found: *mut ostrakon_disk_violation,
) -> ostrakon_error {
    if test.is_null() {
        return ostrakon_error::NullPointer;
    }
    if !test.is_aligned() {
        return ostrakon_error::Misaligned;
    }

    // SAFETY: not null, aligned, and valid as the caller promises.
    let test = unsafe { *test };
    // SAFETY: the caller guarantees the pointers.
    // The outer error is a mistake of the caller. The inner one is a fault of the disk.
    let (error, violation) = match unsafe { run(&test) } {
        Ok(Ok(())) => return ostrakon_error::None,
        Ok(Err(violation)) => violation_to_c(violation),
        Err(error) => return error,
    };

    if !found.is_null() {
        // SAFETY: the caller guarantees the pointers.
        return unsafe { write_out(found, violation) }.err().unwrap_or(error);
    }
    error
}

/// # Safety
/// As for `ostrakon_test_disk`.
unsafe fn run(test: &ostrakon_disk_test) -> Outcome<Result<(), Violation>> {
    let (Some(now), Some(carry_out)) = (test.now, test.carry_out) else {
        return Err(ostrakon_error::NullPointer);
    };
    if !(1..=TRANSFER_BLOCKS_MAX).contains(&test.transfer_blocks) {
        return Err(ostrakon_error::ConfigTransferBlocks);
    }

    let bytes = test.transfer_blocks as usize * BLOCK_BYTES;
    // SAFETY: the caller guarantees the pointers.
    let (now, buffer) = unsafe { (|| Instant(now(test.context)), buffer(test.buffer, bytes, bytes)?) };
    let mut machine = Conformance::new(
        BlockNo(test.first_block),
        test.transfer_blocks,
        Duration(test.limit_us),
        test.seed,
    );

    while let Some((side, request)) = machine.poll_disk(now(), buffer) {
        let read = match request {
            DiskRequest::Read { count, .. } => Some(count as usize * BLOCK_BYTES),
            DiskRequest::Write { .. } | DiskRequest::Flush { .. } => None,
        };
        if read.is_some() {
            // Otherwise a driver that reads nothing would pass with the data left by the last write.
            buffer.fill(0);
        }

        // SAFETY: the caller guarantees the pointers. The buffer is large enough for every request.
        let outcome = unsafe {
            carry_out(
                test.context,
                side_to_c(side),
                &request.into(),
                buffer.as_mut_ptr(),
            )
        };
        // The callback returns DONE for every kind of request, but core expects a read to carry its data.
        let outcome = match (disk_outcome(outcome)?, read) {
            (DiskOutcome::Done, Some(bytes)) => DiskOutcome::Read(&buffer[..bytes]),
            (outcome, _) => outcome,
        };
        machine.handle_disk(now(), request.id(), outcome);
    }

    Ok(machine.result().unwrap_or(Ok(())))
}

const fn side_to_c(side: Side) -> u32 {
    match side {
        Side::Here => ostrakon_side::Here as u32,
        Side::There => ostrakon_side::There as u32,
    }
}

fn violation_to_c(violation: Violation) -> (ostrakon_error, ostrakon_disk_violation) {
    let on_side = |side| ostrakon_disk_violation {
        side: side_to_c(side),
        ..Default::default()
    };
    match violation {
        Violation::Failed { side, .. } | Violation::WrongAnswer { side, .. } => {
            (ostrakon_error::DiskFailed, on_side(side))
        }
        Violation::Late { side, took, .. } => {
            let took_us = took.0;
            (
                ostrakon_error::DiskLate,
                ostrakon_disk_violation {
                    took_us,
                    ..on_side(side)
                },
            )
        }
        Violation::Stale {
            side,
            written_by_other,
            block,
        } => (
            ostrakon_error::DiskStale,
            ostrakon_disk_violation {
                written_by_other: written_by_other.into(),
                block: block.0,
                ..on_side(side)
            },
        ),
    }
}

//! The C API's base error codes, and `ostrakon_error_text`. The kit adds codes from 100 and the key-value
//! calls from 200, each in its own `error.rs`.

use core::ffi::c_char;

/// The result of a call. All values except NONE, NOTHING, NOT_NOW and DISK_... indicate a caller error.
/// The call then had no effect, unless the error is about an output pointer.
#[repr(i32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_error {
    /// Success.
    None = 0,
    /// The call has nothing to return. This is not an error.
    Nothing = 1,
    /// A required pointer is null.
    NullPointer = 2,
    /// A pointer is not aligned for its type, or a mount's memory not to `OSTRAKON_MOUNT_ALIGN`.
    Misaligned = 3,
    /// The memory is smaller than `OSTRAKON_MOUNT_BYTES(clients)`, or that size overflows.
    MemoryTooSmall = 4,
    /// No mount was started in this memory, or it was moved or released.
    NotAMount = 5,
    /// This memory already holds a mount: release it first.
    AlreadyStarted = 6,
    /// The mount was called from one of its own callbacks.
    Reentered = 7,
    /// The mount has not ended: unmount or force it, and wait for its last event.
    NotEnded = 8,
    /// The rid is 0.
    ConfigRid = 10,
    /// The server's address has a family other than 4 and 6, or port 0.
    ConfigAddress = 11,
    /// `transfer_blocks` is not from 1 to 128.
    ConfigTransferBlocks = 12,
    /// A required time is 0, or `lease_us`, `linger_us` and `write_time_max_us` add up to more than
    /// 24 days.
    ConfigTime = 13,
    /// A voter needs `can_fence` or a lease.
    ConfigFence = 14,
    /// `clients` must be at least 1 for a voter, and 0 for a plain client.
    ConfigClients = 15,
    /// A buffer is too small.
    BufferTooSmall = 16,
    /// A value is out of range, such as an unknown enumerator.
    UnknownValue = 17,
    /// The command is below `OSTRAKON_COMMAND_SERVICE`.
    ReservedCommand = 18,
    /// The body is longer than `OSTRAKON_REQUEST_BYTES`.
    BodyTooLong = 19,
    /// Too many requests are in flight, or the mount is shutting down.
    NotNow = 20,
    /// The device is too small for the volume, or `quorum_count` or `clients_max` is out of range.
    VolumeGeometry = 21,
    /// A callback of the service is null.
    ServiceCallback = 22,
    /// The seed is all 0. It must be random.
    ConfigSeed = 23,
    /// The id or the key of a new volume is all 0. Both must be random.
    VolumeSecret = 24,
    /// The platform lacks a function. `entrust` may be null, and so may `guard` without a lease.
    /// `ostrakon_turn` does not need `wait`.
    PlatformFunction = 25,
    /// `ostrakon_test_disk` and `ostrakon_format`: a request failed.
    DiskFailed = 26,
    /// `ostrakon_test_disk`: a request completed after its deadline.
    DiskLate = 27,
    /// `ostrakon_test_disk`: a read did not return what was written last.
    DiskStale = 28,
}

impl ostrakon_error {
    const fn text(code: i32) -> &'static core::ffi::CStr {
        match code {
            0 => c"done",
            1 => c"nothing to do",
            2 => c"null pointer",
            3 => c"memory is not aligned to OSTRAKON_MOUNT_ALIGN",
            4 => c"less memory than OSTRAKON_MOUNT_BYTES(clients)",
            5 => c"no node in this memory: it was never started, or was moved or released",
            6 => c"this memory already holds a node: release it first",
            7 => c"called from a callback of the same node, or from a second task",
            8 => c"the node is still running: unmount it or force a stop, and wait for its last event",
            10 => c"rid is 0",
            11 => c"invalid server address: expected family 4 or 6 and a nonzero port",
            12 => c"transfer_blocks must be from 1 to 128",
            13 => {
                c"a configured duration is 0, or lease_us and write_time_max_us add up to more than 24 \
                days"
            }
            14 => c"a voter needs a fence or a lease",
            15 => c"a voter needs memory for at least one client, a plain client for none",
            16 => c"buffer too small",
            17 => c"invalid enum value",
            18 => c"commands below OSTRAKON_COMMAND_SERVICE are reserved",
            19 => c"body longer than OSTRAKON_REQUEST_BYTES",
            20 => c"too many pending requests, or the node is stopping",
            21 => c"volume: quorum_count or clients_max out of range, or the device is too small",
            22 => c"a service needs all of its callbacks",
            23 => c"seed is all zeros: use 32 random bytes",
            24 => c"the volume id or key is all zeros: use random bytes",
            25 => {
                c"a platform callback is null: only entrust, guard without a lease, and wait with \
                ostrakon_turn are optional"
            }
            26 => c"a disk request failed",
            27 => c"a disk request timed out",
            28 => c"the disk did not return the last data written",
            _ => c"unknown error code",
        }
    }
}

/// Returns the message for an error code, as a static C string. Accepts any value.
#[unsafe(no_mangle)]
pub extern "C" fn ostrakon_error_text(error: i32) -> *const c_char {
    #[cfg(feature = "kit")]
    if let Some(text) = crate::ostrakon_kit_error::text(error) {
        return text.as_ptr();
    }
    ostrakon_error::text(error).as_ptr()
}

//! Error codes and messages for the `ostrakon_kv_...` calls, and their mapping from the Rust kit's
//! `kv::Error`. Codes start at 200, above those of the kit.

use core::ffi::CStr;

use ::ostrakon_kit::kv::{Error, OpenError};

use crate::kit::error::ErrorCode;
use crate::ostrakon_kit_error;

/// The `ostrakon_kv_...` calls return an `ostrakon_error`, an `ostrakon_kit_error` or one of these.
/// `ostrakon_error_text` describes them all. A failed write has no effect, unless its error says
/// otherwise.
#[repr(i32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_error {
    /// The key does not exist.
    NotFound = 200,
    /// A condition of a compare-and-swap or a transaction does not hold.
    Mismatch = 201,
    /// The key is empty, or the key or prefix exceeds `OSTRAKON_KV_KEY_BYTES`.
    KeyLength = 202,
    /// The value exceeds the declared `value_bytes`.
    ValueLength = 203,
    /// The buffer cannot hold the value.
    BufferTooSmall = 204,
    /// All declared watches are in use.
    TooManyWatches = 205,
    /// The watch ID is invalid.
    NoSuchWatch = 206,
    /// Another call is in progress: one of `ostrakon_kv_begin`, or one that waits in the board's `sleep`.
    Busy = 207,
    /// No leader has served the call within the timeout.
    Unavailable = 208,
    /// The write was sent, but not acknowledged. It may or may not be applied.
    OutcomeUnknown = 209,
    /// A listing or verification was interrupted and cannot resume. Start it again.
    Interrupted = 210,
    /// The store is out of space, even after compacting its history.
    Full = 211,
    /// The call needs a corrupt block. A write may still be applied. Also passed to `warn`.
    Damaged = 212,
    /// This controller or the leader has not enabled maintenance.
    NoMaintenance = 213,
    /// The node has shut down.
    Stopped = 214,
    /// The memory does not come from `OSTRAKON_KV_MEMORY`, or is for another network.
    Memory = 215,
    /// `slot` is neither 1 nor 2, or the other controller has the same.
    Slot = 216,
    /// A function of `ostrakon_tcp` is null.
    TcpFunction = 217,
    /// The disk is smaller than the declared `volume_bytes`.
    DiskTooSmall = 218,
    /// The volume was formatted with limits that do not fit the memory. Also passed to `warn`.
    VolumeMismatch = 219,
    /// A warning: the volume cannot be opened. Calls return the cause, and the node retries every second.
    NoVolume = 220,
    /// The disk has data that is not a volume.
    DiskForeign = 221,
    /// Both superblock copies are corrupt.
    DiskCorrupt = 222,
    /// A read failed or was short, so the disk's contents are unknown.
    DiskUnreadable = 223,
    /// During formatting, a write failed or could not be read back.
    DiskUnwritable = 224,
    /// Formatting requires fencing the other controller, and that failed.
    FenceFailed = 225,
    /// The `peer` of a reformat is all zeros, or this controller itself.
    PeerParam = 226,
    /// The volume has a format version that this release does not know.
    DiskVersion = 227,
    /// The disk is blank or its format is unfinished, and `ostrakon_kv_forbid_formatting` was called.
    DiskBlank = 228,
    /// The store has format 1 or 4, which firmware cannot serve. Also passed to `warn`.
    StoreFormat = 229,
    /// The transaction has too many steps or bytes. See `ostrakon_kv_transaction`.
    TransactionLength = 230,
    /// `ostrakon_kv_result`: the call has not finished yet.
    Pending = 231,
    /// `ostrakon_kv_result`: no call of `ostrakon_kv_begin` is in progress.
    NoCall = 232,
    /// This task may not make this call on a shared kit. See `ostrakon_kv_share_ordered`.
    WrongTask = 233,
    /// `ostrakon_kv_share_ordered` lacks a hook, a distinct object or the board's `sleep`, or was called before.
    Rtos = 234,
    /// A warning: `listen` has failed. The node retries, and leads only if its peer cannot.
    CannotListen = 235,
    /// The other controller could not do the work alone: it is absent, not ready, or leaving. Or a disk request of
    /// the leader has failed in the last 10 s.
    PeerNotReady = 236,
    /// The active controller is no store node of release 0.10 or later, so it cannot grant a departure.
    PeerTooOld = 237,
    /// Only the active controller can switch over.
    NotActive = 238,
    /// This controller has stopped its work, but the standby did not take over. It leads again.
    SwitchoverFailed = 239,
    /// `ostrakon kv import` is running or was interrupted, so the store may lack keys.
    UnfinishedImport = 240,
    /// The call has timed out, because the disk has failed. This controller keeps its work, and the node runs on.
    DiskUnavailable = 241,
}

impl ostrakon_kv_error {
    pub(crate) const fn text(code: i32) -> Option<&'static CStr> {
        Some(match code {
            200 => c"the key does not exist",
            201 => c"the key does not have the expected value, or another condition is false",
            202 => c"a key must have 1 to 128 bytes",
            203 => c"the value is longer than value_bytes of OSTRAKON_KV_MEMORY",
            204 => c"the buffer is smaller than the value",
            205 => c"all watches are in use: cancel one, or raise watches in OSTRAKON_KV_MEMORY",
            206 => c"no such watch: pass a number from ostrakon_kv_watch",
            207 => c"another store call is in progress",
            208 => c"timed out waiting for a leader: check the link and the fence",
            209 => c"the write was not acknowledged: read the key to see whether it was applied",
            210 => c"the call was interrupted: retry it",
            211 => c"the store is full: delete keys",
            212 => c"the store is corrupt: repair it, or erase all keys with a factory reset",
            213 => c"call ostrakon_kv_enable_maintenance on both controllers, right after startup",
            214 => c"the node has stopped: reset the board to restart it",
            215 => c"declare the memory with OSTRAKON_KV_MEMORY: for TCP, with at least 3 connections",
            216 => c"slot must be 1 on one controller and 2 on the other",
            217 => c"an ostrakon_tcp callback is null: all are required",
            218 => c"the disk is smaller than volume_bytes: declare a smaller volume",
            219 => c"the volume does not fit the declared memory or this request: use the sizes it was \
                formatted with, or see docs/firmware/cards.md",
            220 => c"cannot open the volume: a store call returns the cause",
            221 => c"the disk has foreign data, expected a volume or a blank disk: ostrakon_kv_reformat erases it",
            222 => c"the volume is corrupt: ostrakon_kv_reformat erases all keys",
            223 => c"the disk cannot be read: check that it is ready, and that disk_read fills the whole buffer",
            224 => c"the disk cannot be written and read back: check its write protection, and disk_read",
            225 => c"cannot fence the peer before formatting: check the fence",
            226 => c"peer must be the other controller's fence_param",
            227 => c"the volume has another format version: run the firmware that wrote it",
            228 => c"the disk reads as blank or partly formatted, and formatting is disabled: check the disk \
                and driver, or erase it with ostrakon_kv_reformat",
            229 => c"the store has format 4 or 1: run `ostrakon upgrade` on format 1, or import the keys \
                into a volume formatted with --store-for-firmware",
            230 => c"the transaction is too long: use at most 128 steps, or raise value_bytes before you format",
            231 => c"the call has not finished yet",
            232 => c"no call is in progress: begin one",
            233 => c"this task may not make this call: see ostrakon_kv_share_ordered",
            234 => c"ostrakon_kv_share_ordered needs sleep, all hooks, four distinct objects and an unshared kit",
            235 => c"cannot listen for the peer: check server_addr, the free sockets and address reuse",
            236 => c"the other controller is absent, not ready or leaving: try again later",
            237 => c"the active controller cannot grant a departure: it needs ostrakon 0.10 or later",
            238 => c"this controller is not active: switch over on the active one",
            239 => c"the standby did not take over, so this controller leads again: check the standby",
            240 => c"an import has not finished: complete it, or erase all keys with a factory reset",
            241 => c"the disk has failed, and the work goes on without it: check the disk",
            _ => return None,
        })
    }
}

impl From<ostrakon_kv_error> for ErrorCode {
    fn from(error: ostrakon_kv_error) -> Self {
        Self(error as i32)
    }
}

impl From<Error> for ErrorCode {
    fn from(error: Error) -> Self {
        use ostrakon_kv_error as Kv;
        Self::from(match error {
            Error::Kit(error) => return error.into(),
            Error::KeyLength { .. } => Kv::KeyLength,
            Error::ValueLength { .. } => Kv::ValueLength,
            Error::BufferTooSmall { .. } => Kv::BufferTooSmall,
            Error::TooManyWatches => Kv::TooManyWatches,
            Error::TooManySteps { .. } | Error::TransactionLength { .. } => Kv::TransactionLength,
            Error::Busy => Kv::Busy,
            Error::Unavailable => Kv::Unavailable,
            Error::DiskUnavailable => Kv::DiskUnavailable,
            Error::OutcomeUnknown => Kv::OutcomeUnknown,
            Error::Interrupted => Kv::Interrupted,
            Error::Full => Kv::Full,
            Error::Damaged => Kv::Damaged,
            Error::NoMaintenance => Kv::NoMaintenance,
            Error::Stopped(_) => Kv::Stopped,
            Error::Volume(OpenError::SlotInUse) => Kv::Slot,
            Error::DiskTooSmall => Kv::DiskTooSmall,
            Error::VolumeMismatch => Kv::VolumeMismatch,
            Error::Volume(OpenError::Blank | OpenError::Unfinished) => Kv::DiskBlank,
            Error::Volume(OpenError::Foreign(_)) => Kv::DiskForeign,
            Error::Volume(OpenError::Version { .. }) => Kv::DiskVersion,
            Error::Volume(OpenError::Corrupt) => Kv::DiskCorrupt,
            Error::Volume(OpenError::Unreadable(..)) => Kv::DiskUnreadable,
            Error::Volume(OpenError::Unwritable(..)) => Kv::DiskUnwritable,
            Error::Volume(OpenError::FenceFailed) => Kv::FenceFailed,
            Error::StoreFormat(_) => Kv::StoreFormat,
            Error::PeerParam => Kv::PeerParam,
            Error::PeerNotReady => Kv::PeerNotReady,
            Error::PeerTooOld => Kv::PeerTooOld,
            Error::NotActive => Kv::NotActive,
            Error::SwitchoverFailed => Kv::SwitchoverFailed,
            Error::UnfinishedImport => Kv::UnfinishedImport,
            _ => return ostrakon_kit_error::Other.into(),
        })
    }
}

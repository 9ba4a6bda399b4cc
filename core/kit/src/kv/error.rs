//! The error type of the blocking and async key-value calls. The C API maps it to `ostrakon_kv_error` codes.

use core::fmt;

use ostrakon_core::Unmounted;

use super::{KEY_BYTES_MAX, OpenError, STEPS_MAX};

/// Why a call has failed. A failed write has changed nothing, unless the variant says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The node cannot start, or has lost a device. Reset the machine.
    Kit(crate::Error),
    /// The node has shut down and accepts no more calls.
    Stopped(Unmounted),
    /// The disk has no usable volume, and the node may not or cannot format it. It tries again each second.
    Volume(OpenError),
    /// The disk is smaller than the declared `volume_bytes`.
    DiskTooSmall,
    /// The volume does not fit the memory declaration or a pair, or this request exceeds its limit.
    VolumeMismatch,
    /// The key is empty, or the key or prefix exceeds [`KEY_BYTES_MAX`].
    KeyLength {
        /// Its length.
        found: usize,
    },
    /// The value exceeds the declared `value_bytes`.
    ValueLength {
        /// Its length.
        found: usize,
        /// The limit.
        max: usize,
    },
    /// The caller's buffer cannot hold the result, or a watch has skipped a value that exceeds its own.
    BufferTooSmall {
        /// The required length.
        needed: usize,
    },
    /// All declared watches are in use.
    TooManyWatches,
    /// Too many other calls are in progress.
    Busy,
    /// No leader has served the call within the timeout.
    Unavailable,
    /// The write was sent, but not acknowledged. This controller's next successful read shows whether it
    /// was applied, and it is never applied after that.
    OutcomeUnknown,
    /// A listing or verification was interrupted and cannot resume. Start it again.
    Interrupted,
    /// The store is out of space, even after compacting its history.
    Full,
    /// The call needs a corrupt block. A write may still be applied.
    Damaged,
    /// This controller or the leader lacks [`Options::with_maintenance`](super::Options::with_maintenance).
    NoMaintenance,
    /// The `peer` of a reformat is all zeros, or this controller itself.
    PeerParam,
    /// This controller does not support the store's format version, given here. The store is left unchanged.
    StoreFormat(u32),
    /// The transaction exceeds [`STEPS_MAX`].
    TooManySteps {
        /// Its number of steps.
        found: usize,
    },
    /// The transaction exceeds the limit that follows from the declared `value_bytes`.
    TransactionLength {
        /// Its encoded length.
        found: usize,
        /// The limit.
        max: usize,
    },
    /// [`Node::result`](super::Node::result) has no call to report on.
    NoCall,
    /// The other controller could not do the work alone: it is absent, not ready or leaving, or did not start
    /// to work after a handover for an update. Or a disk request of the leader has failed in the last 10 s. The node runs on.
    PeerNotReady,
    /// The active controller is no store node of release 0.10 or later, so it cannot grant a departure.
    PeerTooOld,
    /// Only the active controller can switch over. Nothing has changed.
    NotActive,
    /// This controller has stopped its work, but the standby did not take over. It leads again.
    SwitchoverFailed,
    /// `ostrakon kv import` is running or was interrupted, so the store may lack keys.
    UnfinishedImport,
    /// The call has timed out, because the disk has failed. This controller keeps its work, and the node runs on.
    DiskUnavailable,
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Self::Kit(error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kit(error) => return error.fmt(f),
            Self::Volume(error) => return error.fmt(f),
            Self::StoreFormat(found) => return crate::Error::StoreFormat(*found).fmt(f),
            Self::KeyLength { found } => {
                return write!(f, "the key has {found} bytes, expected 1 to {KEY_BYTES_MAX}");
            }
            Self::ValueLength { found, max } => {
                return write!(
                    f,
                    "the value has {found} bytes, expected at most {max} (value_bytes)"
                );
            }
            Self::BufferTooSmall { needed } => {
                return write!(f, "the buffer is too small, expected {needed} bytes");
            }
            Self::TooManySteps { found } => {
                return write!(
                    f,
                    "the transaction has {found} steps, expected at most {STEPS_MAX}"
                );
            }
            Self::TransactionLength { found, max } => {
                return write!(
                    f,
                    "the transaction has {found} bytes, expected at most {max}: raise value_bytes before you \
                     format"
                );
            }
            Self::PeerNotReady => "the other controller is absent, not ready or leaving: try again later",
            Self::PeerTooOld => {
                "the active controller cannot grant a departure: it needs ostrakon 0.10 or later"
            }
            Self::NotActive => "this controller is not active: switch over on the active one",
            Self::SwitchoverFailed => {
                "the standby did not take over, so this controller leads again: check the standby"
            }
            Self::UnfinishedImport => {
                "an import has not finished: complete it, or erase all keys with a factory reset"
            }
            Self::DiskUnavailable => "the disk has failed, and the work goes on without it: check the disk",
            Self::NoCall => "no call is in progress: begin one",
            Self::Stopped(_) => "the node has stopped: reset the board to restart it",
            Self::DiskTooSmall => "the disk is smaller than volume_bytes: declare a smaller volume",
            Self::VolumeMismatch => {
                "the volume does not fit the declared memory or this request: use the sizes it was formatted \
                 with, or see docs/firmware/cards.md"
            }
            Self::TooManyWatches => "all watches are in use: cancel one, or raise watches in kv::memory!",
            Self::Busy => "too many pending calls: try again later",
            Self::Unavailable => "timed out waiting for a leader: check the link and the fence",
            Self::OutcomeUnknown => {
                "the write was not acknowledged: read the key to see whether it was applied"
            }
            Self::Interrupted => "the call was interrupted: retry it",
            Self::Full => "the store is full: delete keys",
            Self::Damaged => "the store is corrupt: repair it, or erase all keys with a factory reset",
            Self::PeerParam => "peer must be the other controller's fence parameter",
            Self::NoMaintenance => "maintenance is off: use Options::with_maintenance on both controllers",
        })
    }
}

impl core::error::Error for Error {}

#[cfg(feature = "defmt")]
impl defmt::Format for Error {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::Display2Format(self).format(f);
    }
}

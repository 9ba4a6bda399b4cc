//! Disk requests of core, and their completions by the platform. [`crate::platform`] states the guarantees.

use crate::format::ids::BlockNo;
use crate::platform::time::Duration;

/// Identifies a request until its completion is passed back.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct IoId(pub u32);

/// A request for the device.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DiskRequest {
    /// Read `count` blocks from `first`.
    Read {
        /// The request's ID.
        id: IoId,
        /// First block.
        first: BlockNo,
        /// Blocks, from 1 to the transfer limit of the configuration.
        count: u32,
        /// The timeout, which the platform enforces.
        limit: Duration,
    },
    /// Write `count` blocks from `first`; the bytes are in the buffer that the platform gave out.
    Write {
        /// The request's ID.
        id: IoId,
        /// First block.
        first: BlockNo,
        /// Blocks, from 1 to the transfer limit of the configuration.
        count: u32,
        /// Whether the write must be durable when it completes, without a flush.
        durable: bool,
        /// The timeout, which the platform enforces.
        limit: Duration,
    },
    /// Make every completed write durable.
    Flush {
        /// The request's ID.
        id: IoId,
        /// The timeout, which the platform enforces.
        limit: Duration,
    },
}

impl DiskRequest {
    /// The request's ID.
    pub const fn id(&self) -> IoId {
        match *self {
            Self::Read { id, .. } | Self::Write { id, .. } | Self::Flush { id, .. } => id,
        }
    }
}

/// Why a request failed.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum DiskError {
    /// The device itself says that the medium is bad there (`EBADMSG`, `EILSEQ`, SCSI sense key 3).
    Medium,
    /// The request did not complete within its limit. A write may still land.
    TimedOut,
    /// Anything else: the device is gone, the path is down, the process lost its reservation.
    Failed,
}

/// How a request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskOutcome<'a> {
    /// The bytes of the whole range that was read.
    Read(&'a [u8]),
    /// The write or the flush completed.
    Done,
    /// The request failed.
    Failed(DiskError),
}

impl DiskOutcome<'_> {
    /// Why a write or a flush failed; `None` if it completed.
    pub(crate) const fn write_error(self) -> Option<DiskError> {
        match self {
            Self::Done => None,
            Self::Failed(error) => Some(error),
            Self::Read(_) => Some(DiskError::Failed),
        }
    }
}

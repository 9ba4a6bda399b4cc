//! Disk requests of core, and their completions by the platform.
//!
//! What a platform must guarantee (assumptions A1 to A3 of the design document):
//!
//! - A read returns the last completed write of a block, whichever host wrote it. Nothing is
//!   cached.
//! - A write completes only when it is durable and every other host reads it. Only a write with
//!   `durable: false` may wait for the next [`DiskRequest::Flush`].
//! - Every request is answered within its `limit`. If it hangs, the answer is
//!   [`DiskError::TimedOut`]. The write may then still take effect until W has passed.
//! - While a write of the store hangs beyond its limit, no further write begins. The mount then
//!   cannot stop cleanly, and its successor fences it.
//!
//! Requests may complete in any order.

use crate::format::ids::BlockNo;
use crate::platform::time::Duration;

/// Names a request until its completion is handed back.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct IoId(pub u32);

/// A request for the device.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DiskRequest {
    /// Read `count` blocks from `first`.
    Read {
        /// Name of the request.
        id: IoId,
        /// First block.
        first: BlockNo,
        /// Blocks, from 1 to the transfer limit of the configuration.
        count: u32,
        /// Time within which the platform answers.
        limit: Duration,
    },
    /// Write `count` blocks from `first`; the bytes are in the buffer that the platform gave out.
    Write {
        /// Name of the request.
        id: IoId,
        /// First block.
        first: BlockNo,
        /// Blocks, from 1 to the transfer limit of the configuration.
        count: u32,
        /// Whether the write must be durable when it completes, without a flush.
        durable: bool,
        /// Time within which the platform answers.
        limit: Duration,
    },
    /// Make every completed write durable.
    Flush {
        /// Name of the request.
        id: IoId,
        /// Time within which the platform answers.
        limit: Duration,
    },
}

impl DiskRequest {
    /// Name of the request.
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
    /// No answer within the limit. A write may still land.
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

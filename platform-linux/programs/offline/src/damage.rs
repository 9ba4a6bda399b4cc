//! The error for one corrupt or unreadable block.
//!
//! The offline readers record it per block instead of failing, so that tools can report all damage.

use std::fmt;

use ostrakon_core::format::BlockError;
use ostrakon_linux_shim::disk::IoError;

/// Why a block has no valid content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// The block was read, but is not valid.
    Invalid(BlockError),
    /// The block could not be read.
    Unreadable(IoError),
}

impl From<IoError> for Damage {
    fn from(error: IoError) -> Self {
        Self::Unreadable(error)
    }
}

impl From<BlockError> for Damage {
    fn from(error: BlockError) -> Self {
        Self::Invalid(error)
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(error) => write!(f, "{error}"),
            Self::Unreadable(error) => write!(f, "unreadable: {error}"),
        }
    }
}

//! Errors of the device, in words for people and in core's classes.

use std::fmt;
use std::io;

use ostrakon_core::platform::disk::DiskError;
use rustix::io::Errno;

/// Why an operation on the device failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoError {
    /// The system call failed.
    Os(Errno),
    /// The device cannot read this place, and can read others.
    Medium,
    /// Fewer bytes were moved than asked for, because the range ends beyond the device.
    Short {
        /// Bytes moved.
        found: usize,
        /// Bytes asked for.
        expected: usize,
    },
}

impl IoError {
    /// Core's class of the error. [`DiskError::Medium`] is only for errors that the device reports
    /// for its medium. The block layer reports sense key 3 as `ENODATA`, and a failed protection
    /// check as `EILSEQ`. File systems with checksums report `EBADMSG`.
    pub fn class(self) -> DiskError {
        match self {
            Self::Medium | Self::Os(Errno::BADMSG | Errno::ILSEQ | Errno::NODATA) => DiskError::Medium,
            // The block layer gave up waiting. The write may still be carried out, as after our own
            // time-out.
            Self::Os(Errno::TIMEDOUT) => DiskError::TimedOut,
            Self::Os(_) | Self::Short { .. } => DiskError::Failed,
        }
    }
}

impl From<Errno> for IoError {
    fn from(errno: Errno) -> Self {
        Self::Os(errno)
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Os(errno) => write!(f, "{}", io::Error::from(errno)),
            Self::Medium => write!(f, "the device cannot read this place, and can read others"),
            Self::Short { found, expected } => {
                write!(
                    f,
                    "{found} bytes moved, expected {expected}: the device ends before that"
                )
            }
        }
    }
}

impl std::error::Error for IoError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_devices_own_word_is_a_medium_error() {
        let cases = [
            (Errno::BADMSG, DiskError::Medium),
            (Errno::ILSEQ, DiskError::Medium),
            (Errno::NODATA, DiskError::Medium),
            (Errno::IO, DiskError::Failed),
            (Errno::NXIO, DiskError::Failed),
            (Errno::TIMEDOUT, DiskError::TimedOut),
        ];
        for (errno, class) in cases {
            assert_eq!(IoError::Os(errno).class(), class, "{errno:?}");
        }
        let short = IoError::Short {
            found: 512,
            expected: 4096,
        };
        assert_eq!(short.class(), DiskError::Failed);
    }
}

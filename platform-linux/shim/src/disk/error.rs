//! Device I/O errors: their messages, and their mapping to the three classes that core handles
//! differently (medium error, timeout, other failure).

use std::fmt;
use std::io;

use ostrakon_core::DiskError;
use rustix::io::Errno;

/// Why an operation on the device failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoError {
    /// The system call failed.
    Os(Errno),
    /// A medium error: this range is unreadable, although other blocks can be read.
    Medium,
    /// A short transfer, because the range extends past the end of the device.
    Short {
        /// Bytes transferred.
        found: usize,
        /// Bytes requested.
        expected: usize,
    },
}

impl IoError {
    /// Classifies the error for core. Only errors that indicate bad media become [`DiskError::Medium`]:
    /// `ENODATA` (SCSI sense key 3), `EILSEQ` (a failed protection information check), and `EBADMSG` (a
    /// filesystem checksum mismatch).
    pub fn class(self) -> DiskError {
        match self {
            Self::Medium | Self::Os(Errno::BADMSG | Errno::ILSEQ | Errno::NODATA) => DiskError::Medium,
            // The block layer timed out. As after our own timeout, the write may still reach the disk.
            Self::Os(Errno::TIMEDOUT) => DiskError::TimedOut,
            Self::Os(_) | Self::Short { .. } => DiskError::Failed,
        }
    }

    /// The remedy with which the message ends, except in its alternate form, `{:#}`.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Self::Os(errno @ (Errno::STALE | Errno::ACCESS)) => remedy(&errno.into()),
            _ => None,
        }
    }
}

/// The remedy for an error that is typical of network storage.
pub fn remedy(error: &io::Error) -> Option<&'static str> {
    match Errno::from_io_error(error)? {
        Errno::STALE => Some("If that persists, remount the share on this host: see docs/storage.md#nfs"),
        Errno::ACCESS if rustix::process::geteuid().is_root() => Some(
            "On NFS, root_squash maps root to the anonymous user: let that user own the file and its \
             directory, or export with no_root_squash",
        ),
        Errno::TIMEDOUT => Some("The device hangs: check its server and the path to it with `dmesg`"),
        _ => None,
    }
}

/// Ends a message with its remedy. The alternate form, `{:#}`, leaves that out.
pub(super) fn write_remedy(f: &mut fmt::Formatter<'_>, remedy: Option<&str>) -> fmt::Result {
    match remedy {
        Some(remedy) if !f.alternate() => write!(f, ". {remedy}"),
        _ => Ok(()),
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
            Self::Os(errno) => {
                write!(f, "{}", io::Error::from(errno))?;
                write_remedy(f, self.remedy())
            }
            Self::Medium => write!(
                f,
                "medium error: this block is unreadable, but others can be read"
            ),
            Self::Short { found, expected } => {
                write!(
                    f,
                    "{found} bytes transferred, expected {expected}: reached the end of the device"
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
    fn nfs_errors_name_their_remedy() {
        assert!(
            IoError::Os(Errno::STALE)
                .to_string()
                .contains("remount the share")
        );
        assert_eq!(
            IoError::Os(Errno::ACCESS).to_string().contains("root_squash"),
            rustix::process::geteuid().is_root()
        );
    }

    #[test]
    fn classifies_errno_values() {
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

//! Errors from opening or reading a `Volume`.
//!
//! Their `Display` text is what the operator sees.

use std::fmt;
use std::path::{Path, PathBuf};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::BlockError;
use ostrakon_core::platform::disk::DiskError;
use ostrakon_core::superblock::SuperError;

use super::first_layout;
use rustix::io::Errno;

use crate::disk::{IoError, OpenError, remedy};
use crate::untrusted::shell_word;

/// Why a volume cannot be used. The text says what was found, what was expected and what to do.
#[derive(Debug)]
pub enum OfflineError {
    /// The device cannot be opened.
    Open(OpenError),
    /// The device returned an error.
    Io {
        /// The device.
        path: PathBuf,
        /// First block of the operation.
        block: u64,
        /// The error.
        error: IoError,
    },
    /// The device holds no volume.
    NotAVolume(PathBuf),
    /// The device holds a volume, but its superblock is invalid.
    Super {
        /// The device.
        path: PathBuf,
        /// The reason.
        error: SuperError,
    },
    /// The device is smaller than the volume.
    Truncated {
        /// The device.
        path: PathBuf,
        /// Blocks that the device has.
        found: u64,
        /// Blocks that the volume needs.
        expected: u64,
    },
}

impl OfflineError {
    /// Whether the volume has an earlier format, which `ostrakon upgrade` converts.
    pub fn needs_upgrade(&self) -> bool {
        matches!(self, Self::Super { error: SuperError::Invalid(copies), .. } if copies.iter().any(first_layout::is_old_superblock))
    }
}

impl fmt::Display for OfflineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(error) => write!(f, "{error}"),
            Self::Io {
                path,
                error: IoError::Os(errno @ Errno::TIMEDOUT),
                ..
            } => {
                write!(
                    f,
                    "{} does not respond{}",
                    path.display(),
                    remedy(&(*errno).into())
                )
            }
            Self::Io { path, block, error } => write!(f, "{}: block {block}: {error}", path.display()),
            Self::NotAVolume(path) if is_configuration(path) => write!(
                f,
                "{} looks like a configuration file; expected a device. Specify the device that it \
                 configures. Commands also take NAME.toml, and --config-file takes etcd's YAML file: see \
                 docs/configuration.md",
                path.display()
            ),
            Self::NotAVolume(path) => write!(
                f,
                "{} holds no ostrakon volume. If it had one, check the device's name, size and storage \
                 paths. Otherwise stop ostrakon on every host, and then format it: see \
                 `ostrakon format --help`",
                path.display()
            ),
            Self::Super { path, .. } if self.needs_upgrade() => write!(
                f,
                "{} holds a volume in an earlier format: stop all nodes, and run `ostrakon upgrade {}`",
                path.display(),
                shell_word(path)
            ),
            Self::Super { path, error } => {
                write!(f, "{}: the superblock cannot be used: ", path.display())?;
                super_error(*error, f)
            }
            Self::Truncated {
                path,
                found,
                expected,
            } => write!(
                f,
                "{} has {found} blocks of {BLOCK_BYTES} bytes, but the volume on it needs {expected}: the \
                 device was truncated, or is not the whole device. If the volume has grown, rescan the \
                 device",
                path.display()
            ),
        }
    }
}

impl std::error::Error for OfflineError {}

fn is_configuration(path: &Path) -> bool {
    let has_extension = |end: &&str| {
        path.extension()
            .is_some_and(|found| found.eq_ignore_ascii_case(end))
    };
    ["toml", "conf", "yml", "yaml", "json", "txt"]
        .iter()
        .any(has_extension)
}

fn super_error(error: SuperError, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match error {
        SuperError::Io(DiskError::TimedOut) => f.write_str("the device does not respond"),
        SuperError::Io(_) => f.write_str("the device returns an I/O error"),
        SuperError::Invalid([first, second]) => {
            write!(f, "both copies are invalid (first: {first}; second: {second})")
        }
        SuperError::Medium => f.write_str("the device reports a medium error"),
        SuperError::Unsettled => f.write_str(
            "every read returns different data: another process keeps writing to the block, or the device \
             loses writes",
        ),
    }
}

/// A message that explains why the superblock could not be read.
pub(crate) fn super_error_text(error: SuperError) -> String {
    struct Message(SuperError);
    impl fmt::Display for Message {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            super_error(self.0, f)
        }
    }
    Message(error).to_string()
}

/// Whether an invalid block does not look like ostrakon's at all.
pub(super) const fn is_foreign(error: &BlockError) -> bool {
    matches!(error, BlockError::Magic { .. } | BlockError::Length { .. })
}

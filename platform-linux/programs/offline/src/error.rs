//! Errors from opening or reading a `Volume`.
//!
//! Their `Display` text is what the operator sees.

use std::fmt;
use std::path::{Path, PathBuf};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::BlockError;
use ostrakon_core::{DiskError, SuperError};
use ostrakon_linux_shim::disk::{IoError, OpenError, remedy};
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_sys::problem::Problem;

use super::first_layout;
use rustix::io::Errno;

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

impl From<&OfflineError> for Problem {
    fn from(error: &OfflineError) -> Self {
        match error {
            OfflineError::Open(error) => error.into(),
            OfflineError::Io {
                path,
                error: IoError::Os(errno @ Errno::TIMEDOUT),
                ..
            } => {
                Self::from(format!("{} does not respond", path.display())).or_remedy(remedy(&(*errno).into()))
            }
            OfflineError::Io { path, block, error } => {
                Self::from(*error).after(format_args!("{}: block {block}: ", path.display()))
            }
            OfflineError::NotAVolume(path) if is_configuration(path) => Problem::new(
                format!(
                    "{} looks like a configuration file; expected a device",
                    path.display()
                ),
                "Specify the device that it configures. Commands also take NAME.toml, and --config-file \
                 takes etcd's YAML file: see docs/configuration.md",
            ),
            OfflineError::NotAVolume(path) => no_volume(path, "format it: see `ostrakon format --help`"),
            OfflineError::Super { path, .. } if error.needs_upgrade() => format!(
                "{} holds a volume in an earlier format: stop all nodes, and run `ostrakon upgrade {}`",
                path.display(),
                shell_word(path)
            )
            .into(),
            OfflineError::Super { path, error } => format!(
                "{}: the superblock cannot be used: {}",
                path.display(),
                super_error_text(*error)
            )
            .into(),
            OfflineError::Truncated {
                path,
                found,
                expected,
            } => Problem::new(
                format!(
                    "{} has {found} blocks of {BLOCK_BYTES} bytes, but the volume on it needs {expected}: \
                     the device was truncated, or is not the whole device",
                    path.display()
                ),
                "If the volume has grown, rescan the device",
            ),
        }
    }
}

impl fmt::Display for OfflineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Problem::from(self).fmt(f)
    }
}

impl std::error::Error for OfflineError {}

impl OfflineError {
    /// The problem, for a caller that knows a better way to say how to format a blank device.
    #[doc(hidden)]
    pub fn advising(&self, how_to_format: &str) -> Problem {
        match self {
            Self::NotAVolume(path) if !is_configuration(path) => no_volume(path, how_to_format),
            _ => self.into(),
        }
    }
}

fn no_volume(path: &Path, how_to_format: &str) -> Problem {
    Problem::new(
        format!("{} holds no ostrakon volume", path.display()),
        format!(
            "If it had one, check the device's name, size and storage paths. Otherwise stop ostrakon on \
             every host, and then {how_to_format}"
        ),
    )
}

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
pub fn super_error_text(error: SuperError) -> String {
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

//! ostrakon's exit codes, and the mapping from errors to them.
//! Scripts and the packaged systemd units depend on their numeric values.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use ostrakon_daemon::setup::Cause;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::shell_word;
use ostrakon_offline::change::ChangeError;
use ostrakon_offline::store::StoreError;
use ostrakon_offline::{OfflineError, writes};

/// The exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// An error of the system or the device.
    Failed = 1,
    /// Invalid arguments.
    Usage = 2,
    /// The operation was refused, for example because the device contains data or is in use.
    Refused = 3,
    /// There is no volume, or it cannot be read.
    NoVolume = 4,
    /// The node did not leave the cluster cleanly.
    NotClean = ostrakon_daemon::node::NOT_CLEAN,
    /// The service is not running, or is unhealthy.
    Down = 6,
    /// No key was found, a condition does not hold, or another client has the lock.
    No = 7,
    /// No leader responded in time.
    NoServer = 8,
    /// The lock was lost, and its program was killed.
    LockLost = 9,
    /// An export, a repair or a promotion completed, but skipped corrupt blocks. Or an export may be out of date,
    /// or an import lacks keys of its source.
    Salvaged = 10,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Exit {
    /// Prints the reason on stderr, and returns this exit code.
    pub(super) fn because(self, why: impl Display) -> Self {
        log_error(super::advice::complete(&why.to_string()));
        self
    }

    /// If a command has failed after it began to change a device, says so.
    pub(super) fn with_unfinished_writes(self) -> Self {
        if matches!(self, Self::Done | Self::Salvaged) {
            return self;
        }
        let devices: Vec<String> = writes::take().iter().map(shell_word).collect();
        if devices.is_empty() {
            return self;
        }

        self.because(format_args!(
        "this command has already changed {}, and its work is unfinished. Remove the cause, and run it again \
         before you start a node",
        devices.join(" and ")
    ))
    }

    /// The exit code for a volume error.
    pub(super) fn of(error: &OfflineError) -> Self {
        Cause::of(error).into()
    }
}

impl From<Cause> for Exit {
    fn from(cause: Cause) -> Self {
        match cause {
            Cause::Options => Self::Usage,
            Cause::Host => Self::Failed,
            Cause::Unusable => Self::Refused,
            Cause::NoVolume => Self::NoVolume,
        }
    }
}

/// Prints why an offline change was refused, and returns the exit code.
pub(super) fn refusal(device: &Path, error: ChangeError) -> Exit {
    match error {
        ChangeError::Volume(error) => Exit::of(&error).because(error),
        error => Exit::Refused.because(format_args!("{}: {error}", device.display())),
    }
}

/// The exit code for an error from an offline store tool.
pub(super) fn of_store_error(error: &StoreError) -> Exit {
    match error {
        StoreError::Change(ChangeError::Volume(error)) => Exit::of(error),
        StoreError::LeftClosed(cause) => of_store_error(cause),
        StoreError::NoStore | StoreError::NoLabel => Exit::NoVolume,
        StoreError::Plan(_) | StoreError::ForElectors | StoreError::OnWitness => Exit::Usage,
        StoreError::Allocation(_)
        | StoreError::Unrecoverable(_)
        | StoreError::NeedsRepair(_)
        | StoreError::Unresponsive
        | StoreError::Unreported => Exit::Failed,
        StoreError::Change(_)
        | StoreError::ForeignData(_)
        | StoreError::ApplicationState(_)
        | StoreError::Unreadable(_)
        | StoreError::NeedsUpgrade
        | StoreError::MayHaveCrashed
        | StoreError::RequestNeedsUpgrade
        | StoreError::RequestNotForFirmware
        | StoreError::NotForFirmware
        | StoreError::SizesAreDeclared
        | StoreError::UnfinishedReset
        | StoreError::GrownTooLittle(_)
        | StoreError::ChangeTooLarge
        | StoreError::MayBePaused
        | StoreError::ExceedsQuota { .. }
        | StoreError::NoFreePages => Exit::Refused,
    }
}

/// Like [`refusal`], for a change of the store.
pub(super) fn store_refusal(device: &Path, error: StoreError) -> Exit {
    match error {
        StoreError::Change(error) => refusal(device, error),
        error => of_store_error(&error).because(format_args!("{}: {error}", device.display())),
    }
}

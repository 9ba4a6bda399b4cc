//! A *service*: a program with its filesystems, addresses and checks.
//!
//! Unless the service is a bare program, the supervisor process runs a helper, the *steward*, in its
//! place. The steward mounts the filesystems, adds the addresses, starts the program, and reports its
//! health:
//!
//! ```text
//! ostrakon run ── supervisor ── steward ── PROGRAM, checks
//! ```
//!
//! Cleanup does not depend on the steward, unless a systemd unit or an OCF resource runs outside the
//! namespaces. The filesystems are unmounted with the supervisor's namespace, and the addresses expire
//! unless the node itself renews them.
//!
//! - [`Filesystem`], [`Address`], [`Launch`]: the parts of a service.
//! - [`Ocf`]: a resource agent. `probe` finds one that already runs.
//! - `steward`: starts and stops the parts, in order.
//! - `foreground`: waits for the program, and passes signals on.
//! - `notify`: receives the program's `sd_notify` messages.
//! - `health`: readiness and periodic checks.
//! - `filesystem_errors`: finds a filesystem that refuses writes.
//! - `journal`: ensures that mounting an ext4 replays its journal.
//! - `stamp`: refuses a filesystem that is a clone, or an older copy.
//! - `announce`: gratuitous ARP and neighbour advertisements.
//! - `conflict`: detects IP address conflicts.

mod address;
mod announce;
mod conflict;
mod filesystem;
mod filesystem_errors;
mod foreground;
mod health;
mod journal;
mod launch;
mod notify;
mod ocf;
mod probe;
mod stamp;
mod steward;
mod user;

use std::ffi::OsString;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use address::Address;
pub(super) use address::Renewal;
pub use filesystem::Filesystem;
pub use journal::rescue_journal;
pub use launch::{Launch, STOP_UNIT};
pub use ocf::Ocf;
pub use ocf::Timeouts;
pub(crate) use stamp::RENEWAL_SIGNAL;
pub use stamp::StampCheck;
pub(super) use stamp::VARIABLE as STAMP_VARIABLE;
pub use stamp::{Stamp, StampOutcome};
pub use steward::run as run_steward;
pub use user::User;
pub use user::find_group;

use super::{AnySignal, StopSignal};

/// The internal first argument that makes ostrakon run as a steward. The supervisor adds the descriptor of a
/// socket between the two, and the program follows.
pub const STEWARD_ARGUMENT: &str = "__steward";

/// The steward's variable with the service as JSON. Other users could read an argument, and the
/// parameters of an agent may be secret.
const SERVICE_VARIABLE: &str = "OSTRAKON_SERVICE";

/// This program, even if its file was replaced.
const SELF_EXE: &str = "/proc/self/exe";

/// The minimum mount timeout. The readiness timeout may be only milliseconds, too short for a disk.
const MOUNT_TIME_MIN: Duration = Duration::from_secs(5);

/// The parts of a service, apart from the program's command line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Service {
    /// Mounted in this order.
    pub filesystems: Vec<Filesystem>,
    /// Added after the filesystems.
    pub addresses: Vec<Address>,
    /// How the program is started and stopped.
    pub launch: Launch,
    /// The user of the program and of the check. `None` for the user of ostrakon.
    pub user: Option<User>,
    /// The signal that asks the program to end.
    pub stop_signal: StopSignal,
    /// How long the program may take to end when this host leaves on purpose.
    pub stop_time: Duration,
    /// The same after a failure of the service or of its host.
    pub unplanned_stop_time: Duration,
    /// The readiness and health check settings.
    pub health: Health,
}

/// When a service is ready, and when it has failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Health {
    /// How readiness is detected.
    pub ready: Ready,
    /// How long the service may take to become ready.
    pub ready_time: Duration,
    /// A command line for the shell, which succeeds while the service works.
    pub check: Option<String>,
    /// Pause between two checks.
    pub interval: Duration,
    /// A check that takes longer has failed.
    pub check_time: Duration,
    /// After this many failed checks in a row, the service has failed.
    pub fall: u32,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            ready: Ready::Check,
            ready_time: Duration::from_secs(300),
            check: None,
            interval: Duration::from_secs(5),
            check_time: Duration::from_secs(10),
            fall: 3,
        }
    }
}

/// The sign that a service is ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, Serialize, Deserialize)]
pub enum Ready {
    /// The first successful check. Without a check, the start of the program
    Check,
    /// The program sends READY=1 to NOTIFY_SOCKET, as for a systemd unit of Type=notify
    Notify,
}

impl Service {
    /// Whether the supervisor can run the program without a steward.
    pub fn is_only_a_program(&self) -> bool {
        let has_parts = !self.filesystems.is_empty() || !self.addresses.is_empty();
        !has_parts && !self.is_checked() && self.user.is_none() && self.health.ready == Ready::Check
    }

    /// The filesystems that only the service sees. Those of a systemd unit are mounted on the host, by a
    /// hook.
    pub fn private_filesystems(&self) -> &[Filesystem] {
        match self.launch {
            Launch::Exec | Launch::Ocf(_) => &self.filesystems,
            Launch::Unit(_) => &[],
        }
    }

    /// How long the mounts of all filesystems may take. They may have to replay a journal.
    pub fn mount_time(&self) -> Duration {
        self.health.ready_time.max(MOUNT_TIME_MIN)
    }

    /// Whether anything checks the health of the program while it runs.
    pub fn is_checked(&self) -> bool {
        self.health.check.is_some() || self.launch != Launch::Exec
    }

    /// The command that the supervisor runs, and the signal that asks that command to end.
    pub(super) fn command(&self, program: &[OsString], stop_signal: AnySignal) -> (Vec<OsString>, AnySignal) {
        if self.is_only_a_program() {
            return (program.to_vec(), stop_signal);
        }
        // The steward always stops on SIGTERM, and sends the configured stop signal to the program itself.
        let steward = [SELF_EXE, STEWARD_ARGUMENT].map(OsString::from);
        ([&steward, program].concat(), StopSignal::Term.into())
    }

    /// The variable for the steward, if there is one.
    pub(super) fn variable(&self) -> Option<(&'static str, String)> {
        let json = || serde_json::to_string(self).expect("the paths of a service are text");
        (!self.is_only_a_program()).then(|| (SERVICE_VARIABLE, json()))
    }
}

/// Whether this command line starts a steward.
pub(super) fn is_steward(command: &[OsString]) -> bool {
    command.starts_with(&[SELF_EXE.into(), STEWARD_ARGUMENT.into()])
}

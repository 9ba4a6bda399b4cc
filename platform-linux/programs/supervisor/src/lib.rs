//! Runs the user's program while this node leads, and only then. It is built on `ostrakon-sys`.
//!
//! The event loop controls the program through a [`Runner`]. Between the node and the program sits a
//! *supervisor*, a small process that lives for one run:
//!
//! ```text
//! ostrakon run ── supervisor ── PROGRAM (its own process group) ── processes that it starts
//! ```
//!
//! - The supervisor is pid 1 of a new pid and mount namespace. When it exits, the kernel kills all
//!   processes in there and unmounts their filesystems, before the node sees the exit.
//! - The supervisor enforces the program's deadline on its own, even if the node is frozen.
//! - When the node dies, the kernel kills the supervisor.
//! - The node's lock file names the supervisor ([`ostrakon_sys::runtime`]). A node counts as dead only when both
//!   are dead.
//! - The program inherits no open file, so it does not hold the lock. Nor does it inherit ostrakon's own
//!   environment variables.
//!
//! If a user may not make namespaces, the program runs without them. The supervisor then adopts
//! orphans, and kills its children until none is left. It does not check filesystems. If the
//! supervisor is killed, processes of the program may outlive it.
//!
//! - [`Runner`]: the node's side.
//! - `monitor`: the node's thread that waits for the supervisor, and checks for leftovers.
//! - `supervisor`: the supervisor's side.
//! - [`service`]: the filesystems, addresses and checks of a program.
//! - [`Holder`], `sentinel`: the same supervisor for the program of `ostrakon lock`, without confinement.
//! - `stop`, `job`: which processes get the stop signal, and when those of a lock's program do.
//! - `process`, `signal`: the variables and the stop signal of a program.
//! - `wire`: the messages between node and supervisor.
//! - [`namespace`]: the mount namespace, and what the program mounts in it.
//! - `shares`: the network filesystems that are read-only there.

#![allow(missing_docs, reason = "only our own crates use this interface")]

mod holder;
mod job;
mod monitor;
pub mod namespace;
mod process;
mod runner;
mod sentinel;
pub mod service;
mod shares;
mod signal;
mod stop;
mod supervisor;
mod wire;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use ostrakon_sys::leftovers::Disks;
use rustix::fs::Access;

pub use holder::{Holder, HolderEnd, HolderSocket};
pub use process::ProcessSettings;
pub use runner::Limit;
pub use runner::{End, Runner, RunnerEvent};
pub use sentinel::{LOCK_SUPERVISOR_ARGUMENT, SENTINEL_ARGUMENT, run_lock_supervisor, run_sentinel};
pub use shares::ReadOnlyShares;
pub use signal::AnySignal;
pub use wire::Condition;
pub use wire::Ending;

/// The internal first argument that makes ostrakon run as a supervisor. It is followed by the lock file,
/// whether block devices are allowed, the stop signal, and the program.
pub const SUPERVISOR_ARGUMENT: &str = "__supervise";

/// Argument of a supervisor whose program may use block devices.
const WITH_BLOCK_DEVICES: &str = "block-devices";

/// The action when the program ends by itself, or fails its checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum OnExit {
    /// This host resigns, and another one takes over. It stays in the cluster and may be elected again
    Resign,
    /// This host restarts the program, after a delay that doubles from 1 s to 30 s
    Restart,
    /// This host leaves the cluster, and the exit code is the program's, or 1 if its start or a check failed
    Leave,
}

/// The signal that asks the program to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
#[value(rename_all = "UPPER")]
pub enum StopSignal {
    /// What most programs expect
    Term,
    /// For PostgreSQL: clients are disconnected, and nothing is lost
    Int,
    /// For programs that shut down cleanly only on SIGQUIT
    Quit,
}

/// Why the program stops, which decides its stop timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopKind {
    /// An operator has asked for it: a switchover, `standby`, or a signal to the node.
    Planned,
    /// The service or its host has failed.
    Unplanned,
}

/// A program, and how to run it.
#[derive(Clone, Debug)]
pub struct ProgramOptions {
    /// The program and its arguments. Empty for an OCF agent, a systemd unit, or only floating IPs.
    pub command: Vec<OsString>,
    /// What to do when the program ends by itself.
    pub on_exit: OnExit,
    /// The filesystems, addresses and checks of the program.
    pub service: service::Service,
    /// Path of the device, for the program's environment.
    pub device: PathBuf,
    /// Whether the program runs in its own namespaces.
    pub namespaces: bool,
    /// Whether the program may open and mount block devices.
    pub block_devices: bool,
    pub read_only_shares: ReadOnlyShares,
    /// The disks that the program may write to.
    pub disks: Disks,
    /// Whether --on-deposed runs after the program. It may end a writer or a mount that is left.
    pub has_deposed_hook: bool,
}

impl ProgramOptions {
    /// `false` for a service that consists only of IP addresses.
    pub fn has_program(&self) -> bool {
        !self.command.is_empty() || self.service.launch != service::Launch::Exec
    }

    /// How long the program may take to end after it was asked to.
    pub const fn stop_time(&self, kind: StopKind) -> ostrakon_core::Duration {
        let time = match kind {
            StopKind::Planned => self.service.stop_time,
            StopKind::Unplanned => self.service.unplanned_stop_time,
        };
        ostrakon_core::Duration::from_millis(time.as_millis() as u64)
    }
}

/// The supervisor's `main`: takes the arguments after [`SUPERVISOR_ARGUMENT`], and returns the exit code.
#[doc(alias = "supervise")]
pub fn keep(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    let lock = PathBuf::from(arguments.next().unwrap_or_default());
    let block_devices = arguments.next().is_some_and(|word| word == WITH_BLOCK_DEVICES);
    let shares = arguments.next().unwrap_or_default();
    let read_only_shares =
        ValueEnum::from_str(&shares.to_string_lossy(), false).unwrap_or(ReadOnlyShares::All);
    let signal = arguments.next().unwrap_or_default();
    let signal: AnySignal = signal
        .to_string_lossy()
        .parse()
        .unwrap_or(StopSignal::Term.into());

    let mode = supervisor::Mode::Service {
        lock: &lock,
        block_devices,
        read_only_shares,
        signal: signal.signal(),
    };
    supervisor::run(mode, arguments.collect())
}

/// Looks the working directory up again, because a filesystem may have been mounted over it. A
/// program would otherwise write its relative paths to the local disk.
fn reenter_working_dir() -> Result<(), String> {
    let Ok(dir) = std::env::current_dir() else {
        return Ok(());
    };
    match std::env::set_current_dir(&dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(format!(
            "a mounted filesystem hides the working directory {}. Start ostrakon in another directory",
            dir.display()
        )),
        // The user may lack permission to traverse the working directory's parents.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Finds a program by its path or in PATH. `None` if there is none that this user may execute.
pub fn find_program(program: &Path) -> Option<PathBuf> {
    let executable = |path: &Path| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
    // As in a shell, a name with a slash is a path, and is not looked up in PATH.
    if program.components().count() > 1 || program.is_absolute() {
        return Some(program.to_owned()).filter(|path| executable(path));
    }

    let search_path = std::env::var_os("PATH")?;
    std::env::split_paths(&search_path)
        .map(|dir| dir.join(program))
        .find(|path| executable(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_by_path_or_name() {
        assert_eq!(find_program(Path::new("/bin/sh")), Some("/bin/sh".into()));
        assert!(find_program(Path::new("sh")).is_some_and(|path| path.is_absolute()));
        for name in [
            "/nonexistent",
            "nobody-has-this",
            "./nobody-has-this",
            "/etc/passwd",
            "/",
        ] {
            assert_eq!(find_program(Path::new(name)), None, "{name}");
        }
    }
}

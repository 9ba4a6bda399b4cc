//! How long a command waits for a hung device, and what it logs if the device blocks its exit.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use super::Exit;
use crate::disk::devices_blocking_exit;
use crate::offline::witness;
use crate::runtime::RuntimeDir;
use crate::stderr_log::log_error;
use crate::sys::bounded;

/// The commands that inspect or control a cluster. Nodes and store clients have their own timeouts, and
/// a tool that copies or repairs data must not mistake a slow block for a lost one.
const BOUNDED_COMMANDS: [&str; 8] = [
    "status", "check", "dump", "move", "standby", "cleanup", "drill", "fence",
];

const DEVICE_TIMEOUT: Duration = witness::TIMEOUT;

/// A request that delays the exit for longer than this is logged.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// Call it before resolving a NAME, which may already read a device.
pub(super) fn limit_waits(arguments: &[OsString]) {
    if arguments
        .get(1)
        .is_some_and(|command| BOUNDED_COMMANDS.iter().any(|it| command == it))
    {
        bounded::set_device_timeout(DEVICE_TIMEOUT);
    }
}

/// Fails if the device hangs now, but puts no limit on later reads.
pub(super) fn refuse(device: &Path) -> Result<(), Exit> {
    // A known witness has its own timeout, and falls back on a replica.
    if RuntimeDir::default_dir().replicas_of(device).is_some() {
        return Ok(());
    }
    witness::require_response(device).map_err(|error| Exit::of(&error).because(error))
}

pub(super) fn explain_blocked_exit() {
    for device in devices_blocking_exit(EXIT_TIME) {
        log_error(format_args!(
            "a request to {} hangs, and this process cannot exit until the kernel completes or fails it. A restart \
             waits for that too, so that no late write overwrites newer data. Restore the path to the device",
            device.display()
        ));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_bounded_command_exists() {
        let command: clap::Command = crate::cli::command();
        assert!(
            super::BOUNDED_COMMANDS
                .iter()
                .all(|name| command.find_subcommand(name).is_some())
        );
    }
}

//! How long a command waits for a hung device.
//!
//! Store requests fail after `--timeout-ms`. `dump` and `kv verify` fail after 5 s, and `grow` after 30 s, if the
//! disk hangs from the start. Other offline tools wait, and every tool waits for a write that it has begun.
//!
//! To exit during a hung request to a block device, a command needs io_uring, which a seccomp filter may forbid.
//! Without it the output arrives in time, but the process logs that it cannot exit yet.
//!
//! If only the witness of a replicated store hangs, commands on a voter's host read the replica instead, and a
//! stopping voter does not wait. An offline tool that needs the witness fails after 5 s.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use ostrakon_offline::witness;
use ostrakon_sys::bounded;
use ostrakon_sys::runtime::RuntimeDir;

use super::Exit;

pub(super) const DIAGNOSIS_TIMEOUT: Duration = witness::TIMEOUT;

/// A command that changes the cluster must outlast a path failover.
pub(super) const ACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Nodes and store clients have their own timeouts, and a tool that copies or repairs data must not
/// mistake a slow block for a lost one.
const BOUNDED_COMMANDS: &[(&str, Duration)] = &[
    ("status", DIAGNOSIS_TIMEOUT),
    ("check", DIAGNOSIS_TIMEOUT),
    ("move", ACTION_TIMEOUT),
    ("standby", ACTION_TIMEOUT),
    ("cleanup", ACTION_TIMEOUT),
    ("drill", ACTION_TIMEOUT),
    ("fence", ACTION_TIMEOUT),
    ("trust-disk", ACTION_TIMEOUT),
];

/// Call it before resolving a NAME, which may already read a device.
pub(super) fn limit_waits(arguments: &[OsString]) {
    if let [_, command, ..] = arguments
        && let Some(&(_, limit)) = BOUNDED_COMMANDS.iter().find(|(name, _)| command == name)
    {
        bounded::set_device_timeout(limit);
    }
}

/// Fails if the device hangs now, but puts no limit on later reads.
pub(super) fn refuse(device: &Path, limit: Duration) -> Result<(), Exit> {
    // A known witness has its own timeout, and falls back on a replica.
    if RuntimeDir::default_dir().replicas_of(device).is_some() {
        return Ok(());
    }
    witness::require_response(device, limit).map_err(|error| Exit::of(&error).because(error))
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_command_with_a_hung_device_timeout_exists() {
        let command = crate::command();
        assert!(
            super::BOUNDED_COMMANDS
                .iter()
                .all(|(name, _)| command.find_subcommand(name).is_some())
        );
    }
}

//! Filters the environment that supervised programs and hooks inherit from ostrakon.

use std::ffi::OsString;

/// Variables that systemd sets for ostrakon itself. Programs and hooks do not inherit them.
/// `OSTRAKON_*` is removed too, because a service keeps its arguments there.
const OWN_VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];

/// The environment for programs and hooks.
pub fn inherited_environment() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter(|(name, _)| {
        let name = name.to_string_lossy();
        !name.starts_with("OSTRAKON_") && !OWN_VARIABLES.contains(&&*name)
    })
}

//! The *keeper*: a helper process, started by `Watchdog`, that holds the watchdog device open.
//!
//! Any program that opens a watchdog feeds it, and may stop it. `wdctl` does both. The kernel lets
//! nobody open a watchdog that is open already. So if ostrakon dies while a reset is due, the
//! keeper stays until that reset.
//!
//! A service manager may kill the keeper next. So the keeper first tells the kernel to refuse any
//! stop of the watchdog (`nowayout`). It cannot do so earlier, because that lasts until the next
//! boot.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use ostrakon_core::Duration;

/// The keeper is a shell, so that killing all processes named ostrakon misses it. Its stdin reaches EOF
/// when ostrakon exits. Its stdout is the watchdog, to which it writes nothing.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
read -r nothing
read -r note <"$NOTE"
case $note in "$DUE"*) echo 1 >"$NOWAYOUT"; exec sleep "$STAY" ;; esac"#;

/// A running keeper. If this value is dropped, the keeper acts as if ostrakon had died.
#[derive(Debug)]
pub(super) struct Keeper(Child);

impl Keeper {
    /// A reset is due if the marker file `note` begins with `due`. The reset comes within `linger`.
    pub(super) fn start(
        watchdog: &File,
        note: &Path,
        due: &str,
        nowayout: &Path,
        linger: Duration,
    ) -> io::Result<Self> {
        Command::new("/bin/sh")
            .args(["-c", SCRIPT])
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .envs([("NOTE", note), ("NOWAYOUT", nowayout)])
            .env("DUE", due)
            .env("STAY", linger.as_millis_ceil().div_ceil(1000).to_string())
            .stdin(Stdio::piped())
            .stdout(watchdog.try_clone()?)
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map(Self)
    }

    /// Ends the keeper, and returns when it has closed the watchdog.
    pub(super) fn end(mut self) {
        // Both fail only if the keeper is gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

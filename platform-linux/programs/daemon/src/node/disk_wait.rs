//! Logs that a starting node waits for its disk. A hung disk would otherwise leave the log empty for minutes.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use ostrakon_linux_shim::stderr_log::log_error;

use crate::setup::Options;

/// Opening the volume reads only a few blocks.
const OPEN_TIME: Duration = Duration::from_secs(3);

/// The preflight checks also run fence agents and system tools.
const PREFLIGHT_TIME: Duration = Duration::from_secs(10);

/// Logs one line, unless it is dropped in time.
pub struct DiskWait {
    /// Its disconnection ends the thread.
    _pending: mpsc::Sender<()>,
}

impl DiskWait {
    pub fn for_volume(options: &Options) -> Self {
        let text = format!(
            "waiting for the disk {}, which has not responded for {} s. Check the path to it: `dmesg` shows \
             the kernel's errors",
            options.device.display(),
            OPEN_TIME.as_secs()
        );
        Self::log_after(OPEN_TIME, text)
    }

    pub(super) fn in_preflight(options: &Options) -> Self {
        let text = format!(
            "the startup checks have been waiting for {} s for the disk {}, a data disk, a fence agent, LVM, \
             multipathd or systemd. \
             `dmesg` shows whether a disk hangs",
            PREFLIGHT_TIME.as_secs(),
            options.device.display()
        );
        Self::log_after(PREFLIGHT_TIME, text)
    }

    fn log_after(delay: Duration, text: String) -> Self {
        let (pending, ended) = mpsc::channel();
        // Without the thread, only this line is lost.
        let _ = std::thread::Builder::new().spawn(move || {
            if ended.recv_timeout(delay) == Err(RecvTimeoutError::Timeout) {
                log_error(text);
            }
        });
        Self { _pending: pending }
    }
}

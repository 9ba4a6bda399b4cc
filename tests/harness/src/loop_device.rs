//! A file as a block device. This needs root.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use rustix::fs::{Mode, OFlags};

use crate::failure::{During, Result};
use crate::processes::{output, run};

/// A loop device. The kernel removes it when the last process closes it, even after a SIGKILL.
pub struct LoopDevice {
    /// The device, such as `/dev/loop3`.
    pub path: String,
    /// An open device also keeps its cache.
    _open: File,
}

impl LoopDevice {
    /// Attaches a file, with further options of `losetup`.
    pub fn attach(file: &Path, options: &[&str]) -> Result<Self> {
        let mut losetup = Command::new("losetup");
        let path = output(losetup.args(["--find", "--show"]).args(options).arg(file))?;
        let open = File::open(&path).during(format!("opening {path}"))?;
        run("losetup", &["--detach", &path])?;
        Ok(Self { path, _open: open })
    }

    /// Whether the device is mounted, in any namespace.
    pub fn is_in_use(&self) -> bool {
        rustix::fs::open(&self.path, OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()).is_err()
    }
}

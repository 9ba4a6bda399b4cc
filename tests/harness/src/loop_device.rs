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
    /// Attaches a file, with extra options of `losetup`.
    pub fn attach(file: &Path, options: &[&str]) -> Result<Self> {
        let mut losetup = Command::new("losetup");
        let path = output(losetup.args(["--find", "--show"]).args(options).arg(file))?;
        let open = File::open(&path).during(format!("opening {path}"))?;
        run("losetup", &["--detach", &path])?;
        Ok(Self { path, _open: open })
    }

    /// Checks the ext4 on this device as the next mount would find it.
    ///
    /// A leader that is forced out shuts its filesystem down. Such a filesystem is consistent only
    /// with its journal, and `e2fsck -n` ignores the journal. So the journal is replayed first.
    pub fn check_ext4(&self) -> Result<()> {
        // The cache of this device may be older than what was written through another one.
        run("blockdev", &["--flushbufs", &self.path])?;
        run("e2fsck", &["-p", "-E", "journal_only", &self.path])?;
        run("sh", &["-c", "e2fsck -fn $0 >&2", &self.path]).map(drop)
    }

    /// Whether the device is mounted, in any namespace.
    pub fn is_in_use(&self) -> bool {
        rustix::fs::open(&self.path, OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()).is_err()
    }
}

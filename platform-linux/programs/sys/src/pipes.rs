//! Finds the pipes and named FIFOs that other processes have open.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags};
use rustix::process::Pid;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct PipeId {
    device: (u32, u32),
    inode: u64,
}

impl PipeId {
    fn of(path: &Path) -> Option<Self> {
        // Cached attributes suffice, and a network filesystem may not answer.
        let wanted = StatxFlags::TYPE | StatxFlags::INO;
        let stat = rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, wanted).ok()?;
        FileType::from_raw_mode(stat.stx_mode.into())
            .is_fifo()
            .then_some(Self {
                device: (stat.stx_dev_major, stat.stx_dev_minor),
                inode: stat.stx_ino,
            })
    }
}

/// A process's descriptor of a pipe.
pub struct PipeEnd {
    pub pipe: PipeId,
    pub is_readable: bool,
    link: PathBuf,
}

impl PipeEnd {
    fn at(link: PathBuf) -> Option<Self> {
        let pipe = PipeId::of(&link)?;
        // The link's permissions show how the descriptor was opened.
        let mode = fs::symlink_metadata(&link).ok()?.permissions().mode();
        Some(Self {
            pipe,
            is_readable: Mode::from_raw_mode(mode).contains(Mode::RUSR),
            link,
        })
    }

    pub(crate) fn stdin_of(pid: Pid) -> Option<Self> {
        Self::at(format!("/proc/{}/fd/0", pid.as_raw_pid()).into())
    }

    /// `None` if the process hides its descriptors, as one of another user does.
    pub fn all_of(pid: Pid) -> Option<Vec<Self>> {
        let links = fs::read_dir(format!("/proc/{}/fd", pid.as_raw_pid())).ok()?;
        Some(links.flatten().filter_map(|link| Self::at(link.path())).collect())
    }

    /// Whether the process reads this as its stdin or by name, and has not merely inherited our own stdin. Other
    /// pipes mostly connect the parts of one application.
    pub fn is_input(&self) -> bool {
        let has_name = || fs::read_link(&self.link).is_ok_and(|target| target.is_absolute());
        self.is_readable
            && (self.link.ends_with("0") || has_name())
            && PipeId::of("/proc/self/fd/0".as_ref()) != Some(self.pipe)
    }

    /// Opens another read end, which does not block.
    pub fn open(&self) -> Option<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        rustix::fs::open(&self.link, flags, Mode::empty()).ok()
    }
}

/// Whether any process has the other end of this pipe open. Also true for a named FIFO that has had no writer
/// since it was opened.
pub fn has_writer(pipe: &OwnedFd) -> bool {
    let mut fds = [PollFd::new(pipe, PollFlags::IN)];
    let polled = rustix::event::poll(&mut fds, Some(&Timespec::default()));
    polled.is_err() || !fds[0].revents().contains(PollFlags::HUP)
}

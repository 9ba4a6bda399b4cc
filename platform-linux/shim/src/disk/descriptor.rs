//! The file descriptor of a `DeviceFile`, optionally closed in a background thread. On NFS and FUSE,
//! `close` can block until the file server responds.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug)]
pub(super) struct Descriptor {
    fd: Option<OwnedFd>,
    closes_in_background: AtomicBool,
}

impl Descriptor {
    pub(super) const fn new(fd: OwnedFd) -> Self {
        Self {
            fd: Some(fd),
            closes_in_background: AtomicBool::new(false),
        }
    }

    pub(super) fn close_in_background(&self) {
        self.closes_in_background.store(true, Ordering::Relaxed);
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_ref().expect("only `drop` takes it").as_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if *self.closes_in_background.get_mut() {
            let fd = self.fd.take();
            // If no thread starts, dropping the closure closes the file here.
            let _ = std::thread::Builder::new().spawn(move || drop(fd));
        }
    }
}

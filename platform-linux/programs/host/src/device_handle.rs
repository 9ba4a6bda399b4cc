//! Gives other threads the device that a mount has open. Its path may name another device by now.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use ostrakon_linux_shim::disk::DeviceFile;

use super::system::LockedDevice;

/// A mount's device. It keeps the device open, and the mount's lock held, only while it is in use.
#[derive(Clone, Debug)]
pub struct DeviceHandle(Weak<LockedDevice>);

impl DeviceHandle {
    pub(super) fn new(device: &Arc<LockedDevice>) -> Self {
        Self(Arc::downgrade(device))
    }

    /// Runs blocking I/O on the device. `None` if the mount has ended.
    pub fn with<T>(&self, io: impl FnOnce(&DeviceFile) -> Option<T>) -> Option<T> {
        io(&self.0.upgrade()?.device)
    }

    /// How many writes to the client table, the store or an application's state have ended.
    pub fn data_writes(&self) -> u64 {
        let device = self.0.upgrade();
        device.map_or(0, |device| device.data_writes.load(Ordering::Relaxed))
    }
}

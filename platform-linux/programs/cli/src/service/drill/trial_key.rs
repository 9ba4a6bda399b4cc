//! The canary key of a drill. It is written before each switchover, and read back from
//! the new leader. A missing write shows that the hosts do not share one disk.

use std::path::Path;

use ostrakon_core::Duration;
use ostrakon_host::kv::{Connection, Keys};
use ostrakon_linux_shim::{clock, entropy};

use super::print_progress;
use crate::Exit;

/// A key of the drill. It is deleted when this value is dropped.
pub(super) struct TrialKey {
    store: Connection,
    key: String,
}

impl TrialKey {
    pub(super) fn open(device: &Path, timeout: Duration) -> Result<Self, Exit> {
        let store = Connection::open(device, clock::std_duration(timeout));
        Ok(Self {
            store: store.map_err(|error| Exit::Failed.because(error))?,
            key: format!("/ostrakon/drill/{}", entropy::rid()),
        })
    }

    pub(super) fn write(&self) -> Result<String, String> {
        let value = entropy::rid().to_string();
        match self.store.put(self.key.as_bytes(), value.as_bytes()) {
            Ok(_) => Ok(value),
            Err(error) => Err(format!("the test key {} cannot be written: {error}", self.key)),
        }
    }

    pub(super) fn read_back(&self, value: &str) -> Result<(), String> {
        match self.store.get(self.key.as_bytes()) {
            Ok(Some(entry)) if entry.value == value.as_bytes() => Ok(()),
            Ok(_) => Err(format!(
                "the new leader lacks the last write of {}. The hosts do not share the same disk: stop the \
                 clients, and see docs/storage.md#shared-disks",
                self.key
            )),
            Err(error) => Err(format!("the test key {} cannot be read: {error}", self.key)),
        }
    }
}

impl Drop for TrialKey {
    fn drop(&mut self) {
        if let Err(error) = self.store.delete(Keys::One(self.key.as_bytes())) {
            print_progress(format!(
                "the test key {} may not have been deleted: {error}",
                self.key
            ));
        }
    }
}

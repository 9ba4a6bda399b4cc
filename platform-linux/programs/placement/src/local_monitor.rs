//! A thread that does the blocking file access for `Member`. It watches for manual mounts of the
//! service's filesystems, this host's standby flag and `ostrakon trust-disk`, and persists the operator's
//! directives.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::{io, thread};

use ostrakon_host::Orders;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_supervisor::service::{Filesystem, Service, Stamp};
use ostrakon_sys::mount_table::MountWatch;
use rustix::event::Timespec;

use super::{Directives, Saving, StateDir};

/// The poll interval for files. Mount table changes wake the thread at once.
const POLL_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

#[derive(Debug)]
struct Shared {
    local: LocalState,
    directives: Directives,
    saving: Saving,
}

/// The state of this host, from the last check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LocalState {
    pub(super) is_on_standby: bool,
    /// Whether a filesystem of the service is mounted outside the service.
    pub(super) mounted_by_hand: bool,
    /// The filesystem stamp that the operator has waived with `ostrakon trust-disk`.
    pub(super) waived_stamp: Option<Stamp>,
}

/// The thread runs until this value is dropped.
#[derive(Debug)]
pub(super) struct LocalMonitor(Arc<Mutex<Shared>>);

struct Watch {
    state: StateDir,
    filesystems: Vec<Filesystem>,
    mount_table: MountWatch,
    mounted_by_hand: bool,
}

impl LocalMonitor {
    /// `orders` wakes the loop after a change.
    pub(super) fn watch(state: StateDir, service: &Service, orders: Orders) -> io::Result<Self> {
        let directives = state.directives();
        let mut watch = Watch {
            state,
            filesystems: service.private_filesystems().to_vec(),
            mount_table: MountWatch::open()?,
            mounted_by_hand: false,
        };
        watch.check_mounts();

        let shared = Arc::new(Mutex::new(Shared {
            local: watch.local(),
            directives,
            saving: Saving::Done,
        }));
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("ostrakon-files".to_owned());
        thread.spawn(move || watch.run(&watched, &orders))?;
        Ok(Self(shared))
    }

    pub(super) fn local(&self) -> LocalState {
        locked(&self.0).local.clone()
    }

    pub(super) fn directives(&self) -> (Directives, Saving) {
        let shared = locked(&self.0);
        (shared.directives, shared.saving)
    }

    pub(super) fn set_directives(&self, directives: Directives) {
        let mut shared = locked(&self.0);
        shared.directives = directives;
        shared.saving = Saving::Pending;
    }
}

fn locked(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().expect("no holder panics")
}

impl Watch {
    fn run(mut self, shared: &Weak<Mutex<Shared>>, orders: &Orders) {
        while let Some(shared) = shared.upgrade() {
            let local = self.local();
            if std::mem::replace(&mut locked(&shared).local, local.clone()) != local {
                orders.wake_up();
            }
            self.save_directives(&shared, orders);
            self.wait();
        }
    }

    fn save_directives(&self, shared: &Mutex<Shared>, orders: &Orders) {
        let Shared {
            directives,
            saving: before,
            ..
        } = *locked(shared);
        if before == Saving::Done {
            return;
        }

        let saved = self.state.save_directives(&directives);
        // Log only the first failure. The write is retried in every round.
        if let (Saving::Pending, Err(error)) = (before, &saved) {
            log_error(format_args!(
                "cannot save the maintenance setting, so this host will lose it on restart: {error}"
            ));
        }

        let after = saved.map_or(Saving::Failed, |()| Saving::Done);
        let mut shared = locked(shared);
        // Newer directives may have come during the write.
        if shared.directives == directives && after != before {
            shared.saving = after;
            orders.wake_up();
        }
    }

    fn wait(&mut self) {
        if rustix::event::poll(&mut [self.mount_table.changes()], Some(&POLL_INTERVAL)) == Ok(1) {
            self.check_mounts();
        }
    }

    fn check_mounts(&mut self) {
        let mounted = self
            .filesystems
            .iter()
            .find(|filesystem| filesystem.is_mounted_here());
        if let (false, Some(Filesystem { device, .. })) = (self.mounted_by_hand, mounted) {
            log_error(format_args!(
                "{device} was mounted on this host outside ostrakon. Unmount it before the service runs on \
                 another host"
            ));
        }
        self.mounted_by_hand = mounted.is_some();
    }

    fn local(&self) -> LocalState {
        LocalState {
            is_on_standby: self.state.is_on_standby(),
            mounted_by_hand: self.mounted_by_hand,
            waived_stamp: self.state.waived_stamp(),
        }
    }
}

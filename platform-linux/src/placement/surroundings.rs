//! Watches the network links, the mount table and the standby of this host, and keeps the
//! directives in a file. A thread does this, because each of these calls may block.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Instant;
use std::{io, thread};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::net::RecvFlags;

use super::carrier::Carrier;
use super::{Directives, Obstacle, Saving, StateDir};
use crate::complain::complain;
use crate::host::Orders;
use crate::program::service::{Filesystem, Service};
use crate::sys::mount_table::MountWatch;
use crate::sys::netlink::Link;

/// How often the files are looked at. A change of a link or a mount is noticed at once.
const LOOK_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

#[derive(Debug)]
struct Shared {
    sight: Sight,
    directives: Directives,
    saving: Saving,
}

/// The state of this host, from the last check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sight {
    pub(super) obstacle: Option<Obstacle>,
    /// Whether a filesystem of the service is mounted outside the service.
    pub(super) mounted_by_hand: bool,
}

/// The thread runs until this value is dropped.
#[derive(Debug)]
pub(super) struct Surroundings(Arc<Mutex<Shared>>);

struct Watch {
    state: StateDir,
    carriers: Vec<Carrier>,
    /// `None` if there is no link to watch.
    changes: Option<OwnedFd>,
    /// Whether the links have changed since the kernel last listed them.
    links_changed: bool,
    filesystems: Vec<Filesystem>,
    mount_table: MountWatch,
    mounted_by_hand: bool,
}

impl Surroundings {
    /// `orders` wakes the loop after a change.
    pub(super) fn watch(state: StateDir, service: &Service, orders: Orders) -> io::Result<Self> {
        let carriers = Vec::from_iter(
            service
                .addresses
                .iter()
                .map(|address| Carrier::new(address, Instant::now())),
        );
        let changes = (!carriers.is_empty()).then(Link::changes).transpose()?;
        let directives = state.directives();
        let mut watch = Watch {
            state,
            links_changed: changes.is_some(),
            carriers,
            changes,
            filesystems: service.private_filesystems().to_vec(),
            mount_table: MountWatch::open()?,
            mounted_by_hand: false,
        };
        watch.look_at_links();
        watch.look_at_mounts();
        let shared = Arc::new(Mutex::new(Shared {
            sight: watch.sight(),
            directives,
            saving: Saving::Done,
        }));
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("ostrakon-links".to_owned());
        thread.spawn(move || watch.run(&watched, &orders))?;
        Ok(Self(shared))
    }

    pub(super) fn sight(&self) -> Sight {
        locked(&self.0).sight.clone()
    }

    pub(super) fn directives(&self) -> (Directives, Saving) {
        let shared = locked(&self.0);
        (shared.directives, shared.saving)
    }

    pub(super) fn set_directives(&self, directives: Directives) {
        let mut shared = locked(&self.0);
        (shared.directives, shared.saving) = (directives, Saving::Pending);
    }
}

fn locked(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().expect("no holder panics")
}

impl Watch {
    fn run(mut self, shared: &Weak<Mutex<Shared>>, orders: &Orders) {
        while let Some(shared) = shared.upgrade() {
            let sight = self.sight();
            if std::mem::replace(&mut locked(&shared).sight, sight.clone()) != sight {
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
        let saved = self.state.keep(&directives);
        if let (Saving::Pending, Err(error)) = (before, &saved) {
            complain(format_args!(
                "this host forgets maintenance when it restarts: {error}"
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
        let mut watched = vec![self.mount_table.changes()];
        watched.extend(
            self.changes
                .iter()
                .map(|socket| PollFd::new(socket, PollFlags::IN)),
        );
        // After an error, nothing counts as changed.
        let _ = rustix::event::poll(&mut watched, Some(&LOOK_INTERVAL));
        let has_changed = |index: usize| watched.get(index).is_some_and(|fd| !fd.revents().is_empty());
        let (mounts_changed, links_changed) = (has_changed(0), has_changed(1));
        if let (true, Some(socket)) = (links_changed, &self.changes) {
            // The messages themselves do not matter.
            while rustix::net::recv(socket, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {}
            self.links_changed = true;
        }
        self.look_at_links();
        if mounts_changed {
            self.look_at_mounts();
        }
    }

    fn look_at_mounts(&mut self) {
        let mounted = self
            .filesystems
            .iter()
            .find(|filesystem| filesystem.is_mounted_here());
        if let (false, Some(Filesystem { device, .. })) = (self.mounted_by_hand, mounted) {
            complain(format_args!(
                "somebody has mounted {device} on this host. Unmount it before the service runs on another host"
            ));
        }
        self.mounted_by_hand = mounted.is_some();
    }

    /// If the kernel does not answer, the last state stays until the next call.
    fn look_at_links(&mut self) {
        if self.links_changed
            && let Ok(links) = Link::all()
        {
            self.links_changed = false;
            for carrier in &mut self.carriers {
                let is_up = links
                    .iter()
                    .any(|link| link.name == carrier.nic && link.has_carrier);
                carrier.see(is_up, Instant::now());
            }
        }
    }

    fn sight(&self) -> Sight {
        let lost = self
            .carriers
            .iter()
            .find(|carrier| carrier.is_lost(Instant::now()));
        let standby = self.state.is_on_standby().then_some(Obstacle::Standby);
        Sight {
            obstacle: lost
                .map(|carrier| Obstacle::NoLink(carrier.nic.clone()))
                .or(standby),
            mounted_by_hand: self.mounted_by_hand,
        }
    }
}

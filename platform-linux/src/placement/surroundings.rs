//! Watches the network links and the standby of this host, and keeps the directives in a file. A
//! thread does this, because each of these calls may block.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::{io, thread};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fd::OwnedFd;
use rustix::net::RecvFlags;

use super::{Directives, Obstacle, StateDir};
use crate::complain::complain;
use crate::host::Orders;
use crate::netlink::Link;

/// How often the files are looked at. A change of a link is noticed at once.
const LOOK_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

#[derive(Debug)]
struct Shared {
    obstacle: Option<Obstacle>,
    directives: Directives,
}

/// The thread runs until this value is dropped.
#[derive(Debug)]
pub(super) struct Surroundings(Arc<Mutex<Shared>>);

struct Watch {
    state: StateDir,
    nics: Vec<String>,
    /// `None` if there is no link to watch.
    changes: Option<OwnedFd>,
    /// A link without a carrier.
    down: Option<String>,
}

impl Surroundings {
    /// Watches the interfaces with these names. `orders` wakes the loop after a change.
    pub(super) fn watch(state: StateDir, nics: Vec<String>, orders: Orders) -> io::Result<Self> {
        let changes = (!nics.is_empty()).then(Link::changes).transpose()?;
        let directives = state.directives();
        let mut watch = Watch {
            state,
            nics,
            changes,
            down: None,
        };
        watch.look_at_links();
        let shared = Arc::new(Mutex::new(Shared {
            obstacle: watch.obstacle(),
            directives,
        }));
        let watched = Arc::downgrade(&shared);
        let thread = thread::Builder::new().name("ostrakon-links".to_owned());
        thread.spawn(move || watch.run(&watched, directives, &orders))?;
        Ok(Self(shared))
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        locked(&self.0).obstacle.clone()
    }

    pub(super) fn directives(&self) -> Directives {
        locked(&self.0).directives
    }

    pub(super) fn set_directives(&self, directives: Directives) {
        locked(&self.0).directives = directives;
    }
}

fn locked(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().expect("no holder panics")
}

impl Watch {
    fn run(mut self, shared: &Weak<Mutex<Shared>>, mut kept: Directives, orders: &Orders) {
        while let Some(shared) = shared.upgrade() {
            let obstacle = self.obstacle();
            if std::mem::replace(&mut locked(&shared).obstacle, obstacle.clone()) != obstacle {
                orders.wake_up();
            }
            let directives = locked(&shared).directives;
            if std::mem::replace(&mut kept, directives) != directives
                && let Err(error) = self.state.keep(&directives)
            {
                complain(format_args!(
                    "this host forgets maintenance when it restarts: {error}"
                ));
            }
            self.wait();
        }
    }

    fn wait(&mut self) {
        let mut changes = Vec::from_iter(
            self.changes
                .iter()
                .map(|socket| PollFd::new(socket, PollFlags::IN)),
        );
        let has_changed =
            rustix::event::poll(&mut changes, Some(&LOOK_INTERVAL)).is_ok_and(|ready| ready > 0);
        if let (true, Some(socket)) = (has_changed, &self.changes) {
            // The messages themselves do not matter.
            while rustix::net::recv(socket, &mut [0; 1], RecvFlags::DONTWAIT).is_ok() {}
            self.look_at_links();
        }
    }

    /// If the kernel does not answer, the last state stays.
    fn look_at_links(&mut self) {
        if let Some(Ok(links)) = self.changes.as_ref().map(|_| Link::all()) {
            let is_up = |nic: &str| links.iter().any(|link| link.name == nic && link.has_carrier);
            self.down = self.nics.iter().find(|nic| !is_up(nic)).cloned();
        }
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let standby = self.state.is_on_standby().then_some(Obstacle::Standby);
        self.down.clone().map(Obstacle::NoLink).or(standby)
    }
}

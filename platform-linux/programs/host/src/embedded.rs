//! A non-voting client that another program's event loop drives, such as the etcd gateway's. Unlike
//! `Host::run`, it neither raises the thread's priority nor locks memory.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use mio::Events;
use ostrakon_core::{Duration, Mount, Service};

use super::driver::Driver;
use super::system::{EVENTS_MAX, System};
use super::{HeapMemory, LoopExtension};

/// Only a plain client may be embedded: a leader that the other program stalls would be fenced.
pub struct EmbeddedClient<S> {
    mount: Mount<HeapMemory, S>,
    system: System,
    events: Events,
}

impl<S: Service> EmbeddedClient<S> {
    pub(super) fn new(mount: Mount<HeapMemory, S>, system: System) -> Self {
        let events = Events::with_capacity(EVENTS_MAX);
        Self {
            mount,
            system,
            events,
        }
    }

    /// Waits for input, and clears the readiness of the descriptor.
    pub fn take_events(&mut self, wait: Duration) -> io::Result<()> {
        self.system.take_events(&mut self.events, wait)
    }

    /// Runs one loop iteration. Returns the time until the next, or `None` once unmounted.
    pub fn turn(&mut self, extension: &mut impl LoopExtension<S>) -> Option<Duration> {
        self.system.take_input(&mut self.mount);
        let turn = Driver::new(&mut self.system, &mut self.events).turn(&mut self.mount, extension, drop);
        Some(self.system.begin_wait(turn.continue_value()?))
    }
}

/// The descriptor becomes readable when there is input.
impl<S> AsRawFd for EmbeddedClient<S> {
    fn as_raw_fd(&self) -> RawFd {
        self.system.poll.as_raw_fd()
    }
}

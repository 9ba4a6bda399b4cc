//! The service of every simulated node. It adds numbers, and remembers its ballot at each action.

use ostrakon_core::format::wire::{Command, Status};
use ostrakon_core::server::stream::{Backend, Caller};
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::{Ballot, Service};

use super::durable::Endpoints;
use super::store::Ends;

/// The command that asks for `body + 1`.
pub const ADD_ONE: Command = Command(Command::SERVICE.0 + 7);

/// An action that only a leader may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Act {
    /// The service was started under this ballot.
    Started(Ballot),
    /// The service was stopped.
    Stopped,
    /// A request was executed under this ballot.
    Handled(Ballot),
}

/// The service.
#[derive(Clone, Debug, Default)]
pub struct Adder {
    running: Option<Ballot>,
    /// Actions since the last check.
    pub acts: Vec<Act>,
    /// The store and its client, if the volume has a store.
    pub(super) store: Option<Box<Ends>>,
    /// The allocator and its client, in place of the store.
    pub(super) durable: Option<Box<Endpoints>>,
}

impl Adder {
    pub(super) fn new(store: Option<Box<Ends>>) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// The ballot under which the service runs. `None` if it was stopped.
    pub const fn running(&self) -> Option<Ballot> {
        self.running
    }
}

impl Service for Adder {
    fn started(&mut self, server: Ballot) {
        self.running = Some(server);
        self.acts.push(Act::Started(server));
    }

    fn stopped(&mut self) {
        self.running = None;
        self.acts.push(Act::Stopped);
    }

    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.acts.push(Act::Handled(request.server));
        if request.command != ADD_ONE {
            return Reply::Unknown;
        }
        let Ok(number) = <[u8; 8]>::try_from(request.body) else {
            return Reply::Now(Status::ServiceError, 0);
        };
        let sum = u64::from_le_bytes(number).wrapping_add(1);
        answer[..8].copy_from_slice(&sum.to_le_bytes());
        Reply::Now(Status::Ok, 8)
    }

    fn client_gone(&mut self, _client: ostrakon_core::Rid) {}

    /// The runs with an allocator also cover the delayed start of a service.
    fn tolerates_late_writes(&self) -> bool {
        self.durable.is_none()
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(match &mut self.durable {
            Some(durable) if !durable.has_server => return None,
            Some(durable) => &mut **durable,
            None => &mut self.store.as_mut()?.backend,
        })
    }

    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(match &mut self.durable {
            Some(durable) => &mut durable.client,
            None => &mut self.store.as_mut()?.client,
        })
    }
}

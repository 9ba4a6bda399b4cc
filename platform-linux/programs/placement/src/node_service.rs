//! The `Service` of the daemon: the [`Board`], and as its backend either the store or an application.

use ostrakon_core::durable::{Application, Server};
use ostrakon_core::server::stream::Backend;
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::store::Store;
use ostrakon_core::{Ballot, Instant, Rid, Service};
use ostrakon_host::{HostEvent, LoopExtension, Steering, StoreHeap, StoreNews, WithStore};

use super::{Board, VoterMount};

pub type ApplicationServer = Server<&'static dyn Application, Vec<u8>>;

pub struct NodeService {
    pub built_in: WithStore<Board>,
    /// Runs in place of the store.
    pub application: Option<ApplicationServer>,
}

impl NodeService {
    pub(crate) const fn board(&mut self) -> &mut Board {
        &mut self.built_in.service
    }

    pub(crate) const fn store(&mut self) -> &mut Store<StoreHeap> {
        &mut self.built_in.backend
    }
}

impl<T: LoopExtension<NodeService>> LoopExtension<NodeService> for StoreNews<'_, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.other.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut VoterMount, acts: bool) -> Steering {
        let steering = self.other.turn(now, mount, acts);
        self.add_notices(now, mount.service().store(), steering)
    }
}

impl Service for NodeService {
    fn started(&mut self, server: Ballot) {
        self.built_in.started(server);
    }
    fn stopped(&mut self) {
        self.built_in.stopped();
    }
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.built_in.handle(request, answer)
    }
    fn client_gone(&mut self, client: Rid) {
        self.built_in.client_gone(client);
    }
    fn tolerates_late_writes(&self) -> bool {
        self.built_in.tolerates_late_writes()
    }
    fn handles_admin_commands(&self) -> bool {
        self.built_in.handles_admin_commands()
    }
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        match &mut self.application {
            Some(server) => Some(server),
            None => self.built_in.backend(),
        }
    }
}

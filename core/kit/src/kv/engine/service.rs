//! What runs inside the mount: the store's client on every node, and its server on the leader.

use core::mem::take;

use ostrakon_core::server::stream::{Backend, BadFrame, Caller, FrameBuffer};
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::store::{Client, Layout, Maintained, Parallel, Store};
use ostrakon_core::{Ballot, Rid, Service};

use super::servicing::LeavePermits;
use crate::kv::Error;
use crate::kv::jobs::{CALL, Jobs, LANES};
use crate::kv::pool::Pool;

/// Selects the backend with maintenance support. It is a function pointer, so that the linker drops the
/// maintenance code unless the firmware enables it.
pub(in crate::kv) type PickBackend = for<'a> fn(&'a mut Maintained<Pool>) -> &'a mut dyn Backend;

/// The mount's service: the store client, and the store server that runs while this node leads.
#[repr(C)]
pub(in crate::kv) struct StoreService {
    maintenance: Option<PickBackend>,
    /// The leader of the last connection.
    pub(super) leader: Option<Ballot>,
    /// Blocks output on a new connection until `check_leader` has run, so that a pending factory reset is
    /// not resent to a different leader.
    is_stream_held: bool,
    /// The connected leader has refused a request, because it runs no store.
    pub(super) is_refused: bool,
    /// A store has responded to this mount.
    pub(super) has_answered: bool,
    pub(super) permits: LeavePermits,
    pub(super) client: Client<Jobs, LANES>,
    pub(super) server: Maintained<Pool>,
}

impl StoreService {
    // Inlined to build the value in place.
    #[inline(always)]
    pub(super) fn new(maintenance: Option<PickBackend>, layout: Layout, areas: Pool, jobs: Jobs) -> Self {
        Self {
            maintenance,
            leader: None,
            is_stream_held: false,
            is_refused: false,
            has_answered: false,
            permits: LeavePermits::default(),
            client: Client::new(jobs).renewing_sessions(),
            server: Maintained::new(Store::new(areas, Parallel::ONE), layout),
        }
    }

    /// Aborts an in-flight factory reset if the leader has changed. Only the leader that executed it can
    /// deduplicate it: a successor would repeat it, and erase writes acknowledged in between. Returns
    /// whether this released a held stream.
    pub(super) fn check_leader(&mut self, leader: Ballot) -> bool {
        let call = &mut self.client.application.lanes[CALL];
        if self.leader.replace(leader) != Some(leader) && call.is_factory_reset_in_flight() {
            call.abort(Error::OutcomeUnknown);
        }
        take(&mut self.is_stream_held)
    }
}

impl Caller for StoreService {
    fn begin_stream(&mut self) {
        self.is_stream_held = self.client.application.lanes[CALL].is_factory_reset_in_flight();
        self.is_refused = false;
        self.client.begin_stream();
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        if self.is_stream_held {
            return None;
        }
        self.client.give(frame)
    }

    fn take(&mut self, frame: &[u8]) -> Result<(), BadFrame> {
        self.has_answered = true;
        self.client.take(frame)?;

        // The store client has sent no write in this case.
        if self.client.has_reused_rid() {
            self.client.application.lanes[CALL].finish(Err(crate::Error::Entropy.into()));
        }
        Ok(())
    }

    fn has_reused_rid(&self) -> bool {
        self.client.has_reused_rid()
    }

    fn refused(&mut self) {
        self.is_refused = true;
        self.client.refused();
    }
}

impl Service for StoreService {
    fn started(&mut self, _: Ballot) {}

    fn stopped(&mut self) {}

    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.permits.handle(request, answer)
    }

    fn client_gone(&mut self, _: Rid) {}

    fn tolerates_late_writes(&self) -> bool {
        true
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(match self.maintenance {
            Some(pick) => pick(&mut self.server),
            None => self.server.as_mut(),
        })
    }

    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(self)
    }
}

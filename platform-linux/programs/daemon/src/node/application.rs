//! A durable application that the daemon runs in place of the store.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ostrakon_core::Rid;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{
    Application, Buffer, Error, FencedClient, Label, Problem, Request, Server, Spec,
};
use ostrakon_fence::ClientHosts;
use ostrakon_host::application::shutdown;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::{application_label, check_blank, check_owner};
use ostrakon_offline::state::read_state;
use ostrakon_placement::ApplicationServer;

use crate::setup::{Cause, Failure, Setup};

thread_local! {
    static APPLYING: Cell<Option<Rid>> = const { Cell::new(None) };
}

/// The client whose request this thread is applying.
pub fn applying_for() -> Option<Rid> {
    APPLYING.try_with(Cell::get).ok().flatten()
}

#[derive(Clone, Copy)]
pub struct OwnApplication {
    pub spec: Spec,
    logic: &'static dyn Application,
    pub(super) client_hosts: &'static ClientHosts,
}

impl OwnApplication {
    pub fn new(spec: Spec, application: impl Application + 'static) -> Self {
        // The server borrows the application for `'static`, so it is leaked.
        let guarded = Box::leak(Box::new(Guarded {
            application,
            client_hosts: ClientHosts::default(),
        }));
        Self {
            spec,
            logic: guarded,
            client_hosts: &guarded.client_hosts,
        }
    }

    /// Refuses an unsuitable volume now, rather than at the next failover.
    pub(super) fn server_for(self, setup: &Setup, volume: &Volume) -> Result<ApplicationServer, Failure> {
        let own = self.spec.label();
        if own.has_fenced_clients() && setup.options.agents().is_empty() {
            return Err(Cause::Options.because(format_args!(
                "{own} has fenced clients, which neither scsi nor a lease covers. Add --fence agent:PROGRAM or \
                 script:PROGRAM"
            )));
        }
        if let (true, Some(map)) = (own.has_fenced_clients(), &setup.map) {
            self.client_hosts.reload(map);
        }

        let geometry = volume.state().geometry;
        let memory = vec![0; self.spec.memory_bytes(geometry.clients_max)];
        let mut server = Server::new(self.spec, self.logic, memory);
        // `check_owner` would refuse the label of an earlier version, so skip it if that can be upgraded.
        let earlier = application_label(volume).filter(|found| found.precedes(&own));
        if !earlier.is_some_and(|found| self.can_upgrade(&mut server, volume, found)) {
            check_owner(volume, own).map_err(|why| Cause::Unusable.because(why))?;
        }

        let needed = geometry.reserved.0 + self.spec.disk_blocks(geometry.clients_max);
        if geometry.total_blocks() < needed {
            let [found, needed] =
                [geometry.total_blocks(), needed].map(|blocks| blocks * BLOCK_BYTES as u64 / 1024);
            return Err(Cause::Unusable.because(format_args!(
                "the volume has {found} KiB, but needs {needed} KiB for {own} with {} clients. Enlarge it with `ostrakon grow`",
                geometry.clients_max
            )));
        }

        check_blank(volume, &self.spec).map_err(|why| Cause::Unusable.because(why))?;
        if let Ok(Some(state)) = read_state(volume)
            && server.try_state(&state, geometry.clients_max) == Err(Problem::RestoreUnsupported)
        {
            return Err(Cause::Unusable.because(format_args!(
                "{}: {}. See docs/own-service.md#backup-and-restore",
                volume.device().path().display(),
                Problem::RestoreUnsupported
            )));
        }

        shutdown::note_voter(volume.state().volume);
        Ok(server)
    }

    /// Whether the application can upgrade the volume's state, which it tries on a copy. If the state is
    /// unreadable, it tries an empty one, which shows whether an upgrade from that version exists.
    fn can_upgrade(self, server: &mut ApplicationServer, volume: &Volume, found: Label) -> bool {
        if let Ok(Some(state)) = read_state(volume) {
            return server.try_state(&state, volume.state().geometry.clients_max)
                != Err(Problem::OtherApplication);
        }

        let mut memory = vec![0; ostrakon_core::durable::STATE_BYTES_MAX];
        let mut empty = Buffer::new(&mut memory, Error::StateTooLarge);
        self.logic.upgrade(&mut empty, found.version()).is_ok()
    }
}

/// Survives a panic in `apply`, and admits only the clients that the fence map lists.
struct Guarded<A> {
    application: A,
    client_hosts: ClientHosts,
}

impl<A: Application> Application for Guarded<A> {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        APPLYING.set(Some(request.client));
        // The state is a copy, which an error discards.
        let result = catch_unwind(AssertUnwindSafe(|| {
            self.application.apply(state, request, response)
        }));
        APPLYING.set(None);
        // The client sees a panic as a rejection with the highest code.
        result.unwrap_or(Err(Error::Rejected(u16::MAX)))
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        self.application.reclaim(state, client);
    }

    fn unavailable(&self, problem: Problem) {
        self.application.unavailable(problem);
    }

    fn upgrade(&self, state: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        self.application.upgrade(state, from_version)
    }

    fn restored(&self, state: &mut Buffer<'_>) {
        self.application.restored(state);
    }

    fn admits(&self, client: &FencedClient) -> bool {
        if let Err(why) = self.client_hosts.check(client.address) {
            log_error(format_args!("client {} is refused: {why}", client.rid));
            return false;
        }
        self.application.admits(client)
    }
}

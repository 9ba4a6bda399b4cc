//! Keeps the leadership with the voters that can serve the volume's durable application.
//!
//! A *fenced client* is a client of that application which must be fenced before its resources are reclaimed.

use std::path::PathBuf;

use ostrakon_core::durable::{Label, Problem};
use ostrakon_core::{Duration, Instant};
use ostrakon_fence::{ClientHosts, FenceConfig};
use ostrakon_host::{Fill, HostEvent, Notice, Orders};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_offline::state::{State, read_state};

use super::client_fences::ClientFences;
use super::own_clients::OwnClients;
use crate::background::Background;
use crate::roster::{Role, Roster, Voter};
use crate::{ApplicationServer, VoterMount};

/// How often a standby reads the state.
const STATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A standby's check that it could serve the stored state.
#[derive(Debug)]
struct StateCheck {
    own: Label,
    device: PathBuf,
    /// The state, and the volume's number of clients. An unreadable state is no fault of this build.
    read: Background<Option<(State, u32)>>,
    read_at: Instant,
    servable: Option<String>,
    fault: Option<String>,
}

impl StateCheck {
    /// Returns the state after each read.
    fn poll(&mut self, now: Instant, server: &mut ApplicationServer, leads: bool) -> Option<State> {
        let read = self.read.take().flatten();
        if leads {
            self.fault = None;
            return None;
        }

        if let Some((state, clients)) = &read {
            let found = state.label();
            let result = server.try_state(state, *clients);
            self.servable = result.is_ok().then(|| found.to_string());
            self.fault = result.err().map(|problem| match problem {
                Problem::OtherApplication => format!(
                    "this voter runs {}, and cannot serve or convert the state of {found}. Install a build that can",
                    self.own
                ),
                problem => problem.to_string(),
            });
        }

        if now >= self.read_at {
            self.read_at = now + STATE_CHECK_INTERVAL;
            let device = self.device.clone();
            self.read.begin(move || {
                let volume = Volume::open(&device, Access::Read).ok()?;
                Some((read_state(&volume).ok()??, volume.state().geometry.clients_max))
            });
        }

        read.map(|(state, _)| state)
    }
}

#[derive(Debug, Default)]
pub struct ApplicationWatch {
    /// The volume's application, from its label or from another voter's report.
    pub required: Option<String>,
    state_check: Option<StateCheck>,
    fences: Option<ClientFences>,
    /// `None` if the application is known to have no fenced clients.
    own_clients: Option<OwnClients>,
}

impl ApplicationWatch {
    /// For every voter, because fenced clients may run beside one without the application. `known` is its own
    /// application, or else the volume's.
    pub fn watch_host(&mut self, known: Option<Label>, config: &FenceConfig, orders: &Orders) {
        let may_have_clients = known.is_none_or(|label| label.has_fenced_clients());
        self.own_clients = may_have_clients.then(|| OwnClients::new(config, orders));
    }

    /// For a voter that runs the application `own`, and has passed its preflight check.
    pub fn start(&mut self, own: Label, config: &FenceConfig, hosts: &'static ClientHosts, orders: &Orders) {
        self.state_check = Some(StateCheck {
            own,
            device: config.device.clone(),
            read: Background::new(orders.clone()),
            read_at: Instant(0),
            servable: self.required.clone(),
            fault: None,
        });
        // An earlier mount's agent may still be running.
        if own.has_fenced_clients() && self.fences.is_none() {
            self.fences = Some(ClientFences::new(config, hosts, orders));
        }
    }

    pub(super) fn handle_event(&mut self, event: &HostEvent) {
        if let Some(fences) = &mut self.fences {
            fences.handle_event(event);
        }
        if let Some(own_clients) = &mut self.own_clients {
            own_clients.handle_event(event);
        }
    }

    /// Fences lost clients, and reports those that it cannot fence.
    pub(super) fn fence_clients(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        own: &mut Voter,
        roster: Option<&Roster>,
    ) -> Vec<Notice> {
        let has_application = self.required.is_some() || own.application.is_some();
        if let (Some(own_clients), true) = (&mut self.own_clients, has_application) {
            own_clients.keep_reporting();
            mount.set_may_be_fenced(now, own_clients.poll(now));
        }

        let Some(fences) = &mut self.fences else {
            return Vec::new();
        };
        if roster.is_some_and(|roster| roster.voters.values().any(|voter| voter.awaits_no_boots)) {
            fences.boot_allowance.end();
        }

        let notices = fences.poll(now, mount);
        own.fence_obstacles.clone_from(&fences.obstacles);
        own.awaits_no_boots = fences.boot_allowance.is_over(now);
        notices
    }

    /// Whether this voter should lead only if no other can. A voter with a service has its own placement.
    pub(super) fn is_missing(&self, own: &Voter) -> bool {
        self.required.is_some() && own.application.is_none() && own.role == Role::Server
    }

    /// Updates the voter's report, and returns why it cannot serve the application.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        own: &mut Voter,
        roster: Option<&Roster>,
    ) -> Option<String> {
        if let (None, Some(roster)) = (&self.required, roster) {
            self.required = roster.voters.values().find_map(|voter| voter.application.clone());
        }
        mount.set_other_job(own.role == Role::Service);

        // A connection without an address is one to this node's own server.
        let leads = matches!(mount.connected_to(), Some((_, None)));
        let is_elected = leads || mount.writes_until(now).is_some();
        if let (Some(server), Some(check)) = (&mut mount.service().application, &mut self.state_check) {
            if let (Some(state), Some(fences)) = (check.poll(now, server, is_elected), &mut self.fences) {
                fences.boot_allowance.note_table(state.fenced_clients());
            }
            own.servable_state.clone_from(&check.servable);
            own.application_usage =
                (server.usage()).map(|usage| Fill::new(usage.used_bytes as u64, usage.used_bytes_max as u64));
            own.is_application_down = leads && !server.is_serving();
            return (check.fault.clone()).or_else(|| Some(server.problem()?.to_string()));
        }

        own.is_application_down = leads && self.required.is_some();
        if !own.is_application_down {
            return None;
        }
        let label: &String = self.required.as_ref()?;
        Some(format!(
            "this leader does not run the volume's application, {label}. Start a voter that does"
        ))
    }
}

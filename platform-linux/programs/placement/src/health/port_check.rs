//! Tests the standbys' ports, and lets the other voters test this host's. `ports` has the sockets.
//!
//! The leader also connects to a standby's port to *knock*, which makes that standby poll at once.

use ostrakon_core::Instant;
use ostrakon_host::Orders;

use super::ports::{Knocks, PortProbes, ProbeListener};
use crate::VoterMount;
use crate::roster::{Role, Roster, Voter};

#[derive(Debug)]
pub(super) struct PortCheck {
    pub(super) listener: ProbeListener,
    pub(super) knocks: Knocks,
    probes: PortProbes,
    /// Which voter cannot reach this host, and the remedy.
    pub(super) fault: Option<String>,
    orders: Orders,
}

impl PortCheck {
    pub(super) fn new(orders: Orders) -> Self {
        Self {
            listener: ProbeListener::default(),
            knocks: Knocks::default(),
            probes: PortProbes::default(),
            fault: None,
            orders,
        }
    }

    /// Writes the results into `own`. `fetched` is the last roster from the leader.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        own: &mut Voter,
        fetched: Option<&Roster>,
        has_network: bool,
    ) {
        let leads = mount.writes_until(now).is_some();
        let id = mount.rid().value();
        let is_connected = mount.connected_to().is_some();
        // The ID and address of the leader, if that is another voter.
        let leader = match mount.connected_to() {
            Some((server, Some(addr))) if !leads && server.rid.value() != id => {
                Some((server.rid.value(), addr))
            }
            _ => None,
        };
        let is_tested = leader.is_some_and(|(_, addr)| own.ports_to_test(addr).next().is_some());

        // On the leader's own host nothing tests the port, but the leader still knocks.
        let may_listen = |addr| is_tested || (own.role != Role::OnlyVotes && addr != own.addr);
        let followed = leader.filter(|&(_, addr)| may_listen(addr)).map(|(id, _)| id);
        self.listener.follow(followed, own.addr, &self.orders);
        own.listens = is_tested && self.listener.is_open();

        // A leader's own copy is up to a poll interval old, for which a new standby would have to wait.
        let roster = if leads {
            Some(mount.service().board().roster_server().roster())
        } else if is_connected {
            fetched
        } else {
            None
        };
        if !has_network {
            // This host must not blame the standby to which it should hand over.
            self.probes.forget_failures();
        }
        own.unreachable = self.probes.poll(now, (id, &*own), roster);
        own.client_ports = self.probes.client_ports();
        self.fault = match roster {
            Some(roster) if leads || is_tested => roster.blocked_port(own).map(|port| port.to_string()),
            _ => None,
        };
    }

    /// Whether this standby's port is still untested.
    pub(super) fn is_pending(&self, own: &Voter) -> bool {
        own.listens && self.listener.awaits_probe() && self.fault.is_none()
    }
}

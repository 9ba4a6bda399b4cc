//! Tracks the clients on the hosts whose voters this leader has fenced. It may fence them without hearing
//! another voter, or the survivor of two hosts would never free their resources.
//!
//! A voter's fence may have cut only a process or a disk, so each client still needs its own.

use std::collections::BTreeSet;

use ostrakon_core::{Event, LogEntry, Rid};
use ostrakon_host::{HostEvent, Notice};

use crate::VoterMount;

#[derive(Debug, Default)]
pub(super) struct FencedHosts {
    /// The voters that were fenced since the last turn.
    fenced: Vec<Rid>,
    /// Their log entries, until this node has loaded the state.
    voters: Vec<LogEntry>,
    /// The clients on those hosts that have not connected since.
    clients: BTreeSet<Rid>,
}

impl FencedHosts {
    pub(super) fn handle_event(&mut self, event: &HostEvent) {
        match event {
            HostEvent::Notice(Notice::Fence(report)) if report.how.is_some() => {
                self.fenced.push(report.victim.rid);
            }
            // Another leader may register or hear the clients of those hosts.
            HostEvent::Mount(Event::Connected { addr: Some(_), .. }) => *self = Self::default(),
            _ => {}
        }
    }

    pub(super) fn update(&mut self, mount: &mut VoterMount) {
        for rid in self.fenced.drain(..) {
            self.voters.extend(mount.predecessor(rid));
        }
        if let Some(server) = &mut mount.service().application
            && server.is_serving()
        {
            for voter in self.voters.drain(..) {
                let neighbours = server
                    .fenced_clients()
                    .filter(|client| client.shares_host_with(&voter));
                self.clients.extend(neighbours.map(|client| client.rid));
            }
        }

        // Such a client has survived the voter's fence, or has registered after it.
        self.clients.retain(|&client| !mount.is_client_connected(client));
    }

    pub(super) fn has(&self, client: Rid) -> bool {
        self.clients.contains(&client)
    }
}

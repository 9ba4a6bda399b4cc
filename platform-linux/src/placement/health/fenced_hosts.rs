//! Tracks the clients on the hosts whose voters this leader has fenced. It may fence them without hearing
//! another voter, or the survivor of two hosts would never free their resources.
//!
//! A voter's fence may have cut only a process or a disk, so each client still needs its own.

use std::collections::BTreeMap;

use ostrakon_core::Rid;
use ostrakon_core::format::LogEntry;
use ostrakon_core::platform::event::Event;

use crate::host::{HostEvent, Notice};
use crate::placement::VoterMount;

#[derive(Debug, Default)]
pub(super) struct FencedHosts {
    /// The voters that were fenced since the last turn.
    fenced: Vec<Rid>,
    /// Their log entries, until this node has loaded the state.
    voters: Vec<LogEntry>,
    /// The clients on those hosts that have not connected since.
    clients: BTreeMap<Rid, Fate>,
}

/// What this leader knows about a client on such a host.
#[derive(Debug)]
pub(super) enum Fate {
    /// The client needs a fence. This voter ran on its host.
    Unknown(LogEntry),
    /// A voter has connected from a later boot of its host.
    Rebooted,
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
                for client in server
                    .fenced_clients()
                    .filter(|client| client.shares_host_with(&voter))
                {
                    // Only the client's own boot ID can show that its boot has ended.
                    let voter = LogEntry {
                        boot: client.boot,
                        ..voter
                    };
                    self.clients.insert(client.rid, Fate::Unknown(voter));
                }
            }
        }
        // Such a client has survived the voter's fence, or has registered after it.
        self.clients
            .retain(|&client, _| !mount.is_client_connected(client));
        for fate in self.clients.values_mut() {
            if matches!(fate, Fate::Unknown(voter) if mount.has_rebooted(voter)) {
                *fate = Fate::Rebooted;
            }
        }
    }

    pub(super) fn fate(&self, client: Rid) -> Option<&Fate> {
        self.clients.get(&client)
    }
}

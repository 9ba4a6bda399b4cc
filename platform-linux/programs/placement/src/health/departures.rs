//! Keeps stopping voters in the leader's *roster*, its list of voters.
//!
//! A node that is leaving sends no more requests, so it cannot report its stop. The leader knows who is
//! stopping from the farewells that it holds, and writes its own entry directly.

use ostrakon_core::{Duration, Instant};

use crate::VoterMount;
use crate::roster::{Departures, Voter};

/// Limits the scans of the client table, which may have tens of thousands of slots.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct DepartureWatch {
    /// The time of the last scan, while any node is stopping.
    scanned_at: Option<Instant>,
}

impl DepartureWatch {
    /// `is_active` says whether the service or a hook may still be running on this host.
    pub(super) fn poll(&mut self, now: Instant, mount: &mut VoterMount, own: &Voter, is_active: bool) {
        let id = mount.rid().value();
        if mount.service().board().roster_server().roster().leader != id {
            return;
        }

        let is_unmounting = mount.is_unmounting();
        let mut departures = Departures::default();
        if is_unmounting || mount.holds_farewell() {
            if self.scanned_at.is_some_and(|at| now.since(at) < SCAN_INTERVAL) {
                return;
            }
            self.scanned_at = Some(now);
            mount.visit_members(|record, has_said_farewell| match record.addr {
                _ if record.rid.value() == id && is_unmounting => {}
                Some(addr) if has_said_farewell => drop(departures.stopping.insert(record.rid.value(), addr)),
                _ if has_said_farewell => {}
                _ => departures.staying.push(record.rid.value()),
            });
        } else if self.scanned_at.take().is_none() {
            return;
        }

        if is_unmounting {
            departures.stopping.insert(id, own.addr);
            departures.is_leader_active = is_active;
        }
        let own = is_unmounting.then(|| own.clone());
        (mount.service().board().roster_server()).set_departures(now, departures, own);
    }
}

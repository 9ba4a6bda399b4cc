//! Tracks the clients whose machine lost power through the fence of another client. They need no fence of
//! their own, which would only cut the power again while that machine reboots.
//!
//! The proof is an agent that [powers off the machine](FenceReport::covers_address) at the victim's address. That
//! ends the victim's boot, and so every client that has registered with the same address, host ID and boot ID.
//! The record is lost in a failover, and the next leader then fences each client itself.

use std::collections::BTreeMap;

use ostrakon_core::{Duration, Instant, LogEntry, Rid};
use ostrakon_fence::FenceReport;

/// The leader's connection to a machine without power ends well within this time.
const DISCONNECT_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Covered {
    report: FenceReport,
    /// A connection from this time on shows that the client has survived.
    silent_from: Instant,
}

#[derive(Debug, Default)]
pub(super) struct PoweredOff(BTreeMap<Rid, Covered>);

/// A boot ID of zeros is unknown, and proves nothing.
fn shares_boot(client: &LogEntry, victim: &LogEntry) -> bool {
    victim.boot.0 != [0; 16]
        && (client.addr, client.host, client.boot) == (victim.addr, victim.host, victim.boot)
}

impl PoweredOff {
    /// Notes the clients of `table` that the fence of `victim` has covered.
    pub(super) fn add(
        &mut self,
        now: Instant,
        victim: &LogEntry,
        report: &FenceReport,
        table: impl Iterator<Item = LogEntry>,
    ) {
        if !report.covers_address {
            return;
        }

        for client in table.filter(|client| client.ballot != victim.ballot && shares_boot(client, victim)) {
            let report = FenceReport {
                victim: client.ballot,
                failures: Vec::new(),
                ..report.clone()
            };
            let silent_from = now + DISCONNECT_TIME;
            self.0.insert(client.ballot.rid, Covered { report, silent_from });
        }
    }

    /// Forgets each client that has survived, as it does if the fence map has a wrong plug.
    pub(super) fn note_connections(&mut self, now: Instant, mut is_connected: impl FnMut(Rid) -> bool) {
        self.0.retain(|&client, covered| {
            if is_connected(client) {
                return now < covered.silent_from;
            }
            // The client was seen disconnected, so any later connection shows that it has survived.
            covered.silent_from = now;
            true
        });
    }

    /// The report that stands in for this client's own fence.
    pub(super) fn take(&mut self, client: Rid) -> Option<FenceReport> {
        self.0.remove(&client).map(|covered| covered.report)
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(Rid) -> bool) {
        self.0.retain(|&client, _| keeps(client));
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{BootId, HostId};
    use ostrakon_fence::{How, host_at};

    use super::*;

    fn client(rid: u64) -> LogEntry {
        let mut client = host_at(([10, 0, 0, 7], 0).into(), Default::default());
        client.ballot.rid = Rid::new(rid).unwrap();
        client.host = HostId(1);
        client.boot = BootId([1; 16]);
        client
    }

    fn after_fence(victim: &LogEntry, other: LogEntry, covers_address: bool) -> PoweredOff {
        let report = FenceReport {
            victim: victim.ballot,
            how: Some(How::Agent("fence_apc".to_owned())),
            failures: Vec::new(),
            was_skipped: false,
            covers_address,
        };
        let mut powered_off = PoweredOff::default();
        powered_off.add(Instant(0), victim, &report, [other].into_iter());
        powered_off
    }

    #[test]
    fn power_fence_covers_only_the_same_address_host_and_boot() {
        let covers = |victim: LogEntry, other: LogEntry, covers_address| {
            let report = after_fence(&victim, other, covers_address).take(other.ballot.rid);
            report.is_some_and(|report| report.victim == other.ballot)
        };
        let [victim, neighbour] = [1, 2].map(client);

        assert!(covers(victim, neighbour, true));
        assert!(!covers(victim, neighbour, false));
        for change in [
            |other: &mut LogEntry| other.addr.set_ip([10, 0, 0, 8].into()),
            |other: &mut LogEntry| other.host = HostId(2),
            |other: &mut LogEntry| other.boot = BootId([2; 16]),
        ] {
            let mut other = neighbour;
            change(&mut other);
            assert!(!covers(victim, other, true), "{other:?}");
        }

        let boot = BootId([0; 16]);
        assert!(!covers(
            LogEntry { boot, ..victim },
            LogEntry { boot, ..neighbour },
            true
        ));
    }

    #[test]
    fn client_that_stays_connected_or_reconnects_needs_its_own_fence() {
        for (connections, is_covered) in [
            (&[(1, true), (4, false), (99, false)][..], true),
            (&[(1, false), (2, true), (3, false)], false),
            (&[(1, true), (30, true), (31, false)], false),
        ] {
            let mut powered_off = after_fence(&client(1), client(2), true);
            for &(seconds, is_connected) in connections {
                powered_off.note_connections(Instant(0) + Duration::from_secs(seconds), |_| is_connected);
            }

            let report = powered_off.take(client(2).ballot.rid);
            assert_eq!(report.is_some(), is_covered, "{connections:?}");
        }
    }
}

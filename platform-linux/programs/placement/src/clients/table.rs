//! A bounded table of the service's TCP connections. Standbys replicate it one change at a time, so that
//! they can reset these connections after a failover.
//!
//! A change is its number (8 bytes), its slot (2), and both endpoints, each a port (2) and an address (4
//! or 16). Numbers are little-endian. Closing a connection is not a change: its slot is simply reused.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ostrakon_sys::address::{from_octets, octets};
use ostrakon_sys::tcp::Connection;

/// The most connections in a table.
const SLOTS: u16 = 16_384;

/// The most changes per update. Each costs the leader one request per host.
const CHANGES_PER_UPDATE: usize = 64;

#[derive(Debug)]
pub(super) struct Table {
    /// Each connection, with the number of its change.
    slots: BTreeMap<u16, (u64, Connection)>,
    /// The slot of each change, by its number. A slot has only its latest change here.
    changes: BTreeMap<u64, u16>,
    /// The number of the last change. It starts at a random value, so different tables' numbers are far
    /// apart.
    latest: u64,
}

impl Table {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            slots: BTreeMap::new(),
            changes: BTreeMap::new(),
            // Halved, so that the counter cannot overflow.
            latest: seed / 2,
        }
    }

    pub(super) fn entries(&self) -> Vec<(u16, Connection)> {
        self.slots
            .iter()
            .map(|(&slot, &(_, connection))| (slot, connection))
            .collect()
    }

    pub(super) fn put(&mut self, slot: u16, connection: Connection) {
        debug_assert_eq!(self.changes.len(), self.slots.len(), "each slot has one change");
        self.latest += 1;
        self.changes.insert(self.latest, slot);
        if let Some((replaced, _)) = self.slots.insert(slot, (self.latest, connection)) {
            self.changes.remove(&replaced);
        }
    }

    /// Encodes the change after `seen`. If that number is from another table, starts from the beginning.
    pub(super) fn change_after(&self, seen: u64) -> Option<Vec<u8>> {
        let next = if seen > self.latest { 0 } else { seen + 1 };
        let (number, slot) = self.changes.range(next..).next()?;
        let (_, Connection { local, peer }) = self.slots[slot];

        let end = |end: SocketAddr| [&end.port().to_le_bytes()[..], &octets(end.ip())].concat();
        Some(
            [
                &number.to_le_bytes()[..],
                &slot.to_le_bytes(),
                &end(local),
                &end(peer),
            ]
            .concat(),
        )
    }

    /// Applies a change from another host's table, and returns its number in that table.
    pub(super) fn apply(&mut self, change: &[u8]) -> Option<u64> {
        let (&number, rest) = change.split_first_chunk()?;
        let (&slot, ends) = rest.split_first_chunk()?;
        let end = |bytes: &[u8]| {
            let (&port, ip) = bytes.split_first_chunk()?;
            Some(SocketAddr::new(from_octets(ip)?, u16::from_le_bytes(port)))
        };
        // Both endpoints have the same address family, and so the same length.
        let (local, peer) = ends.split_at(ends.len() / 2);
        self.put(
            u16::from_le_bytes(slot) % SLOTS,
            Connection {
                local: end(local)?,
                peer: end(peer)?,
            },
        );
        Some(u64::from_le_bytes(number))
    }
}

/// Slots for `open` connections that the `entries` of a table lack. Those that were open `earlier`
/// come first, so that many short connections do not keep a long one out.
pub(super) fn update(
    entries: &[(u16, Connection)],
    open: &BTreeSet<Connection>,
    earlier: &BTreeSet<Connection>,
) -> Vec<(u16, Connection)> {
    let (used, known): (BTreeSet<_>, BTreeSet<_>) = entries
        .iter()
        .copied()
        .filter(|(_, connection)| open.contains(connection))
        .unzip();
    let new = open
        .intersection(earlier)
        .chain(open.difference(earlier))
        .filter(|connection| !known.contains(connection));

    (0..SLOTS)
        .filter(|slot| !used.contains(slot))
        .zip(new.copied())
        .take(CHANGES_PER_UPDATE)
        .collect()
}

#[cfg(test)]
mod tests {
    use ostrakon_core::bounds::REQUEST_KEPT_BYTES;

    use super::*;

    fn client(port: u16) -> Connection {
        let ip = ["10.0.0.1", "fd00::1"][usize::from(port % 2)].parse().unwrap();
        Connection {
            local: SocketAddr::new(ip, 80),
            peer: SocketAddr::new(ip, port),
        }
    }

    #[test]
    fn table_replica_syncs_incrementally_and_resets_per_leader() {
        let mut copy = Table::new(0);
        let mut seen = 0;
        for seed in [1 << 40, u64::MAX, 1 << 20] {
            let mut table = Table::new(seed);
            for (ports, changes) in [(0..10, 10), (0..10, 0), (3..13, 3)] {
                for (slot, each) in update(&table.entries(), &ports.map(client).collect(), &BTreeSet::new()) {
                    table.put(slot, each);
                }
                for _ in 0..changes {
                    let change = table.change_after(seen).unwrap();
                    assert!(change.len() <= REQUEST_KEPT_BYTES);
                    assert_eq!(copy.apply(&change[1..]), None);
                    seen = copy.apply(&change).unwrap();
                }
                assert_eq!((table.change_after(seen), table.changes.len()), (None, 10));
                assert_eq!(copy.entries(), table.entries());
            }
        }
    }

    #[test]
    fn connection_churn_neither_starves_nor_overfills_table() {
        let open = (0..=SLOTS).map(client).collect();
        let changes = update(&[], &open, &[client(999)].into());
        assert_eq!((changes.len(), changes[0].1), (CHANGES_PER_UPDATE, client(999)));
        let full: Vec<_> = (0..SLOTS).map(|slot| (slot, client(slot))).collect();
        assert_eq!(update(&full, &open, &open), []);
    }
}

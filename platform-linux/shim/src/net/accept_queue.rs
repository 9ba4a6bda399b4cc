//! A fair queue of connections that `Net` has accepted, but for which core has no free slot yet.
//!
//! Source addresses are served round-robin. On overflow, the source with the most connections loses one,
//! so a flood hurts only its own source. The victim is random: a flooded queue has space only for a
//! moment in each second, and if the newest were dropped, a client could miss that moment for a minute.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::ops::Bound;

/// An IPv4 address, or an IPv6 /48 prefix, because one customer may own a whole /48.
type Source = u64;

fn source(addr: IpAddr) -> Source {
    match addr.to_canonical() {
        IpAddr::V4(addr) => addr.to_bits().into(),
        // Keep the top 48 of the 128 bits.
        IpAddr::V6(addr) => (addr.to_bits() >> 80) as u64,
    }
}

/// The source address to account a connection to. Loopback sources count as `own`, unless that is
/// loopback too. Otherwise a local user could claim one share for each of 16 million addresses.
pub(super) fn origin(from: IpAddr, own: IpAddr) -> IpAddr {
    let from = from.to_canonical();
    if from.is_loopback() && !own.to_canonical().is_loopback() {
        own
    } else {
        from
    }
}

pub(super) struct AcceptQueue<T> {
    capacity: usize,
    waiting: usize,
    /// Connections by source. No queue is empty.
    queues: BTreeMap<Source, VecDeque<T>>,
    /// The source that was served last.
    last: Source,
    random: RandomState,
    /// The number of connections dropped on overflow. Its hash picks the next victim.
    closed: u64,
}

impl<T> AcceptQueue<T> {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            waiting: 0,
            queues: BTreeMap::new(),
            last: 0,
            random: RandomState::new(),
            closed: 0,
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    /// Adds a connection. On overflow, returns one that must be closed.
    pub(super) fn push(&mut self, from: IpAddr, conn: T) -> Option<T> {
        self.queues.entry(source(from)).or_default().push_back(conn);
        self.waiting += 1;
        if self.waiting <= self.capacity {
            return None;
        }

        let most = self.queues.values().map(VecDeque::len).max()?;
        let mut longest = self.queues.iter().filter(|(_, queue)| queue.len() == most);
        self.closed += 1;
        // Pick one connection at random among all of the longest queues, which have `most` each. The
        // quotient below selects the queue, and the remainder the position in it.
        let chosen = self.random.hash_one(self.closed) as usize % (longest.clone().count() * most);
        let (&source, _) = longest.nth(chosen / most)?;
        self.take(source, chosen % most)
    }

    /// Removes the next connection, round-robin by source.
    pub(super) fn next(&mut self) -> Option<T> {
        let after_last = (Bound::Excluded(self.last), Bound::Unbounded);
        let next = self.queues.range(after_last).next().or(self.queues.iter().next());
        self.last = next.map(|(&source, _)| source)?;
        self.take(self.last, 0)
    }

    fn take(&mut self, source: Source, index: usize) -> Option<T> {
        let queue = self.queues.get_mut(&source)?;
        debug_assert!(!queue.is_empty(), "empty queues are removed");
        let taken = queue.remove(index);
        if queue.is_empty() {
            self.queues.remove(&source);
        }
        self.waiting -= usize::from(taken.is_some());
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    #[test]
    fn sources_are_served_round_robin() {
        let mut lobby = AcceptQueue::new(9);
        for (from, conn) in [(1, 10), (1, 11), (1, 12), (3, 30), (2, 20)] {
            assert_eq!(lobby.push(host(from), conn), None);
        }
        let served: Vec<_> = std::iter::from_fn(|| lobby.next()).collect();
        assert_eq!(served, [10, 20, 30, 11, 12]);
        assert!(lobby.is_empty());
    }

    #[test]
    fn flood_displaces_only_its_own_connections() {
        let mut lobby = AcceptQueue::new(4);
        for conn in 0..4 {
            assert_eq!(lobby.push(host(1), conn), None);
        }
        assert!(matches!(lobby.push(host(2), 200), Some(0..4)));
        for conn in 4..100 {
            assert!(matches!(lobby.push(host(1), conn), Some(0..100)));
        }
        assert!(matches!((lobby.next(), lobby.next()), (Some(0..100), Some(200))));
    }

    /// Core empties the queue once a second, and the flood fills it again at once.
    #[test]
    fn client_sharing_flood_address_has_fair_chance() {
        for client in [0, 50, 99] {
            let stays = |_: &i32| {
                let mut lobby = AcceptQueue::new(32);
                (0..100).all(|conn| lobby.push(host(1), conn) != Some(client))
            };
            // The first connection has the worst chance, 12 %.
            let stayed = (0..1000).filter(stays).count();
            assert!(stayed > 40, "connection {client} stayed {stayed} times");
        }
    }

    #[test]
    fn distributed_flood_cannot_lock_out_client() {
        for client in [0, 255] {
            let mut lobby = AcceptQueue::new(50);
            for from in 1..=50 {
                assert_eq!(lobby.push(host(from), from), None);
            }
            let mut stays = |_: &i32| lobby.push(host(client), client) != Some(client);
            assert!((0..1000).any(|round| stays(&round)), "{client}");
        }
    }

    #[test]
    fn local_addresses_count_as_one_source() {
        let own: IpAddr = [10, 0, 0, 1].into();
        for from in ["127.0.0.1", "127.9.8.7", "::ffff:127.9.8.7", "10.0.0.1"] {
            assert_eq!(origin(from.parse().unwrap(), own), own, "{from}");
        }
        let other = [10, 0, 0, 2].into();
        assert_eq!(origin(other, own), other);
        let one = [127, 0, 0, 1].into();
        let another = [127, 0, 0, 2].into();
        assert_eq!(
            origin(one, another),
            one,
            "hosts of a trial are loopback addresses"
        );
    }

    #[test]
    fn ipv6_prefix_counts_as_one_source() {
        let one: IpAddr = "2001:db8:1:2::1".parse().unwrap();
        let same: IpAddr = "2001:db8:1:ffff::2".parse().unwrap();
        let other: IpAddr = "2001:db8:2:2::1".parse().unwrap();
        assert_eq!(source(one), source(same));
        assert_ne!(source(one), source(other));
        assert_eq!(source("::ffff:10.0.0.1".parse().unwrap()), source(host(1)));
    }
}

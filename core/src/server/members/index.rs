//! Finds a client's slot by its random id (*rid*), so that the server need not scan all slots for each
//! connecting client.
//!
//! The hash table's buckets and chains are embedded in the client slots, so it needs no other memory.

use crate::format::ids::Rid;
use crate::server::memory::{ClientSlot, Links, MemberState, NONE};

/// The bucket of a rid. Rids are random, and only peers with the volume's key can choose them.
fn bucket(rid: Rid, slots: usize) -> Option<usize> {
    // Folded to 32 bits, because 64-bit division costs a kilobyte of code on many processors.
    let folded = (rid.value() ^ (rid.value() >> 32)) as u32;
    (folded as usize).checked_rem(slots)
}

/// Rebuilds the index from all occupied slots.
pub(crate) fn build(clients: &mut [ClientSlot]) {
    for client in clients.iter_mut() {
        client.links = Links::default();
    }
    for slot in 0..clients.len() as u32 {
        insert(clients, slot);
    }
}

/// Adds the client in `slot`, if there is one.
pub(crate) fn insert(clients: &mut [ClientSlot], slot: u32) {
    let client = &clients[slot as usize];
    if client.state == MemberState::Free {
        return;
    }
    let Some(record) = client.record else {
        return;
    };
    let Some(bucket) = bucket(record.rid, clients.len()) else {
        return;
    };

    let first = core::mem::replace(&mut clients[bucket].links.bucket, slot);
    clients[slot as usize].links.next = first;
}

/// Removes the client in `slot`. Call this before its record is cleared.
pub(crate) fn remove(clients: &mut [ClientSlot], slot: u32) {
    let Some(record) = clients[slot as usize].record else {
        return;
    };
    let Some(bucket) = bucket(record.rid, clients.len()) else {
        return;
    };

    // A chain is singly linked, so find the link that points to this slot: the bucket's, or a client's.
    let next = core::mem::replace(&mut clients[slot as usize].links.next, NONE);
    let mut at = clients[bucket].links.bucket;
    if at == slot {
        clients[bucket].links.bucket = next;
        return;
    }

    while at != NONE {
        let links = &mut clients[at as usize].links;
        if links.next == slot {
            links.next = next;
            return;
        }
        at = links.next;
    }
}

/// The slot of a client.
pub(crate) fn find(clients: &[ClientSlot], rid: Rid) -> Option<u32> {
    let mut at = clients.get(bucket(rid, clients.len().max(1))?)?.links.bucket;
    while at != NONE {
        let client = &clients[at as usize];
        if client.record.is_some_and(|record| record.rid == rid) {
            return Some(at);
        }
        at = client.links.next;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ClientRecord;
    use crate::format::ids::{BootId, Fingerprint, HostId};

    const SLOTS: usize = 7;

    fn arrive(clients: &mut [ClientSlot], slot: u32, rid: u64) {
        let record = ClientRecord {
            rid: Rid::new(rid).unwrap(),
            barrier: 0,
            voter: false,
            evicted: false,
            host: HostId(0),
            boot: BootId::default(),
            addr: None,
            fingerprint: Fingerprint::default(),
        };
        clients[slot as usize].fill(Some(record), MemberState::Mounted);
        insert(clients, slot);
    }

    fn leave(clients: &mut [ClientSlot], slot: u32) {
        remove(clients, slot);
        clients[slot as usize].clear();
    }

    fn found(clients: &[ClientSlot], rid: u64) -> Option<u32> {
        find(clients, Rid::new(rid).unwrap())
    }

    #[test]
    fn colliding_clients_survive_removal_in_any_order() {
        for gone in 0..3 {
            let mut clients: [ClientSlot; SLOTS] = core::array::from_fn(|_| ClientSlot::default());
            // All on slot 3; the one in it is none of them.
            let rids = [3, 3 + SLOTS as u64, 3 + 2 * SLOTS as u64];
            for (slot, &rid) in rids.iter().enumerate() {
                arrive(&mut clients, slot as u32, rid);
            }
            arrive(&mut clients, 3, 5);
            leave(&mut clients, gone);
            for (slot, &rid) in rids.iter().enumerate() {
                let expected = (slot as u32 != gone).then_some(slot as u32);
                assert_eq!(found(&clients, rid), expected);
            }
            arrive(&mut clients, gone, 5 + SLOTS as u64);
            assert_eq!(found(&clients, 5), Some(3));
            assert_eq!(found(&clients, 5 + SLOTS as u64), Some(gone));
            assert_eq!(found(&clients, 99), None);
        }
    }

    #[test]
    fn index_rebuild_ignores_stale_links() {
        let mut clients: [ClientSlot; SLOTS] = core::array::from_fn(|_| ClientSlot::default());
        arrive(&mut clients, 2, 30);
        arrive(&mut clients, 6, 31);
        // Links from before the table was read must be ignored.
        clients[2].links.next = 2;
        build(&mut clients);
        assert_eq!(found(&clients, 30), Some(2));
        assert_eq!(found(&clients, 31), Some(6));
        assert_eq!(found(&[], 31), None);
    }
}

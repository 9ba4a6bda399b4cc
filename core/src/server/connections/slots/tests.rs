//! Tests of the limits and the queues of connection slots.

use super::*;

fn slots<const N: usize>() -> [ConnSlot; N] {
    core::array::from_fn(|_| ConnSlot::default())
}

fn authenticate(conns: &mut Conns, slots: &mut [ConnSlot], count: u32) {
    for _ in 0..count {
        let slot = conns.open(Instant(0), slots).unwrap();
        conns.remove_unauthenticated(slots, slot);
    }
}

#[test]
fn connection_ids_map_to_slots() {
    assert_eq!(slot(ConnId::LOCAL, 0), None);
    assert_eq!(slot(ConnId::LOCAL, 3), Some(2));
    assert_eq!(slot(ConnId(1), 3), Some(1));
    assert_eq!(slot(ConnId(2), 3), None, "the last slot has another name");
    assert_eq!(slot(ConnId::CLIENT, 3), None);
    assert_eq!(conn_id(2, 3), ConnId::LOCAL);
    assert_eq!(conn_id(1, 3), ConnId(1));
}

#[test]
fn oldest_unauthenticated_connection_is_evicted_first() {
    let mut slots = slots::<{ UNAUTHENTICATED_MAX + 4 }>();
    let mut conns = Conns::new(&mut slots, 4);
    let mut first = None;
    for second in 0..UNAUTHENTICATED_MAX as u64 + 1 {
        let slot = conns.open(Instant(second), &mut slots).unwrap();
        first = first.or(Some(slot));
    }
    assert_eq!(conns.oldest_unauthenticated(&slots), Some((Instant(1), 1)));
    assert_eq!(conns.next_to_close(&mut slots), first.map(ConnId));
    assert_eq!(conns.next_to_close(&mut slots), None);
    assert_eq!(conns.open_count(), UNAUTHENTICATED_MAX as u32);
}

#[test]
fn small_unauthenticated_pool_still_admits_clients() {
    const CLIENTS: usize = 8;
    const STRANGERS: u64 = 4;
    let mut slots = slots::<{ CLIENTS + STRANGERS as usize }>();
    let mut conns = Conns::new(&mut slots, CLIENTS);
    conns
        .open_local(Instant(0), &mut slots, Fingerprint::default())
        .unwrap();
    // Each client arrives in a flood of unauthenticated connections.
    for client in 1..CLIENTS as u64 {
        for _ in 0..STRANGERS {
            let _ = conns.open(Instant(client), &mut slots);
            while conns.next_to_close(&mut slots).is_some() {}
        }
        let later = Instant(client) + UNAUTHENTICATED_GRACE;
        assert!(conns.can_accept(later, &slots));
        let slot = conns.open(later, &mut slots).unwrap();
        while conns.next_to_close(&mut slots).is_some() {}
        conns.remove_unauthenticated(&mut slots, slot);
        slots[slot as usize].role = Role::Client;
    }
    for second in 10..100 {
        let _ = conns.open(Instant(second), &mut slots);
        while conns.next_to_close(&mut slots).is_some() {}
    }
    let strangers = slots.iter().filter(|slot| slot.role == Role::Unauthenticated);
    assert_eq!(
        strangers.count() as u64,
        STRANGERS - 1,
        "the oldest made room each time"
    );
    let clients = slots.iter().filter(|slot| slot.role == Role::Client);
    assert_eq!(clients.count(), CLIENTS - 1, "no client did");
}

#[test]
fn large_unauthenticated_pool_keeps_recent_connections() {
    const CLIENTS: usize = 4;
    const MAX: usize = 3 * UNAUTHENTICATED_MAX;
    let mut slots = slots::<{ CLIENTS + MAX }>();
    let mut conns = Conns::new(&mut slots, CLIENTS);
    for second in 0..MAX as u64 {
        assert!(conns.can_accept(Instant(second), &slots));
        conns.open(Instant(second), &mut slots).unwrap();
    }
    assert_eq!(conns.next_to_close(&mut slots), None);
    let grown_old = Instant(0) + UNAUTHENTICATED_GRACE.times(3);
    assert!(!conns.can_accept(Instant(grown_old.0 - 1), &slots));
    assert!(conns.can_accept(grown_old, &slots), "it had its time");
    // A connection in the middle authenticates. Its neighbours stay linked.
    conns.remove_unauthenticated(&mut slots, 1);
    assert!(conns.can_accept(Instant(MAX as u64), &slots));
    conns.closed(&mut slots, 0);
    assert_eq!(conns.oldest_unauthenticated(&slots), Some((Instant(2), 2)));
    let next = |&slot: &u32| Some(slots[slot as usize].age_younger).filter(|&younger| younger != NONE);
    assert_eq!(core::iter::successors(Some(2), next).count(), MAX - 2);
}

#[test]
fn unauthenticated_connections_block_accept_for_bounded_time() {
    const MAX: usize = 16 * UNAUTHENTICATED_MAX;
    let mut slots = slots::<{ 4 + MAX }>();
    let mut conns = Conns::new(&mut slots, 4);
    for _ in 0..MAX {
        assert!(conns.open(Instant(0), &mut slots).is_some());
    }
    let bound = Instant(0) + UNAUTHENTICATED_GRACE_MAX;
    assert!(!conns.can_accept(Instant(bound.0 - 1), &slots));
    assert!(conns.can_accept(bound, &slots));
}

#[test]
fn accept_burst_closes_only_old_unauthenticated_connections() {
    // With three clients and the own mount, the volume is full.
    for clients in 1..=3 {
        let mut slots = slots::<{ 4 + UNAUTHENTICATED_MAX }>();
        let mut conns = Conns::new(&mut slots, 4);
        authenticate(&mut conns, &mut slots, clients);
        for turn in 0..4 {
            let now = Instant(0) + UNAUTHENTICATED_GRACE.times(turn);
            assert!(conns.can_accept(now, &slots));
            while conns.can_accept(now, &slots) {
                conns.open(now, &mut slots).expect("there was room");
            }
            while let Some(ConnId(closed)) = conns.next_to_close(&mut slots) {
                assert!(
                    turn > 0 && closed >= clients,
                    "{clients} clients: closed {closed}"
                );
            }
        }
    }
}

#[test]
fn closing_local_connection_frees_no_remote_slot() {
    let mut slots = slots::<8>();
    let mut conns = Conns::new(&mut slots, 4);
    let own = conns.open_local(Instant(0), &mut slots, Fingerprint::default());
    conns.close(&mut slots, own.unwrap());
    authenticate(&mut conns, &mut slots, 7);
    while conns.next_to_close(&mut slots).is_some() {}
    assert!(conns.open(Instant(0), &mut slots).is_some());
}

#[test]
fn connections_are_served_round_robin() {
    let mut slots = slots::<8>();
    let mut conns = Conns::new(&mut slots, 3);
    for _ in 0..3 {
        let slot = conns.open(Instant(0), &mut slots).unwrap();
        conns.mark(&mut slots, slot, |due| due.ping = true);
        conns.mark(&mut slots, slot, |due| due.pong = true);
    }
    conns.rotate(&mut slots, 0, true);
    assert_eq!(conns.first_ready(), Some(1));
    conns.close(&mut slots, 1);
    assert_eq!(conns.first_ready(), Some(2));
    conns.rotate(&mut slots, 2, false);
    assert_eq!(conns.first_ready(), Some(0));
    conns.closed(&mut slots, 0);
    assert_eq!(conns.first_ready(), None);
    assert_eq!(conns.next_to_close(&mut slots), Some(ConnId(1)));
    assert_eq!(conns.open_count(), 1);
}

#[test]
fn pending_handshakes_do_not_starve_authenticated_connections() {
    let mut slots = slots::<10>();
    let mut conns = Conns::new(&mut slots, 3);
    for slot in 0..7 {
        assert_eq!(conns.open(Instant(0), &mut slots), Some(slot));
        conns.rotate(&mut slots, slot, false);
        slots[slot as usize].due = Due::default();
    }
    for slot in 0..5 {
        conns.mark(&mut slots, slot, |due| due.reply = true);
    }
    for slot in 5..7 {
        conns.mark(&mut slots, slot, |due| due.pong = true);
    }
    let mut turns = heapless::Vec::<u32, 8>::new();
    while let Some(slot) = conns.first_ready() {
        turns.push(slot).unwrap();
        conns.rotate(&mut slots, slot, false);
    }
    // In the order of arrival on either side.
    assert_eq!(turns, [0, 5, 1, 6, 2, 3, 4]);
}

#[test]
fn new_and_established_connections_alternate() {
    let mut slots = slots::<12>();
    let mut conns = Conns::new(&mut slots, 4);
    for slot in 0..9 {
        assert_eq!(conns.open(Instant(0), &mut slots), Some(slot));
        if slot < 3 {
            // This client is not welcomed yet.
            conns.rotate(&mut slots, slot, false);
            conns.remove_unauthenticated(&mut slots, slot);
            (slots[slot as usize].role, slots[slot as usize].due) = (Role::Client, Due::default());
        }
    }
    conns.mark(&mut slots, 0, |due| due.welcome = true);
    conns.mark(&mut slots, 1, |due| due.pong = true);
    conns.mark(&mut slots, 2, |due| due.responses = true);
    let mut turns = heapless::Vec::<u32, 12>::new();
    while let Some(slot) = conns.first_ready() {
        turns.push(slot).unwrap();
        // The client that got a response asks again.
        conns.rotate(&mut slots, slot, slot == 2 && turns.len() < 8);
    }
    assert_eq!(turns, [1, 3, 2, 4, 2, 5, 2, 6, 2, 7, 8, 0]);
}

#[test]
fn full_table_reserves_local_connection_slot() {
    let mut slots = slots::<3>();
    let mut conns = Conns::new(&mut slots, 3);
    authenticate(&mut conns, &mut slots, 2);
    assert_eq!(conns.open(Instant(0), &mut slots), None);
    assert_eq!(
        conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
        Some(2)
    );
    assert_eq!(
        conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
        None
    );
    conns.closed(&mut slots, 2);
    assert_eq!(conns.open(Instant(0), &mut slots), None, "it is nobody else's");
    assert_eq!(
        conns.open_local(Instant(0), &mut slots, Fingerprint::default()),
        Some(2)
    );
}

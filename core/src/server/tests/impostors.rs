//! An impostor knows the key, and claims another mount's rid. It gets nothing, and disturbs nobody.

extern crate std;

use std::vec::Vec;

use super::hostile::{frame, greeting, status, undisturbed, world};
use crate::format::ClientRecord;
use crate::format::ids::{Ballot, Term};
use crate::format::wire::{Command, Greeting, Status};
use crate::platform::event::{Event, Fault};
use crate::platform::time::Duration;
use crate::testing::insider::identity;
use crate::testing::rid;
use crate::testing::sessions::World;

/// Long enough to evict an absent client.
const EVICTED_BY: Duration = Duration::from_secs(12);

/// Ways to claim a rid: as a new client, a returning one, one from another server, or a leaving
/// one.
fn claims() -> [fn(&mut Greeting); 4] {
    [
        |_| {},
        |greeting| greeting.server = Some(ballot(1)),
        |greeting| greeting.server = Some(ballot(77)),
        |greeting| (greeting.server, greeting.farewell) = (Some(ballot(1)), true),
    ]
}

fn ballot(term: u64) -> Ballot {
    Ballot {
        term: Term(term),
        rid: rid(0),
    }
}

fn record(world: &World, node: usize) -> Option<ClientRecord> {
    let records = world.disk.records();
    records.into_iter().find(|record| record.rid == rid(node))
}

/// Claims the rid of a mount at a server in every way, and says farewell in its name.
fn is_claimed_in_vain(world: &mut World, server: usize, victim: usize) {
    let before = record(world, victim);
    let told = Event::Fault(Fault::Impostor(rid(victim)));
    for change in claims() {
        world.hosts[server].events.retain(|event| *event != told);
        let raw = world.insider_with(server, identity(0x66));
        world.say(raw, &greeting(rid(victim).value(), change));
        world.settle();
        assert_eq!(status(&world.heard(raw)), Some(Status::Taken));
        assert!(world.told(server, &told), "{:?}", world.hosts[server].events);
        world.say(raw, &frame(Command::FAREWELL, 1, &[]));
        world.settle();
        assert!(world.wires[raw].is_closed());
        assert!(world.heard(raw).is_empty());
        assert_eq!(record(world, victim), before);
    }
}

#[test]
fn nobody_speaks_for_a_client_that_is_connected() {
    let mut world = world();
    is_claimed_in_vain(&mut world, 0, 1);
    undisturbed(&mut world);
}

#[test]
fn nobody_speaks_for_a_client_that_is_away_and_the_client_returns() {
    let mut world = world();
    world.hosts[1].frozen = true;
    world.cut(1);
    is_claimed_in_vain(&mut world, 0, 1);
    world.hosts[1].frozen = false;
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(1));
    assert!(!world.told(1, &Event::Evicted));
}

#[test]
fn nobody_speaks_for_the_mount_of_the_server() {
    let mut world = world();
    is_claimed_in_vain(&mut world, 0, 0);
    undisturbed(&mut world);
}

#[test]
fn nobody_comes_before_the_mount_of_the_server() {
    let mut world = World::new(1);
    let server = world.voter();
    world.serve(server, 1);
    world.nodes[server].client.force();
    world.settle();
    assert_eq!(record(&world, server), None);
    is_claimed_in_vain(&mut world, server, server);
}

#[test]
fn a_new_server_knows_from_the_table_who_is_who() {
    let mut world = World::with_voters(1, 2);
    let victim = world.plain();
    world.settle();
    // The old server's mount and the victim are alive, but have not found the new server yet.
    [0, victim]
        .iter()
        .for_each(|&node| world.hosts[node].frozen = true);
    world.kill_server(0);
    world.serve(1, 2);
    world.settle();
    for node in [0, victim] {
        is_claimed_in_vain(&mut world, 1, node);
        world.hosts[node].frozen = false;
    }
    world.pass(EVICTED_BY);
    for node in [0, victim] {
        assert!(world.is_connected(node), "{node}");
        assert!(
            world.nodes[node]
                .client
                .welcome()
                .is_some_and(|welcome| welcome.known)
        );
    }
}

#[test]
fn nobody_gives_back_the_place_of_an_evicted_voter_but_that_voter() {
    let mut world = World::with_voters(1, 2);
    world.hosts[1].frozen = true;
    world.cut(1);
    world.pass(EVICTED_BY);
    assert!(record(&world, 1).is_some_and(|record| record.evicted));
    is_claimed_in_vain(&mut world, 0, 1);
    world.hosts[1].frozen = false;
    world.pass(Duration::from_secs(2));
    assert_eq!(record(&world, 1), None, "its own farewell is heard");
}

#[test]
fn a_record_carries_the_fingerprint_of_its_mount() {
    let mut world = World::with_voters(1, 3);
    let fingerprints: Vec<_> = (0..3)
        .map(|node| {
            let fingerprint = world.nodes[node].client.fingerprint();
            assert_eq!(
                record(&world, node).map(|record| record.fingerprint),
                Some(fingerprint)
            );
            fingerprint
        })
        .collect();
    assert!(fingerprints[0] != fingerprints[1] && fingerprints[1] != fingerprints[2]);
}

#[test]
fn a_client_that_leaves_loses_its_other_connections_and_nobody_else_does() {
    let mut world = world();
    let [abandoned, used, foreign] = [1, 1, 2].map(|seed| world.insider_with(0, identity(seed)));
    world.say(used, &greeting(77, |_| {}));
    world.settle();
    world.say(used, &frame(Command::FAREWELL, 1, &[]));
    world.settle();
    assert!(
        world.wires[abandoned].is_closed(),
        "a greeting may be delayed on it"
    );
    assert!(!world.wires[foreign].is_closed());
}

//! An impostor knows the key, and claims another mount's rid. It gets nothing, and disturbs nobody.

extern crate std;

use std::vec::Vec;

use super::hostile::{assert_still_serving, frame, greeting, status, world};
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

/// Claims the rid of a mount at a server in every way, and tries to leave in its name.
fn assert_impersonation_fails(world: &mut World, server: usize, victim: usize) {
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
fn connected_client_cannot_be_impersonated() {
    let mut world = world();
    assert_impersonation_fails(&mut world, 0, 1);
    assert_still_serving(&mut world);
}

#[test]
fn disconnected_client_cannot_be_impersonated() {
    let mut world = world();
    world.hosts[1].frozen = true;
    world.cut(1);
    assert_impersonation_fails(&mut world, 0, 1);
    world.hosts[1].frozen = false;
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(1));
    assert!(!world.told(1, &Event::Evicted));
}

#[test]
fn local_client_of_leader_cannot_be_impersonated() {
    let mut world = world();
    assert_impersonation_fails(&mut world, 0, 0);
    assert_still_serving(&mut world);
}

#[test]
fn leader_cannot_be_impersonated_before_its_local_client_connects() {
    let mut world = World::new(1);
    let server = world.voter();
    world.serve(server, 1);
    world.nodes[server].client.force();
    world.settle();
    assert_eq!(record(&world, server), None);
    assert_impersonation_fails(&mut world, server, server);
}

#[test]
fn new_server_verifies_identities_from_client_table() {
    let mut world = World::with_voters(1, 2);
    let victim = world.plain();
    world.settle();
    // The old server's mount and the victim are alive, but have not found the new server yet.
    for &node in &[0, victim] {
        world.hosts[node].frozen = true;
    }
    world.kill_server(0);
    world.serve(1, 2);
    world.settle();
    for node in [0, victim] {
        assert_impersonation_fails(&mut world, 1, node);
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
fn only_evicted_voter_can_release_its_slot() {
    let mut world = World::with_voters(1, 2);
    world.hosts[1].frozen = true;
    world.cut(1);
    world.pass(EVICTED_BY);
    assert!(record(&world, 1).is_some_and(|record| record.evicted));
    assert_impersonation_fails(&mut world, 0, 1);
    world.hosts[1].frozen = false;
    world.pass(Duration::from_secs(2));
    assert_eq!(record(&world, 1), None, "its own farewell is heard");
}

#[test]
fn client_record_stores_fingerprint() {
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
fn leave_request_closes_only_connections_of_leaving_client() {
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

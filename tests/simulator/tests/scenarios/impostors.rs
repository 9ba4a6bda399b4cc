//! An impostor answers at the address of a host. It sends garbage, repeats old messages of servers,
//! sends nothing, or breaks off in the middle of a greeting. This may cost time, but nobody may
//! take the impostor for a server.

use ostrakon_core::{Event, Fault};
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::net::ImpostorKind;
use ostrakon_simulator::{World, voters};

/// Whether a node reports a server that has not proven that it knows the key.
fn reports_impostor(event: &Event) -> bool {
    matches!(event, Event::Fault(Fault::Unproven(_)))
}

fn fences(world: &World) -> u64 {
    world.check.counts.fences
}

/// A new client dials an impostor at the server's address. It must not be mounted before it reaches
/// the real server.
fn client_rejects_impostor(behavior: ImpostorKind) {
    voters(3).clients(2).seeds(6).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let ballot = world.serves(server);
        let client = 3;
        world.impersonate(server, behavior);
        world.crash(client);
        world.restart(client);
        world.run_for(20_000);
        assert!(!world.is_connected(client), "nobody has shown it the key");
        assert!(world.is_connected(4), "an established connection is unaffected");
        if behavior != ImpostorKind::Mute {
            assert!(
                world.count_events(client, reports_impostor) > 0,
                "and it says what is wrong"
            );
        }
        world.remove_impostor(server);
        world.expect_connected(client);
        assert_eq!(world.serves(server), ballot, "nobody took over because of that");
        assert_eq!(fences(world), 0);
    });
}

#[test]
fn client_ignores_impostor_sending_garbage() {
    client_rejects_impostor(ImpostorKind::Garbage);
}

#[test]
fn client_ignores_impostor_replaying_greeting() {
    client_rejects_impostor(ImpostorKind::Replay);
}

#[test]
fn client_ignores_silent_impostor() {
    client_rejects_impostor(ImpostorKind::Mute);
}

#[test]
fn client_ignores_impostor_closing_mid_handshake() {
    client_rejects_impostor(ImpostorKind::Disconnect);
}

/// The server dies, and an impostor takes its address. The voters that dial it must still elect
/// another server.
#[test]
fn impostor_at_address_of_dead_leader_does_not_block_election() {
    for behavior in ImpostorKind::ALL {
        voters(3).clients(1).seeds(3).run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.power_off(first);
            world.impersonate(first, behavior);
            world.expect_leader_other_than(first);
            world.expect_connected_all();
        });
    }
}

/// A voter with an old copy of the disk meets the same: the named leader is dead, and an unknown
/// server has its address.
#[test]
fn new_voter_does_not_lead_while_impostor_holds_leader_address() {
    voters(2).quorum(1).seeds(3).run(|world| {
        let first = world.expect_leader();
        world.expect_connected_all();
        let second = 1 - first;
        world.power_off(second);
        world.power_off(first);
        world.impersonate(first, ImpostorKind::Replay);
        world.restart(second);
        world.run_for(20_000);
        assert!(world.server().is_none() && world.count_events(second, reports_impostor) > 0);
        world.remove_impostor(first);
        world.expect_leader_other_than(first);
    });
}

/// The server lives, but everybody who loses the connection to it reaches an impostor. It then
/// counts as a server that nobody can reach.
#[test]
fn leader_hidden_by_impostor_is_replaced() {
    for behavior in ImpostorKind::ALL {
        voters(3).clients(1).seeds(3).run(|world| {
            let first = world.expect_leader();
            world.expect_connected_all();
            world.impersonate(first, behavior);
            world.reset_connections_of(first);
            world.expect_leader_other_than(first);
            world.expect_connected_all();
            world.remove_impostor(first);
            world.run_for(10_000);
            world.expect_connected_all();
        });
    }
}

/// Whoever can forge packets can make a healthy leader look dead to all others. That may depose it. Nobody
/// may be switched off because of it.
#[test]
fn forged_connection_refusals_cause_no_fence() {
    for (count, quorum) in [(2, 1), (3, 2), (5, 3)] {
        voters(count).quorum(quorum).clients(1).seeds(6).run(|world| {
            let server = world.expect_leader();
            world.expect_connected_all();
            // When idle, the leader polls the doorbell at its lowest rate.
            world.run_for(5_000);
            world.impersonate(server, ImpostorKind::Refuse);
            world.run_for(20_000);
            assert_eq!(fences(world), 0, "a healthy host was fenced");
            world.remove_impostor(server);
            world.expect_connected_all();
        });
    }
}

/// A peer with the key can greet as a voter. Without the device it cannot vote, and must not keep a
/// leader in office.
#[test]
fn fake_voters_cannot_keep_isolated_leader_elected() {
    voters(6).quorum(2).seeds(4).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        let others = world.other_voters(server);
        let (voters, pretenders) = others.split_at(2);
        for &pretender in pretenders {
            world.crash(pretender);
            world.set_fault(pretender, Some(HostFault::ReadOnly));
            world.restart(pretender);
        }
        world.expect_connected_all();
        for &voter in voters {
            world.cut_link(server, voter);
        }
        world.expect_leader_other_than(server);
    });
}

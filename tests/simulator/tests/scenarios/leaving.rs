//! Scenarios in which mounts leave: alone, together, by force, and without a quorum.

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{Event, Unmounted};
use ostrakon_simulator::disk::{Area, WriteFault};
use ostrakon_simulator::options::Options;
use ostrakon_simulator::{World, voters};

/// The leader and another voter lose their power, and then the third voter is told to leave.
/// Returns them in this order.
fn leaving_alone(world: &mut World) -> [usize; 3] {
    let server = world.expect_leader();
    world.expect_connected_all();
    let others = world.other_voters(server);
    let back = others[0];
    let leaving = others[1];
    world.power_off(server);
    world.power_off(back);
    world.unmount(leaving);
    [server, back, leaving]
}

#[test]
fn unmount_without_quorum_resumes_when_voter_returns() {
    voters(3).quorum(2).run(|world| {
        let [_, back, leaving] = leaving_alone(world);
        world.run_for(20_000);
        assert!(
            world.process_on(leaving).is_some(),
            "it waits: its leave request is unacknowledged"
        );
        let waits = |event: &Event| matches!(event, Event::WaitingForQuorum { needed: 2, .. });
        assert!(world.count_events(leaving, waits) > 0, "and says so");
        world.restart(back);
        world.expect_leader();
        world.expect_connected(back);
        // There is a leader again, but the voter that came back could not elect the next one alone.
        world.run_for(5_000);
        assert!(world.process_on(leaving).is_some(), "its farewell is held");
        world.unmount(back);
        let how = world.expect_left(leaving);
        assert!(matches!(how, Unmounted::Farewell | Unmounted::Barrier), "{how:?}");
    });
}

#[test]
fn timed_out_unmount_leaves_record_for_next_server() {
    let short_unmount_timeout =
        |options: &mut ostrakon_simulator::Options| options.unmount_time_max_ms = Some(5_000);
    voters(3)
        .quorum(2)
        .clients(1)
        .with(short_unmount_timeout)
        .run(|world| {
            let [server, back, leaving] = leaving_alone(world);
            world.run_for(4_900);
            assert!(world.process_on(leaving).is_some(), "it waits for so long");
            // Every `expect_left` checks how long the rest may take.
            let rid = world.procs[world.newest_process_of(leaving)].rid;
            assert_eq!(world.expect_left(leaving), Unmounted::LeftRecord);
            assert!(world.check.record(rid).is_some());
            world.restart(server);
            world.restart(back);
            world.expect_connected(3);
            world.expect("the end of a record", |world| world.check.record(rid).is_none());
        });
}

#[test]
fn wait_for_quorum_can_be_cancelled() {
    voters(3).quorum(2).no_autostart().run(|world| {
        world.restart(0);
        world.run_for(3_000);
        world.unmount(0);
        let how = world.expect_left(0);
        assert_eq!(how, Unmounted::NeverMounted);
    });
}

#[test]
fn forced_unmount_ends_immediately() {
    voters(3).quorum(2).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.force(server);
        world.expect_within(100, "the end of the mount", |world| {
            world.process_on(server).is_none()
        });
        world.expect_leader_other_than(server);
    });
}

#[test]
fn last_voters_unmount_together_via_barrier() {
    voters(3).quorum(2).clients(2).run(|world| {
        world.expect_connected_all();
        let barrier = world.check.barrier;
        world.unmount_all();
        assert_eq!(world.check.barrier, barrier + 1, "the barrier rose once");
        assert!(
            world
                .check
                .records
                .values()
                .all(|record| record.barrier <= barrier),
            "nobody is mounted"
        );
        let [first, second] = world.check.supers;
        assert_eq!(first, second, "copies {SUPER_COPIES:?} agree");
    });
}

#[test]
fn volume_can_be_mounted_again_after_everybody_left() {
    voters(3).quorum(2).clients(1).run(|world| {
        for _ in 0..3 {
            world.expect_leader();
            world.expect_connected_all();
            world.unmount_all();
            for host in 0..4 {
                world.restart(host);
            }
        }
        assert_eq!(world.check.counts.fences, 0, "clean stops need no fence");
    });
}

/// Two dead processes hold both slots of the table, so that the new leader's own node gets none. Then the
/// only node that has a slot leaves. The leader stays, and must admit others.
#[test]
fn leader_without_client_slot_serves_after_last_client_leaves() {
    let full = |options: &mut Options| options.clients_max = 2;
    voters(2).quorum(2).with(full).run(|world| {
        world.expect_leader();
        world.expect_connected_all();
        for host in [0, 1] {
            world.crash(host);
            world.restart(host);
        }
        let server = world.expect_leader();
        let other = 1 - server;
        world.expect_connected(other);
        world.unmount(other);
        if !world.is_connected(server) {
            world.expect_left(other);
        }
        world.restart(other);
        world.expect_connected_all();
    });
}

/// The other two voters leave after this voter has crashed or lost its power. Both must end within this time.
fn expect_two_leave_within(ms: u64, fault: impl Fn(&mut World, usize) -> bool) {
    let defaults = |options: &mut Options| {
        options.silence_max_ms = 3_000;
        options.recovery_ms = 10_000;
        options.write_time_max_ms = 4_000;
    };
    voters(3).with(defaults).run(|world| {
        let server = world.expect_leader();
        world.expect_connected_all();
        world.run_for(5_000);
        let dead = world.other_voters(server)[0];
        assert!(fault(world, dead));
        for host in (0..3).filter(|&host| host != dead) {
            world.unmount(host);
        }
        world.expect_within(ms, "the end of all mounts", |world| world.live_hosts().is_empty());
    });
}

#[test]
fn unmount_does_not_wait_for_dead_voter() {
    expect_two_leave_within(3_000, World::crash);
    // The connection timeout, 2 s to reconnect, and a timeout scan for each.
    expect_two_leave_within(6_500, World::power_off);
}

#[test]
fn leader_whose_clean_stop_stalls_between_superblock_copies_is_not_fenced() {
    voters(3).seeds(3).run(|world| {
        let leader = world.expect_leader();
        world.expect_connected_all();
        world.hosts[leader].write_fault = Some(WriteFault {
            kind: |area| area == Area::Super(1),
            lands_after: Some(900_000),
            rest_later: None,
            fails: false,
        });
        world.unmount(leader);
        world.expect_leader_other_than(leader);
        assert_eq!(world.check.counts.fences, 0);
    });
}

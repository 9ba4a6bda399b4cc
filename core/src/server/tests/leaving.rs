//! Clean disconnects (farewells), the unmount barrier, and lost responses to them.

use crate::platform::event::{Event, Unmounted};
use crate::platform::time::Duration;
use crate::testing::sessions::{ADD, World};
use crate::testing::{Loss, rid};

const FAREWELL: Option<Unmounted> = Some(Unmounted::Farewell);

#[test]
fn voter_unmounts_if_quorum_remains() {
    let mut world = World::with_voters(2, 3);
    world.unmount(2);
    world.settle();
    assert_eq!(world.ended(2), FAREWELL);
    assert_eq!(world.recorded(), [1, 2]);
    assert_eq!(world.disk.super_block().unmount_barrier, 0);
    assert_eq!(world.server(0).service().gone, [rid(2)]);
}

#[test]
fn voters_needed_for_quorum_stay_while_clients_are_mounted() {
    let mut world = World::with_voters(2, 2);
    let plain = world.plain();
    world.settle();
    world.unmount(0);
    world.unmount(1);
    world.pass(Duration::from_secs(60));
    assert_eq!((world.ended(0), world.ended(1)), (None, None));
    assert!(!world.server(0).is_drained() && !world.server(0).has_released_all());
    assert!(!world.server(0).is_too_small());
    world.unmount(plain);
    world.settle();
    assert_eq!(world.ended(plain), FAREWELL);
    assert_eq!((world.ended(0), world.ended(1)), (FAREWELL, FAREWELL));
    assert_eq!(world.disk.super_block().unmount_barrier, 1);
    assert!(world.recorded().is_empty());
    assert!(world.server(0).is_drained() && world.server(0).has_released_all());
    assert_eq!(world.server(0).mounted(), 0);
}

#[test]
fn disconnected_client_counts_as_mounted() {
    let mut world = World::with_voters(2, 2);
    let plain = world.plain();
    world.settle();
    world.kill(plain);
    world.unmount(0);
    world.unmount(1);
    world.pass(Duration::from_millis(1_900));
    assert_eq!(world.ended(1), None);
    world.pass(Duration::from_secs(1));
    assert!(
        world.told(0, &Event::ClientEvicted(rid(plain))),
        "but not for ever"
    );
    assert_eq!((world.ended(0), world.ended(1)), (FAREWELL, FAREWELL));
}

#[test]
fn disconnected_client_gets_full_timeout_while_others_remain() {
    let mut world = World::with_voters(2, 2);
    let dead = world.plain();
    let _stays = world.plain();
    world.settle();
    world.kill(dead);
    world.unmount(0);
    world.unmount(1);
    world.pass(Duration::from_secs(9));
    assert!(!world.told(0, &Event::ClientEvicted(rid(dead))));
    world.pass(Duration::from_secs(3));
    assert!(world.told(0, &Event::ClientEvicted(rid(dead))));
}

#[test]
fn crashed_voter_does_not_block_unmount() {
    let mut world = World::with_voters(2, 3);
    world.kill(2);
    world.unmount(0);
    world.unmount(1);
    world.pass(Duration::from_secs(12));
    assert!(world.told(0, &Event::ClientEvicted(rid(2))));
    assert_eq!((world.ended(0), world.ended(1)), (FAREWELL, FAREWELL));
    assert!(
        world.recorded().is_empty(),
        "the evicted voter's record is gone with the others"
    );
}

#[test]
fn join_request_racing_unmount_barrier_is_counted_or_rejected() {
    // A client that greets before the barrier is decided counts, and the others wait for it.
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.unmount(0);
    world.settle();
    world.disk.hung = false;
    world.settle();
    assert!(world.is_connected(plain));
    assert_eq!(world.ended(0), None);

    // A client that greets while the barrier is being written keeps looking for a server.
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    world.unmount(0);
    world.settle();
    let plain = world.informed();
    world.settle();
    world.disk.hung = false;
    world.settle();
    assert_eq!(world.ended(0), FAREWELL);
    assert_eq!(world.disk.super_block().unmount_barrier, 1);
    assert!(!world.is_connected(plain) && world.recorded().is_empty());
    assert_eq!(world.server(0).service().gone, [rid(0)]);
    world.unmount(plain);
    world.settle();
    assert_eq!(world.ended(plain), Some(Unmounted::NeverMounted));
}

#[test]
fn lost_leave_response_is_recovered_from_superblock() {
    let mut world = World::with_voters(2, 2);
    world.mute(1);
    world.unmount(0);
    world.unmount(1);
    world.settle();
    assert_eq!(world.disk.super_block().unmount_barrier, 1);
    assert_eq!(world.ended(1), None);
    assert!(
        !world.server(0).is_drained(),
        "it gets some time to fetch its answer"
    );
    world.kill_server(0);
    world.pass(Duration::from_secs(3));
    assert_eq!(world.ended(1), Some(Unmounted::Barrier));
}

#[test]
fn client_released_while_disconnected_unmounts_without_server() {
    let mut world = World::with_voters(2, 2);
    let plain = world.plain();
    world.settle();
    world.hosts[plain].frozen = true;
    world.pass(Duration::from_secs(17));
    assert!(world.told(0, &Event::ClientEvicted(rid(plain))));
    world.unmount(0);
    world.unmount(1);
    world.settle();
    assert_eq!(world.disk.super_block().unmount_barrier, 1);
    world.kill_server(0);
    world.hosts[plain].frozen = false;
    world.pass(Duration::from_secs(5));
    assert_eq!(world.ended(plain), None, "there is nobody to tell it");
    world.unmount(plain);
    world.settle();
    assert_eq!(world.ended(plain), Some(Unmounted::Barrier));
}

#[test]
fn interrupted_unmount_barrier_is_atomic() {
    for writes in 0..3 {
        let mut world = World::with_voters(2, 2);
        world.disk.writes_left = Some(writes);
        world.unmount(0);
        world.unmount(1);
        world.pass(Duration::from_millis(100));
        world.lose_power(Loss::All);
        world.kill_server(0);
        let released = world.disk.super_block().unmount_barrier == 1;
        assert_eq!(released, writes > 0);
        assert_eq!(world.recorded().is_empty(), released);
        world.serve(1, 2);
        world.pass(Duration::from_secs(3));
        assert!(world.ended(0).is_some(), "cut after {writes} writes");
        assert!(world.ended(1).is_some(), "cut after {writes} writes");
    }
}

#[test]
fn frozen_client_does_not_block_server_drain() {
    let mut world = World::with_voters(2, 2);
    world.mute(1);
    world.unmount(0);
    world.unmount(1);
    world.pass(Duration::from_millis(700));
    // Otherwise the client would soon read the superblock, and find that it was released.
    world.hosts[1].frozen = true;
    world.pass(Duration::from_millis(299));
    assert!(!world.server(0).is_drained());
    world.pass(Duration::from_millis(1));
    assert!(world.server(0).is_drained());
}

#[test]
fn lost_leave_response_is_resent_after_record_removal() {
    let mut world = World::with_voters(1, 2);
    let plain = world.plain();
    world.settle();
    world.mute(plain);
    world.unmount(plain);
    world.settle();
    assert_eq!(world.recorded(), [1, 2]);
    assert_eq!(world.ended(plain), None);
    world.cut(plain);
    world.settle();
    assert_eq!(world.ended(plain), FAREWELL);
    assert_eq!(world.recorded(), [1, 2]);
}

#[test]
fn leave_request_is_resent_to_next_server() {
    let mut world = World::with_voters(2, 3);
    world.kill(2);
    world.pass(Duration::from_secs(12));
    assert!(world.told(0, &Event::ClientEvicted(rid(2))));
    world.unmount(1);
    let plain = world.plain();
    world.pass(Duration::from_secs(1));
    assert_eq!(world.ended(1), None, "held: the two that are left are the quorum");
    world.kill_server(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(plain));
    assert_eq!(world.ended(1), None, "held again");
    world.unmount(plain);
    world.unmount(0);
    world.pass(Duration::from_secs(12));
    assert_eq!((world.ended(0), world.ended(1)), (FAREWELL, FAREWELL));
}

#[test]
fn pending_requests_execute_before_leave_request() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    for _ in 0..4 {
        world.submit(plain, ADD, &[1]);
    }
    world.unmount(plain);
    world.settle();
    assert_eq!(world.ended(plain), FAREWELL);
    assert_eq!(world.server(0).service().executed, 4);
}

#[test]
fn deferred_unmount_completes_when_another_voter_joins() {
    let mut world = World::with_voters(2, 2);
    world.unmount(1);
    world.settle();
    assert_eq!(world.ended(1), None);
    world.voter();
    world.settle();
    assert_eq!(world.ended(1), FAREWELL);
}

#[test]
fn leader_leaves_first_when_two_voters_unmount_together() {
    let mut world = World::with_voters(2, 3);
    world.unmount(1);
    world.unmount(0);
    world.settle();
    assert_eq!((world.ended(0), world.ended(1)), (FAREWELL, None));
}

#[test]
fn next_server_admits_clients_after_unmount_barrier() {
    let mut world = World::with_voters(1, 1);
    world.unmount(0);
    world.settle();
    let again = world.plain();
    world.settle();
    assert!(!world.is_connected(again), "it would be alone");
    world.kill_server(0);
    let voter = world.voter();
    world.serve(voter, 2);
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(again));
    assert!(world.recorded().contains(&rid(again).value()));
    assert!(!world.told(again, &Event::Evicted));
}

#[test]
fn just_crashed_voter_does_not_count_toward_remaining_quorum() {
    let mut world = World::with_voters(2, 3);
    world.pass(Duration::from_millis(500));
    world.hosts[2].frozen = true;
    world.unmount(1);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.ended(1), None, "its server would be alone");
    world.unmount(0);
    world.pass(Duration::from_secs(17));
    assert_eq!(world.ended(1), Some(Unmounted::Farewell));
    assert_eq!(world.ended(0), Some(Unmounted::Farewell));
}

#[test]
fn unadmitted_voter_does_not_count_toward_remaining_quorum() {
    let mut world = World::with_voters(2, 2);
    world.disk.hung = true;
    world.unmount(0);
    world.settle();
    let newcomer = world.voter();
    world.inform(newcomer);
    world.settle();
    assert_eq!(world.server(0).mounted(), 3, "nobody is released yet");
    world.kill(newcomer);
    world.settle();
    world.disk.hung = false;
    world.settle();
    assert_eq!(world.ended(0), None);
}

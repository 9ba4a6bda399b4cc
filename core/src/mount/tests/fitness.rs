//! Voters with a copied or a failing disk, without a link, or after a pause.

use super::world::{World, disconnected, elected};
use crate::platform::event::Fault;
use crate::testing::{Disk, FAILS, SECOND, Trouble, VOLUME};
use crate::{BlockNo, DiskError, DiskTrouble, Duration, Eagerness, Event, FenceOutcome};

fn is_not_shared(event: &Event) -> bool {
    matches!(event, Event::Fault(Fault::DiskNotShared { .. }))
}

/// A leader, and a voter whose disk was copied while that leader served.
fn with_clone() -> World {
    let mut world = World::with_voters(1, 1);
    world.fence = Some(FenceOutcome::Drained);
    world.voter(|_| {});
    world.hosts[1].own_disk = Some(world.disk.clone());
    world.pass(SECOND.times(12));
    world
}

#[test]
fn voter_on_cloned_disk_reports_it_and_never_leads() {
    let mut world = with_clone();
    assert!(world.nodes[1].connected_to().is_some());
    assert_eq!(
        (world.count(1, is_not_shared), world.nodes[1].shares_disk()),
        (1, Some(false))
    );
    assert!(world.nodes[0].spares().is_some_and(|spares| !spares.suffice()));
    world.kill(0);
    world.pass(SECOND.times(30));
    assert!(!world.saw(1, elected) && !world.hosts[1].asked_to_fence());
}

#[test]
fn voter_can_lead_after_switching_to_shared_disk() {
    let mut world = with_clone();
    world.hosts[1].own_disk = None;
    world.until(1, SECOND.times(11), |event| *event == Event::DiskShared);
    world.kill(0);
    world.until(1, SECOND.times(3), elected);
}

#[test]
fn suspected_disk_clone_is_confirmed_shared_by_write_from_remote_leader() {
    let mut world = World::with_voters(1, 1);
    let second = world.voter(|_| {});
    world.nodes[second].distrust_disk();
    world.until(second, SECOND, |event| *event == Event::DiskShared);
    let mut world = World::alone(1, |_| {});
    world.nodes[0].distrust_disk();
    world.pass(SECOND.times(10));
    assert!(!world.saw(0, elected));
}

#[test]
fn unreadable_client_table_is_not_mistaken_for_cloned_disk() {
    for error in [DiskError::Medium, DiskError::Failed] {
        let mut world = World::with_voters(1, 1);
        let second = world.voter(|_| {});
        let table = world.disk.super_block().geometry.clients;
        let hits = move |io: &crate::testing::Io| io.reads(table) || io.reads(BlockNo(table.0 + 1));
        world.hosts[second].fault = Trouble::Fails(error).on(hits);
        world.pass(SECOND.times(25));
        assert_eq!(world.nodes[second].shares_disk(), None);
        assert!(!world.nodes[second].could_lead(world.now));
        world.hosts[second].fault = None;
        world.pass(SECOND.times(22));
        assert!(world.nodes[second].could_lead(world.now) && !world.saw(second, is_not_shared));
    }
}

#[test]
fn readiness_ends_before_the_standby_has_left() {
    let mut world = World::with_voters(1, 2);
    world.pass(SECOND.times(10));
    assert_eq!(world.nodes[0].spares().map(|spares| spares.ready), Some(1));

    world.nodes[1].unmount(world.now);
    assert!(!world.nodes[1].could_lead(world.now));
    assert!(world.run_until(SECOND, |world| world.nodes[1].has_ended()));
    assert_eq!(world.nodes[0].spares().map(|spares| spares.ready), Some(0));
}

#[test]
fn standby_reports_disk_failure_and_recovery_once() {
    for (trouble, told) in [(FAILS, DiskTrouble::Fails), (Trouble::Hangs, DiskTrouble::Hangs)] {
        let mut world = World::with_voters(1, 2);
        world.pass(SECOND.times(10));
        assert!(world.nodes[0].spares().is_some_and(|spares| spares.suffice()));
        world.hosts[1].fault = trouble.always();
        let fault = Event::Fault(Fault::DiskTrouble(told));
        world.until(1, SECOND.times(16), |event| *event == fault);
        world.pass(SECOND.times(60));
        assert!(world.nodes[0].spares().is_some_and(|spares| !spares.suffice()));
        world.hosts[1].fault = None;
        world.until(1, SECOND.times(12), |event| *event == Event::DiskReturned);
        world.pass(SECOND.times(3));
        assert!(world.nodes[0].spares().is_some_and(|spares| spares.suffice()));
        assert_eq!(world.count(1, |event| matches!(event, Event::Fault(_))), 1);
    }
}

#[test]
fn unreachable_leader_hands_over_only_to_eligible_voter() {
    let hands_over = |event: &Event| *event == Event::HandingOver;
    let mut world = World::with_voters(1, 2);
    world.nodes[1].set_reachable(world.now, false);
    world.nodes[0].set_reachable(world.now, false);
    world.pass(SECOND.times(5));
    world.nodes[1].set_eagerness(Eagerness::Unwilling);
    world.nodes[1].set_reachable(world.now, true);
    world.pass(SECOND.times(5));
    assert!(world.leader() == 0 && !world.saw(0, hands_over));
    world.nodes[1].set_eagerness(Eagerness::Usual);
    assert!(world.run_until(SECOND, |world| world.leads(1).is_some()));
    assert!(world.saw(0, hands_over) && !world.hosts[1].asked_to_fence());
}

#[test]
fn paused_node_keeps_its_connection() {
    for ms in [800, 2_700, 2_950, 3_500, 20_000] {
        let mut world = World::with_voters(1, 2);
        world.pass(Duration::from_millis(ms % 700));
        // Both hosts pause together, as when their hypervisor does.
        world.now += Duration::from_millis(ms);
        let woke = world.now;
        world.pass(SECOND.times(5));
        assert!(
            !world.saw(0, disconnected) && !world.saw(1, disconnected),
            "{ms} ms"
        );
        assert_eq!(world.voted_after(1, woke), None, "{ms} ms");
        assert!(!(0..2).any(|host| world.saw(host, |event| matches!(event, Event::Fault(_)))));
    }
}

#[test]
fn voter_counts_as_standby_while_stale_records_fill_voter_slots() {
    let mut world = World::with_voters(1, 1);
    for _ in 1..crate::bounds::VOTERS_MAX {
        let host = world.voter(|_| {});
        world.pass(SECOND);
        world.kill(host);
    }
    let last = world.voter(|_| {});
    world.pass(SECOND.times(4));
    assert!(world.told(last, &Event::PlainClient));
    assert_eq!(world.nodes[0].spares().map(|spares| spares.ready), Some(1));
    world.kill(0);
    world.until(last, SECOND.times(5), elected);
}

#[test]
fn restarting_voter_reclaims_its_record_in_full_table() {
    let mut world = World::new(1);
    world.disk = Disk::format(VOLUME, 1, 3);
    world.voter(|_| {});
    world.pass(SECOND);
    let start = |world: &mut World| {
        let host = world.add(|config| config.voter = Some(crate::testing::fencing(1)));
        world.pass(SECOND);
        host
    };
    for _ in 0..2 {
        let host = start(&mut world);
        world.kill(host);
    }
    let last = start(&mut world);
    assert!(world.nodes[last].connected_to().is_none(), "the table is full");
    assert!(world.run_until(SECOND.times(12), |world| {
        world.nodes[last].connected_to().is_some()
    }));
}

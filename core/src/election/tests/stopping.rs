//! How a leader or a candidate stops.

use super::*;
use crate::election::cycle::CycleStep;
use crate::election::stages::VoterStage;

fn fenced(world: &World) -> Mark {
    world.disk.supers()[0].unwrap().silent_up_to
}

/// Two hosts that cannot fence, quorum 1.
fn leased() -> World {
    let mut world = World::voters(1, 0);
    for _ in 0..2 {
        world.add(|voter| {
            voter.can_fence = false;
            voter.lease = Some(SECOND.times(2));
        });
    }
    world
}

/// Covers safety rule R9.
#[test]
fn clean_stop_waits_for_server_shutdown() {
    for step in [
        CycleStep::Collect,
        CycleStep::Super { after: false },
        CycleStep::Super { after: true },
    ] {
        let mut world = World::voters(1, 0);
        world.add(|voter| voter.lease = Some(SECOND.times(3)));
        let leader = world.expect_leader(SECOND.times(3));
        world.pass(SECOND.times(2));
        assert!(
            world.run_until(SECOND.times(5), |world| world.nodes[leader].election.step == step),
            "{step:?}"
        );
        let ballot = world.nodes[leader].served.unwrap();
        world.nodes[leader].hold_server = true;
        let now = world.now;
        world.nodes[leader].election.resign(now);
        world.pass(SECOND);
        assert!(
            !fenced(&world).covers(ballot),
            "{step:?}: a write of the server may still be on its way"
        );
        world.nodes[leader].hold_server = false;
        world.pass(SECOND);
        assert!(fenced(&world).covers(ballot), "{step:?}");
    }
}

/// Covers safety rule R9.
#[test]
fn clean_stop_waits_for_late_writes_of_previous_leader() {
    for (fence, waits) in [(FenceOutcome::Done, true), (FenceOutcome::Drained, false)] {
        let mut world = World::voters(1, 2);
        world.fence = Some(fence);
        let first = world.establish_leader();
        world.lose(first, true);
        world.hosts[first].alive = false;
        let next = world.expect_leader(SECOND.times(5));
        let now = world.now;
        let ballot = world.nodes[next].served.expect("it serves");
        let quiet = world.nodes[next].election.voter.config.write_time_max;
        world.nodes[next].election.resign(now);
        world.pass(quiet - SECOND.divided(2));
        assert_eq!(fenced(&world).covers(ballot), !waits, "{fence:?}");
        world.pass(SECOND);
        assert!(fenced(&world).covers(ballot), "{fence:?}");
    }
}

/// Covers safety rule R9.
#[test]
fn failed_clean_stop_is_not_retried_within_write_timeout() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND.times(3));
    world.pass(SECOND.times(2));
    let quiet = world.nodes[leader].election.voter.config.write_time_max;
    world.hosts[leader].fault = FAILS.on(|io| io.writes(SUPER_COPIES[1]));
    let now = world.now;
    world.nodes[leader].election.resign(now);
    let alone = |world: &World| world.disk.supers()[0].unwrap().alone;
    world.pass(quiet - SECOND.divided(2));
    assert!(!alone(&world), "the stop may be complete by now, and believed");
    world.pass(SECOND);
    assert!(alone(&world));
}

/// A leader that stops may have to wait for W: after a fence, or after a write that failed.
#[test]
fn stopping_leader_is_not_fenced() {
    let leases = [None, Some(Duration::from_millis(2_500))];
    for (lease, io) in leases.into_iter().flat_map(|lease| [(lease, 100), (lease, 300)]) {
        for (fails, served) in [
            (None, 1),
            (Some(0), 8),
            (Some(1), 8),
            (Some(0), 100),
            (Some(1), 100),
        ] {
            let mut world = World::voters(1, 0);
            world.latency = Duration(io);
            for _ in 0..3 {
                world.add(|voter| voter.lease = lease);
            }
            let first = world.expect_leader(SECOND.times(60));
            world.connect_all(first);
            world.pass(SECOND);
            world.lose(first, true);
            world.hosts[first].alive = false;
            let next = world.expect_leader(SECOND.times(60));
            let ballot = world.nodes[next].served.expect("it serves");
            world.connect_all(next);
            world.pass(SECOND.times(served));
            let left = core::cell::Cell::new(true);
            world.hosts[next].fault = FAILS.on(move |io| {
                fails.is_some_and(|copy: usize| io.writes(SUPER_COPIES[copy])) && left.replace(false)
            });
            let now = world.now;
            world.nodes[next].election.resign(now);
            world.nodes[next].election.leave_to_others(now);
            world.nodes[next].election.set_wanted(now, false, None);
            world.lose(next, false);
            let last = 3 - first - next;
            let served_again = world.run_until(SECOND.times(60), |world| world.leaders() == [last]);
            let fenced = |event: &Event| matches!(event, Event::Fencing { victim, .. } if *victim == ballot);
            assert!(
                served_again && !world.saw(last, fenced),
                "{lease:?}, {fails:?}, {served} s"
            );
        }
    }
}

#[test]
fn stopping_leader_keeps_writing_heartbeats() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND.times(3));
    world.pass(SECOND.times(2));
    world.nodes[leader].hold_server = true;
    let now = world.now;
    world.nodes[leader].election.resign(now);
    for _ in 0..5 {
        let written = world.nodes[leader].election.voter.published.write_nr;
        world.pass(SECOND);
        assert!(world.nodes[leader].election.voter.published.write_nr > written);
    }
    let ballot = world.nodes[leader].served.unwrap();
    assert!(!fenced(&world).covers(ballot));
    world.nodes[leader].hold_server = false;
    world.pass(SECOND);
    assert!(fenced(&world).covers(ballot));
}

#[test]
fn higher_ballot_prevents_leadership_claim() {
    let mut world = leased();
    world.nodes[1].election.set_wanted(world.now, false, None);
    world.expect(SECOND.times(5), |world| {
        world.nodes[0].election.stage.is_claimed()
    });
    world.hosts[0].fault = FAILS.on(Io::is_write);
    let now = world.now;
    world.nodes[1].election.set_wanted(now, true, None);
    let sealed = |world: &World| matches!(world.nodes[1].election.stage, VoterStage::Silence(_));
    world.expect(SECOND.times(3), sealed);
    world.hosts[1].fault = FAILS.on(Io::is_write);
    world.pass(Duration::from_millis(6_500));
    world.hosts[0].fault = None;
    world.hosts[1].fault = None;
    // The world asserts after every step that there is one leader at most.
    world.expect(SECOND.times(30), |world| !world.leaders().is_empty());
}

#[test]
fn failed_leadership_check_prevents_claim() {
    for tenths in 0..15 {
        claim_after_failed_checks(Duration::from_millis(100 * tenths));
    }
}

/// A fence is confirmed `before` the end of the leases that a successor waits for.
fn claim_after_failed_checks(before: Duration) {
    let mut world = leased();
    world.add(|voter| voter.lease = Some(SECOND.times(2)));
    let dead = 0;
    let successor = 1;
    let fences = 2;
    for node in &mut world.nodes[successor..=fences] {
        node.election.set_wanted(Instant(0), false, None);
    }
    assert_eq!(world.expect_leader(SECOND.times(5)), dead);
    world.pass(SECOND);
    let lost = Lost {
        server: world.nodes[dead].served.expect("it serves"),
        heard: world.now,
        died: true,
    };
    world.hosts[dead].alive = false;

    // The first candidate seals its ballot. Its fence is refused, and then its region reads fail.
    world.fence = Some(FenceOutcome::Failed);
    let now = world.now;
    world.nodes[fences].election.set_wanted(now, true, Some(lost));
    let refused = |world: &World| world.saw(fences, |event| matches!(event, Event::FenceFailed { .. }));
    world.expect(SECOND.times(3), refused);
    world.hosts[fences].fault = FAILS.on(|io| (0..64).any(|index| io.reads(in_region(index))));

    // The second candidate seals its ballot, and waits for the leases of both predecessors.
    let now = world.now;
    world.nodes[successor].election.set_wanted(now, true, Some(lost));
    let sealed = |world: &World| world.saw(successor, |event| matches!(event, Event::Sealed(_)));
    world.expect(SECOND.times(3), sealed);
    let quiet = SECOND.times(2) + world.nodes[successor].election.voter.config.write_time_max;
    world.pass(quiet - before);

    // Now the first candidate's fence is confirmed. The world asserts that at most one voter leads.
    world.fence = Some(FenceOutcome::Done);
    world.pass(SECOND.times(5));
    assert_eq!(world.leaders(), [successor], "{:#?}", world.stages());
}

#[test]
fn slowly_resigning_leader_is_not_fenced() {
    for held_ms in [0, 100, 250, 400, 1000, 4000] {
        let mut world = World::voters(1, 2);
        let first = world.establish_leader();
        world.nodes[first].hold_server = true;
        let now = world.now;
        world.nodes[first].election.resign(now);
        world.nodes[first].election.set_wanted(now, false, None);
        world.lose(first, false);
        world.pass(Duration::from_millis(held_ms));
        world.nodes[first].hold_server = false;
        world.expect(SECOND.times(3), |world| world.leaders() == [1 - first]);
        assert!(world.hosts[first].alive, "held for {held_ms} ms");
    }
}

#[test]
fn leased_leader_exits_for_remount_when_successor_dies() {
    let mut world = leased();
    let first = world.expect_leader(SECOND.times(3));
    let other = 1 - first;
    world.connect_all(first);
    world.pass(SECOND.times(5));
    world.hosts[first].frozen = true;
    world.lose(first, false);
    let sealed = |world: &World| matches!(world.nodes[other].election.stage, VoterStage::Silence(_));
    world.expect(SECOND.times(20), sealed);
    world.pass(SECOND.times(3));
    world.hosts[other].alive = false;
    world.hosts[first].frozen = false;
    let abandoned = |world: &World| world.nodes[first].election.is_abandoned();
    world.expect(SECOND.times(60), abandoned);
    assert!(world.nodes[first].election.is_off());
    let fresh = world.add(|voter| {
        voter.can_fence = false;
        voter.lease = Some(SECOND.times(2));
    });
    world.expect(SECOND.times(30), |world| world.leaders() == [fresh]);
}

/// A leader, and a candidate whose ballot is already in many blocks.
fn half_sealed() -> (World, usize) {
    let mut world = World::voters(1, 2);
    let first = world.establish_leader();
    let other = 1 - first;
    world.hosts[first].frozen = true;
    world.lose(first, false);
    let spreads = |world: &World| {
        let election = &world.nodes[other].election;
        let seals = matches!(election.stage, VoterStage::Seal(_));
        seals
            && election.voter.seen.seal.target() == election.own()
            && election.voter.seen.seal.carriers().count() > 20
    };
    world.expect(SECOND.times(9), spreads);
    world.hosts[first].frozen = false;
    (world, other)
}

#[test]
fn void_ballot_propagates_quickly_after_write_outage() {
    let (mut world, other) = half_sealed();
    world.hosts[other].fault = FAILS.on(Io::is_write);
    world.nodes[other].election.set_wanted(world.now, false, None);
    world.pass(SECOND.times(60));
    world.hosts[other].fault = None;
    let writes = world.hosts[other].writes;
    world.expect(SECOND.times(60), |world| world.hosts[other].writes > writes);
    let off = |world: &World| world.nodes[other].election.is_off();
    world.expect(SECOND.times(2), off);
}

#[test]
fn void_ballot_is_removed_from_all_blocks() {
    let (mut world, other) = half_sealed();
    let now = world.now;
    world.nodes[other].election.set_wanted(now, false, None);
    let off = |world: &World| world.nodes[other].election.is_off();
    world.expect(SECOND.times(2), off);
    for index in 0..64 {
        let at = in_region(index);
        let bytes = world.disk.view(at);
        if let Ok(RegionBlock::Written(_, mut entries)) = RegionBlock::decode(bytes, at, VOLUME, portable) {
            assert!(
                entries.all(|entry| entry.ballot.rid != rid(other)),
                "block {at} carries what is void"
            );
        }
    }
}

#[test]
fn voter_can_leave_with_unreadable_device() {
    let mut world = World::voters(2, 1);
    world.pass(SECOND);
    world.hosts[0].fault = FAILS.always();
    world.pass(SECOND.times(10));
    let now = world.now;
    world.nodes[0].election.set_wanted(now, false, None);
    world.expect(SECOND, |world| world.nodes[0].election.is_off());
}

#[test]
fn candidate_abandons_candidacy_on_unmount() {
    let mut world = World::voters(2, 2);
    let standing = |world: &World| (0..2).find(|&n| world.nodes[n].election.own().is_some());
    world.expect(SECOND.times(5), |world| standing(world).is_some());
    let candidate = standing(&world).unwrap();
    let now = world.now;
    world.nodes[candidate].election.leave(now);
    world.pass(SECOND);
    let leaving = |event: &Event| {
        matches!(
            event,
            Event::GaveUp {
                why: GaveUp::Unmounting,
                ..
            }
        )
    };
    assert!(world.saw(candidate, leaving));
    assert!(world.nodes[candidate].election.is_off());
}

#[test]
fn candidate_leaves_only_after_voiding_its_ballot() {
    let mut world = World::voters(2, 2);
    let standing = |world: &World| (0..2).find(|&n| world.nodes[n].election.own().is_some());
    world.expect(SECOND.times(5), |world| standing(world).is_some());
    let candidate = standing(&world).unwrap();
    let now = world.now;
    world.hosts[candidate].fault = FAILS.on(Io::is_write);
    world.nodes[candidate].election.set_wanted(now, false, None);
    world.pass(SECOND.times(20));
    assert!(world.saw(candidate, |event| matches!(event, Event::GaveUp { .. })));
    assert!(
        !world.nodes[candidate].election.is_off(),
        "somebody may still count on its ballot, and fence it for that"
    );
    world.hosts[candidate].fault = None;
    world.expect(SECOND.times(10), |world| world.nodes[candidate].election.is_off());
}

#[test]
fn leadership_claim_persisted_despite_write_error_is_completed() {
    for copy in SUPER_COPIES {
        let mut world = World::voters(1, 1);
        world.hosts[0].fault = Trouble::LandsUnheard.on(move |io| io.writes(copy));
        let leader = world.expect_leader(SECOND.times(30));
        let ballot = world.nodes[leader].election.own().expect("it leads");
        for state in world.disk.supers().map(Option::unwrap) {
            assert_eq!(state.server, Some(ballot), "before it serves both copies name it");
        }
    }
}

#[test]
fn slow_starting_leader_is_not_replaced() {
    let mut world = World::voters(2, 3);
    for voter in &mut world.nodes {
        voter.starts_slowly = true;
    }
    let first = world.expect_leader(SECOND.times(3));
    let fence_time = world.nodes[first].election.voter.settings.fence_time_max;
    let serves = |world: &World| {
        let rests = |voter: &Voter| matches!(voter.election.stage, VoterStage::BackOff(_));
        world.leaders() != [first] || world.nodes.iter().any(rests)
    };
    // The server makes several requests in a row, and each one may take W.
    assert!(
        !world.run_until(fence_time.times(4), serves),
        "{:#?}",
        world.stages()
    );
    assert!(world.hosts.iter().all(|host| host.alive));
    world.nodes[first].facts.serving = true;
    world.connect_all(first);
    world.pass(SECOND.times(3));
    assert_eq!(world.leaders(), [first]);
}

#[test]
fn thawed_candidate_votes_again_after_missed_term() {
    let mut world = World::voters(8, 0);
    world.latency = Duration::from_millis(40);
    for _ in 0..15 {
        world.add(|voter| {
            voter.can_fence = false;
            voter.lease = Some(SECOND.times(2));
        });
    }
    let seals = |voter: &Voter| matches!(voter.election.stage, VoterStage::Seal(_));
    world.expect(SECOND.times(30), |world| world.nodes.iter().any(seals));
    let frozen = world.nodes.iter().position(seals).unwrap();
    world.hosts[frozen].frozen = true;
    let first = world.expect_leader(SECOND.times(60));
    world.connect_all(first);
    let now = world.now;
    world.nodes[first].election.resign(now);
    world.nodes[first].election.set_wanted(now, false, None);

    // Seven others are left, and overwrite the region's contents. They need one more vote.
    let others = (0..15).filter(|&n| n != first && n != frozen);
    for n in others.take(7) {
        world.nodes[n].election.set_wanted(now, true, None);
    }
    world.pass(SECOND.times(20));
    assert!(world.leaders().is_empty());
    world.nodes[frozen].election.set_wanted(world.now, true, None);
    world.hosts[frozen].frozen = false;
    world.expect_leader(SECOND.times(15));
}

/// W is longer than the lease. The failed claim may land until W has passed.
#[test]
fn failed_leadership_claim_is_voided_only_after_write_timeout() {
    let mut world = World::voters(1, 0);
    let leased = |voter: &mut VoterConfig| voter.lease = Some(SECOND.times(2));
    let leader = world.add(leased);
    let other = world.add(leased);
    world.nodes[other].election.set_wanted(world.now, false, None);
    let claims = |io: &Io| SUPER_COPIES.iter().any(|&at| io.writes(at));
    let claim = world.intercept(leader, SECOND.times(5), claims);
    world.pass(Duration::from_millis(1_990));
    world.latency = Duration::from_millis(10);
    world.nodes[other].election.set_wanted(world.now, true, None);
    let seals = |world: &World| matches!(world.nodes[other].election.stage, VoterStage::Seal(_));
    world.expect(SECOND.times(5), seals);
    world.pass(Duration::from_millis(50));
    let failed = DiskOutcome::Failed(DiskError::Failed);
    world.nodes[leader].io_ended(world.now, claim.request.id(), failed);
    world.pass(Duration::from_millis(250));
    assert!(!world.saw(leader, |event| matches!(event, Event::GaveUp { .. })));
    world.disk.carry_out(&claim);
    world.pass(SECOND.times(60));
    assert!(!world.leaders().is_empty(), "nobody serves");
}

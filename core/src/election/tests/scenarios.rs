//! Elections and failovers from beginning to end.

use super::*;
use crate::bounds::{DEAD_AFTER_MIN, YIELD_MEMORY_TIME};
use crate::election::stages::VoterStage;

#[test]
fn single_voter_elects_itself_then_stops_writing() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND);
    world.pass(SECOND);
    let writes = world.hosts[leader].writes;
    assert!(writes > SEAL_BLOCKS as u64);
    world.pass(SECOND.times(20));
    assert_eq!(
        world.hosts[leader].writes, writes,
        "a quiet leader writes nothing"
    );
}

#[test]
fn three_voters_elect_leader_and_followers_go_idle() {
    let mut world = World::voters(2, 3);
    let leader = world.establish_leader();
    for n in (0..3).filter(|&n| n != leader) {
        assert!(world.nodes[n].election.is_off(), "{:#?}", world.stages());
        assert_eq!(world.nodes[n].election.next_deadline(), None, "nothing is due");
    }
    assert!(world.nodes[leader].election.next_deadline().is_some());
}

#[test]
fn no_leader_is_elected_without_quorum() {
    let mut world = World::voters(2, 1);
    assert_eq!(world.nodes[0].election.votes_while_asking(), None);
    world.pass(SECOND.times(5));
    assert!(world.leaders().is_empty());
    assert_eq!(world.nodes[0].election.votes_while_asking(), Some((1, 2)));
}

#[test]
fn killed_leader_is_fenced_and_replaced_promptly() {
    let mut world = World::voters(2, 3);
    let first = world.establish_leader();
    world.hosts[first].alive = false;
    world.lose(first, true);
    let began = world.now;
    let second = world.expect_leader(SECOND);
    std::println!("fail-over after {} ms", world.now.since(began).0 / 1000);
    assert!(world.saw(second, |event| matches!(
        event,
        Event::Silenced {
            how: Silenced::Fenced,
            ..
        }
    )));
}

#[test]
fn simultaneous_leader_loss_causes_no_split_vote() {
    for io_us in [50, 100, 300, 700, 1_000, 2_000, 3_000, 7_000, 20_000, 40_000] {
        let mut world = World::voters(2, 3);
        world.latency = Duration(io_us);
        let first = world.expect_leader(SECOND.times(60));
        world.connect_all(first);
        world.pass(SECOND.times(10));
        world.hosts[first].alive = false;
        world.lose(first, true);
        let before: Vec<usize> = world.hosts.iter().map(|host| host.events.len()).collect();
        let began = world.now;
        world.expect(SECOND.times(60), |world| {
            world.leaders().iter().any(|&n| n != first)
        });
        std::println!("{io_us} us an I/O: {} us", world.now.since(began).0);
        for (host, before) in world.hosts.iter().zip(before) {
            let in_vain = |event: &&Event| matches!(event, Event::GaveUp { .. });
            let given_up: Vec<_> = host.events[before..].iter().filter(in_vain).collect();
            assert!(given_up.is_empty(), "{io_us} us an I/O: {given_up:?}");
        }
    }
}

#[test]
fn frozen_leader_is_fenced_before_the_next_one_serves() {
    let mut world = World::voters(2, 3);
    let first = world.establish_leader();
    world.hosts[first].frozen = true;
    world.lose(first, false);
    assert!(!world.run_until(
        DEAD_AFTER_MIN - Duration::from_millis(200),
        |world| world.leaders().len() != 1
    ));
    world.expect(SECOND.times(4), |world| {
        world.leaders().iter().any(|&n| n != first)
    });
    assert!(!world.hosts[first].alive, "it was fenced");
}

#[test]
fn responsive_leader_gets_grace_period_on_network_loss() {
    let mut world = World::voters(2, 3);
    let leader = world.establish_leader();
    // The leader hears no voter, but no connection has timed out yet.
    world.nodes[leader].facts = LeaderFacts {
        voters: 1,
        in_reach: 3,
        serving: true,
        remote_seen: true,
    };
    world.lose(leader, false);
    let silence = SECOND.times(3);
    assert!(!world.run_until(silence, |world| world.leaders() != [leader]));
    let another = |world: &World| world.leaders().iter().any(|&n| n != leader);
    world.expect(SECOND.times(3), another);
    assert!(world.hosts[leader].alive, "it was not fenced");
}

#[test]
fn voter_without_quorum_backs_off() {
    for died in [true, false] {
        lack_a_quorum(died);
    }
}

/// The only other voter is gone. `died` says whether its death is proven.
fn lack_a_quorum(died: bool) {
    let mut world = World::voters(2, 2);
    let first = world.establish_leader();
    world.hosts[first].alive = false;
    world.lose(first, died);
    world.pass(SECOND.times(60));
    let before = world.hosts[1 - first].writes;
    world.pass(SECOND.times(10));
    let writes = world.hosts[1 - first].writes - before;
    // The voter writes to the region every 200 ms, and to the doorbell every 500 ms.
    assert!(writes <= 80, "{writes} in ten seconds");
}

#[test]
fn two_controllers_with_a_severed_link_keep_their_leader() {
    let mut world = World::voters(1, 2);
    let leader = world.establish_leader();
    world.lose(leader, false);
    world.nodes[leader].facts = LeaderFacts {
        voters: 1,
        in_reach: 1,
        serving: true,
        remote_seen: true,
    };
    let stays = !world.run_until(SECOND.times(60), |world| world.leaders() != [leader]);
    assert!(
        stays,
        "at {:?}: {:#?} {:#?}",
        world.now,
        world.stages(),
        [&world.hosts[0].events, &world.hosts[1].events]
    );
    assert!(world.hosts.iter().all(|host| host.alive));
}

#[test]
fn leader_with_slow_disk_is_not_fenced() {
    for (always, for_a_while) in [(10, 0), (200, 0), (300, 0), (0, 1_500)] {
        let mut world = World::voters(1, 1);
        let takes = |world: &mut World, ms| world.hosts[0].slower = Duration::from_millis(ms);
        takes(&mut world, always);
        world.expect_leader(SECOND.times(60));
        takes(&mut world, always + for_a_while);
        world.pass(SECOND.times(8));
        takes(&mut world, always);
        world.add(|_| {});
        world.add(|_| {});
        world.connect_all(0);
        world.pass(SECOND);
        world.lose(0, false);
        world.pass(SECOND.times(20));
        assert!(
            world.hosts[0].alive,
            "an I/O takes {always} ms, {for_a_while} ms more for a while: {:#?}",
            world.stages()
        );
    }
}

#[test]
fn earlier_voter_loss_does_not_slow_doorbell_response() {
    for sooner in [0, 2, 5, 10, 20, 40, 120, 160, 300, 1_000] {
        lose_leader_staggered(Duration::from_millis(sooner));
    }
}

/// Two voters lose a living leader, four seconds apart. The leader notices each loss `sooner`.
fn lose_leader_staggered(sooner: Duration) {
    let mut world = World::voters(1, 3);
    let leader = world.establish_leader();
    let server = world.nodes[leader].served.expect("it serves");
    let lost = Lost {
        server,
        heard: world.now,
        died: false,
    };
    for (away, other) in (1..).zip((0..3).filter(|&n| n != leader)) {
        world.nodes[leader].facts = LeaderFacts {
            voters: 3 - away,
            in_reach: 3 - away,
            serving: true,
            remote_seen: true,
        };
        world.pass(sooner);
        let election = &mut world.nodes[other].election;
        election.set_wanted(world.now, true, Some(lost));
        world.pass(SECOND.times(4));
    }
    assert!(
        world.hosts[leader].alive,
        "it was shot though it answers, {sooner:?}: {:#?}",
        world.stages()
    );
}

#[test]
fn leader_cut_off_from_the_majority_yields_without_a_fence() {
    let mut world = World::voters(2, 3);
    let first = world.establish_leader();
    world.lose(first, false);
    world.nodes[first].facts = LeaderFacts {
        voters: 1,
        in_reach: 1,
        serving: true,
        remote_seen: true,
    };
    world.expect(SECOND.times(10), |world| {
        world.leaders().iter().any(|&n| n != first)
    });
    assert!(world.hosts[first].alive, "it was asked, not shot");
    assert!(world.saw(first, |event| matches!(
        event,
        Event::StoppedServing { clean: true, .. }
    )));
}

#[test]
fn leader_with_bad_address_yields_only_once() {
    let mut world = World::voters(1, 2);
    let first = world.expect_leader(SECOND.times(3));
    world.nodes[first].facts.remote_seen = false;
    let other = 1 - first;
    world.expect(SECOND.times(10), |world| world.leaders() == [other]);
    assert!(world.hosts[first].alive);
    world.nodes[other].facts.remote_seen = false;
    world.pass(YIELD_MEMORY_TIME - SECOND.times(5));
    assert_eq!(
        world.leaders(),
        [other],
        "the unreachable one does not get it back: no fence loop"
    );
    assert!(world.hosts[first].alive && world.hosts[other].alive);
}

#[test]
fn waiting_voter_takes_over_when_leader_resigns() {
    let mut world = World::voters(2, 2);
    let leader = world.establish_leader();
    world.lose(leader, false);
    let other = 1 - leader;
    let rests = |world: &World| matches!(world.nodes[other].election.stage, VoterStage::BackOff(_));
    // Wait until the voter's pauses are long.
    world.pass(SECOND.times(40));
    world.expect(SECOND.times(20), rests);
    let now = world.now;
    world.nodes[leader].election.resign(now);
    world.expect(SECOND, |world| !rests(world));
    world.expect(SECOND.times(4), |world| world.leaders() == [other]);
    assert!(world.hosts[leader].alive);
}

#[test]
fn unreachable_voter_retries_after_yield_expires() {
    let mut world = World::voters(2, 2);
    let first = world.expect_leader(SECOND.times(3));
    let other = 1 - first;
    world.nodes[first].facts.remote_seen = false;
    let yielded = |world: &World| world.nodes[first].election.voter.yielded.was_alone();
    world.expect(SECOND.times(10), yielded);
    world.hosts[other].alive = false;
    world.pass(YIELD_MEMORY_TIME + SECOND.times(2));
    assert!(world.leaders().is_empty());
    assert!(!world.nodes[first].election.voter.yielded.was_alone());
}

#[test]
fn clock_jump_before_seal_does_not_delay_fence() {
    let mut world = World::voters(2, 3);
    let elected = |world: &World, but: Option<usize>| {
        let seals = |&n: &usize| matches!(world.nodes[n].election.stage, VoterStage::Seal(_));
        (0..3).filter(|&n| Some(n) != but).find(seals)
    };
    world.expect(SECOND.times(3), |world| elected(world, None).is_some());
    let first = elected(&world, None).unwrap();
    // The winner dies before it claims. The superblock does not name it, so no voter rings for it.
    world.pass(Duration::from_millis(6));
    world.hosts[first].alive = false;
    world.expect(SECOND.times(9), |world| elected(world, Some(first)).is_some());
    let second = elected(&world, Some(first)).unwrap();
    while elected(&world, Some(first)).is_some() {
        world.nodes[second]
            .election
            .voter
            .latency
            .cycle_took(SECOND.times(300));
        world.pass(Duration(100));
    }
    world.expect(SECOND.times(20), |world| world.leaders() == [second]);
    assert!(world.saw(second, |event| matches!(event, Event::Fencing { .. })));
}

#[test]
fn resigned_leader_needs_no_fence() {
    let mut world = World::voters(1, 2);
    let first = world.establish_leader();
    world.nodes[first].election.resign(world.now);
    world.nodes[first].election.set_wanted(world.now, false, None);
    world.lose(first, false);
    let began = world.now;
    world.expect(SECOND, |world| world.leaders() == [1 - first]);
    std::println!("hand-over after {} ms", world.now.since(began).0 / 1000);
    assert!(!world.saw(1 - first, |event| matches!(event, Event::Fencing { .. })));
    assert!(world.nodes[first].election.is_off());
}

#[test]
fn refused_fence_keeps_the_next_leader_from_serving() {
    let mut world = World::voters(1, 0);
    let hasty = |voter: &mut VoterConfig| voter.fence_time_max = Duration::from_secs(3);
    world.add(hasty);
    world.add(hasty);
    world.fence = Some(FenceOutcome::Failed);
    let first = world.establish_leader();
    world.hosts[first].frozen = true;
    world.lose(first, false);
    world.pass(SECOND.times(12));
    let other = 1 - first;
    assert!(world.nodes[other].election.elected().is_none());
    assert!(world.saw(other, |event| matches!(
        event,
        Event::GaveUp {
            why: GaveUp::FenceRefused(_),
            ..
        }
    )));
    world.fence = Some(FenceOutcome::Done);
    world.expect(SECOND.times(5), |world| {
        world.nodes[other].election.elected().is_some()
    });
}

#[test]
fn successor_without_fencing_waits_for_lease_expiry() {
    let mut world = World::voters(1, 0);
    let leased = |voter: &mut VoterConfig| {
        voter.can_fence = false;
        voter.lease = Some(Duration::from_secs(2));
    };
    world.add(leased);
    world.add(leased);
    let first = world.expect_leader(SECOND.times(3));
    world.connect_all(first);
    world.pass(SECOND.times(10));
    assert_eq!(world.leaders(), [first], "looks keep the right");
    world.hosts[first].frozen = true;
    world.lose(first, false);
    let other = 1 - first;
    let stopped = world.now;
    world.expect(SECOND.times(20), |world| world.leaders() == [other]);
    assert!(
        world.now.since(stopped) > SECOND.times(6),
        "lease and W were waited out"
    );
    world.hosts[first].frozen = false;
    world.pass(SECOND.times(5));
    assert_eq!(world.leaders(), [other]);
    assert!(world.nodes[first].election.elected().is_none());
}

#[test]
fn takeover_requires_fencing_or_lease() {
    let mut world = World::voters(1, 1);
    world.add(|voter| voter.can_fence = false);
    world.nodes[1].election.set_wanted(world.now, false, None);
    let first = world.expect_leader(SECOND.times(3));
    world.pass(SECOND);
    world.hosts[first].alive = false;
    world.lose(first, true);
    world.pass(SECOND.times(10));
    assert!(world.leaders().is_empty());
    assert!(world.saw(1, |event| matches!(
        event,
        Event::GaveUp {
            why: GaveUp::CannotFence(_),
            ..
        }
    )));
}

#[test]
fn elects_leader_on_slow_disk() {
    let mut world = World::voters(2, 3);
    world.latency = Duration::from_millis(40);
    let leader = world.expect_leader(SECOND.times(60));
    std::println!("{leader} leads after {} ms", world.now.0 / 1000);
}

#[test]
fn leader_with_failed_disk_stops_and_is_replaced() {
    let mut world = World::voters(1, 2);
    let first = world.establish_leader();
    world.hosts[first].fault = FAILS.always();
    world.pass(SECOND.times(5));
    assert!(world.nodes[first].election.elected().is_none());
    assert!(world.nodes[first].election.is_disk_failing());
    world.nodes[1 - first].election.set_wanted(world.now, true, None);
    world.expect(SECOND.times(6), |world| world.leaders() == [1 - first]);
}

#[test]
fn sixteen_voters_elect_one_leader() {
    let mut world = World::voters(9, 16);
    let leader = world.expect_leader(SECOND.times(20));
    world.connect_all(leader);
    world.pass(SECOND.times(3));
    assert_eq!(world.leaders(), [leader]);
}

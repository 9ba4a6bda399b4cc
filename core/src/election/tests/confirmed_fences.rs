//! Log entries that say that a fence was confirmed (R7).

use super::*;

/// A dead leader whose fence is refused, and the next candidate, which is sealing its ballot.
fn dead_leader_and_candidate() -> (World, Ballot, usize) {
    let mut world = World::voters(2, 3);
    let first = world.establish_leader();
    let ballot = world.nodes[first].served.expect("it serves");
    world.hosts[first].alive = false;
    world.lose(first, true);
    world.fence = Some(FenceOutcome::Failed);
    let sealed = |voter: &Voter| matches!(voter.election.stage, crate::election::stages::VoterStage::Seal(_));
    world.expect(SECOND, |world| world.nodes.iter().any(sealed));
    let candidate = world.nodes.iter().position(sealed).unwrap();
    (world, ballot, candidate)
}

#[test]
fn confirmed_fence_is_not_repeated() {
    let (mut world, victim, candidate) = dead_leader_and_candidate();
    world.nodes[candidate]
        .election
        .voter
        .seen
        .log
        .confirm_fence(victim);
    let leader = world.expect_leader(SECOND);
    assert_eq!(leader, candidate);
    assert!(!world.saw(leader, |event| matches!(event, Event::Fencing { .. })));
    let silenced = Event::Silenced {
        victim,
        how: Silenced::FencedBefore,
    };
    assert!(world.told(leader, &silenced));
    let fenced: Vec<_> = world.nodes[leader].election.fenced_predecessors().collect();
    assert_eq!(fenced, [victim.rid]);
}

#[test]
fn only_confirmed_fence_is_recorded_in_log() {
    let (mut world, victim, candidate) = dead_leader_and_candidate();
    let fencing = |event: &Event| matches!(event, Event::FenceFailed { .. });
    world.expect(SECOND.times(5), |world| world.saw(candidate, fencing));
    assert!(
        !world.nodes[candidate]
            .election
            .voter
            .seen
            .log
            .fence_confirmed(victim)
    );
    world.fence = Some(FenceOutcome::Done);
    let silenced = Event::Silenced {
        victim,
        how: Silenced::Fenced,
    };
    world.expect(SECOND.times(5), |world| world.told(candidate, &silenced));
    let election = &world.nodes[candidate].election;
    assert!(
        election.voter.seen.log.fence_confirmed(victim) || election.voter.seen.silent_up_to().covers(victim)
    );
}

#[test]
fn fenced_leader_stops_writing() {
    let mut world = World::voters(2, 3);
    let leader = world.establish_leader();
    let ballot = world.nodes[leader].served.expect("it serves");
    let supers = |world: &World| SUPER_COPIES.map(|at| world.disk.view(at).to_vec());
    let before = supers(&world);
    world.nodes[leader].election.voter.seen.log.confirm_fence(ballot);
    // The leader reads the region when a voter rings the doorbell.
    world.lose(leader, false);
    let abandoned = |world: &World| world.nodes[leader].election.is_abandoned();
    world.expect(SECOND.times(5), abandoned);
    assert_eq!(world.nodes[leader].election.right(world.now), None);
    assert!(
        supers(&world) == before,
        "what it does not know to be its own it does not write"
    );
    let writes = world.hosts[leader].writes;
    let now = world.now;
    for wanted in [false, true] {
        world.nodes[leader].election.set_wanted(now, wanted, None);
        world.pass(SECOND.times(3));
    }
    assert!(world.nodes[leader].election.is_off());
    assert_eq!(world.hosts[leader].writes, writes, "nor does it vote again");
}

#[test]
fn fenced_candidate_abandons_candidacy() {
    let (mut world, _, candidate) = dead_leader_and_candidate();
    let own = world.nodes[candidate].election.own().expect("it has won");
    world.nodes[candidate].election.voter.seen.log.confirm_fence(own);
    let why = Event::GaveUp {
        ballot: own,
        why: GaveUp::Overtaken,
    };
    world.expect(SECOND, |world| world.told(candidate, &why));
}

#[test]
fn fenced_candidate_abandons_failed_leadership_claim() {
    let (mut world, _, candidate) = dead_leader_and_candidate();
    world.fence = Some(FenceOutcome::Done);
    let claims = |world: &World| world.nodes[candidate].election.stage.is_claimed();
    world.expect(SECOND.times(9), claims);
    let own = world.nodes[candidate].election.own().expect("it claims");
    world.hosts[candidate].fault = FAILS.on(Io::is_write);
    world.pass(SECOND);
    world.nodes[candidate].election.voter.seen.log.confirm_fence(own);
    let gave_up = |event: &Event| matches!(event, Event::GaveUp { ballot, .. } if *ballot == own);
    world.expect(SECOND.times(60), |world| world.saw(candidate, gave_up));
    assert!(!world.saw(
        candidate,
        |event| matches!(event, Event::StoppedServing { ballot, .. } if *ballot == own)
    ));
}

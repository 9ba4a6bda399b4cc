//! A platform chooses who leads next.

use super::world::{World, elected, serving};
use crate::bounds::CYCLE_PAUSE;
use crate::testing::SECOND;
use crate::{Duration, Eagerness, Event};

fn leader(world: &World) -> Option<usize> {
    (0..3).find(|&host| world.leads(host).is_some())
}

#[test]
fn preferred_successor_takes_over_immediately_even_after_resigning() {
    let mut world = World::with_voters(2, 3);
    for heir in [1, 0, 1, 2, 1, 0, 2, 0] {
        let Some(leader) = leader(&world).filter(|&leader| leader != heir) else {
            continue;
        };
        for (host, mount) in world.nodes.iter_mut().enumerate() {
            mount.set_eagerness(if host == heir {
                Eagerness::Invited
            } else {
                Eagerness::Reluctant
            });
        }
        world.nodes[leader].resign(world.now);
        assert!(world.run_until(Duration::from_millis(300), |world| world.leads(heir).is_some()));
        world.pass(Duration::from_millis(300));
    }
    assert_eq!(leader(&world), Some(0));
}

#[test]
fn preferred_successor_skips_pause_between_election_cycles() {
    let mut world = World::with_voters(1, 2);
    for _ in 0..4 {
        let leader = world.leader();
        let heir = world.followers()[0];
        world.nodes[heir].set_eagerness(Eagerness::Invited);
        world.nodes[leader].set_eagerness(Eagerness::Reluctant);
        let before = world.hosts[heir].asked.len();
        world.nodes[leader].resign(world.now);
        assert!(world.run_until(SECOND, |world| world.leads(heir).is_some()));
        for pair in world.hosts[heir].asked[before..].windows(2) {
            assert!(pair[1].0.since(pair[0].0) < CYCLE_PAUSE.divided(2), "{pair:?}");
        }
        world.pass(SECOND);
    }
}

#[test]
fn low_priority_voter_leads_after_delay_and_non_candidate_only_votes() {
    let mut world = World::with_voters(2, 3);
    let first = leader(&world).unwrap();
    let reluctant = (first + 1) % 3;
    let unwilling = (first + 2) % 3;
    world.nodes[reluctant].set_eagerness(Eagerness::Reluctant);
    for host in [first, unwilling] {
        world.nodes[host].set_eagerness(Eagerness::Unwilling);
    }
    world.nodes[first].resign(world.now);
    let resigned = world.now;
    let served = world.until(reluctant, SECOND.times(4), serving);
    assert!(served.since(resigned) >= SECOND.times(2));

    world.pass(SECOND);
    world.nodes[reluctant].set_eagerness(Eagerness::Unwilling);
    world.nodes[reluctant].resign(world.now);
    world.pass(SECOND.times(20));
    assert_eq!((leader(&world), world.count(unwilling, elected)), (None, 0));
    world.nodes[unwilling].set_eagerness(Eagerness::Usual);
    world.until(unwilling, SECOND.times(2), serving);
}

#[test]
fn voter_is_not_elected_after_disabling_its_candidacy() {
    let mut world = World::with_voters(2, 3);
    let first = leader(&world).unwrap();
    let last = (first + 1) % 3;
    world.kill(first);
    world.kill((first + 2) % 3);
    let asking = |event: &Event| matches!(event, Event::Asking { .. });
    world.until(last, SECOND.times(9), asking);
    world.nodes[last].set_eagerness(Eagerness::Unwilling);
    let before = world.count(last, elected);
    let next = world.voter(|_| {});
    world.nodes[next].set_eagerness(Eagerness::Unwilling);
    world.pass(SECOND.times(9));
    assert_eq!(world.count(last, elected), before);
}

//! How voters and leaders react to the blocks of the region, and what they write there.

use super::device::ballot;
use super::*;
use crate::bounds::{BELL_INTERVAL, COLLECT_AGE_MAX, RESEAL_INTERVAL};
use crate::election::cycle::CycleStep;
use crate::election::voter::EVENTS_MAX;
use crate::format::ids::{Term, WriteNr};
use crate::format::{QuorumHead, VoteKind};
use crate::platform::event::Fault;

#[test]
fn leader_stops_for_sealed_higher_ballot() {
    let mut world = World::voters(1, 0);
    world.add(|voter| voter.lease = Some(SECOND.times(3)));
    let leader = world.expect_leader(SECOND.times(3));
    let own = world.nodes[leader].served.expect("it serves");
    let theirs = ballot(own.term.0 + 1, 40);
    let rest = ballot(own.term.0 + 2, 40);
    // A sealed block counts only for the ballot that its writer owns now, not for its log entries.
    for claims in [None, Some(rest)] {
        let sealed =
            |head: &mut QuorumHead| (head.own, head.won, head.sealed) = (claims, claims.is_some(), true);
        world.write_as(3, theirs.rid, sealed, &[theirs]);
        assert!(
            !world.run_until(SECOND, |world| world.leaders() != [leader]),
            "{claims:?}"
        );
    }
    world.write_as(
        3,
        theirs.rid,
        |head| (head.own, head.won, head.sealed, head.write_nr) = (Some(theirs), true, true, WriteNr(2)),
        &[theirs],
    );
    world.expect(SECOND.times(2), |world| world.leaders().is_empty());
    let superseded = Event::Superseded {
        ballot: own,
        by: theirs,
    };
    assert!(world.told(leader, &superseded));
}

#[test]
fn leader_never_yields_to_lower_ballot() {
    let mut world = World::voters(1, 1);
    world.write_as(9, rid(50), |head| head.term = Term(7), &[]);
    let leader = world.expect_leader(SECOND.times(3));
    let own = world.nodes[leader].served.expect("it serves");
    let lower = ballot(own.term.0 - 1, 40);
    let now = world.now;
    // The leader reads the region as long as a voter rings the doorbell.
    for nr in 1..40 {
        let winner = |head: &mut QuorumHead| {
            (head.own, head.won, head.kind) = (Some(lower), true, VoteKind::Leader);
            (head.term, head.write_nr) = (lower.term, WriteNr(nr));
        };
        world.write_as(3, lower.rid, winner, &[]);
        for voter in 0..4 {
            let votes = |head: &mut QuorumHead| {
                (head.term, head.vote_for, head.write_nr) = (lower.term, Some(lower.rid), WriteNr(nr));
            };
            world.write_as(10 + voter, rid(60 + voter as usize), votes, &[]);
        }
        let at = geometry().doorbell;
        let bell = Doorbell {
            rid: Some(lower.rid),
            ring: nr,
            term: lower.term,
        };
        bell.encode(at, VOLUME, portable, world.disk.block(at));
        world.pass(Duration::from_millis(100));
    }
    assert!(world.now.since(now) > BELL_INTERVAL.times(2));
    assert_eq!(world.leaders(), [leader]);
}

/// The candidates that this voter's blocks vote for in this term.
fn votes_of(world: &World, writer: Rid, term: Term) -> Vec<Rid> {
    let of_block = |index| {
        let at = in_region(index);
        let bytes = world.disk.view(at);
        match RegionBlock::decode(bytes, at, VOLUME, portable) {
            Ok(RegionBlock::Written(head, _))
                if head.writer == writer && head.term == term && head.kind == VoteKind::Vote =>
            {
                head.vote_for
            }
            _ => None,
        }
    };
    (0..64).filter_map(of_block).collect()
}

#[test]
fn voter_votes_once_per_term() {
    let mut world = World::voters(2, 1);
    world.pass(SECOND);
    let term = Term(9);
    let [first, later] = [40, 50].map(|rid| Rid::new(rid).unwrap());
    let mut votes = Vec::new();
    for nr in 1..60 {
        let candidates = if nr < 30 { &[first][..] } else { &[first, later] };
        for (index, &rid) in (60..).zip(candidates) {
            let stands = |head: &mut QuorumHead| {
                (head.term, head.vote_for, head.write_nr) = (term, Some(rid), WriteNr(nr));
            };
            world.write_as(index, rid, stands, &[]);
        }
        world.pass(Duration::from_millis(50));
        votes.extend(votes_of(&world, rid(0), term));
    }
    assert!(votes.contains(&first));
    assert!(!votes.contains(&later), "it votes again for the higher one");
}

#[test]
fn leader_repairs_seal_every_ten_minutes() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND);
    let own = world.nodes[leader].served.expect("it serves");
    world.pass(SECOND.times(5));
    let carriers = |world: &World| {
        let carries = |&index: &u64| {
            let at = in_region(index);
            let bytes = world.disk.view(at);
            match RegionBlock::decode(bytes, at, VOLUME, portable) {
                Ok(RegionBlock::Written(_, mut log)) => log.any(|entry| entry.ballot == own),
                _ => false,
            }
        };
        (0..64).filter(carries).count()
    };
    assert!(carriers(&world) >= SEAL_BLOCKS);
    for index in 0..56 {
        let at = in_region(index);
        encode_empty(at, VOLUME, portable, world.disk.block(at));
    }
    let writes = world.hosts[leader].writes;
    world.pass(RESEAL_INTERVAL - SECOND.times(20));
    assert_eq!(world.hosts[leader].writes, writes, "quiet");
    // The leader writes one block per check, so that others need not wait for the disk.
    world.pass(SECOND.times(20) + BELL_INTERVAL.times(SEAL_BLOCKS as u64));
    assert!(carriers(&world) >= SEAL_BLOCKS, "{} carry it", carriers(&world));
    let writes = world.hosts[leader].writes;
    world.pass(SECOND.times(60));
    assert_eq!(world.hosts[leader].writes, writes, "quiet again");
}

#[test]
fn idle_leader_checks_disk_when_it_starts_serving() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND);
    let quiet = world.nodes[leader].facts;
    let starts = LeaderFacts {
        serving: false,
        ..quiet
    };
    for (facts, looks) in [(quiet, false), (starts, true)] {
        world.nodes[leader].election.set_facts(world.now, quiet);
        let rests = |world: &World| {
            let due = world.nodes[leader].election.next_deadline();
            due.is_some_and(|due| due > world.now)
        };
        world.expect(SECOND.times(9), rests);
        let now = world.now;
        let election = &mut world.nodes[leader].election;
        election.set_facts(now, facts);
        assert_eq!(election.next_deadline() == Some(now), looks, "{facts:?}");
    }
}

#[test]
fn event_overflow_keeps_newest_events() {
    let mut world = World::voters(1, 1);
    let election = &mut world.nodes[0].election;
    for block in 0..EVENTS_MAX as u64 + 5 {
        election
            .voter
            .emit(Event::Fault(Fault::DamagedBlock(BlockNo(block))));
    }
    for block in 5..EVENTS_MAX as u64 + 5 {
        let kept = Event::Fault(Fault::DamagedBlock(BlockNo(block)));
        assert_eq!(election.poll_event(), Some(kept));
    }
    assert_eq!(election.poll_event(), None);
}

#[test]
fn voter_rereads_after_freeze_before_write() {
    for (frozen, writes) in [
        (COLLECT_AGE_MAX - Duration::from_secs(1), true),
        (COLLECT_AGE_MAX, false),
    ] {
        let mut world = World::voters(2, 1);
        world.nodes[0].election.set_admitted(true);
        let collects = |world: &World| world.nodes[0].election.step == CycleStep::Collect;
        world.expect(Duration::from_secs(1), collects);
        assert!(world.hosts[0].ios[0].reads(in_region(0)));
        world.complete(0, 0);
        let Voter { election, supers, .. } = &mut world.nodes[0];
        assert!(matches!(election.step, CycleStep::WriteDue(_)));
        let later = world.now + frozen;
        election.poll(later);
        let mut buffer = vec![0; BLOCK_BYTES];
        let next = election.poll_disk(later, supers, &mut buffer);
        assert_eq!(
            matches!(next, Some(DiskRequest::Write { .. })),
            writes,
            "{next:?}"
        );
        election.poll(later);
        let reads = matches!(
            election.poll_disk(later, supers, &mut buffer),
            Some(DiskRequest::Read { .. })
        );
        assert_eq!(reads, !writes);
    }
}

/// Covers safety rule R2.
#[test]
fn changed_or_invalid_probe_triggers_full_scan() {
    for is_valid in [true, false] {
        let mut world = World::voters(1, 1);
        let step = |world: &World| world.nodes[0].election.step;
        world.expect(SECOND, |world| matches!(step(world), CycleStep::Probe(..)));
        let CycleStep::Probe(_, index) = step(&world) else {
            unreachable!()
        };
        let theirs = ballot(9, 40);
        world.write_as(index as u64, theirs.rid, |_| (), &[theirs]);
        world.disk.block(in_region(index as u64))[100] ^= u8::from(!is_valid);
        world.expect(SECOND, |world| !matches!(step(world), CycleStep::Probe(..)));
        assert_eq!(step(&world), CycleStep::Collect);
    }
}

/// Covers safety rule R4.
#[test]
fn single_scan_confirms_only_intact_own_writes() {
    use crate::election::rules::seal::SealCheck;
    let own = ballot(1, 1);
    for (has_failed, confirmed) in [(false, 1), (true, 0)] {
        let mut seal = SealCheck::new();
        for index in 0..3 {
            seal.wrote(index, own.rid, WriteNr(index as u64));
            seal.spread_to(index);
        }
        if has_failed {
            seal.fail();
        }
        seal.begin(Some(own));
        seal.valid(0, own.rid, WriteNr(0), true);
        // A helper's block may have lacked the ballot when the collect began. Block 2 is left out.
        seal.valid(1, rid(7), WriteNr(1), true);
        seal.complete();
        assert_eq!(seal.sealing().count(), confirmed);
    }
}

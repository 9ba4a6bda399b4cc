//! How an election deals with faults of the device.

use super::*;
use crate::bounds::{LEFT_OUT_MAX, LOG_ENTRIES_MAX, TERM_MAX, VOTERS_MAX};
use crate::election::cycle::CycleStep;
use crate::election::stages::VoterStage;
use crate::format::ids::{Term, WriteNr};
use crate::format::{LogEntry, PackedEntry, QuorumHead, encode_quorum};
use crate::platform::event::Fault;
use crate::testing::DiskFault;

impl World {
    /// Writes a region block in the name of an absent voter. Its log has these ballots.
    pub(super) fn write_as(
        &mut self,
        index: u64,
        writer: Rid,
        change: impl FnOnce(&mut QuorumHead),
        log: &[Ballot],
    ) {
        let example = self.nodes[0].election.voter.entry(Ballot {
            term: Term(1),
            rid: writer,
        });
        let entries: Vec<_> = log
            .iter()
            .map(|&ballot| PackedEntry::from(&LogEntry { ballot, ..example }))
            .collect();
        let mut head = QuorumHead::first_of(writer);
        change(&mut head);
        let at = in_region(index);
        encode_quorum(&head, &entries, at, VOLUME, portable, self.disk.block(at));
    }
}

pub(super) fn ballot(term: u64, rid: u64) -> Ballot {
    Ballot {
        term: Term(term),
        rid: Rid::new(rid).unwrap(),
    }
}

fn is_disk_fault(event: &Event, at: BlockNo, writes: bool) -> bool {
    matches!(event, Event::Fault(Fault::Disk { first, write, .. }) if *first == at && *write == writes)
}

/// Reads of these region blocks fail with a medium error. Writes fail too, if `writes_too` is set.
fn bad_medium(blocks: &'static [u64], writes_too: bool) -> Option<DiskFault> {
    Trouble::Fails(DiskError::Medium).on(move |io| {
        let mut bad = blocks.iter().map(|&index| in_region(index));
        bad.any(|at| io.reads(at) || (writes_too && io.writes(at)))
    })
}

#[test]
fn election_tolerates_permanently_bad_blocks() {
    let bad = [5, 40];
    let mut world = World::voters(2, 1);
    world.hosts[0].fault = bad_medium(&[5, 40], false);
    // The blocks count as damaged before the second voter comes.
    world.pass(SECOND.times(6));
    let damaged = |index| Event::Fault(Fault::DamagedBlock(in_region(index)));
    for index in 0..64 {
        let told = world.count(0, |event| *event == damaged(index));
        assert_eq!(told, usize::from(bad.contains(&index)), "{index}");
    }
    assert!(!world.saw(0, |event| matches!(event, Event::Fault(Fault::Disk { .. }))));
    world.add(|_| {});
    world.hosts[1].fault = bad_medium(&[5, 40], false);
    let leader = world.expect_leader(SECOND.times(9));
    world.connect_all(leader);
    world.pass(SECOND.times(20));
    assert_eq!(world.leaders(), [leader]);
}

#[test]
fn election_skips_unwritable_blocks() {
    for error in [DiskError::Medium, DiskError::Failed] {
        let mut world = World::voters(1, 1);
        world.hosts[0].fault = bad_medium(&[5, 40], true);
        world.pass(SECOND.times(20));
        world.hosts[0].fault =
            Trouble::Fails(error).on(|io| io.writes(in_region(5)) || io.writes(in_region(40)));
        world.pass(SECOND.times(20));
        assert_eq!(world.leaders(), [0], "{:#?}", world.stages());
        let failures = world.count(0, |event| is_disk_fault(event, in_region(0), true));
        assert!(failures <= 2, "each once: {failures}");
    }
}

#[test]
fn excess_bad_blocks_delay_election_by_write_timeout() {
    let mut world = World::voters(1, 1);
    let bad = LEFT_OUT_MAX as u64 + 1;
    world.hosts[0].fault = Trouble::Fails(DiskError::Medium)
        .on(move |io| (10..10 + bad).any(|index| io.reads(in_region(index))));
    let write_time_max = world.nodes[0].election.voter.config.write_time_max;
    assert!(!world.run_until(write_time_max, |world| !world.leaders().is_empty()));
    assert_eq!(world.hosts[0].writes, 0, "nothing is written on half a collect");
    world.expect_leader(SECOND.times(3));
    for index in 10..10 + bad {
        let damaged = Event::Fault(Fault::DamagedBlock(in_region(index)));
        assert_eq!(world.count(0, |event| *event == damaged), 1);
    }
}

#[test]
fn changing_blocks_are_not_reported_as_corrupt() {
    let mut world = World::voters(1, 1);
    let write_time_max = world.nodes[0].election.voter.config.write_time_max;
    let end = world.now + write_time_max.times(3);
    let mut noise = 0_u8;
    while world.now < end {
        noise = noise.wrapping_add(1);
        for index in 0..=LEFT_OUT_MAX as u64 {
            world.disk.block(in_region(index)).fill(noise);
        }
        world.pass(Duration::from_millis(1));
    }
    assert!(world.leaders().is_empty(), "they may be somebody's writes");
    assert!(!world.saw(0, |event| matches!(event, Event::Fault(Fault::DamagedBlock(_)))));
    // The blocks stop changing.
    world.pass(Duration(write_time_max.0 - 1));
    assert!(world.leaders().is_empty());
    world.expect_leader(SECOND.times(2));
}

#[test]
fn recurring_block_corruption_is_reported_again() {
    let mut world = World::voters(2, 1);
    let write_time_max = world.nodes[0].election.voter.config.write_time_max;
    let damaged = Event::Fault(Fault::DamagedBlock(in_region(7)));
    for times in 1..=2 {
        world.hosts[0].fault = bad_medium(&[7], false);
        world.pass(write_time_max.times(2));
        assert_eq!(world.count(0, |event| *event == damaged), times);
        world.hosts[0].fault = None;
        world.pass(SECOND);
    }
}

#[test]
fn short_region_read_is_reported_once() {
    for trouble in [Trouble::FallsShort, Trouble::Confuses, FAILS] {
        let mut world = World::voters(1, 1);
        world.hosts[0].fault = trouble.on(|io| io.reads(in_region(63)));
        world.pass(SECOND.times(3));
        assert!(world.leaders().is_empty());
        assert_eq!(world.hosts[0].writes, 0);
        assert_eq!(
            world.count(0, |event| is_disk_fault(event, in_region(0), false)),
            1
        );
        world.hosts[0].fault = None;
        world.expect_leader(SECOND);
    }
}

#[test]
fn failed_vote_write_blocks_writes_until_timeout() {
    for trouble in [Trouble::Confuses, Trouble::Fails(DiskError::TimedOut)] {
        let mut world = World::voters(1, 1);
        world.hosts[0].fault = trouble.on(|io| !io.is_read());
        let held = |world: &World| matches!(world.nodes[0].election.step, CycleStep::Hold(_));
        world.expect(SECOND, held);
        world.hosts[0].fault = None;
        let write_time_max = world.nodes[0].election.voter.config.write_time_max;
        world.pass(Duration(write_time_max.0 - 1_000));
        assert!(held(&world), "R2: one write at a time");
        assert_eq!(world.hosts[0].writes, 0);
        let refused = world.nodes[0].election.voter.seen.seal.refused();
        let block = in_region(refused.nth(0).unwrap() as u64);
        assert_eq!(world.count(0, |event| is_disk_fault(event, block, true)), 1);
        world.expect_leader(SECOND);
    }
}

#[test]
fn failed_doorbell_write_is_reported_and_keeps_leader() {
    let mut world = World::voters(1, 2);
    let leader = world.establish_leader();
    let asker = 1 - leader;
    let bell = geometry().doorbell;
    world.hosts[asker].fault = FAILS.on(move |io| io.writes(bell));
    world.lose(leader, false);
    let held = |world: &World| matches!(world.nodes[asker].election.step, CycleStep::Hold(_));
    world.expect(SECOND.times(3), held);
    assert_eq!(world.count(asker, |event| is_disk_fault(event, bell, true)), 1);
    // A voter that cannot ring must not conclude that the leader is dead.
    world.pass(SECOND.times(30));
    assert_eq!(world.leaders(), [leader]);
    assert!(world.hosts[leader].alive);
}

#[test]
fn leader_ignores_invalid_doorbell() {
    for trouble in [
        Trouble::Fails(DiskError::Medium),
        Trouble::Confuses,
        Trouble::FallsShort,
    ] {
        let mut world = World::voters(1, 1);
        let leader = world.expect_leader(SECOND);
        world.pass(SECOND);
        let bell = geometry().doorbell;
        let writes = world.hosts[leader].writes;
        world.hosts[leader].fault = trouble.on(move |io| io.reads(bell) || io.writes(bell));
        world.pass(SECOND.times(20));
        assert_eq!(world.leaders(), [leader]);
        assert_eq!(world.hosts[leader].writes, writes, "it is not answered");
        assert!(!world.saw(leader, |event| matches!(event, Event::Fault(_))));
    }
}

#[test]
fn leader_stops_if_device_is_reformatted_or_wiped() {
    let anew = Disk::format(VolumeId([8; 16]), 1, CLIENTS).bytes;
    for device in [vec![0; anew.len()], anew] {
        let mut world = World::voters(1, 1);
        world.expect_leader(SECOND);
        world.pass(SECOND);
        world.disk.bytes = device;
        world.expect(SECOND.times(5), |world| world.leaders().is_empty());
    }
}

#[test]
fn leader_stops_on_read_errors_and_records_stop_after_recovery() {
    let mut world = World::voters(1, 1);
    let leader = world.expect_leader(SECOND);
    world.pass(SECOND);
    let led = world.nodes[leader].served.unwrap();
    let bell = geometry().doorbell;
    world.hosts[leader].fault = FAILS.on(move |io| io.reads(bell) || io.writes(bell));
    world.expect(SECOND.times(5), |world| world.leaders().is_empty());
    assert_eq!(world.count(leader, |event| is_disk_fault(event, bell, false)), 1);
    world.hosts[leader].fault = None;
    let stopped =
        |event: &Event| matches!(event, Event::StoppedServing { ballot, clean: true } if *ballot == led);
    world.expect(SECOND.times(5), |world| world.saw(leader, stopped));
    world.expect_leader(SECOND.times(9));
    assert!(world.nodes[leader].served > Some(led));
}

#[test]
fn ignores_unknown_io_completions() {
    let mut strange = World::voters(2, 3);
    let mut plain = World::voters(2, 3);
    for voter in &mut strange.nodes {
        voter.strays = true;
    }
    for world in [&mut strange, &mut plain] {
        let leader = world.establish_leader();
        world.hosts[leader].frozen = true;
        world.lose(leader, false);
        world.pass(SECOND.times(10));
        assert_eq!(world.leaders().len(), 1);
    }
    for (strange, plain) in strange.hosts.iter().zip(&plain.hosts) {
        assert_eq!(strange.events, plain.events);
        assert_eq!(strange.writes, plain.writes);
    }
}

#[test]
fn out_of_range_term_is_reported_and_ignored() {
    let mut world = World::voters(1, 1);
    world.write_as(9, rid(40), |_| {}, &[ballot(TERM_MAX + 1, 41), ballot(3, 42)]);
    let leader = world.expect_leader(SECOND.times(3));
    let absurd = Event::Fault(Fault::AbsurdTerm(in_region(9)));
    assert!(world.told(leader, &absurd));
    assert_eq!(world.nodes[leader].served.map(|own| own.term), Some(Term(4)));
    let fenced: Vec<_> = world.hosts[leader]
        .events
        .iter()
        .filter_map(|event| match event {
            Event::Fencing { victim, .. } => Some(*victim),
            _ => None,
        })
        .collect();
    assert_eq!(fenced, [ballot(3, 42)]);
}

#[test]
fn log_overflow_is_reported_keeps_entries_and_allows_shutdown() {
    let mut world = World::voters(1, 1);
    world.fence = Some(FenceOutcome::Failed);
    let each = LOG_ENTRIES_MAX as u64;
    for block in 0..2 {
        let log: Vec<_> = (0..each).map(|n| ballot(2, 100 + each * block + n)).collect();
        world.write_as(block, rid(40), |head| head.write_nr = WriteNr(block + 1), &log);
    }
    let unmerged = world.disk.block(in_region(1)).to_vec();
    world.pass(SECOND.times(5));
    assert_eq!(
        world.disk.view(in_region(1))[..],
        unmerged,
        "what does not fit would be lost"
    );
    let told = world.count(0, |event| *event == Event::Fault(Fault::LogFull));
    assert!((3..=6).contains(&told), "about once a second: {told}");
    let now = world.now;
    world.nodes[0].election.set_wanted(now, false, None);
    world.expect(SECOND.times(2), |world| world.nodes[0].election.is_off());
}

/// Covers safety rule R12.
#[test]
fn candidate_retries_after_log_overflow_and_fences_all_leaders() {
    let mut world = World::voters(2, 2);
    let seals = |voter: &Voter| matches!(voter.election.stage, VoterStage::Seal(_));
    world.write_as(63, rid(40), |head| head.term = Term(9), &[]);
    world.expect(SECOND.times(5), |world| world.nodes.iter().any(seals));
    let first = world.nodes.iter().find_map(|voter| voter.election.own());
    let log: Vec<Ballot> = (0..2 * LOG_ENTRIES_MAX as u64)
        .map(|n| ballot(2, 100 + n))
        .collect();
    for (block, entries) in (0..8).zip(log.chunks(LOG_ENTRIES_MAX).cycle()) {
        world.write_as(block, rid(40), |head| head.write_nr = WriteNr(block + 1), entries);
    }
    let leader = world.expect_leader(SECOND.times(60));
    assert!(world.nodes[leader].election.own() > first);
    assert!(
        log.iter()
            .all(|ballot| world.hosts.iter().any(|host| host.fenced.contains(ballot)))
    );
}

/// Covers safety rule R12.
#[test]
#[cfg(all(feature = "store", feature = "voter"))]
fn elected_voter_with_seat_leads_despite_full_election_log() {
    for count in [LOG_ENTRIES_MAX as u64, LOG_ENTRIES_MAX as u64 + 1] {
        let mut world = World::voters(1, 1);
        world
            .disk
            .change_super(|state| state.geometry = state.geometry.with_seats());
        world.nodes[0].election.use_seat();
        let log: Vec<Ballot> = (0..count).map(|n| ballot(2 + n, 100 + n)).collect();
        for (block, entries) in (0..).zip(log.chunks(LOG_ENTRIES_MAX)) {
            world.write_as(block, rid(40), |head| head.write_nr = WriteNr(block + 1), entries);
        }
        world.expect_leader(SECOND.times(5));
        assert!(world.nodes[0].election.own() > log.last().copied());
    }
}

/// Covers safety rule R12.
#[test]
fn partial_scan_does_not_renew_lease() {
    let mut world = World::voters(1, 0);
    world.add(|voter| (voter.can_fence, voter.lease) = (false, Some(SECOND)));
    world.expect_leader(SECOND.times(5));
    let voter = &mut world.nodes[0].election.voter;
    let before = voter.lease_until;
    (voter.seen.collect_began, voter.seen.overflow.is_partial) = (before, true);
    voter.renew_lease(true);
    assert_eq!(voter.lease_until, before);
}

#[test]
fn candidate_with_full_log_rereads_quiesced_watermark() {
    let mut world = World::voters(1, 1);
    world.write_as(63, rid(40), |head| head.term = Term(9), &[]);
    let seals = |world: &World| matches!(world.nodes[0].election.stage, VoterStage::Seal(_));
    world.expect(SECOND.times(5), seals);
    let each = LOG_ENTRIES_MAX as u64;
    for block in 0..2 {
        let log: Vec<_> = (0..each).map(|n| ballot(2, 100 + each * block + n)).collect();
        world.write_as(block, rid(40), |head| head.write_nr = WriteNr(block + 1), &log);
    }
    world
        .disk
        .change_super(|state| state.silent_up_to = Mark::at(ballot(3, 1)));
    world.expect_leader(SECOND.times(5));
}

#[test]
fn full_log_is_propagated_but_blocks_candidates_without_fencing() {
    let mut world = World::voters(1, 0);
    world.add(|voter| (voter.can_fence, voter.lease) = (false, Some(SECOND)));
    let log: Vec<_> = (0..LOG_ENTRIES_MAX as u64).map(|n| ballot(2, 100 + n)).collect();
    world.write_as(0, rid(40), |_| {}, &log);
    world.pass(SECOND.times(4));
    assert!(world.leaders().is_empty());
    assert!(world.told(0, &Event::Fault(Fault::LogAlmostFull)));
    assert!(world.nodes[0].election.own().is_none());
    // The voter has copied the log to other blocks.
    let carries = |world: &mut World, index| {
        let bytes = world.disk.block(in_region(index));
        matches!(RegionBlock::decode(bytes, in_region(index), VOLUME, portable),
            Ok(RegionBlock::Written(head, entries)) if head.writer == rid(0) && entries.count() == log.len())
    };
    assert!((1..64).any(|index| carries(&mut world, index)));
}

#[test]
fn joining_voter_waits_while_voter_limit_is_reached() {
    let mut world = World::voters(1, 1);
    world.hosts[0].frozen = true;
    let busy = |world: &mut World, write_nr| {
        for n in 0..VOTERS_MAX as u64 {
            world.write_as(
                n,
                rid(100 + n as usize),
                |head| head.write_nr = WriteNr(write_nr),
                &[],
            );
        }
    };
    busy(&mut world, 1);
    world.hosts[0].frozen = false;
    let crowded = |world: &World| {
        world.saw(0, |event| matches!(event, Event::Fault(Fault::TooManyVoters { active }) if *active >= VOTERS_MAX as u16 - 1))
    };
    for write_nr in 2..200 {
        busy(&mut world, write_nr);
        world.pass(Duration::from_millis(20));
    }
    assert!(crowded(&world));
    assert_eq!(world.hosts[0].writes, 0);
    assert!(matches!(world.nodes[0].election.stage, VoterStage::Entry(_)));
    // The other voters stop writing, but their blocks remain.
    world.expect(SECOND.times(5), |world| world.hosts[0].writes > 0);
}

#[test]
fn excess_voters_with_highest_node_ids_abstain() {
    let mut world = World::voters(1, VOTERS_MAX + 1);
    for voter in &mut world.nodes {
        // An admitted voter has no entry wait.
        voter.election.set_admitted(true);
    }
    world.pass(SECOND.times(2));
    let told = |event: &Event| matches!(event, Event::Fault(Fault::TooManyVoters { .. }));
    let crowded: Vec<_> = (0..=VOTERS_MAX).filter(|&n| world.saw(n, told)).collect();
    assert_eq!(crowded, [VOTERS_MAX]);
}

#[test]
fn ignores_unsolicited_fence_result() {
    let mut world = World::voters(1, 2);
    let first = world.expect_leader(SECOND.times(3));
    let other = 1 - first;
    let led = world.nodes[first].served.unwrap();
    let answered = |world: &mut World, victim| {
        let now = world.now;
        let voter = &mut world.nodes[other];
        voter.election.handle_fence(now, victim, FenceOutcome::Done);
    };
    world.connect_all(first);
    world.pass(SECOND);
    answered(&mut world, led);
    world.fence = Some(FenceOutcome::Failed);
    world.hosts[first].frozen = true;
    world.lose(first, false);
    let failed = |event: &Event| matches!(event, Event::FenceFailed { attempt: 1, .. });
    world.expect(SECOND.times(9), |world| world.saw(other, failed));
    // The next fence attempt is not due yet. So this is a second answer to the first request.
    answered(&mut world, led);
    answered(&mut world, ballot(9, 77));
    world.pass(Duration::from_millis(10));
    assert!(!world.saw(other, |event| matches!(event, Event::Silenced { .. })));
    assert_eq!(world.leaders(), [first]);
    world.fence = Some(FenceOutcome::Done);
    world.expect(SECOND.times(9), |world| world.leaders() == [other]);
    assert!(!world.hosts[first].alive, "it was fenced all the same");
}

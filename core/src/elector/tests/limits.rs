//! An elector at its limits. See `docs/internals/design.md#the-limits-of-an-elector`.

use super::*;
use crate::bounds::{LOG_ENTRIES_MAX, Limits, REGION_BLOCKS, VOTERS_MAX};
use crate::format::VolumeFormat;
use crate::format::{PackedEntry, RegionBlock, SUPER_COPIES};

const ENTRIES: usize = Limits::ELECTOR.log_entries;

/// Covers safety rule R12.
#[test]
fn overflowed_log_is_preserved_while_fencing_fails() {
    let log = leftovers(ENTRIES + 1);
    for in_first_block in [ENTRIES / 2, ENTRIES + 1] {
        let mut world = World::electors(1, 1, |_| {});
        world.fence = Some(FenceOutcome::Failed);
        world.write_region(0, 1, &log[..in_first_block]);
        world.write_region(63, 1, &log[in_first_block..]);
        world.pass(SECOND.times(5));
        assert!(world.hosts[0].writes > REGION_BLOCKS as _);
        assert_eq!(ballots_in_region(&world), log);
        assert!(world.told(0, &Event::Fault(Fault::LogFull)));
        assert!(!world.saw(0, |event| matches!(event, Event::Elected(_))));
    }
}

/// All ballots that the region lists, sorted.
fn ballots_in_region(world: &World) -> Vec<Ballot> {
    let mut ballots: Vec<Ballot> = Vec::new();
    for at in (0..REGION_BLOCKS as u64).map(|index| BlockNo(Disk::geometry(0).region.0 + index)) {
        if let Ok(RegionBlock::Written(_, log)) =
            RegionBlock::decode(world.disk.view(at), at, VOLUME, portable)
        {
            ballots.extend(log.map(|entry| entry.ballot));
        }
    }
    ballots.sort_unstable();
    ballots.dedup();
    ballots
}

/// Block `n` lists `length` ballots, from ballot `n * step` on. Each block has another dead writer, and
/// every vote is needed.
/// Covers safety rule R12.
#[test]
fn electors_fence_all_leaders_of_overflowed_log() {
    for (count, length, step, blocks) in [
        (1, ENTRIES, 1, 2),
        (3, ENTRIES, 1, 4),
        (1, ENTRIES, ENTRIES, 3),
        (1, LOG_ENTRIES_MAX, 0, 1),
    ] {
        let mut world = World::electors(count as u16, count, |config| {
            config.write_time_max = Duration::from_millis(250);
        });
        let mut log = leftovers((blocks - 1) * step + length);
        // A ballot that does not fit must also be below the winner's.
        log.last_mut().expect("an entry").term = Term(50);
        for index in 0..REGION_BLOCKS {
            world.write_region(index, 1, &log[index % blocks * step..][..length]);
        }
        let leader = world.expect_lead(SECOND.times(120));
        let is_fenced = |ballot: &Ballot| world.hosts.iter().any(|host| host.fenced.contains(ballot));
        assert!(log.iter().all(is_fenced));
        assert!(world.saw(
            leader,
            |event| matches!(event, Event::Elected(own) if own.term > Term(50))
        ));
    }
}

/// Covers safety rule R12.
#[test]
fn fences_full_log_and_leader_named_only_in_superblock() {
    let mut world = World::electors(2, 2, |config| config.write_time_max = Duration::from_millis(250));
    let log = leftovers(ENTRIES + 1);
    for index in 0..REGION_BLOCKS {
        world.write_region(index, 1, &log[1..]);
    }
    let named: PackedEntry =
        (&fencing(0).entry(&BaseConfig::from(&Config::client(log[0].rid)), log[0])).into();
    world.disk.change_super(|state| state.server = Some(log[0]));
    let state = world.disk.super_block();
    for at in SUPER_COPIES {
        state.encode_led(Some(&named), at, portable, world.disk.block(at));
    }
    world.expect_lead(SECOND.times(20));
    assert!(
        log.iter()
            .all(|ballot| world.hosts.iter().any(|host| host.fenced.contains(ballot)))
    );
}

/// Covers safety rule R12.
#[test]
fn evicted_log_entries_remain_until_late_writes_expire() {
    let mut world = World::electors(1, 1, |_| {});
    let log = leftovers(ENTRIES + 1);
    for index in 0..REGION_BLOCKS {
        world.write_region(index, 1, &log[index % 2..][..ENTRIES]);
    }
    assert!(world.run_until(SECOND.times(3), |world| !world.hosts[0].fenced.is_empty()));
    let is_shorter = |world: &World| entries_in_blocks(world).any(|entries| entries < ENTRIES);
    assert!(!world.run_until(Config::client(rid(0)).write_time_max, is_shorter));
    world.expect_lead(SECOND.times(10));
    assert_eq!(world.hosts[0].fenced.len(), log.len(), "one fence each");
}

#[test]
fn full_log_is_propagated_intact_while_fencing_fails() {
    let mut world = World::electors(1, 1, |_| {});
    world.fence = Some(FenceOutcome::Failed);
    world.write_region(0, 1, &leftovers(ENTRIES));
    world.pass(SECOND.times(3));
    assert!(world.hosts[0].asked_to_fence());
    assert!(!world.saw(0, |event| matches!(event, Event::Elected(_))));
    assert!(world.hosts[0].writes > 0);
    for at in (0..REGION_BLOCKS as u64).map(|index| BlockNo(Disk::geometry(0).region.0 + index)) {
        if let Ok(RegionBlock::Written(_, log)) =
            RegionBlock::decode(world.disk.view(at), at, VOLUME, portable)
        {
            assert_eq!(log.count(), ENTRIES);
        }
    }
}

/// The entries in each block of the region that is written.
fn entries_in_blocks(world: &World) -> impl Iterator<Item = usize> {
    let blocks = (0..REGION_BLOCKS as u64).map(|index| BlockNo(Disk::geometry(0).region.0 + index));
    blocks.filter_map(
        |at| match RegionBlock::decode(world.disk.view(at), at, VOLUME, portable) {
            Ok(RegionBlock::Written(_, log)) => Some(log.count()),
            _ => None,
        },
    )
}

/// Covers safety rule R11.
#[test]
fn leader_whose_fence_is_not_confirmed_stays_in_the_log() {
    let mut world = World::electors(1, 1, |_| {});
    world.fence = None;
    for index in 0..REGION_BLOCKS {
        world.write_region(index, 1, &leftovers(ENTRIES));
    }
    assert!(world.run_until(SECOND.times(3), |world| world.hosts[0].fencing.len() == ENTRIES));
    for _ in 1..ENTRIES {
        world.answer_fence(0, 0, FenceOutcome::Done);
    }
    world.pass(SECOND.times(10));
    assert!(entries_in_blocks(&world).all(|entries| entries == 1));
    assert!(!world.saw(0, |event| matches!(event, Event::Elected(_))));
}

/// Each block has a different dead writer, so the writer table overflows. Every vote is needed.
#[test]
fn electors_fence_all_leaders_of_nearly_full_log() {
    for count in [1, VOTERS_MAX / 2] {
        let mut world = World::electors(count as u16, count, |_| {});
        let log = leftovers(ENTRIES - count);
        for index in 0..REGION_BLOCKS {
            world.write_region(index, 1, &log);
        }
        let leader = world.expect_lead(SECOND.times(10));
        let mut fenced = world.hosts[leader].fenced.clone();
        fenced.sort_unstable();
        assert_eq!(fenced, log);
    }
}

/// The log is not half full, but lacks an entry for each elector. Every vote is needed, so all are active.
/// Covers safety rule R11.
#[test]
fn log_without_room_for_all_electors_is_purged() {
    let mut world = World::electors(VOTERS_MAX as u16, VOTERS_MAX, |config| {
        config.write_time_max = Duration::from_millis(250);
    });
    for index in 0..REGION_BLOCKS {
        world.write_region(index, 1, &leftovers(ENTRIES / 2));
    }

    world.expect_lead(SECOND.times(20));
    assert!(entries_in_blocks(&world).all(|entries| entries + VOTERS_MAX <= ENTRIES));
}

/// A5. The superblock names a leader, but its heartbeat was never heard.
#[test]
fn joining_elector_does_not_vote_while_voter_limit_is_reached() {
    assert_waits_beside(VolumeFormat::Original, 15);
    assert_waits_beside(VolumeFormat::Pair, 3);
}

fn assert_waits_beside(format: VolumeFormat, others: usize) {
    let mut world = World::electors(1, 1, |_| {});
    let leader = leftovers(1).pop();
    world
        .disk
        .change_super(|state| (state.server, state.geometry.format) = (leader, format));
    for write_nr in 1..400 {
        for index in 0..others {
            world.write_region(index, write_nr, &[]);
        }
        world.pass(Duration::from_millis(10));
    }
    assert!(world.saw(0, |event| matches!(
        event,
        Event::Fault(Fault::TooManyVoters { .. })
    )));
    let doorbell = Disk::geometry(0).doorbell;
    let votes = |request| matches!(request, DiskRequest::Write { first, .. } if first < doorbell);
    assert!(!world.hosts[0].asked.iter().any(|&(_, request)| votes(request)));
}

/// A port that forgets `expand_blocks` cannot read the votes of its peer.
#[test]
fn elector_never_votes_on_blocks_that_are_not_expanded() {
    let geometry = Disk::geometry(0);
    for (sectors, expects_vote) in [(1, false), (0, true)] {
        let mut world = World::electors(1, 1, |_| {});
        world
            .disk
            .change_super(|state| state.geometry.format = VolumeFormat::Pair);
        world.disk.block(geometry.region)[12] = sectors;
        world.pass(Duration::from_secs(10));

        let votes =
            |request| matches!(request, DiskRequest::Write { first, .. } if first < geometry.doorbell);
        assert_eq!(
            world.hosts[0].asked.iter().any(|&(_, request)| votes(request)),
            expects_vote
        );
    }
}

/// A5. The writer table overflows, so the elector never counts P active writers.
#[test]
fn elector_reports_too_many_voters_when_lower_node_ids_join() {
    let mut world = World::electors(2, 1, |config| config.rid = rid(999));
    world.pass(SECOND);
    for write_nr in 1..400 {
        for index in 0..VOTERS_MAX + 4 {
            world.write_region(index, write_nr, &[]);
        }
        world.pass(Duration::from_millis(10));
    }
    assert!(world.saw(0, |event| matches!(
        event,
        Event::Fault(Fault::TooManyVoters { .. })
    )));
}

mod slow {
    use super::*;

    /// Covers safety rule R11.
    #[test]
    #[ignore = "slow"]
    fn fenced_entries_leave_full_log_after_late_writes_expire() {
        for count in [1, 3] {
            let mut world = World::electors(count as u16, count, |_| {});
            let log = leftovers(ENTRIES);
            for index in 0..REGION_BLOCKS {
                world.write_region(index, 1, &log);
            }
            let has_fenced = |world: &World| world.hosts.iter().any(|host| !host.fenced.is_empty());
            assert!(world.run_until(SECOND.times(3), has_fenced));
            let is_shorter = |world: &World| entries_in_blocks(world).any(|entries| entries < ENTRIES);
            assert!(!world.run_until(Config::client(rid(0)).write_time_max, is_shorter));
            let leader = world.expect_lead(SECOND.times(10));
            assert_eq!(world.hosts[leader].fenced.len(), ENTRIES, "one fence each");
            assert!(entries_in_blocks(&world).all(|entries| entries <= count));
        }
    }
}

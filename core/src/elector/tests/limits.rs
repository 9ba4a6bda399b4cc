//! An elector at its limits. See `docs/internals/design.md#the-limits-of-an-elector`.

use super::*;
use crate::bounds::{ELECTORS_MAX, Limits, REGION_BLOCKS, VOTERS_MAX};
use crate::format::RegionBlock;

const ENTRIES: usize = Limits::ELECTOR.log_entries;

#[test]
fn an_elector_writes_nothing_while_the_merged_log_exceeds_its_limit() {
    let log = leftovers(ENTRIES + 1);
    for in_first_block in [ENTRIES / 2, ENTRIES + 1] {
        let mut world = World::electors(1, 1, |_| {});
        world.write_region(0, 1, &log[..in_first_block]);
        world.write_region(63, 1, &log[in_first_block..]);
        world.pass(SECOND.times(3));
        assert_eq!(world.hosts[0].writes, 0, "an entry would be lost");
        assert!(world.told(0, &Event::Fault(Fault::LogFull)));
    }
}

#[test]
fn a_full_log_is_handed_on_whole_and_nobody_becomes_a_candidate() {
    let mut world = World::electors(1, 1, |_| {});
    world.write_region(0, 1, &leftovers(ENTRIES));
    world.pass(SECOND.times(3));
    assert!(world.told(0, &Event::Fault(Fault::LogAlmostFull)));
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

/// Each block has another dead writer, so the notes on writers overflow. Every vote is needed.
#[test]
fn electors_fence_all_leaders_in_the_longest_log_that_leaves_an_entry_for_each() {
    for count in [1, ELECTORS_MAX] {
        let mut world = World::electors(count as u16, count, |_| {});
        let log = leftovers(ENTRIES - count);
        (0..REGION_BLOCKS).for_each(|index| world.write_region(index, 1, &log));
        let leader = world.expect_lead(SECOND.times(10));
        let mut fenced = world.hosts[leader].fenced.clone();
        fenced.sort_unstable();
        assert_eq!(fenced, log);
    }
}

/// A5. The super block names a leader, but its heartbeat was never heard.
#[test]
fn an_elector_that_comes_to_a_crowd_keeps_the_entry_wait_and_writes_no_vote() {
    let mut world = World::electors(1, 1, |_| {});
    let leader = leftovers(1).pop();
    world.disk.change_super(|state| state.server = leader);
    for write_nr in 1..400 {
        (0..VOTERS_MAX - 1).for_each(|index| world.write_region(index, write_nr, &[]));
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

/// A5. The notes overflow, so the elector never counts P active writers.
#[test]
fn an_elector_pauses_when_more_than_p_others_with_lower_rids_join_the_election() {
    let mut world = World::electors(2, 1, |config| config.rid = rid(999));
    world.pass(SECOND);
    for write_nr in 1..400 {
        (0..VOTERS_MAX + 4).for_each(|index| world.write_region(index, write_nr, &[]));
        world.pass(Duration::from_millis(10));
    }
    assert!(world.saw(0, |event| matches!(
        event,
        Event::Fault(Fault::TooManyVoters { .. })
    )));
}

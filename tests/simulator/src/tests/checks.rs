//! For each check, a world with a violation, and one without.

use ostrakon_core::format::Mark;
use ostrakon_core::{BlockNo, FenceRequest, SuperBlock, Term, Unmounted};

use super::stub::{
    ballot, begin_super, entry, expect_violation, lead, mark, region_block, seal, settle, stops, stranger,
    takes_over, update, withdraw, world, write, write_region, write_super, write_table,
};
use crate::check::Counts;
use crate::check::NEEDLESS_PERCENT_MAX;
use crate::disk::DiskStep;
use crate::scenario::voters;
use crate::trace::TraceMode;

#[test]
fn accepts_orderly_succession() {
    let mut world = world(1);
    let first = lead(&mut world, 1, 0);
    write_table(&mut world, 0, 1, &[0, 1, 4]);
    let stopped = stops(&world);
    update(&mut world, 0, &stopped);
    let second = lead(&mut world, 2, 1);
    world.procs[0].evicted = true;
    write_table(&mut world, 1, 2, &[1, 4]);
    world.procs[1].fenced = true;
    lead(&mut world, 3, 2);
    assert_eq!(world.failure, None);
    assert!(world.check.leaders[&first].stopped_at.is_some());
    assert!(world.check.leaders[&second].stopped_at.is_none());
}

#[test]
fn detects_takeover_without_election() {
    let mut world = world(1);
    let state = takes_over(&world, ballot(&world, 1, 0));
    write_super(&mut world, 0, 0, &state);
    expect_violation(&world, "never won");
}

#[test]
fn detects_takeover_without_seal() {
    let mut world = world(1);
    let early = ballot(&world, 1, 0);
    world.elected(0, early);
    let state = takes_over(&world, early);
    write_super(&mut world, 0, 0, &state);
    expect_violation(&world, "sealed false");
}

#[test]
fn detects_takeover_with_foreign_ballot() {
    let mut world = world(1);
    let other = seal(&mut world, 1, 0);
    let state = takes_over(&world, other);
    write_super(&mut world, 1, 0, &state);
    expect_violation(&world, "writes a superblock that names");
}

#[test]
fn detects_takeover_before_predecessor_is_fenced() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    lead(&mut world, 2, 1);
    expect_violation(&world, "is not silent");
}

#[test]
fn clean_stop_in_one_superblock_copy_does_not_permit_takeover() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    let stopped = stops(&world);
    write_super(&mut world, 0, 0, &stopped);
    let second = seal(&mut world, 2, 1);
    let state = takes_over(&world, second);
    write_super(&mut world, 1, 1, &state);
    expect_violation(&world, "is not silent");
}

#[test]
fn clean_stop_record_is_valid_before_its_zero_padding_is_written() {
    for dies in [false, true] {
        let mut world = world(1);
        let first = lead(&mut world, 1, 0);
        let stopped = stops(&world);
        write_super(&mut world, 0, 0, &stopped);
        let pending = begin_super(&mut world, 0, 1, &stopped);
        assert!(world.check.leaders[&first].stopped_at.is_none());
        world.land(pending, 0);
        assert!(world.check.leaders[&first].stopped_at.is_some());
        if dies {
            world.procs[0].dead = true;
            world.abandon_io(0);
        }
        lead(&mut world, 2, 1);
        world.disk_step(DiskStep::Piece(pending, 1));
        let [copy, other] = world.check.supers;
        assert_eq!(copy, other, "the late zeros have changed nothing");
        assert_eq!(world.failure, None);
    }
}

#[test]
fn clean_stop_record_is_invalid_if_only_its_zero_padding_is_written() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    let stopped = stops(&world);
    write_super(&mut world, 0, 0, &stopped);
    let pending = begin_super(&mut world, 0, 1, &stopped);
    world.land(pending, 1);
    let second = seal(&mut world, 2, 1);
    let state = takes_over(&world, second);
    write_super(&mut world, 1, 0, &state);
    expect_violation(&world, "is not silent");
    // The leader continues, and the late write of its predecessor lands.
    world.failure = None;
    settle(&mut world);
    write_super(&mut world, 1, 1, &state);
    assert_eq!(world.failure, None);
    world.land(pending, 0);
    expect_violation(&world, "its sequence number goes back");
}

#[test]
fn tolerates_one_late_write_but_detects_two() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    let stopped = stops(&world);
    let late = [0, 1].map(|copy| {
        let pending = begin_super(&mut world, 0, copy, &stopped);
        world.failure = None;
        pending
    });
    world.procs[0].fenced = true;
    lead(&mut world, 2, 1);
    assert_eq!(world.failure, None, "a fenced leader is silent");
    world.land(late[0], 0);
    assert_eq!(world.failure, None);
    world.land(late[1], 0);
    expect_violation(&world, "has lost state");
}

#[test]
fn stale_superblock_write_is_allowed_only_if_issued_before_fence() {
    for fenced in [false, true] {
        let mut world = world(1);
        lead(&mut world, 1, 0);
        let old = *world.check.super_block().unwrap();
        let second = seal(&mut world, 2, 1);
        world.procs[0].fenced = true;
        let state = takes_over(&world, second);
        write_super(&mut world, 1, 0, &state);
        assert_eq!(world.failure, None);
        // The same write, but issued before the fence.
        let pending = begin_super(&mut world, 0, 1, &old);
        (world.failure, world.procs[0].fenced) = (None, fenced);
        world.land(pending, 0);
        if fenced {
            assert_eq!(world.failure, None);
        } else {
            expect_violation(&world, "its sequence number goes back");
        }
    }
}

#[test]
fn detects_leader_acting_after_giving_up() {
    for acts in [false, true] {
        let scenario = voters(3).quorum(1).no_autostart();
        let mut world = scenario.world(1, TraceMode::Off);
        world.restart(0);
        let server = world.expect_leader();
        let first = world.serves(server).expect("it serves");
        // The leader keeps its right to act, and does not learn that another leader takes over.
        world.pause(server);
        assert!(world.may_act(world.check.leaders[&first].proc).is_some());
        if !acts {
            world.crash(server);
        }
        world
            .check
            .leaders
            .get_mut(&first)
            .expect("it was elected")
            .gave_up = true;
        let stub = stranger(&mut world, 1);
        lead(&mut world, 2, stub);
        if acts {
            expect_violation(&world, "is not silent");
        } else {
            assert_eq!(world.failure, None);
        }
    }
}

#[test]
fn detects_superblock_write_by_superseded_leader() {
    let mut world = world(1);
    let first = lead(&mut world, 1, 0);
    world.procs[0].fenced = true;
    lead(&mut world, 2, 1);
    let back = SuperBlock {
        server: Some(first),
        ..takes_over(&world, first)
    };
    write_super(&mut world, 0, 0, &back);
    expect_violation(&world, "has taken over");
    // Without a fence, the write may not land either.
    (world.failure, world.procs[0].fenced) = (None, false);
    settle(&mut world);
    expect_violation(&world, "goes back");
}

#[test]
fn detects_superblock_field_regression() {
    type Change = fn(&mut SuperBlock);
    let changes: [(Change, &str); 6] = [
        (|state| state.silent_up_to = Mark::NONE, "silent_up_to goes back"),
        (|state| state.seq -= 2, "uses number 2 again"),
        (|state| state.seq -= 1, "uses number 3 again"),
        (|state| state.unmount_barrier -= 1, "barrier goes back"),
        (|state| state.unmount_barrier += 2, "barrier skips"),
        (|state| state.quorum_count += 1, "what format fixed"),
    ];
    for (change, says) in changes {
        let mut world = world(1);
        let leader = lead(&mut world, 2, 0);
        let mut state = takes_over(&world, leader);
        state.unmount_barrier += 1;
        update(&mut world, 0, &state);
        assert_eq!(world.failure, None);
        let mut state = takes_over(&world, leader);
        change(&mut state);
        if says.contains("again") {
            state.server_addr = Some(world.hosts[0].addr);
        }
        write_super(&mut world, 0, 0, &state);
        expect_violation(&world, says);
    }
}

#[test]
fn detects_wrong_server_address() {
    let mut world = world(1);
    let leader = lead(&mut world, 1, 0);
    let mut state = takes_over(&world, leader);
    state.server_addr = Some(world.hosts[1].addr);
    write_super(&mut world, 0, 0, &state);
    expect_violation(&world, "the address is not the server's");
}

#[test]
fn detects_client_table_write_before_leadership() {
    let mut world = world(1);
    let leader = seal(&mut world, 1, 0);
    let state = takes_over(&world, leader);
    write_super(&mut world, 0, 0, &state);
    assert_eq!(world.failure, None);
    write_table(&mut world, 0, 1, &[0]);
    expect_violation(&world, "writes the client table");
}

#[test]
fn detects_write_outside_permitted_blocks() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    write(&mut world, 0, BlockNo(3), &[0; 4096]);
    expect_violation(&world, "where nobody may");
}

#[test]
fn detects_vote_by_plain_client() {
    let mut world = world(1);
    write_region(&mut world, 4, 0, &[]);
    expect_violation(&world, "is no voter");
}

#[test]
fn detects_concurrent_quorum_region_writes() {
    let mut world = world(1);
    let (at, block) = region_block(&world, 0, 3, &[]);
    write(&mut world, 0, at, &block);
    let (at, block) = region_block(&world, 0, 4, &[]);
    write(&mut world, 0, at, &block);
    expect_violation(&world, "outstanding");
}

#[test]
fn detects_quorum_block_with_wrong_writer() {
    let mut world = world(1);
    let (at, block) = region_block(&world, 0, 3, &[]);
    write(&mut world, 1, at, &block);
    settle(&mut world);
    expect_violation(&world, "which now says");
}

#[test]
fn detects_lost_sealed_ballot() {
    let mut world = world(1);
    seal(&mut world, 1, 0);
    for index in 0..26 {
        write_region(&mut world, 1, index, &[]);
    }
    expect_violation(&world, "forgotten");
}

#[test]
fn detects_false_fence_mark() {
    let mut world = world(1);
    let first = seal(&mut world, 1, 0);
    mark(&mut world, 1, 40, first);
    expect_violation(&world, "is fenced, which it is not");
}

#[test]
fn sealed_ballot_may_vanish_only_after_fence_mark() {
    for marked in [false, true] {
        let mut world = world(1);
        let first = seal(&mut world, 1, 0);
        world.procs[0].fenced = true;
        if marked {
            mark(&mut world, 1, 40, first);
            write_region(&mut world, 1, 40, &[]);
        }
        for index in 0..28 {
            write_region(&mut world, 1, index, &[]);
        }
        if marked {
            assert_eq!(world.failure, None);
        } else {
            expect_violation(&world, "forgotten");
        }
    }
}

#[test]
fn detects_ballot_reuse() {
    let mut world = world(1);
    let twice = ballot(&world, 1, 0);
    world.elected(0, twice);
    world.elected(0, twice);
    expect_violation(&world, "used twice");
}

#[test]
fn detects_candidate_withdrawing_after_superblock_claim() {
    let mut world = world(1);
    let leader = lead(&mut world, 1, 0);
    world.gave_up(leader);
    expect_violation(&world, "may still land");
}

#[test]
fn detects_fence_of_withdrawn_candidate() {
    for overwritten in [false, true] {
        let mut world = world(1);
        let first = seal(&mut world, 1, 0);
        withdraw(&mut world, first, 40);
        if overwritten {
            // No block declares the ballot void any more, so a new node cannot know it.
            write_region(&mut world, 2, 40, &[first]);
        }
        seal(&mut world, 2, 1);
        let request = FenceRequest {
            victim: entry(&world, first),
            attempt: 1,
        };
        world.fence_request(1, &request);
        if overwritten {
            assert_eq!(world.failure, None);
        } else {
            expect_violation(&world, "had withdrawn");
        }
    }
}

#[test]
fn detects_fence_of_cleanly_stopped_leader() {
    let mut world = world(1);
    let first = lead(&mut world, 1, 0);
    let stopped = stops(&world);
    update(&mut world, 0, &stopped);
    seal(&mut world, 2, 1);
    let request = FenceRequest {
        victim: entry(&world, first),
        attempt: 1,
    };
    world.fence_request(1, &request);
    expect_violation(&world, "had stopped cleanly");
}

#[test]
fn detects_incorrect_log_entry() {
    let mut world = world(1);
    let first = lead(&mut world, 1, 0);
    seal(&mut world, 2, 1);
    let mut victim = entry(&world, first);
    victim.addr = world.hosts[2].addr;
    world.fence_request(1, &FenceRequest { victim, attempt: 1 });
    expect_violation(&world, "what is not true");
}

#[test]
fn detects_admission_without_client_record() {
    let mut world = world(1);
    let leader = lead(&mut world, 1, 0);
    world.client_connected(4, leader);
    expect_violation(&world, "never had a record");
}

#[test]
fn detects_admission_after_record_removal() {
    let mut world = world(1);
    let leader = lead(&mut world, 1, 0);
    write_table(&mut world, 0, 1, &[0, 4]);
    world.client_connected(4, leader);
    write_table(&mut world, 0, 2, &[0]);
    expect_violation(&world, "neither leaves nor was evicted");
    world.failure = None;
    world.client_connected(4, leader);
    expect_violation(&world, "its record is gone");
}

#[test]
fn detects_unmount_barrier_releasing_active_client() {
    let mut world = world(1);
    let leader = lead(&mut world, 1, 0);
    write_table(&mut world, 0, 1, &[0, 4]);
    world.procs[0].unmounting = true;
    let mut state = takes_over(&world, leader);
    state.unmount_barrier += 1;
    write_super(&mut world, 0, 0, &state);
    expect_violation(&world, "did not say farewell");
}

#[test]
fn detects_record_left_after_unmount() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    write_table(&mut world, 0, 1, &[0, 4]);
    world.procs[4].unmounting = true;
    world.procs[4].ended = Some(Unmounted::Farewell);
    world.check_end(4);
    expect_violation(&world, "still in the table");
}

#[test]
fn detects_resurrected_client_record() {
    let mut world = world(1);
    lead(&mut world, 1, 0);
    world.procs[4].dead = true;
    world.procs[4].ended = Some(Unmounted::Farewell);
    write_table(&mut world, 0, 1, &[0, 4]);
    expect_violation(&world, "in the table again");
}

#[test]
fn detects_unrequested_unmount() {
    let mut world = world(1);
    world.procs[4].ended = Some(Unmounted::Barrier);
    world.check_end(4);
    expect_violation(&world, "without being asked");
}

#[test]
fn void_ballot_may_vanish_from_quorum_region() {
    let mut world = world(1);
    let leader = seal(&mut world, 1, 0);
    world.gave_up(leader);
    for index in 0..28 {
        write_region(&mut world, 1, index, &[]);
    }
    assert_eq!(world.failure, None);
    assert_eq!(leader.term, Term(1));
}

#[test]
fn detects_excessive_fencing_of_healthy_nodes() {
    let counts = |fences, needless_fences| Counts {
        fences,
        needless_fences,
        ..Counts::default()
    };
    for (fences, most) in [(200, 21), (400, 36), (45_805, 2_904)] {
        assert!(
            !counts(fences, most).has_too_many_needless_fences(NEEDLESS_PERCENT_MAX),
            "{most} of {fences}"
        );
        assert!(
            counts(fences, most + 1).has_too_many_needless_fences(NEEDLESS_PERCENT_MAX),
            "{most} of {fences} and one more"
        );
    }
    assert!(
        !counts(199, 199).has_too_many_needless_fences(NEEDLESS_PERCENT_MAX),
        "so few show nothing"
    );
}

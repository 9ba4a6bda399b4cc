//! The incremental resync, its undo file, lost writes and split brain (C11 to C14).

use alloc::vec::Vec;

use ostrakon_core::store::{Block, Notice};
use ostrakon_core::{BlockNo, DiskRequest, Duration};

use super::rig::{CODEC, Rig, checkpoint_record, map, test_block, version};
use super::{before_resync, disconnected, header, leads, paired, reads_store, resync, writes_store};
use crate::blocks::{BITMAP, CopyLabel, LABELS, UNDO_HEADER};
use crate::rules::Rules;
use crate::rules::Standing::{Alone, Behind, Paired};
use crate::{Degraded, Device, Fallback, Redundancy, Stall};

/// A block in another region and another comparison than [`test_block`].
fn distant_block() -> BlockNo {
    BlockNo(test_block().0 + 64)
}

/// This host goes standalone by consent, and invites nobody yet.
pub(super) fn standalone(mut rig: Rig, host: usize) -> Rig {
    let read = rig.elect(host, 7);
    assert!(rig.succeeds(host, read));
    rig
}

fn both_have(rig: &Rig, block: Block) -> bool {
    rig.hosts
        .iter()
        .all(|host| host.replica.block(test_block()) == block)
}

/// Marks so many regions that in-sync replicas set sync points.
fn force_sync_points(rig: &mut Rig) {
    for _ in 0..2 {
        for region in 4..12 {
            rig.write_at(0, BlockNo(test_block().0 + 4 * region), &version(0), false);
        }
        rig.run_for(Duration::from_millis(300));
    }
}

/// A resync that has overwritten [`test_block`], and cannot end.
fn stuck_resync(mut rig: Rig) -> Rig {
    rig.hosts[1].holds_io = |device, request| {
        device == Device::Copy
            && matches!(*request, DiskRequest::Read { first, .. } if first == distant_block())
    };
    rig.notify_recovered(0);
    rig.settle();
    assert!(both_have(&rig, version(2)) && rig.replica_states() == [Alone, Behind]);
    rig
}

/// What a promotion of host 1 would find at [`test_block`].
fn promoted(rig: &Rig) -> Option<Block> {
    let host = &rig.hosts[1];
    let id = rig
        .label(1)
        .undo
        .filter(|&id| CODEC.is_undo_header_of(id, &host.undo.block(UNDO_HEADER)))?;
    let saved = host.undo.durable.get(&test_block()).and_then(|entry| {
        CODEC.read_undo_entry(id, test_block(), entry, || host.replica.block(test_block()))
    });
    Some(saved.unwrap_or(host.replica.block(test_block())))
}

pub(super) fn a_write_waits_for_its_mark(rules: Rules) -> bool {
    let mut rig = standalone(paired(rules), 0);
    rig.hosts[0].holds_io = |_, request| matches!(*request, DiskRequest::Write { first: BITMAP, .. });
    rig.write(0, 3, true);
    rig.settle();
    both_have(&rig, version(2))
}

pub(super) fn an_unacknowledged_write_of_the_peer_is_reverted(rules: Rules) -> bool {
    let mut rig = paired(rules);
    rig.hosts[0].holds_io = |_, request| matches!(*request, DiskRequest::Write { first: BITMAP, .. });
    rig.write(0, 3, true);
    rig.settle();
    rig.hosts[0].holds_io = |_, _| false;
    rig.power_cycle(0);
    both_have(&resync(standalone(rig, 0)), version(2))
}

pub(super) fn a_restored_replica_is_compared_in_full(rules: Rules) -> bool {
    let mut rig = paired(rules);
    let snapshot = rig.hosts[1].replica.clone();
    rig.write(0, 3, true);
    for _ in 0..2 {
        force_sync_points(&mut rig);
    }
    rig.hosts[1].replica = snapshot;
    rig.power_cycle(1);
    both_have(&resync(standalone(rig, 0)), version(3))
}

pub(super) fn a_write_without_marks_is_found(rules: Rules) -> bool {
    let mut rig = standalone(paired(rules), 0);
    rig.hosts[0].replica.durable.insert(test_block(), version(3));
    rig.put_label(
        0,
        CopyLabel {
            bitmap: None,
            ..rig.label(0)
        },
    );
    rig.power_cycle(0);
    both_have(&resync(standalone(rig, 0)), version(3))
}

pub(super) fn a_cached_write_outlives_its_mark(rules: Rules) -> bool {
    let mut rig = paired(rules);
    rig.write(0, 3, false);
    for _ in 0..2 {
        force_sync_points(&mut rig);
    }
    rig.power_cycle(1);
    both_have(&resync(standalone(rig, 0)), version(3))
}

pub(super) fn a_hanging_write_stays_marked(rules: Rules) -> bool {
    let mut rig = paired(rules);
    rig.hosts[0].holds_io = writes_store;
    rig.write(0, 3, true);
    for _ in 0..2 {
        force_sync_points(&mut rig);
    }
    rig.hosts[0].holds_io = |_, _| false;
    rig.power_cycle(0);
    both_have(&resync(standalone(rig, 0)), version(2))
}

pub(super) fn a_resumed_resync_skips_nothing(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    rig.hosts[1].holds_io = reads_store;
    rig.notify_recovered(0);
    rig.run_for(Duration::from_millis(600));
    rig.hosts[1].holds_io = |_, _| false;
    rig.power_cycle(1);
    both_have(&resync(rig), version(2))
}

pub(super) fn a_write_waits_for_the_undo_file(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    rig.hosts[1].holds_io = |device, request| match *request {
        DiskRequest::Write { first, .. } => device == Device::Undo && first == test_block(),
        DiskRequest::Read { first, .. } => device == Device::Copy && first == distant_block(),
        DiskRequest::Flush { .. } => false,
    };
    rig.notify_recovered(0);
    rig.settle();
    promoted(&rig) == Some(version(1))
}

pub(super) fn a_restart_keeps_the_state_from_before_the_resync(rules: Rules) -> bool {
    let mut rig = stuck_resync(before_resync(rules));
    rig.flush(0);
    rig.settle();
    rig.power_cycle(1);
    let write = rig.write(0, 3, true);
    assert!(rig.succeeds(0, write) && both_have(&rig, version(3)));
    promoted(&rig) == Some(version(1))
}

/// In-sync replicas whose last checkpoint is number 5. One of them lacks the write of map `seq`.
fn after_lost_write(rules: Rules, host: usize, seq: u64) -> Rig {
    let mut rig = paired(rules);
    rig.write_at(0, test_block(), &map(seq), true);
    let (at, block) = checkpoint_record(5);
    rig.write_at(0, at, &block, true);
    rig.settle();
    rig.hosts[host].replica.durable.insert(test_block(), map(3));
    rig
}

pub(super) fn a_new_leader_takes_the_write_that_it_has_lost(rules: Rules) -> bool {
    let mut rig = standalone(after_lost_write(rules, 1, 5), 1);
    rig.notify_recovered(1);
    rig.settle();
    both_have(&rig, map(5)) && rig.report(1).healed == 1
}

pub(super) fn an_unfinished_checkpoint_is_no_lost_write(rules: Rules) -> bool {
    let rig = resync(standalone(after_lost_write(rules, 0, 6), 0));
    both_have(&rig, map(3)) && rig.report(0).healed == 0
}

pub(super) fn a_block_of_another_history_never_wins(rules: Rules) -> bool {
    let mut rig = standalone(after_lost_write(rules, 0, 5), 0);
    rig.put_label(
        1,
        CopyLabel {
            bitmap: None,
            ..rig.label(1)
        },
    );
    rig.power_cycle(1);
    both_have(&resync(rig), map(3))
}

pub(super) fn split_brain_outlives_its_evidence(rules: Rules) -> bool {
    let mut rig = disconnected(rules, [header(Alone); 2]);
    rig.link();
    let mut restarted = Rig::new(rules, [header(Alone), header(Behind)]);
    restarted.put_label(0, rig.label(0));
    restarted.settle();
    !leads(restarted, 0)
}

#[test]
fn split_brain_ends_when_one_replica_is_deleted() {
    let mut rig = Rig::new(Rules::ALL, [header(Alone); 2]);
    rig.link();
    assert_eq!(rig.report(0).replicas, Redundancy::One(Degraded::Split));
    rig.hosts[1].replica = Default::default();
    rig.power_cycle(1);
    assert!(!resync(standalone(rig, 0)).label(0).has_diverged);
}

#[test]
fn resync_reads_only_the_changed_region() {
    let mut rig = standalone(paired(Rules::ALL), 0);
    rig.write(0, 3, true);
    rig.power_cycle(1);
    rig.hosts[0].replica.blocks_read.clear();
    let rig = resync(rig);
    assert!(both_have(&rig, version(3)));
    assert_eq!(rig.hosts[0].replica.blocks_read.range(test_block()..).count(), 4);
    assert!(rig.hosts[1].undo.durable.is_empty());
}

#[test]
fn full_resync_resumes_after_both_hosts_have_restarted() {
    let mut rig = stuck_resync(before_resync(Rules::ALL));
    rig.run_for(Duration::from_millis(1_200));
    for host in 0..2 {
        rig.power_cycle(host);
    }
    rig.hosts[1].holds_io = |_, _| false;
    let mut rig = standalone(rig, 0);
    rig.hosts[0].replica.blocks_read.clear();
    let rig = resync(rig);
    assert_eq!(
        rig.hosts[0]
            .replica
            .blocks_read
            .range(BlockNo(test_block().0 + 4)..)
            .next()
            .map(|(&at, _)| at),
        Some(distant_block())
    );
}

#[test]
fn failed_undo_file_is_reported_and_the_resync_continues() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[1].undo.is_full = true;
    let rig = stuck_resync(rig);
    assert_eq!((rig.label(1).undo, rig.label(1).is_consistent), (None, false));
    assert_eq!(
        [0, 1].map(|host| rig.report(host).fallback),
        [Some(Fallback::UndoFailed); 2]
    );
}

#[test]
fn undo_file_timeout_interrupts_resync_but_keeps_undo_data() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[1].undo.timeouts = Vec::from([test_block()]);
    rig.notify_recovered(0);
    rig.settle();
    assert!(promoted(&rig) == Some(version(1)));
}

#[test]
fn read_timeout_never_causes_repair_from_older_block() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[0].replica.timeouts = Vec::from([test_block()]);
    rig.notify_recovered(0);
    rig.run_for(Duration::from_secs(4));
    assert_eq!(
        (rig.replica_states(), rig.report(0).mismatched),
        ([Paired; 2], Some(test_block().0))
    );
    assert!(rig.hosts[0].replica.block(test_block()) == version(2));
}

#[test]
fn block_that_store_has_rejected_never_replaces_newer_one() {
    let mut rig = standalone(after_lost_write(Rules::ALL, 0, 6), 0);
    rig.hosts[0]
        .mirror
        .handle_notice(rig.now, &Notice::Damaged(test_block()));
    assert!(both_have(&resync(rig), map(6)));
}

#[test]
fn resync_continues_past_read_timeout() {
    for host in 0..2 {
        let mut rig = before_resync(Rules::ALL);
        rig.hosts[host].replica.timeouts = Vec::from([BlockNo(test_block().0 + 1)]);
        rig.notify_recovered(0);
        rig.run_for(Duration::from_millis(300));
        assert!(rig.replica_states() == [Paired; 2] && both_have(&rig, version(2)));
    }
}

#[test]
fn failed_disk_is_not_repaired_with_older_blocks() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[0].replica.timeouts = Vec::from([test_block(), LABELS[0]]);
    rig.notify_recovered(0);
    rig.run_for(Duration::from_millis(300));
    assert!(
        rig.replica_states() == [Alone, Behind] && rig.hosts[0].replica.block(test_block()) == version(2)
    );
}

#[test]
fn flapping_link_reports_stalled_resync_until_progress() {
    let mut rig = before_resync(Rules::ALL);
    for _ in 0..3 {
        rig.power_cycle(1);
    }
    assert_eq!(
        rig.report(0).replicas,
        Redundancy::One(Degraded::Stalled(Stall::Link))
    );
    assert!(matches!(
        stuck_resync(rig).report(0).replicas,
        Redundancy::Resyncing(1..)
    ));
}

#[test]
fn scrub_repairs_a_lost_write_of_either_replica() {
    for host in 0..2 {
        let mut rig = after_lost_write(Rules::ALL, host, 6);
        rig.run_for(Duration::from_secs(4));
        assert!(both_have(&rig, map(6)) && rig.report(0).healed == 1);
    }
}

#[test]
fn scrub_reports_unresolvable_mismatch() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[1].replica.durable.insert(test_block(), version(9));
    rig.run_for(Duration::from_secs(4));
    assert_eq!(rig.report(0).mismatched, Some(test_block().0));
    assert!(rig.hosts.each_ref().map(|host| host.replica.block(test_block())) == [2, 9].map(version));
}

#[test]
fn idle_store_is_read_once_in_a_scrub_period() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[1].replica.blocks_read.clear();
    rig.run_for(Duration::from_secs(10));
    assert!(
        rig.hosts[1]
            .replica
            .blocks_read
            .range(test_block()..)
            .map(|(_, &reads)| reads)
            .eq([1; 72])
    );
}

#[test]
fn leader_shutdown_waits_for_resync() {
    let mut rig = stuck_resync(before_resync(Rules::ALL));
    assert!(!rig.hosts[0].mirror.request_shutdown(rig.now));
    rig.run_for(Duration::from_secs(4));
    assert!(!rig.hosts[0].mirror.request_shutdown(rig.now));
    rig.hosts[1].holds_io = |_, _| false;
    rig.settle();
    assert!(rig.hosts[0].mirror.request_shutdown(rig.now));
    rig.settle();
    assert_eq!(rig.replica_states(), [Paired; 2]);
}

#[test]
fn standby_shutdown_waits_until_leader_is_standalone() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[0].holds_io = |device, _| device == Device::Witness;
    assert!(rig.hosts[1].mirror.request_shutdown(rig.now) && rig.hosts[1].mirror.is_needed_by_peer(rig.now));
    rig.run_for(Duration::from_millis(300));
    assert_eq!(rig.replica_states(), [Alone, Behind]);
    assert!(!rig.hosts[1].mirror.is_needed_by_peer(rig.now));
}

#[test]
fn partial_messages_count_as_link_activity() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[0].holds_messages = true;
    for _ in 0..20 {
        rig.hosts[1].mirror.handle_link_activity(rig.now);
        rig.settle();
    }
    assert_eq!(rig.report(1).replicas, Redundancy::Two);
}

#[test]
fn misread_block_is_read_again_before_it_reaches_the_peer() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[1].replica.durable.insert(test_block(), [0xAA; _]);
    rig.hosts[0].replica.corrupts_next_read = true;
    assert!(both_have(&resync(rig), version(2)));
}

//! Who leads after a promotion, and what is saved (C17, C19 to C21).

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{DiskRequest, Duration, IoId};

use super::histories::{PROMOTED, history, put_replica};
use super::resync::standalone;
use super::rig::{Rig, WITNESS, superblock, test_block, version};
use super::{before_resync, header, paired};
use crate::blocks::{CopyLabel, LABELS, UNDO_HEADER, place, seat_history_block};
use crate::history::{BRANCH_LEASE, BranchId, History};
use crate::rules::Standing::{Alone, Behind, Paired};
use crate::rules::{Head, Occasion, Rules};
use crate::{
    Degraded, Device, Fallback, Obstacle, Redundancy, ReplicaTrouble, Stall, UndoPolicy, Verification,
};

const SECOND: Duration = Duration::from_secs(1);

/// Host 0 restarts with neither its peer nor the witness. Returns why it does not lead.
fn restart_alone(rig: &mut Rig) -> Option<Obstacle> {
    rig.restart(0);
    rig.hosts[0].mirror.handle_vanished(rig.now, Device::Witness);
    rig.run_for(SECOND.times(2));
    rig.report(0).obstacle
}

pub(super) fn standalone_replica_waits_for_evidence(rules: Rules) -> bool {
    let by_witness = |rig: &mut Rig| rig.hosts[0].mirror.handle_opened(rig.now, Device::Witness);
    [by_witness, Rig::link].into_iter().all(|confirm| {
        let mut rig = before_resync(rules);
        let waits = restart_alone(&mut rig) == Some(Obstacle::Unconfirmed);
        confirm(&mut rig);
        rig.settle();
        let read = rig.elect(0, 2);
        waits && rig.succeeds(0, read)
    })
}

#[test]
fn operator_confirms_one_start() {
    let mut rig = before_resync(Rules::ALL);
    let is_confirmed = true;
    rig.put_label(
        0,
        CopyLabel {
            is_confirmed,
            ..rig.label(0)
        },
    );
    assert_eq!(
        [(); 2].map(|()| restart_alone(&mut rig)),
        [None, Some(Obstacle::Unconfirmed)]
    );
}

#[test]
fn witness_that_neither_host_has_used_confirms_nothing() {
    for (witness, expected) in [(Some(WITNESS), None), (None, Some(Obstacle::Unconfirmed))] {
        let mut rig = Rig::new(
            Rules::ALL,
            [
                Head {
                    witness,
                    ..header(Alone)
                },
                header(Behind),
            ],
        );
        rig.hosts[1].mirror.handle_vanished(rig.now, Device::Witness);
        rig.run_for(SECOND.times(3));
        assert_eq!(rig.report(0).obstacle, expected);
    }
}

/// Gives host 1 a replica that was promoted over host 0's present branch.
fn promote(rig: &mut Rig) {
    let mut promoted = History::unknown(&PROMOTED, BranchId::MIN);
    promoted.abandon(&History {
        is_open: true,
        ..history(rig, 0).unwrap()
    });
    put_replica(rig, 1, PROMOTED, Some(promoted));
}

/// The rig has no store whose log could grow.
fn advance_log(rig: &mut Rig, records: u64, revisions: u64) {
    let mut own = history(rig, 0).unwrap();
    own.position.logged += records;
    own.position.revision += revisions;
    let header = rig.header(0);
    let node = &mut rig.hosts[0].mirror.node;
    (node.replica).write_header_and_history(&mut node.io, header, Some(own), Occasion::Other);
    rig.settle();
}

/// The lease has expired when the leader learns of the promotion.
pub(super) fn only_writes_after_the_last_heartbeat_begin_a_branch(rules: Rules) -> bool {
    [(0, Behind), (1, Alone)]
        .into_iter()
        .all(|(late_records, expected)| {
            let mut rig = before_resync(rules);
            // A leader that has not written would soon invite its peer.
            rig.write(0, 3, true);
            advance_log(&mut rig, 1, 1);
            rig.run_for(SECOND.times(2));
            rig.hosts[0].holds_io = |device, _| device == Device::Witness;
            advance_log(&mut rig, late_records, late_records);
            rig.run_for(BRANCH_LEASE);
            let read = rig.read(0);
            assert!(rig.succeeds(0, read));
            promote(&mut rig);
            rig.power_cycle(1);
            rig.run_for(SECOND.times(3));
            let read = rig.read(0);
            rig.settle();
            rig.replica_states() == [expected, Alone] && rig.hosts[0].completions.get(&read) == Some(&false)
        })
}

#[test]
fn leader_waits_for_the_witness_after_an_import() {
    let mut rig = before_resync(Rules::ALL);
    let at = seat_history_block(SeatNumber::One);
    let before = rig.witness.block(at);
    rig.hosts[0].holds_io = |device, _| device == Device::Witness;
    advance_log(&mut rig, 1, 1 << 44);
    let read = rig.read(0);
    assert!(!rig.succeeds(0, read));
    rig.hosts[0].holds_io = |_, _| false;
    assert!(rig.succeeds(0, read) && rig.witness.block(at) != before);
}

fn write_superblock(rig: &mut Rig, host: usize, term: u64) {
    let request = DiskRequest::Write {
        id: IoId(1),
        first: LABELS[0],
        count: 1,
        durable: true,
        limit: SECOND,
    };
    rig.hosts[host].mirror.submit(rig.now, request, &superblock(term));
    rig.settle();
}

/// Whether host 0's election reads the superblock of this term, which its replica then has too.
fn reads_term(rig: &mut Rig, term: u64) -> bool {
    let request = DiskRequest::Read {
        id: IoId(2),
        first: LABELS[0],
        count: 1,
        limit: SECOND,
    };
    rig.hosts[0].mirror.submit(rig.now, request, &[]);
    rig.settle();
    rig.hosts[0].replica.block(place(LABELS[0])) == superblock(term)
}

pub(super) fn diverged_host_does_not_depose_the_leader(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    write_superblock(&mut rig, 0, 1);
    put_replica(
        &mut rig,
        1,
        PROMOTED,
        Some(History::unknown(&PROMOTED, BranchId::MIN)),
    );
    rig.power_cycle(1);
    write_superblock(&mut rig, 1, 9);
    reads_term(&mut rig, 1)
}

#[test]
fn standalone_leader_repairs_a_lower_ballot_and_checks_before_a_higher_one() {
    let mut rig = before_resync(Rules::ALL);
    rig.restart(1);
    let at = place(LABELS[0]);
    write_superblock(&mut rig, 0, 5);
    rig.witness.durable.insert(at, superblock(3));
    assert!(reads_term(&mut rig, 5) && rig.witness.block(at) == superblock(5));
    rig.witness.durable.insert(at, superblock(7));
    assert_eq!([(); 2].map(|()| reads_term(&mut rig, 7)), [false, true]);
}

pub(super) fn abandoned_replica_waits_for_its_export(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    promote(&mut rig);
    rig.hosts[0].can_export = false;
    rig.restart(0);
    rig.power_cycle(1);
    rig.elect(1, 2);
    rig.settle();
    rig.notify_recovered(1);
    rig.run_for(SECOND);
    let block = |rig: &Rig| rig.hosts[0].replica.block(test_block());
    let has_waited = block(&rig) == version(2) && rig.report(0).replica == Some(ReplicaTrouble::Unsaved);
    rig.hosts[0].can_export = true;
    rig.run_for(SECOND.times(4));
    has_waited
        && matches!(rig.hosts[0].exports[..], [(_, saved)] if saved == version(2))
        && (rig.replica_states(), block(&rig), rig.report(0).replica) == ([Paired; 2], version(1), None)
}

pub(super) fn peer_of_corrupt_source_is_exported_once(rules: Rules) -> bool {
    let results = [Verification::Corrupt(test_block()), Verification::Failed];
    results.into_iter().all(|verification| {
        let mut rig = paired(rules);
        rig.hosts[0].verification = None;
        rig.power_cycle(1);
        rig.run_for(SECOND);
        let has_waited = rig.replica_states() == [Alone, Behind] && rig.hosts[1].exports.is_empty();
        rig.hosts[0].verification = Some(verification);
        rig.run_for(SECOND);
        has_waited && rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.len() == 1
    })
}

/// Host 1 lacks a write, and its undo file is full. Host 0's verifications end with `verification`.
fn with_full_undo_file(mut rig: Rig, verification: Option<Verification>) -> Rig {
    rig.write(0, 3, true);
    rig.hosts[0].verification = verification;
    rig.hosts[1].undo.is_full = true;
    rig.power_cycle(1);
    rig.notify_recovered(0);
    rig.run_for(SECOND.times(10));
    rig
}

#[test]
fn resync_without_undo_file_needs_an_intact_source() {
    assert_eq!(
        with_full_undo_file(standalone(paired(Rules::ALL), 0), Some(Verification::Intact)).replica_states(),
        [Paired; 2]
    );
    let corrupt = Verification::Corrupt(test_block());
    for verification in [None, Some(Verification::Failed), Some(corrupt)] {
        let mut rig = with_full_undo_file(standalone(paired(Rules::ALL), 0), verification);
        assert!(rig.label(1).undo.is_some() && rig.hosts[1].replica.block(test_block()) == version(2));
        assert_eq!(rig.report(0).fallback, Some(Fallback::UndoFailed));
        if verification.is_some() {
            assert_eq!(
                rig.report(0).replicas,
                Redundancy::One(Degraded::Stalled(Stall::Undo))
            );
        }
        rig.hosts[0].verification = Some(corrupt);
        rig.hosts[1].undo.is_full = false;
        rig.run_for(SECOND.times(5));
        assert!(rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.len() == 1);
    }
}

#[test]
fn replica_that_requires_its_undo_file_waits_for_it() {
    resync_waits_if_undo_file_is_required_by(1);
}

#[test]
fn leader_that_requires_undo_files_waits_for_that_of_its_peer() {
    resync_waits_if_undo_file_is_required_by(0);
}

fn resync_waits_if_undo_file_is_required_by(host: usize) {
    let stalled = Redundancy::One(Degraded::Stalled(Stall::Undo));
    let mut rig = standalone(paired(Rules::ALL), 0);
    rig.hosts[host].mirror.node.io.settings.undo_policy = UndoPolicy::Required;
    let mut rig = with_full_undo_file(rig, Some(Verification::Intact));
    assert!(rig.label(1).undo.is_some() && rig.hosts[1].replica.block(test_block()) == version(2));
    assert_eq!(rig.report(0).replicas, stalled);
    let labels = rig.label(1).seq;
    // A retry must not change what the operator sees.
    let until = rig.now + SECOND.times(7);
    while rig.now < until {
        rig.step();
        let report = rig.report(1);
        assert_eq!(
            (report.replicas, report.fallback),
            (stalled, Some(Fallback::UndoFailed))
        );
    }
    assert!((2..=3).contains(&(rig.label(1).seq - labels)));
    rig.hosts[1].undo.is_full = false;
    rig.run_for(SECOND.times(4));
    assert!(rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.is_empty());
    assert_eq!(rig.report(0).fallback, Some(Fallback::Promotable));
}

#[test]
fn unreadable_undo_file_does_not_cancel_an_export() {
    let mut rig = paired(Rules::ALL);
    rig.hosts[0].verification = Some(Verification::Corrupt(test_block()));
    rig.hosts[1].can_export = false;
    rig.power_cycle(1);
    rig.run_for(SECOND);
    rig.hosts[1].undo.timeouts.push(UNDO_HEADER);
    rig.power_cycle(1);
    rig.run_for(SECOND);
    assert_eq!(
        (rig.replica_states(), rig.report(1).replica),
        ([Alone, Behind], Some(ReplicaTrouble::Unsaved))
    );
}

#[test]
fn ordinary_resync_exports_nothing() {
    let mut rig = paired(Rules::ALL);
    rig.power_cycle(1);
    rig.run_for(SECOND);
    assert!(rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.is_empty());
}

//! Which replicas a resync may overwrite (C10, C17), also if one has no history (C18).

use ostrakon_core::Duration;
use ostrakon_core::store::SeatNumber;

use super::rig::{CODEC, Rig, test_block, version};
use super::{EPOCH, OTHER_PAIR, before_resync, header, paired, resync};
use crate::blocks::{CopyLabel, ReplicaHistories, StatusRecord, history_blocks, status_record_block};
use crate::history::{BRANCH_LEASE, BranchId, History, Position};
use crate::message::{Body, Command, SessionRequest, UndoPolicy};
use crate::rules::Standing::{Alone, Behind, Paired};
use crate::rules::{Head, Invitation, Rule, Rules};
use crate::{Device, Message, Obstacle, rank};

pub(super) const PROMOTED: Head = Head {
    epoch: 2_048,
    pair: None,
    ..header(Alone)
};

pub(super) fn history(rig: &Rig, host: usize) -> Option<History> {
    rig.hosts[host].mirror.node.replica.history().cloned()
}

pub(super) fn put_replica(rig: &mut Rig, host: usize, header: Head, own: Option<History>) {
    let label = CopyLabel {
        head: header,
        names_histories: own.is_some(),
        bitmap: None,
        ..rig.label(host)
    };
    let histories = ReplicaHistories { own, rival: None };
    let blocks = history_blocks(label.seq).map(|at| (at, CODEC.replica_histories(at, label.seq, &histories)));
    rig.hosts[host].replica.durable.extend(blocks);
    rig.put_label(host, label);
}

pub(super) fn returned_disk_does_not_stop_the_leader(rules: Rules) -> bool {
    let foreign = History::unknown(&PROMOTED, BranchId::MIN);
    [Some(foreign), None].into_iter().all(|history| {
        let mut rig = paired(rules);
        put_replica(&mut rig, 1, PROMOTED, history);
        rig.power_cycle(1);
        rig.run_for(Duration::from_secs(1));
        let write = rig.write(0, 3, true);
        rig.succeeds(0, write)
            && rig.hosts[1].replica.block(test_block()) == version(2)
            && (0..2).all(|host| rig.report(host).obstacle == Some(Obstacle::Split))
    })
}

/// The leader has left the pairing at record 0. The invitation bypasses its own check.
pub(super) fn newer_replica_refuses_a_restored_leader(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    let newer = History {
        position: Position {
            committed: 1,
            logged: 2,
            revision: 3,
        },
        ..History::unknown(&header(Paired), BranchId::MIN)
    };
    put_replica(&mut rig, 1, header(Paired), Some(newer));
    rig.power_cycle(1);
    let request = SessionRequest::Invite(Invitation {
        epoch: EPOCH + 1,
        pair: OTHER_PAIR,
    });
    (rig.hosts[1].mirror).handle_message(
        rig.now,
        Message(Body::Command(1, Command::Open(request, UndoPolicy::Optional))),
    );
    rig.settle();
    rig.header(1) == header(Paired)
}

pub(super) fn leader_changes_its_branch_after_missed_heartbeats(rules: Rules) -> bool {
    let mut rig = before_resync(rules);
    let first = history(&rig, 0);
    let is_same_branch = [false, true].map(|witness_hangs| {
        if witness_hangs {
            rig.hosts[0].holds_io = |device, _| device == Device::Witness;
        }
        rig.write(0, 3, true);
        rig.run_for(BRANCH_LEASE + Duration::from_secs(1));
        rig.hosts[0].holds_io = |_, _| false;
        rig.settle();
        let write = rig.write(0, 4, true);
        assert!(rig.succeeds(0, write));
        history(&rig, 0) == first
    });
    is_same_branch == [true, false]
}

#[test]
fn serving_leader_survives_promotion_that_missed_its_heartbeats() {
    let mut rig = before_resync(Rules::ALL);
    let mut promoted = History::unknown(&PROMOTED, BranchId::MIN);
    promoted.abandon(&History {
        is_open: true,
        ..history(&rig, 0).unwrap()
    });
    put_replica(&mut rig, 1, PROMOTED, Some(promoted));
    rig.power_cycle(1);
    assert_eq!(
        (rig.replica_states(), rig.report(1).obstacle),
        ([Alone; 2], Some(Obstacle::Split))
    );
}

#[test]
fn each_leader_starts_new_history_branch() {
    let mut rig = before_resync(Rules::ALL);
    let before = history(&rig, 0).unwrap();
    rig.power_cycle(0);
    let read = rig.elect(0, 2);
    assert!(rig.succeeds(0, read) && !before.covers(Rules::ALL, &history(&rig, 0).unwrap()));
}

#[test]
fn witness_blocks_restored_replica_from_leading() {
    let mut rig = before_resync(Rules::ALL);
    let snapshot = rig.hosts[0].replica.clone();
    rig.elect(0, 2);
    rig.settle();
    for _ in 0..2 {
        rig.hosts[0].replica = snapshot.clone();
        rig.power_cycle(0);
        assert_eq!(rig.report(0).obstacle, Some(Obstacle::Behind));
    }
}

#[test]
fn stored_replicas_without_a_history_get_one_when_they_pair() {
    for unmigrated in [&[0][..], &[1], &[0, 1]] {
        let mut rig = paired(Rules::ALL);
        for &host in unmigrated {
            let header = rig.header(host);
            put_replica(&mut rig, host, header, None);
            rig.restart(host);
        }
        rig.link();
        assert!(unmigrated.iter().all(|&host| history(&rig, host).is_none()));

        rig.elect(0, 2);
        rig.run_for(Duration::from_millis(200));
        let rig = resync(rig);
        assert_eq!([0, 1].map(|host| rig.label(host).names_histories), [true; 2]);
    }
}

#[test]
fn promotion_without_a_history_never_overwrites_newer_writes() {
    // A proof that names the histories is from this release, whose host was rolled back afterwards.
    for (has_served, names_histories) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut rig = before_resync(Rules::ALL);
        rig.hosts[0].holds_io = |device, _| device == Device::Witness;
        if has_served {
            rig.elect(0, 2);
            rig.settle();
        }
        let seat = SeatNumber::One;
        let rank = PROMOTED.rank().unwrap();
        let record = CODEC
            .read_status_record(seat, &rig.witness.block(status_record_block(seat)))
            .unwrap();
        let proof = StatusRecord {
            names_histories,
            ..rank::superseded(record, rank)
        };
        rig.witness
            .durable
            .insert(status_record_block(seat), CODEC.status_record(seat, &proof));
        put_replica(&mut rig, 1, PROMOTED, None);
        // The promoted host keeps no history, so its link is refused.
        rig.hosts[1].mirror.node.io.settings.rules = Rules::ALL.without(Rule::Ancestry);
        rig.restart(1);
        rig.run_for(Duration::from_millis(200));
        rig.hosts[0].holds_io = |_, _| false;
        rig.restart(0);
        rig.run_for(Duration::from_secs(3));
        assert_eq!(
            rig.replica_states(),
            [if has_served { Alone } else { Behind }, Alone]
        );
    }
}

#[test]
fn history_that_was_dropped_during_a_witness_outage_is_no_rival() {
    let mut rig = before_resync(Rules::ALL);
    rig.hosts[0].holds_io = |device, _| device == Device::Witness;
    rig.hosts[0].mirror.handle_vanished(rig.now, Device::Witness);
    rig = resync(rig);

    // A pairing with a release before 0.8.0 has left both replicas without a history.
    for host in 0..2 {
        let header = rig.header(host);
        put_replica(&mut rig, host, header, None);
        rig.restart(host);
    }
    rig.hosts[0].mirror.handle_vanished(rig.now, Device::Witness);
    rig.link();
    rig.elect(0, 2);
    rig.settle();

    rig.hosts[0].holds_io = |_, _| false;
    rig.hosts[0].mirror.handle_opened(rig.now, Device::Witness);
    rig.settle();
    assert_eq!((rig.header(0).standing, rig.report(0).obstacle), (Alone, None));
}

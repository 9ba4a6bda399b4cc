//! Which peers a leader takes blocks from (C16).

use alloc::vec::Vec;

use ostrakon_core::Duration;
use ostrakon_core::store::{Block, Notice};

use super::rig::{Rig, checkpoint_record, map, map_of, test_block};
use super::{EPOCH, OTHER_PAIR, header, reads_store, resync};
use crate::rules::Standing::{self, Alone, Behind, Paired};
use crate::rules::{GENERATIONS_PER_LEAP, Head, Rank, Rule, Rules};
use crate::{Device, Obstacle, rank};

const BLANK: Block = [0; _];
const CORRUPT: Block = [0xAA; _];

const PROMOTED: Head = Head {
    epoch: EPOCH + 2_048,
    pair: None,
    ..header(Alone)
};

const OUTRANKED: Head = Head {
    pair: None,
    ..header(Behind)
};

/// Host 0 leads, and has not invited its peer yet. Each has one of these blocks.
fn before_resync(rules: Rules, headers: [Head; 2], blocks: [Block; 2]) -> Rig {
    let mut rig = Rig::new(rules, headers);
    for (host, block) in rig.hosts.iter_mut().zip(blocks) {
        host.replica
            .durable
            .extend([(test_block(), block), checkpoint_record(1)]);
    }
    rig.link();
    rig.elect(0, 1);
    rig.settle();
    rig
}

/// The blocks after the resync and a pass of the scrub.
fn outcome(rig: Rig) -> [Block; 2] {
    let mut rig = resync(rig);
    rig.run_for(Duration::from_secs(3));
    rig.hosts.each_ref().map(|host| host.replica.block(test_block()))
}

pub(super) fn a_promoted_replica_takes_nothing(rules: Rules) -> bool {
    [BLANK, CORRUPT]
        .into_iter()
        .all(|own| outcome(before_resync(rules, [PROMOTED, OUTRANKED], [own, map(9)])) == [own; 2])
}

#[test]
fn replica_that_missed_last_pairing_is_no_repair_source() {
    let of_earlier_epoch = Head {
        epoch: EPOCH - 1,
        ..OUTRANKED
    };
    let of_unfinished_resync = Head {
        pair: Some(OTHER_PAIR),
        ..OUTRANKED
    };
    let of_unflushed_resync = Head {
        witness: None,
        ..header(Behind)
    };
    for theirs in [of_earlier_epoch, of_unfinished_resync, of_unflushed_resync] {
        let rig = before_resync(Rules::ALL, [header(Alone), theirs], [BLANK, map(9)]);
        assert!(outcome(rig) == [BLANK; 2], "{theirs:?}");
    }
}

#[test]
fn rejected_block_is_not_replaced_from_an_abandoned_history() {
    let mut rig = before_resync(Rules::ALL, [PROMOTED, OUTRANKED], [map(3), map(9)]);
    rig.hosts[0]
        .mirror
        .handle_notice(rig.now, &Notice::Damaged(test_block()));
    assert!(outcome(rig) == [map(3); 2]);
}

#[test]
fn resync_overwrites_abandoned_block_despite_read_errors() {
    for unreadable in [&[0][..], &[1], &[0, 1]] {
        let mut rig = before_resync(Rules::ALL, [PROMOTED, OUTRANKED], [BLANK, map(9)]);
        for &host in unreadable {
            rig.hosts[host].replica.timeouts = Vec::from([test_block()]);
        }
        rig.notify_recovered(0);
        rig.run_for(Duration::from_secs(1));
        assert_eq!(rig.replica_states(), [Paired; 2]);
        assert!(
            rig.hosts
                .iter()
                .all(|host| host.replica.block(test_block()) == BLANK),
            "{unreadable:?}"
        );
    }
}

/// Release 0.6.0 leaves the same header after an interrupted promotion as after an outage.
#[test]
fn peer_is_repair_source_unless_its_promotion_has_begun() {
    for (generation, is_taken) in [(4, true), (GENERATIONS_PER_LEAP + 1, false)] {
        let blocks = [CORRUPT, map_of(generation)];
        let rig = before_resync(Rules::ALL, [header(Alone), OUTRANKED], blocks);
        assert!(outcome(rig) == [blocks[usize::from(is_taken)]; 2], "{generation}");
    }
}

#[test]
fn resumed_resync_keeps_the_lineage_of_the_first_attempt() {
    for (own, expected) in [(header(Alone), map(9)), (PROMOTED, CORRUPT)] {
        let mut rig = before_resync(Rules::ALL, [own, OUTRANKED], [CORRUPT, map(9)]);
        rig.hosts[1].holds_io = reads_store;
        rig.notify_recovered(0);
        rig.run_for(Duration::from_millis(600));
        rig.hosts[1].holds_io = |_, _| false;
        rig.power_cycle(1);
        assert!(outcome(rig) == [expected; 2], "{own:?}");
    }
}

const fn protected(epoch: u64) -> Head {
    Head {
        epoch,
        witness: Some(rank::PROMOTED),
        ..PROMOTED
    }
}

/// The state and the split brain flag of each replica, after a later promotion has met a higher one.
fn after_missed_promotion(rules: Rules) -> [(Standing, bool); 2] {
    let headers = [2_048, 4_096].map(protected);
    let mut rig = Rig::new(rules, headers);
    rig.link();
    rig.run_for(Duration::from_secs(3));
    [0, 1].map(|host| (rig.label(host).head.standing, rig.label(host).has_diverged))
}

#[test]
fn promoted_replica_does_not_yield_to_independent_promotion() {
    assert_eq!(after_missed_promotion(Rules::ALL), [(Alone, true); 2]);
    assert_eq!(
        after_missed_promotion(Rules::ALL.without(Rule::OwnHistory)),
        [(Behind, false), (Alone, false)]
    );
}

#[test]
fn promoted_replica_restored_to_older_epoch_reports_split_brain() {
    let epoch: u64 = 2_049;
    let mut rig = Rig::new(Rules::ALL, [protected(2_048), Head { epoch, ..OUTRANKED }]);
    rig.hosts[1].mirror.node.highest_rank = Rank {
        epoch,
        is_alone: true,
    };
    rig.link();
    rig.run_for(Duration::from_secs(3));
    assert_eq!(
        (rig.header(0), rig.report(0).obstacle),
        (protected(2_048), Some(Obstacle::Split))
    );
}

#[test]
fn promoted_replica_with_lower_epoch_waits_for_witness() {
    let mut rig = Rig::new(Rules::ALL, [2_048, 4_096].map(protected));
    rig.hosts[0].mirror.handle_vanished(rig.now, Device::Witness);
    rig.link();
    rig.run_for(Duration::from_secs(15));
    assert_eq!(
        [0, 1].map(|host| rig.report(host).obstacle),
        [Some(Obstacle::Unconfirmed), None]
    );
}

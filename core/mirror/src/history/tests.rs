use super::*;

fn id(number: u64) -> BranchId {
    BranchId::new(number).unwrap()
}

/// The same replica after single writes up to this record.
fn written(history: &History, logged: u64) -> History {
    History {
        position: Position {
            committed: logged - 1,
            logged,
            revision: logged + 1,
        },
        ..history.clone()
    }
}

fn in_sync(logged: u64) -> History {
    let header = Invitation {
        epoch: 3,
        pair: id(1),
    }
    .paired(None);
    written(&History::root(id(1), &header, Position::default()), logged)
}

fn standalone(before: &History, tip: u64) -> History {
    History::standalone(Some(before), &Head::default(), before.position, id(tip), 3)
}

#[test]
fn restored_replica_diverges_if_peer_is_two_commits_ahead() {
    let source = standalone(&in_sync(10), 2);
    assert_eq!(
        [9, 10, 11, 12].map(|logged| in_sync(logged).relation(Rules::ALL, &source)),
        [
            Relation::Superseded,
            Relation::Superseded,
            Relation::Superseded,
            Relation::Diverged
        ]
    );
}

#[test]
fn label_does_not_hide_that_the_log_was_rolled_back() {
    let [scanned, recorded] = [3, 23].map(|logged| in_sync(logged).position);
    assert_eq!(scanned.or_recorded(recorded), scanned);
    assert_eq!(
        Position::default().or_recorded(recorded).logged,
        recorded.committed
    );
}

#[test]
fn only_a_missing_committed_record_is_a_lost_write() {
    let known = in_sync(10).position;
    let is_lost = [8, 9, 10].map(|logged| in_sync(logged).position.falls_short_of(known));
    assert_eq!(is_lost, [true, false, false]);
}

#[test]
fn history_does_not_cover_records_that_its_log_has_lost() {
    let peer = in_sync(30);
    let mut own = written(&standalone(&peer, 2), 31);
    assert_eq!(own.relation(Rules::ALL, &peer), Relation::Covers);

    own.end_at(in_sync(2).position);
    assert_eq!(own.relation(Rules::ALL, &peer), Relation::Diverged);

    let mut chosen = promoted(&own, 3);
    chosen.abandon(&peer);
    assert!(chosen.covers(Rules::ALL, &peer) && chosen.discards(&peer));
}

#[test]
fn promotion_does_not_discard_writes_made_after_it() {
    let lost = written(&standalone(&in_sync(10), 2), 20);
    for is_open in [false, true] {
        let mut promoted = standalone(&in_sync(10), 3);
        promoted.abandon(&History {
            is_open,
            ..lost.clone()
        });
        assert!(promoted.covers(Rules::ALL, &lost));
        assert_eq!(promoted.covers(Rules::ALL, &written(&lost, 21)), is_open);
        assert!(!promoted.covers(Rules::ALL, &standalone(&lost, 4)));
    }
}

#[test]
fn history_keeps_absent_and_abandoned_peers_across_restarts() {
    let restarted =
        |first: History, from: u64| (from..from + 1_000).fold(first, |it, tip| standalone(&it, tip));
    let lost = restarted(in_sync(10), 5_000);
    let mut promoted = standalone(&in_sync(10), 2);
    for _ in 0..2 {
        promoted.abandon(&lost);
    }
    let kept = restarted(promoted, 3);
    assert!(kept.is_valid() && kept.covers(Rules::ALL, &in_sync(10)) && kept.covers(Rules::ALL, &lost));
}

fn promoted(before: &History, tip: u64) -> History {
    let epoch = before.rank.epoch + 2 * EPOCHS_PER_LEAP;
    History::standalone(Some(before), &Head::default(), before.position, id(tip), epoch)
}

#[test]
fn promotion_discards_only_records_that_it_lacks() {
    let discards = |source: History| [9, 10, 11].map(|logged| source.discards(&in_sync(logged)));
    assert_eq!(discards(promoted(&in_sync(10), 2)), [false, false, true]);
    assert_eq!(discards(standalone(&in_sync(10), 2)), [false; 3]);
}

#[test]
fn promotion_of_a_corrupt_replica_discards_every_earlier_branch() {
    let pairing = |before: &History, pair: u64| {
        let epoch = before.rank.epoch + 1;
        before.paired(Invitation {
            epoch,
            pair: id(pair),
        })
    };
    let oldest = in_sync(10);
    let peer = written(&pairing(&standalone(&oldest, 2), 3), 20);
    for mut corrupt in [peer.clone(), standalone(&peer, 4)] {
        corrupt.note_corruption();
        let source = promoted(&corrupt, 5);
        assert!(corrupt.is_corrupt() && !source.is_corrupt() && source.is_valid());
        for other in [&oldest, &written(&peer, 15), &peer, &written(&peer, 25)] {
            assert!(source.covers(Rules::ALL, other) && source.discards(other));
        }
        // What release 0.9.0 needs for an export.
        let is_contained = |ancestor: &Ancestor| {
            ancestor.id == peer.tip && ancestor.kind != BranchKind::Abandoned && ancestor.end > 0
        };
        assert!(source.has_abandoned(peer.tip) && !source.ancestors.iter().any(is_contained));
        let resynced = pairing(&source, 6);
        assert!(!promoted(&resynced, 7).discards(&resynced));
    }
}

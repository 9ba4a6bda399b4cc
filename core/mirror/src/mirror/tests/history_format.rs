//! The bytes of the history blocks.

use ostrakon_core::BlockNo;
use ostrakon_core::store::SeatNumber;

use super::rig::CODEC;
use crate::blocks::{CopyLabel, LABELS, Label, ReplicaHistories, SeatHistories, history_blocks};
use crate::history::{BranchId, History, Position};
use crate::rules::{Head, Invitation, PairId};

fn in_sync(logged: u64) -> History {
    let header = Invitation {
        epoch: 3,
        pair: PairId::MIN,
    }
    .paired(None);
    History {
        position: Position {
            committed: logged - 1,
            logged,
            revision: logged + 1,
        },
        ..History::unknown(&header, BranchId::MAX)
    }
}

#[test]
fn format_version_4_matches_documented_bytes() {
    let histories = ReplicaHistories {
        own: Some(History::standalone(
            Some(&in_sync(10)),
            &Head::default(),
            in_sync(10).position,
            BranchId::new(7).unwrap(),
            3,
        )),
        rival: Some(in_sync(20)),
    };
    let label = CopyLabel {
        seq: 5,
        names_histories: true,
        ..CopyLabel::default()
    };
    assert_eq!(CODEC.label(LABELS[0], &Label::Copy(label))[144..146], [3, 2]);
    let confirmed = Label::Copy(CopyLabel {
        is_confirmed: true,
        ..label
    });
    let block = CODEC.label(LABELS[0], &confirmed);
    assert_eq!(
        (&block[144..146], CODEC.read_label(LABELS[0], &block)),
        (&[3, 6][..], Some(confirmed))
    );
    assert_eq!(
        [4, 5].map(history_blocks),
        [[21, 37], [22, 38]].map(|both| both.map(BlockNo))
    );
    let block = CODEC.replica_histories(BlockNo(38), 5, &histories);
    let words = |from: usize| -> [u8; 12] { core::array::from_fn(|index| block[from + 8 * index]) };
    assert_eq!([8, 10, 32, 64].map(|at| block[at]), [4, 8, 38, 5]);
    assert_eq!(words(256), [7, 2, 3, 9, 10, 11, 0, 1, 1, 1, 10, 0]);
    assert_eq!(words(2_048), [1, 1, 3, 19, 20, 21, 0, 0, 0, 0, 0, 0]);
    assert_eq!(
        CODEC.read_replica_histories(&label, [&[], &block], BranchId::MAX),
        histories
    );

    let published = SeatHistories {
        stamp: 6,
        has_diverged: true,
        present: histories.own,
        served: histories.rival,
    };
    let on_witness = CODEC.seat_histories(SeatNumber::Two, &published);
    assert_eq!([8, 10, 32, 64, 72].map(|at| on_witness[at]), [4, 9, 21, 6, 1]);
    assert_eq!(on_witness[256..], block[256..]);
    assert_eq!(
        CODEC.read_seat_histories(SeatNumber::Two, &on_witness),
        Some(published)
    );
}

#[test]
fn corrupt_or_stale_history_is_not_mistaken_for_old_format() {
    let label = CopyLabel {
        seq: 5,
        names_histories: true,
        ..CopyLabel::default()
    };
    let stale = CODEC.replica_histories(
        BlockNo(22),
        3,
        &ReplicaHistories {
            own: Some(in_sync(10)),
            rival: None,
        },
    );
    let found = CODEC.read_replica_histories(&label, [&stale, &[0xAA; 4096]], BranchId::MAX);
    assert_eq!(found.own.map(|own| own.tip), Some(BranchId::MAX));
}

//! The bytes of the label, the bitmap and the undo file.

use ostrakon_core::platform::checksum::portable;

use super::*;
use crate::history::{BranchId, History, Position};
use crate::rules::Invitation;

const CODEC: Codec = Codec {
    identity: Identity {
        volume: VolumeId([1; 16]),
        mirror: [2; 16],
    },
    checksum: portable,
};

fn replica_label(seq: u64, peer: &str) -> Label {
    Label::Copy(CopyLabel {
        seq,
        seat: Some(SeatNumber::Two),
        head: Head {
            standing: Standing::Paired,
            epoch: 7,
            pair: PairId::new(8),
            witness: WitnessId::new(9),
        },
        is_consistent: true,
        peer: peer.parse().ok(),
        bitmap: BitmapId::new(10),
        undo: Some(undo_id(NonZeroU64::MAX)),
        has_diverged: true,
        extent: 11,
        names_histories: false,
        is_confirmed: false,
    })
}

#[test]
fn newest_valid_label_wins() {
    let old = replica_label(4, "10.0.0.1:341");
    let new = replica_label(5, "[fd00::1]:341");
    let [first, second] = [CODEC.label(LABELS[0], &old), CODEC.label(LABELS[1], &new)];
    let found = |labels| identify(labels, portable).map(|(_, label)| label);
    assert_eq!(identify([&first, &second], portable), Some((CODEC.identity, new)));
    assert_eq!(found([&first, &[]]), Some(old));
    assert_eq!(found([&second, &first]), None);
}

#[test]
fn each_changed_byte_makes_a_block_invalid() {
    let block = CODEC.label(LABELS[0], &replica_label(1, ""));
    for index in (0..200).chain([BLOCK_BYTES - 1]) {
        let mut changed = block;
        changed[index] ^= 1;
        assert_eq!(identify([&changed, &[]], portable), None, "{index}");
    }
}

#[test]
fn format_version_3_matches_documented_bytes() {
    let label = CODEC.label(LABELS[0], &replica_label(1, ""));
    assert_eq!(label[8..12], [2, 0, 1, 0]);
    assert_eq!(label[144..153], [3, 1, 255, 255, 255, 255, 255, 255, 10]);
    assert_eq!(label[160], 11);

    let id = NonZeroU64::new(10).unwrap();
    let bitmap = Bitmap {
        points: [NonZeroU64::new(11), NonZeroU64::new(12)],
        shared_checkpoint: Some(12),
        marks: [0, 9, 30_719].into(),
    };
    let mut block = CODEC.bitmap(id, &bitmap);
    assert_eq!(
        [8, 10, 32, 64, 72, 80, 88, 256, 257, 4095].map(|at| block[at]),
        [3, 5, 20, 10, 11, 12, 13, 1, 2, 128]
    );
    assert_eq!(CODEC.read_bitmap(&block), Some((id, bitmap)));
    block[257] = 0;
    assert_eq!(CODEC.read_bitmap(&block), None);

    let [saved, empty] = [label, block].map(|old| CODEC.undo_entry(id, LABELS[0], old));
    assert_eq!((saved[16], &saved[17..]), (label[16] ^ 10, &label[17..]));
    assert_eq!([empty[8], empty[10], empty[64]], [3, 7, 10]);
    let read = |id| [saved, empty].map(|entry| CODEC.read_undo_entry(id, LABELS[0], &entry, || block));
    assert_eq!(read(id), [Some(label), Some([0; BLOCK_BYTES])]);
    assert_eq!(read(UndoId::MIN), [Some([0; BLOCK_BYTES]); 2]);

    for (blocks, version) in [(0, 3), (77, 5)] {
        let header = UndoHeader { id, blocks };
        let mut bytes = CODEC.undo_header(header);
        assert_eq!(
            [8, 10, 64, 72].map(|at| bytes[at]),
            [version, 6, 10, blocks as u8]
        );
        assert_eq!(CODEC.read_undo_header(&bytes), Some(header));
        bytes[72] ^= 1;
        assert_eq!(CODEC.read_undo_header(&bytes), None);
    }
}

#[test]
fn corrupt_undo_entry_is_a_corrupt_block_and_a_torn_one_is_unchanged() {
    let at = BlockNo(500);
    let [old, new] = [1, 2].map(|byte| {
        let mut block = CODEC.write(Kind::Slot, at, &[byte.into()]);
        block[200..].fill(byte);
        CODEC.with_checksum(block)
    });
    let entry = CODEC.undo_entry(UndoId::MIN, at, old);
    let read = |entry, current| CODEC.read_undo_entry(UndoId::MIN, at, &entry, || current);
    assert_eq!(read(entry, new), Some(old));
    assert_eq!(read([0; BLOCK_BYTES], new), None);

    for offset in (0..BLOCK_BYTES).step_by(512) {
        let mut flipped = entry;
        flipped[offset] ^= 1;
        assert_eq!(read(flipped, new), Some([0; BLOCK_BYTES]));

        let mut torn = entry;
        torn[offset..][..512].fill(0);
        assert_eq!(read(torn, old), None);
        assert_eq!(read(torn, new), Some([0; BLOCK_BYTES]));
    }
}

#[test]
fn largest_layout_fits_4_mib_witness() {
    let geometry = Geometry::plan(1 << 20, CLIENTS_MAX).unwrap().with_seats();
    assert!(witness_blocks(&geometry) * BLOCK_BYTES as u64 <= 4 << 20);
}

#[test]
fn witness_shows_split_brain_after_a_standalone_replica_has_lost_shared_records() {
    let at = |logged: u64| Position {
        committed: logged - 1,
        logged,
        revision: logged + 1,
    };
    let invitation = Invitation {
        epoch: 3,
        pair: PairId::MIN,
    };
    let peer = History {
        position: at(30),
        ..History::unknown(&invitation.paired(None), BranchId::MAX)
    };
    let served = History {
        position: at(31),
        ..History::standalone(Some(&peer), &Head::default(), peer.position, BranchId::MAX, 3)
    };
    let mut own = served.clone();
    own.end_at(at(2));

    let record = StatusRecord {
        stamp: 1,
        addr: ([10, 0, 0, 1], 341).into(),
        own: None,
        newest: served.rank,
        names_histories: true,
    };
    let published = |present: &History, served: &History| SeatHistories {
        stamp: 1,
        has_diverged: true,
        present: Some(present.clone()),
        served: Some(served.clone()),
    };
    let view = WitnessView {
        status_records: [Some(record); 2],
        histories: [Some(published(&own, &served)), Some(published(&peer, &peer))],
    };
    assert!(view.shows_split_brain());
}

//! The disk format of [histories](crate::history), which decide whether a resync may overwrite a replica
//! (C10).
//!
//! Releases before 0.8.0 never read or update these blocks. So a history is valid only while a flag in the
//! label or status record says so, which those releases clear when they write.

use alloc::vec::Vec;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Block, SeatNumber};

use super::{
    Codec, CopyLabel, Kind, LABELS, StatusRecord, choose, decode_rank, encode_rank, fields_of,
    status_record_block,
};
use crate::history::{ANCESTORS_MAX, Ancestor, BranchId, BranchKind, History, Position};
use crate::rules::Rank;

/// A block has two histories from this offset on.
const HISTORIES_FROM: usize = 256;
const TIP_WORDS: usize = 8;
const ANCESTOR_WORDS: usize = 3;
const HISTORY_BYTES: usize = 8 * (TIP_WORDS + ANCESTOR_WORDS * ANCESTORS_MAX);

const _: () = assert!(HISTORIES_FROM + 2 * HISTORY_BYTES <= BLOCK_BYTES);

/// The histories that belong to a replica's label.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ReplicaHistories {
    /// `None` for a blank or unmigrated replica.
    pub own: Option<History>,
    /// In split brain, the other replica's. A promotion abandons it, even without the witness.
    pub rival: Option<History>,
}

/// The histories that a host publishes on the witness. Its *seat* says which of the two hosts it is.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SeatHistories {
    /// Changes with each write, and so serves as a heartbeat.
    pub stamp: u64,
    /// Whether the replica's label records split brain.
    pub has_diverged: bool,
    /// That of the replica which is in this seat now.
    pub present: Option<History>,
    /// That of the last replica which led, was in sync or was promoted in this seat. It outlives a restore.
    pub served: Option<History>,
}

/// What both hosts have published on the witness.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct WitnessView {
    /// The status records, by seat.
    pub status_records: [Option<StatusRecord>; 2],
    /// The histories, by seat. Use [`of`](Self::of), which skips outdated ones.
    pub histories: [Option<SeatHistories>; 2],
}

impl WitnessView {
    /// A seat's status record.
    pub const fn status_record(&self, seat: SeatNumber) -> Option<StatusRecord> {
        self.status_records[seat.index() as usize]
    }

    /// A seat's histories, unless an older release has used that seat since.
    pub fn of(&self, seat: SeatNumber) -> Option<&SeatHistories> {
        if !self.status_record(seat)?.names_histories {
            return None;
        }
        self.histories[seat.index() as usize].as_ref()
    }

    /// The history of a seat's replica, or of the previous one if it is blank now.
    pub fn latest(&self, seat: SeatNumber) -> Option<&History> {
        let histories = self.of(seat)?;
        histories.present.as_ref().or(histories.served.as_ref())
    }

    /// The highest rank that either host has seen.
    pub fn newest(&self) -> Option<Rank> {
        self.status_records
            .iter()
            .flatten()
            .map(|record| record.newest)
            .max()
    }

    /// Whether this seat's voter was leading standalone at its last write.
    pub fn was_leading(&self, seat: SeatNumber) -> bool {
        (self.of(seat).and_then(|published| published.present.as_ref()))
            .is_some_and(|history| history.is_open)
    }
}

/// The two copies of the histories of the label with this sequence number. Successive labels use
/// different blocks, so a crash between the two writes leaves the old label complete.
pub fn history_blocks(seq: u64) -> [BlockNo; 2] {
    // The blocks in between hold a superblock, the witness's status records and the bitmap.
    LABELS.map(|label| BlockNo(label.0 + 5 + seq % 2))
}

/// The witness block of a seat's histories.
pub const fn seat_history_block(seat: SeatNumber) -> BlockNo {
    // The two status records come first, and the two histories follow in the same order.
    BlockNo(status_record_block(seat).0 + 2)
}

fn encode(history: &History, out: &mut [u8]) {
    let Position {
        committed,
        logged,
        revision,
    } = history.position;
    let [state, epoch] = encode_rank(Some(history.rank));
    let tip = [
        history.tip.get(),
        state,
        epoch,
        committed,
        logged,
        revision,
        history.is_open.into(),
        history.depth,
    ];
    let ancestors = (history.ancestors.iter())
        .flat_map(|ancestor| [ancestor.id.get(), ancestor.kind as u64, ancestor.end]);

    for (bytes, word) in out.chunks_mut(8).zip(tip.into_iter().chain(ancestors)) {
        bytes.copy_from_slice(&word.to_le_bytes());
    }
}

fn decode(bytes: &[u8]) -> Option<History> {
    let words: Vec<u64> = bytes
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_le_bytes)
        .collect();
    let (&[tip, state, epoch, committed, logged, revision, is_open, depth], rest) =
        words.split_first_chunk()?;

    Some(History {
        tip: BranchId::new(tip)?,
        rank: decode_rank(state, epoch)?,
        position: Position {
            committed,
            logged,
            revision,
        },
        is_open: is_open != 0,
        depth,
        ancestors: rest.as_chunks().0.iter().map_while(decode_ancestor).collect(),
    })
    .filter(History::is_valid)
}

/// `None` for an unused or invalid entry, which ends the list.
fn decode_ancestor(&[id, kind, end]: &[u64; ANCESTOR_WORDS]) -> Option<Ancestor> {
    Some(Ancestor {
        id: BranchId::new(id)?,
        kind: choose(kind, BranchKind::ALL)?,
        end,
    })
}

fn decode_both(bytes: &[u8]) -> [Option<History>; 2] {
    [0, 1].map(|index| {
        decode(
            bytes
                .get(HISTORIES_FROM + index * HISTORY_BYTES..)?
                .get(..HISTORY_BYTES)?,
        )
    })
}

impl Codec {
    fn write_histories(&self, kind: Kind, at: BlockNo, fields: &[u64], both: [&Option<History>; 2]) -> Block {
        let mut block = self.write(kind, at, fields);
        for (history, out) in both
            .into_iter()
            .zip(block[HISTORIES_FROM..].chunks_mut(HISTORY_BYTES))
        {
            if let Some(history) = history {
                encode(history, out);
            }
        }
        self.with_checksum(block)
    }

    /// Encodes one of the [`history_blocks`] of the label with this sequence number.
    pub fn replica_histories(&self, at: BlockNo, seq: u64, histories: &ReplicaHistories) -> Block {
        self.write_histories(
            Kind::ReplicaHistories,
            at,
            &[seq],
            [&histories.own, &histories.rival],
        )
    }

    /// Decodes a label's [`history_blocks`]. If both are corrupt, the replica gets an unrelated history
    /// with the tip `random`, because without any it would be judged by its rank.
    pub fn read_replica_histories(
        &self,
        label: &CopyLabel,
        copies: [&[u8]; 2],
        random: BranchId,
    ) -> ReplicaHistories {
        if !label.names_histories {
            return ReplicaHistories::default();
        }

        // Encoding the result again checks the block's header, sequence number and checksum.
        let intact = |(at, bytes): (BlockNo, &[u8])| {
            let [own, rival] = decode_both(bytes);
            Some(ReplicaHistories { own, rival })
                .filter(|decoded| self.replica_histories(at, label.seq, decoded) == bytes)
        };
        (history_blocks(label.seq).into_iter().zip(copies).find_map(intact)).unwrap_or_else(|| {
            ReplicaHistories {
                own: Some(History::unknown(&label.head, random)),
                rival: None,
            }
        })
    }

    /// Encodes a [`seat_history_block`].
    pub fn seat_histories(&self, seat: SeatNumber, histories: &SeatHistories) -> Block {
        let fields = [histories.stamp, histories.has_diverged.into()];
        let both = [&histories.present, &histories.served];
        self.write_histories(Kind::SeatHistories, seat_history_block(seat), &fields, both)
    }

    /// Decodes both status records and their histories, which `block` returns.
    pub fn read_witness<'a>(&self, block: impl Fn(BlockNo) -> &'a [u8]) -> WitnessView {
        WitnessView {
            status_records: SeatNumber::ALL
                .map(|seat| self.read_status_record(seat, block(status_record_block(seat)))),
            histories: SeatNumber::ALL
                .map(|seat| self.read_seat_histories(seat, block(seat_history_block(seat)))),
        }
    }

    /// Decodes a [`seat_history_block`]. `None` if it is invalid.
    pub fn read_seat_histories(&self, seat: SeatNumber, bytes: &[u8]) -> Option<SeatHistories> {
        let [stamp, has_diverged, ..] = fields_of(bytes)?;
        let [present, served] = decode_both(bytes);
        Some(SeatHistories {
            stamp,
            has_diverged: has_diverged != 0,
            present,
            served,
        })
        .filter(|decoded| self.seat_histories(seat, decoded) == bytes)
    }
}

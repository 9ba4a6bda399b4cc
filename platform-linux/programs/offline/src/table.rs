//! Reads the *client table* for the offline tools.
//!
//! It has a record for each node that the leader has admitted, and keeps two copies of each block.

use ostrakon_core::format::{BlockError, CLIENTS_PER_BLOCK, ClientRecord, TableBlock};
use ostrakon_core::{BlockNo, VolumeId};

use super::volume::Translation;
use super::{Damage, Volume, checksum};

/// State of one copy of a table block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CopyState {
    /// Valid.
    Valid {
        /// Sequence number.
        seq: u64,
        /// The record slots. `None` is a free one.
        records: Vec<Option<ClientRecord>>,
    },
    /// The copy is invalid or unreadable.
    Damaged(Damage),
}

/// One block of the table, in two copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableState {
    /// Positions of the copies.
    pub at: [BlockNo; 2],
    /// States of the copies.
    pub copies: [CopyState; 2],
}

/// The whole table.
#[derive(Clone, Debug)]
pub struct Table {
    /// Blocks of the table.
    pub blocks: Vec<TableState>,
}

impl TableState {
    /// Records of the valid copy with the higher sequence number.
    fn newest(&self) -> Option<&[Option<ClientRecord>]> {
        let valid = self.copies.iter().filter_map(|copy| match copy {
            CopyState::Valid { seq, records } => Some((seq, records)),
            CopyState::Damaged(_) => None,
        });
        valid
            .max_by_key(|&(seq, _)| seq)
            .map(|(_, records)| records.as_slice())
    }
}

impl Table {
    /// Reads the table. A corrupt copy is recorded, and is not an error.
    pub fn read(volume: &Volume) -> Self {
        Self::translated(volume, <[u8]>::to_vec)
    }

    /// Like [`read`](Self::read), for a table of an earlier format.
    pub(super) fn translated(volume: &Volume, translate: Translation) -> Self {
        let first = volume.state().geometry.clients;
        let id = volume.state().volume;
        let count = volume.state().geometry.clients_blocks as usize;
        let decoded =
            volume.read_with_retries(first, 2 * count, |at, bytes| decode(&translate(bytes), at, id));
        let copies: Vec<_> = decoded
            .into_iter()
            .map(|decoded| decoded.unwrap_or_else(CopyState::Damaged))
            .collect();

        let (ones, twos) = copies.split_at(count);
        let numbered = (first.0..).zip(ones.iter().zip(twos));
        let blocks = numbered
            .map(|(at, (one, two))| TableState {
                at: [BlockNo(at), BlockNo(at + count as u64)],
                copies: [one.clone(), two.clone()],
            })
            .collect();
        Self { blocks }
    }

    /// The live records. Those below the superblock's `unmount_barrier` count as deleted.
    pub fn records(&self, unmount_barrier: u64) -> impl Iterator<Item = ClientRecord> {
        self.blocks
            .iter()
            .filter_map(TableState::newest)
            .flatten()
            .flatten()
            .filter(move |record| record.barrier >= unmount_barrier)
            .copied()
    }

    /// Damaged copies, with the reason.
    pub fn damaged(&self) -> impl Iterator<Item = (BlockNo, &Damage)> {
        let copies = self
            .blocks
            .iter()
            .flat_map(|block| block.at.iter().zip(&block.copies));
        copies.filter_map(|(&at, copy)| match copy {
            CopyState::Damaged(damage) => Some((at, damage)),
            CopyState::Valid { .. } => None,
        })
    }

    /// Blocks without a valid copy. Their records are unknown.
    pub fn lost(&self) -> impl Iterator<Item = &TableState> {
        self.blocks.iter().filter(|block| block.newest().is_none())
    }
}

fn decode(bytes: &[u8], at: BlockNo, id: VolumeId) -> Result<CopyState, BlockError> {
    let block = TableBlock::decode(bytes, at, id, checksum)?;
    let records = (0..CLIENTS_PER_BLOCK).map(|index| block.record(index)).collect();
    Ok(CopyState::Valid {
        seq: block.seq,
        records,
    })
}

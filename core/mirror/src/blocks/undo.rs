//! The disk format of the undo file, which lets an interrupted resync be rolled back (C12).
//!
//! The file is sparse, and a saved block has the same offset as in the replica.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::is_whole;
use ostrakon_core::store::Block;

use super::{Codec, Kind, MAGIC, RESYNC_VERSION, UNDO_LENGTH_VERSION, UndoId, VOLUME_FROM};

/// The block that holds the [`UndoHeader`].
pub const UNDO_HEADER: BlockNo = BlockNo(0);

const EMPTY: Block = [0; BLOCK_BYTES];

/// The first block of an undo file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UndoHeader {
    /// The id that the replica's label names.
    pub id: UndoId,
    /// The length with which the file was created, so a shorter file has been truncated. It is 0 in a
    /// header of version 3, whose file only reaches to its last entry.
    pub blocks: u64,
}

/// XORs the file's id into a block, or out again. A saved block's checksum thus validates only for this
/// undo file, and a rollback cannot restore an entry that an earlier resync has left.
fn toggle_tag(id: UndoId, mut block: Block) -> Block {
    for (byte, tag) in block[VOLUME_FROM..].iter_mut().zip(id.get().to_le_bytes()) {
        *byte ^= tag;
    }
    block
}

impl Codec {
    /// The content of [`UNDO_HEADER`].
    pub fn undo_header(&self, header: UndoHeader) -> Block {
        let version = match header.blocks {
            0 => RESYNC_VERSION,
            _ => UNDO_LENGTH_VERSION,
        };
        let fields = [header.id.get(), header.blocks];
        self.write_version(Kind::UndoHeader, version, UNDO_HEADER, &fields)
    }

    /// `None` if `bytes` is corrupt, or belongs to another mirror.
    pub fn read_undo_header(&self, bytes: &[u8]) -> Option<UndoHeader> {
        let [id, blocks, ..] = super::fields_of(bytes)?;
        let header = UndoHeader {
            id: UndoId::new(id)?,
            blocks,
        };
        (self.undo_header(header) == bytes).then_some(header)
    }

    /// Whether `bytes` is the intact header of the undo file `id`.
    pub fn is_undo_header_of(&self, id: UndoId, bytes: &[u8]) -> bool {
        self.read_undo_header(bytes).is_some_and(|header| header.id == id)
    }

    /// Whether a file begins like the undo file of any replica.
    pub fn is_undo_header(block: &Block) -> bool {
        block[4..8] == MAGIC && block[10..12] == (Kind::UndoHeader as u16).to_le_bytes()
    }

    /// The entry for a block of the replica. A block that is not intact is saved as empty.
    pub fn undo_entry(&self, id: UndoId, at: BlockNo, old: Block) -> Block {
        if is_whole(&old, at, &self.identity.volume, self.checksum) {
            toggle_tag(id, old)
        } else {
            self.write(Kind::UndoEmpty, at, &[id.get()])
        }
    }

    /// The block's content before the resync, or `None` if the resync has not changed it. A corrupt entry
    /// gives an empty block, which the store takes for a corrupt one.
    ///
    /// `current` returns the block as the replica has it now. It is called only for an invalid entry.
    pub fn read_undo_entry(
        &self,
        id: UndoId,
        at: BlockNo,
        entry: &Block,
        current: impl FnOnce() -> Block,
    ) -> Option<Block> {
        if *entry == EMPTY {
            return None;
        }

        let old = toggle_tag(id, *entry);
        if is_whole(&old, at, &self.identity.volume, self.checksum) {
            return Some(old);
        }

        // A block is overwritten only once its entry is durable, so a torn entry belongs to an unchanged block.
        if *entry != self.undo_entry(id, at, EMPTY) && is_part_of(entry, &self.undo_entry(id, at, current()))
        {
            return None;
        }
        Some(EMPTY)
    }
}

/// Whether a power cut could have left `found` of a write of `whole` into a hole.
fn is_part_of(found: &Block, whole: &Block) -> bool {
    let mut sectors = found.chunks(SECTOR_BYTES).zip(whole.chunks(SECTOR_BYTES));
    sectors.all(|(found, written)| found == written || found == [0; SECTOR_BYTES])
}

//! The blocks of the undo file (C12). It is sparse, and a saved block has the same place as in the replica.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::is_whole;
use ostrakon_core::store::Block;

use super::{Codec, Kind, MAGIC, UndoId, VOLUME_FROM};

/// The block that names the undo file.
pub const UNDO_HEADER: BlockNo = BlockNo(0);

/// Adds or removes the tag. A saved block's own checksum then holds only for this undo file.
fn toggle_tag(id: UndoId, mut block: Block) -> Block {
    for (byte, tag) in block[VOLUME_FROM..].iter_mut().zip(id.get().to_le_bytes()) {
        *byte ^= tag;
    }
    block
}

impl Codec {
    /// The content of [`UNDO_HEADER`].
    pub fn undo_header(&self, id: UndoId) -> Block {
        self.write(Kind::UndoHeader, UNDO_HEADER, &[id.get()])
    }

    /// Whether a file begins like the undo file of any replica.
    pub fn is_undo_header(block: &Block) -> bool {
        block[4..8] == MAGIC && block[10..12] == (Kind::UndoHeader as u16).to_le_bytes()
    }

    /// The entry for a block of the replica. A block that is not intact is saved as empty.
    pub fn undo_entry(&self, id: UndoId, at: BlockNo, old: Block) -> Block {
        match is_whole(&old, at, &self.identity.volume, self.checksum) {
            true => toggle_tag(id, old),
            false => self.write(Kind::UndoEmpty, at, &[id.get()]),
        }
    }

    /// The block that the replica had before the resync. `None` if this is no entry of this undo file.
    pub fn read_undo_entry(&self, id: UndoId, at: BlockNo, bytes: &[u8]) -> Option<Block> {
        let old: Block = toggle_tag(id, bytes.try_into().ok()?);
        if is_whole(&old, at, &self.identity.volume, self.checksum) {
            return Some(old);
        }
        let is_empty: bool =
            super::fields_of(bytes)?[0] == id.get() && self.read(Kind::UndoEmpty, at, bytes).is_some();
        is_empty.then_some([0; BLOCK_BYTES])
    }
}

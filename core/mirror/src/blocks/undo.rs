//! The disk format of the undo file, which lets an interrupted resync be rolled back (C12).
//!
//! The file is sparse, and a saved block has the same offset as in the replica.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::is_whole;
use ostrakon_core::store::Block;

use super::{Codec, Kind, MAGIC, UndoId, VOLUME_FROM};

/// The block that holds the undo file's id.
pub const UNDO_HEADER: BlockNo = BlockNo(0);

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
    pub fn undo_header(&self, id: UndoId) -> Block {
        self.write(Kind::UndoHeader, UNDO_HEADER, &[id.get()])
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

    /// The block's content before the resync. `None` if `bytes` is not an entry of this undo file.
    pub fn read_undo_entry(&self, id: UndoId, at: BlockNo, bytes: &[u8]) -> Option<Block> {
        let old = toggle_tag(id, bytes.try_into().ok()?);
        if is_whole(&old, at, &self.identity.volume, self.checksum) {
            return Some(old);
        }

        let is_empty =
            super::fields_of(bytes)?[0] == id.get() && self.read(Kind::UndoEmpty, at, bytes).is_some();
        is_empty.then_some([0; BLOCK_BYTES])
    }
}

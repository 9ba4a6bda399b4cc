//! The disk format of the write-intent bitmap (C11), which `replica::intent` maintains.
//!
//! A *sync point* is a position in the write stream that both replicas record. The bitmap marks the
//! regions written since then, so a resync can skip the others.

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Block;

use super::{BitmapId, Codec, Kind, LABELS, encode_id, fields_of};
use crate::regions::{REGIONS_MAX, Region, Regions};
use crate::rules::SyncPointId;

/// Where a replica has its bitmap.
pub const BITMAP: BlockNo = BlockNo(LABELS[0].0 + 4);

const BITS_FROM: usize = BLOCK_BYTES - REGIONS_MAX as usize / 8;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Bitmap {
    /// The older and the newer sync point.
    pub(crate) points: [Option<SyncPointId>; 2],
    /// The sequence number of the last checkpoint record written while the replicas were in sync.
    pub(crate) shared_checkpoint: Option<u64>,
    /// The regions that may have changed since either point.
    pub(crate) marks: Regions,
}

impl Codec {
    pub(crate) fn bitmap(&self, id: BitmapId, bitmap: &Bitmap) -> Block {
        let [older, newer] = bitmap.points.map(encode_id);
        let shared_checkpoint = bitmap.shared_checkpoint.map_or(0, |seq| seq + 1);
        let mut block = self.write(Kind::Bitmap, BITMAP, &[id.get(), older, newer, shared_checkpoint]);
        for &region in &bitmap.marks {
            block[BITS_FROM + usize::from(region / 8)] |= 1 << (region % 8);
        }
        self.with_checksum(block)
    }

    pub(crate) fn read_bitmap(&self, bytes: &[u8]) -> Option<(BitmapId, Bitmap)> {
        let block: &Block = bytes.try_into().ok()?;
        let [id, older, newer, shared_checkpoint, ..] = fields_of(block)?;
        let is_marked = |region: &Region| block[BITS_FROM + usize::from(region / 8)] >> (region % 8) & 1 == 1;
        let id = BitmapId::new(id)?;
        let bitmap = Bitmap {
            points: [older, newer].map(SyncPointId::new),
            shared_checkpoint: shared_checkpoint.checked_sub(1),
            marks: (0..REGIONS_MAX as Region).filter(is_marked).collect(),
        };

        // Encoding it again checks every byte. A torn bitmap may lack marks, so it is rejected as a whole,
        // and the next resync compares everything.
        (self.bitmap(id, &bitmap) == *block).then_some((id, bitmap))
    }
}

//! Reads the store's header blocks, for inspection and for the offline tools.
//!
//! They are the *label* (layout and limits), the epoch records and the checkpoint records.

use std::cell::RefCell;

use ostrakon_core::format::BlockError;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{HeadBlock, Layout, RootSummary};
use ostrakon_core::{BlockNo, SuperBlock};

use crate::{Damage, Volume, checksum, mirror};

/// The store's header blocks: its label, epoch records and checkpoint records.
#[doc(alias = "store header")]
#[derive(Clone, Debug)]
pub struct StoreHead {
    /// Each block with its number. A checkpoint record's slot is `None` if it was never written completely.
    pub blocks: Vec<(BlockNo, Result<Option<HeadBlock>, Damage>)>,
}

impl StoreHead {
    /// Reads the blocks. `None` if the volume has no store.
    pub fn read(volume: &Volume) -> Option<Self> {
        Self::read_any(volume).filter(|head| head.valid().next().is_some())
    }

    /// The layout in the first copy of the label. It takes one read, and does not retry.
    pub fn quick_layout(volume: &Volume) -> Option<Layout> {
        let bytes = mirror::read(volume.device(), volume.state().geometry.reserved, 1).ok()?;
        Codec::of_label(volume.state(), checksum, &bytes, 0).map(|(_, label)| label.layout)
    }

    /// Whether it is certain that the volume has no store.
    pub fn is_absent(volume: &Volume) -> bool {
        Self::read_any(volume).is_none_or(|head| {
            let is_read = head
                .damaged()
                .all(|(_, damage)| !matches!(damage, Damage::Unreadable(_)));
            is_read && head.valid().next().is_none()
        })
    }

    /// Like [`read`](Self::read), but also returns the blocks if none of them is valid.
    fn read_any(volume: &Volume) -> Option<Self> {
        let state = volume.state();
        let first = volume.state().geometry.reserved;
        if state.geometry.reserved_blocks < HeadBlock::COUNT {
            return None;
        }

        // A torn checkpoint record counts as unwritten, unless `report_durable` finds that it was complete
        // once.
        let torn = RefCell::new(Vec::new());

        // The outer result decides whether `read_with_retries` reads again, and the inner one is the verdict.
        // A concurrent write cannot explain a foreign block, so that gets an outer `Ok`.
        let decode = |at, bytes: &[u8]| match HeadBlock::decode(bytes, at, state, checksum) {
            // An earlier volume may have had another kind of block in this place.
            Err(BlockError::Magic { .. } | BlockError::Kind { .. } | BlockError::Volume { .. })
                if at.0 >= first.0 + HeadBlock::FIRST_ROOT =>
            {
                Ok(Ok(None))
            }
            Err(error @ BlockError::Checksum { .. }) => {
                let record = torn_record(state, at, bytes).ok_or(error)?;
                torn.borrow_mut().push((at, record, error));
                Ok(Ok(None))
            }
            Err(error @ (BlockError::Magic { .. } | BlockError::Volume { .. })) => Ok(Err(error.into())),
            decoded => decoded.map(|block| Ok(Some(block))),
        };

        if volume.is_witness() {
            // It has only the label.
            let at = Codec::LABELS.map(|at| BlockNo(first.0 + at));
            let blocks = at.map(|at| (at, volume.read_with_retries(at, 1, decode).remove(0).flatten()));
            return Some(Self {
                blocks: blocks.into(),
            });
        }

        let decoded = volume.read_with_retries(first, HeadBlock::COUNT as usize, decode);
        let numbered = |first: BlockNo, decoded: Vec<_>| {
            (first.0..)
                .map(BlockNo)
                .zip(decoded.into_iter().map(Result::flatten))
        };
        let mut head = Self {
            blocks: numbered(first, decoded).collect(),
        };

        // Format 3 keeps the second copies of the checkpoint records in one separate run of blocks.
        let codec = head
            .layout()
            .and_then(|layout| Codec::of_layout(state, checksum, layout));
        let far: Vec<_> = codec
            .iter()
            .flat_map(Codec::root_blocks)
            .filter(|&at| at >= HeadBlock::COUNT)
            .collect();
        if let Some(from) = far.first().map(|at| BlockNo(first.0 + at)) {
            head.blocks
                .extend(numbered(from, volume.read_with_retries(from, far.len(), decode)));
        }

        head.report_durable(&torn.into_inner(), far.first().map(|at| BlockNo(first.0 + at)));
        Some(head)
    }

    /// Marks each checkpoint record as damaged that looks torn, although a later write shows that it was durable:
    /// the next checkpoint of its generation (S4), or its second copy, which lies at or after `second_copies`.
    fn report_durable(
        &mut self,
        torn: &[(BlockNo, RootSummary, BlockError)],
        second_copies: Option<BlockNo>,
    ) {
        let mut records: Vec<_> = torn.iter().map(|&(at, record, _)| (at, record)).collect();
        for &(at, block) in &self.blocks {
            if let Ok(Some(HeadBlock::Root(record))) = block {
                records.push((at, record));
            }
        }

        let is_second = |at: BlockNo| second_copies.is_some_and(|from| at >= from);
        for &(at, record, error) in torn {
            let is_later = |&(other_at, other): &(BlockNo, RootSummary)| {
                other.generation == record.generation
                    && (other.seq, is_second(other_at)) > (record.seq, is_second(at))
            };
            if records.iter().any(is_later)
                && let Some((_, block)) = self.blocks.iter_mut().find(|(place, _)| *place == at)
            {
                *block = Err(error.into());
            }
        }
    }

    pub(super) fn valid(&self) -> impl Iterator<Item = HeadBlock> {
        self.blocks.iter().filter_map(|(_, block)| block.ok()?)
    }

    /// The size and the limits, if a copy of the label is valid.
    pub fn layout(&self) -> Option<Layout> {
        let layouts = self.valid().filter_map(|block| match block {
            HeadBlock::Label(layout) => Some(layout),
            _ => None,
        });
        // Take the newest layout. In format 3, one copy of the label shows format 2, for older clients.
        // Other copies may be from before an online growth.
        layouts.min_by_key(|layout| std::cmp::Reverse((layout.version(), layout.online_growths())))
    }

    /// The newest valid checkpoint record.
    #[doc(alias = "checkpoint")]
    pub fn newest_root(&self) -> Option<RootSummary> {
        let checkpoints = self.valid().filter_map(|block| match block {
            HeadBlock::Root(checkpoint) => Some(checkpoint),
            _ => None,
        });
        checkpoints.max_by_key(|checkpoint| (checkpoint.generation, checkpoint.seq))
    }

    /// The corrupt blocks.
    pub fn damaged(&self) -> impl Iterator<Item = (BlockNo, &Damage)> {
        self.blocks
            .iter()
            .filter_map(|(at, block)| Some((*at, block.as_ref().err()?)))
    }
}

/// The checkpoint record in this block, if a torn write explains its wrong checksum.
fn torn_record(state: &SuperBlock, at: BlockNo, bytes: &[u8]) -> Option<RootSummary> {
    match HeadBlock::decode(&super::unfinished::torn_checkpoint(bytes)?, at, state, checksum) {
        Ok(HeadBlock::Root(record)) => Some(record),
        _ => None,
    }
}

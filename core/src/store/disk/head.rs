//! Decodes the fixed metadata blocks at the start of a store: labels, epoch records and checkpoint
//! records. Tools use this to display a volume without mounting it.

use super::blocks::Headers;
use super::layout::{EPOCH_RECORDS, LAST_LABEL, Layout, MAPS, ROOTS};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::BlockNo;
use crate::format::{BlockError, Kind, SuperBlock, header};
use crate::platform::checksum::Checksum;

/// One of the first reserved blocks of a volume with a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadBlock {
    /// A copy of the label, which describes the layout.
    Label(Layout),
    /// An epoch record, with the generation (leader epoch) that wrote it.
    #[doc(alias = "epoch record")]
    Marker(u64),
    /// A copy of a checkpoint record.
    Root(RootSummary),
    /// The checksum is right, but this release cannot read the fields.
    Unknown,
}

/// The state of the store at a checkpoint. The log may have later changes.
#[doc(alias = "checkpoint")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RootSummary {
    /// The leader epoch that wrote the checkpoint. The newest checkpoint has the highest.
    pub generation: u64,
    /// Orders the checkpoints of one generation.
    pub seq: u64,
    /// The newest revision in the tree.
    pub revision: u64,
    /// The [usage](crate::store::Usage::used_bytes), or the tree's pages until a leader has counted it.
    pub used_bytes: u64,
    /// The reserved member fields are set, which this release does not support. Unrelated to replicas.
    pub has_mirror: bool,
}

impl HeadBlock {
    /// The number of these blocks.
    pub const COUNT: u64 = MAPS;
    /// The first checkpoint record slot. Formatting does not write all slots. From format 3 on, the last
    /// of these blocks is a label copy.
    pub const FIRST_ROOT: u64 = ROOTS;

    /// Decodes block `at` of the volume with this superblock.
    ///
    /// # Errors
    /// If the header or the checksum is wrong.
    pub fn decode(
        bytes: &[u8],
        at: BlockNo,
        state: &SuperBlock,
        checksum: Checksum,
    ) -> Result<Self, BlockError> {
        let headers = Headers::of(state, checksum);
        let (volume, index) = (state.volume, at.0.saturating_sub(headers.first.0));
        let (kind, block) = match index {
            LAST_LABEL if headers.verify(bytes, Kind::StoreLabel, index).is_some() => (
                Kind::StoreLabel,
                headers.read_label(bytes, index).map(Self::Label),
            ),
            ..EPOCH_RECORDS => (
                Kind::StoreLabel,
                headers.read_label(bytes, index).map(Self::Label),
            ),
            EPOCH_RECORDS..ROOTS => (
                Kind::StoreMarker,
                headers.read_epoch_record(bytes, index).map(Self::Marker),
            ),
            ROOTS.. => {
                let summary = headers.read_root(bytes, index).map(|root| RootSummary {
                    generation: root.name.generation.number,
                    seq: root.name.seq,
                    revision: root.counters.revision,
                    used_bytes: u64::from(if root.usage_pages > 0 {
                        root.usage_pages
                    } else {
                        root.used
                    }) * BLOCK_BYTES as u64,
                    has_mirror: root.has_mirror,
                });
                (Kind::StoreRoot, summary.map(Self::Root))
            }
        };
        header::verify(bytes, at, kind, Some(&volume), checksum)?;
        Ok(block.unwrap_or(Self::Unknown))
    }
}

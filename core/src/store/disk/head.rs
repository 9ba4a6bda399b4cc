//! The first blocks of a store, for tools that show a volume without a mount.

use super::blocks::Headers;
use super::layout::{LAST_LABEL, Layout, MAPS, MARKERS, ROOTS};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::BlockNo;
use crate::format::{BlockError, Kind, SuperBlock, header};
use crate::platform::checksum::Checksum;

/// One of the first reserved blocks of a volume with a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadBlock {
    /// A copy of the label.
    Label(Layout),
    /// A marker, with its generation.
    Marker(u64),
    /// A copy of a root.
    Root(RootSummary),
    /// The checksum is right, but this release cannot read the fields.
    Unknown,
}

/// The state of the store at a checkpoint. The log may have later changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RootSummary {
    /// The generation that wrote the root. The newest root has the highest one.
    pub generation: u64,
    /// Orders the roots of one generation.
    pub seq: u64,
    /// The newest revision in the tree.
    pub revision: u64,
    /// The [usage](crate::store::Usage::used_bytes), or the tree's pages until a leader has counted it.
    pub used_bytes: u64,
    /// The root names a second device.
    pub has_mirror: bool,
}

impl HeadBlock {
    /// The number of these blocks.
    pub const COUNT: u64 = MAPS;
    /// The blocks from this one on are slots for roots, and `format` does not write them all. In
    /// format 3, the last one is a copy of the label.
    pub const FIRST_ROOT: u64 = ROOTS;

    /// Decodes the block `at` of the volume with this super block.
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
            ..MARKERS => (
                Kind::StoreLabel,
                headers.read_label(bytes, index).map(Self::Label),
            ),
            MARKERS..ROOTS => (
                Kind::StoreMarker,
                headers.read_marker(bytes, index).map(Self::Marker),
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

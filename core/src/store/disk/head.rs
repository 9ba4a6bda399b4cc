//! Decodes the fixed metadata blocks at the start of a store: labels, epoch records and checkpoint
//! records. Tools use this to display a volume without mounting it.
//!
//! Firmware also uses it to decide whether a volume may be reformatted. So an intact block that this
//! release cannot decode is kept apart from a corrupt one: it may hold a newer release's data.

use super::blocks::{Headers, Root, read_name};
use super::layout::{CHECKPOINT_RECORDS, EPOCH_RECORDS, LAST_LABEL, Layout, MAPS};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{BlockNo, Term};
use crate::format::{BlockError, Kind, SuperBlock, header};
use crate::platform::checksum::Checksum;
use crate::store::protocol::bytes::Input;

/// One of the first reserved blocks of a volume with a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeadBlock {
    /// A copy of the label, which describes the layout.
    Label(Layout),
    /// An epoch record, with the [generation](crate::store#generations) that wrote it.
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
    /// The generation that wrote the checkpoint. The newest checkpoint has the highest.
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
    pub const FIRST_ROOT: u64 = CHECKPOINT_RECORDS;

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
        let volume = state.volume;
        let index = at.0.saturating_sub(headers.first.0);
        let (kind, block) = match index {
            // This block is a label copy from format 3 on, and a checkpoint record's copy before that.
            LAST_LABEL if headers.verify(bytes, Kind::StoreLabel, index).is_some() => (
                Kind::StoreLabel,
                headers.read_label(bytes, index).map(Self::Label),
            ),
            ..EPOCH_RECORDS => (
                Kind::StoreLabel,
                headers.read_label(bytes, index).map(Self::Label),
            ),
            EPOCH_RECORDS..CHECKPOINT_RECORDS => (
                Kind::StoreMarker,
                headers.read_epoch_record(bytes, index).map(Self::Marker),
            ),
            CHECKPOINT_RECORDS.. => {
                let summary = headers
                    .read_checkpoint(bytes, index)
                    .map(|checkpoint| RootSummary {
                        generation: checkpoint.name.generation.number,
                        seq: checkpoint.name.seq,
                        revision: checkpoint.counters.revision,
                        used_bytes: u64::from(if checkpoint.usage_pages > 0 {
                            checkpoint.usage_pages
                        } else {
                            checkpoint.used
                        }) * BLOCK_BYTES as u64,
                        has_mirror: checkpoint.has_mirror,
                    });
                (Kind::StoreRoot, summary.map(Self::Root))
            }
        };

        header::verify(bytes, at, kind, Some(&volume), checksum)?;
        Ok(block.unwrap_or(Self::Unknown))
    }
}

/// What a node learns from a head block before it mounts, even about a format that it cannot serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HeadEvidence {
    /// A label that a leader would open.
    Label(Layout),
    /// A label of this store format, which this build knows but cannot lead.
    UnsupportedLabel(u32),
    /// An intact label that only a newer release can decode, with its store format.
    NewerLabel(u32),
    /// A checkpoint record of the leader of this term.
    Checkpoint(Term),
    /// Any other block that names the volume, even a corrupt one.
    Other,
}

impl HeadEvidence {
    /// Examines the store's block `index`. `None` if it does not name the volume.
    pub fn of(bytes: &[u8], index: u64, state: &SuperBlock, checksum: Checksum) -> Option<Self> {
        let headers = Headers::of(state, checksum);
        let fields = |kind: Kind| {
            Some(Input(
                &headers.verify(bytes, kind, index)?[header::HEADER_BYTES..],
            ))
        };

        if let Some(mut input) = fields(Kind::StoreLabel) {
            let format = input.u32()?;
            return Some(match headers.read_any_label(bytes, index) {
                None => Self::NewerLabel(format),
                Some(label) if !label.layout.is_served() => Self::UnsupportedLabel(format),
                Some(label) if label.is_closed || !label.layout.fits(state.geometry.reserved_blocks) => {
                    Self::Other
                }
                Some(label) => Self::Label(label.layout),
            });
        }

        match fields(Kind::StoreRoot).and_then(|mut input| read_name(&mut input)) {
            // A factory reset's intent record has a reserved term, which names no leader.
            Some(name) if name.generation.term != Root::RESET_TERM => {
                Some(Self::Checkpoint(Term(name.generation.term)))
            }
            _ => header::names_volume(bytes, &state.volume).then_some(Self::Other),
        }
    }
}

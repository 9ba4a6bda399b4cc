//! Reads the blocks of a store. They count from its first block.

use std::collections::HashMap;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::disk::DiskError;
use ostrakon_core::store::Block;
use ostrakon_core::store::tools::{Codec, Link, Sheet};

use super::{Result, StoreError, StoreHead};
use crate::disk::AlignedBuffer;
use crate::offline::{Volume, change, checksum};

/// A store on a device, below a layer of changes that exist only in memory.
pub(crate) struct Source<'a> {
    pub(in crate::offline) volume: &'a Volume,
    pub(in crate::offline) codec: Codec,
    /// The copy of the label that counts.
    pub(super) label: u64,
    /// An upgrade or a growth was interrupted.
    pub(super) is_closed: bool,
    /// So was one, but a copy of the label is open.
    pub(super) is_half_closed: bool,
    pub(super) changes: HashMap<u64, Box<Block>>,
}

impl<'a> Source<'a> {
    pub(crate) fn open(volume: &'a Volume) -> Result<Self> {
        if StoreHead::is_absent(volume) {
            return Err(StoreError::NoStore);
        }
        let mut copies = Vec::new();
        for at in Codec::LABELS {
            let found = Codec::of_label(volume.state(), checksum, &read(volume, at)?, at);
            copies.extend(found.map(|(codec, label)| Self {
                volume,
                codec,
                label: at,
                is_closed: label.is_closed,
                is_half_closed: false,
                changes: HashMap::new(),
            }));
        }
        let is_half_closed = copies
            .windows(2)
            .any(|both| both[0].is_closed != both[1].is_closed);
        // A leader of the first release takes an open copy of format 1 beside a closed one.
        copies
            .into_iter()
            .min_by_key(|copy| copy.is_closed)
            .map(|copy| Self {
                is_half_closed,
                ..copy
            })
            .ok_or(StoreError::NoLabel)
    }

    /// The number of a block in the volume.
    pub(in crate::offline) fn number(&self, at: u64) -> BlockNo {
        BlockNo(self.volume.state().geometry.reserved.0 + at)
    }

    /// A block. It has no bytes if the medium is bad.
    pub(in crate::offline) fn read(&self, at: u64) -> Result<Vec<u8>> {
        self.changes
            .get(&at)
            .map_or_else(|| read(self.volume, at), |block| Ok(block.to_vec()))
    }

    pub(super) fn change(&mut self, blocks: impl IntoIterator<Item = (u64, Block)>) {
        self.changes
            .extend(blocks.into_iter().map(|(at, block)| (at, Box::new(block))));
    }

    /// The valid page at a place, and the link that would name it.
    pub(super) fn page_at(&self, place: u32) -> Result<Option<(Sheet, Link)>> {
        if !self.codec.places().contains(&place) {
            return Ok(None);
        }
        Ok(self
            .codec
            .read_page(&self.read(self.codec.page_block(place))?, place))
    }

    pub(super) fn page(&self, link: Link) -> Result<Option<Sheet>> {
        Ok(self
            .page_at(link.place)?
            .filter(|&(_, found)| found == link)
            .map(|(sheet, _)| sheet))
    }
}

/// Any other error than a bad medium ends the command, so that a lost path costs no key.
fn read(volume: &Volume, at: u64) -> Result<Vec<u8>> {
    let (mut buffer, number) = (AlignedBuffer::blocks(1), volume.state().geometry.reserved.0 + at);
    match volume.device().read_at(BlockNo(number), buffer.bytes_mut()) {
        Ok(()) => Ok(buffer.bytes().to_vec()),
        Err(error) if error.class() == DiskError::Medium => Ok(Vec::new()),
        Err(error) => Err(change::io_error(volume.device(), number, error).into()),
    }
}

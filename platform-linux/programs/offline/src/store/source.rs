//! Block reads for the offline store tools, with retries, and an in-memory overlay for uncommitted writes.
//!
//! Block numbers (`at`) are relative to the store. The *label* holds the store's layout, and is *closed*
//! to leaders while that changes.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use ostrakon_core::BlockNo;
use ostrakon_core::store::rules::{RootName, TURNS};
use ostrakon_core::store::tools::{Codec, Link, Placed, Root, Sheet};
use ostrakon_core::store::{Block, Layout};
use ostrakon_linux_shim::disk::AlignedBuffer;

use super::device::Device;
use super::label::{self, FoundLayout};
use super::{Result, StoreError, StoreHead};
use crate::{Volume, checksum};

/// The pause between the rounds of [`Source::retry_unreadable`].
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A store on disk, as seen through the overlay.
pub struct Source<'a> {
    pub(crate) volume: &'a Volume,
    pub(crate) codec: Codec,
    device: Device<'a>,
    /// The block of the label copy in use. `None` if the layout was inferred.
    pub(super) label: Option<u64>,
    /// An upgrade or a growth was interrupted.
    pub(super) is_closed: bool,
    /// An upgrade or growth was interrupted with one label copy closed and the other open.
    pub(super) is_half_closed: bool,
    /// Blocks written in memory only. Reads prefer them to the disk's.
    pub(super) overlay: HashMap<u64, Box<Block>>,
}

impl<'a> Source<'a> {
    pub fn open(volume: &'a Volume) -> Result<Self> {
        if volume.is_witness() || volume.replaces_witness() {
            return Err(StoreError::OnWitness);
        }

        let device = Device::new(volume);
        let is_absent = StoreHead::is_absent(volume);
        if is_absent && !label::has_store_blocks(&device) {
            return Err(StoreError::NoStore);
        }

        let mut copies = Vec::new();
        for at in Codec::LABELS {
            let found = Codec::of_label(volume.state(), checksum, &device.read(at)?, at);
            copies.extend(found.map(|(codec, label)| FoundLayout {
                codec,
                label: Some(at),
                is_closed: label.is_closed,
            }));
        }
        let is_half_closed = copies
            .windows(2)
            .any(|both| both[0].is_closed != both[1].is_closed);

        // Prefer an open copy. In format 1, a leader of the first release serves with an open copy even if
        // the other one is closed, so the store may have changed since.
        let FoundLayout {
            codec,
            label,
            is_closed,
        } = match copies.into_iter().min_by_key(|copy| copy.is_closed) {
            Some(copy) => copy,
            None => label::search(&device)?.ok_or(if is_absent {
                StoreError::NoStore
            } else {
                StoreError::NoLabel
            })?,
        };

        // After an online growth, the newest checkpoint record has the layout, and the label may lag (G3).
        let mut ahead = device.read_ahead();
        let codec = codec.following_roots(|at| ahead.read(at))?;
        volume.require_store(codec.layout())?;
        Ok(Self {
            label,
            is_closed,
            is_half_closed,
            ..Self::with(device, codec)
        })
    }

    /// A source with an assumed layout, instead of one from a label.
    pub(super) fn with(device: Device<'a>, codec: Codec) -> Self {
        Self {
            volume: device.volume,
            device,
            codec,
            label: None,
            is_closed: false,
            is_half_closed: false,
            overlay: HashMap::new(),
        }
    }

    /// The layout, unless a command has left the store half changed.
    pub(crate) fn open_layout(&self) -> Result<Layout> {
        if self.is_closed || self.is_half_closed || self.label.is_none() {
            Err(StoreError::NeedsRepair(self.volume_block(0)))
        } else {
            Ok(*self.codec.layout())
        }
    }

    /// The writes for an open label. The copy in use comes last, because it may be the only intact one.
    pub(crate) fn labels(&self) -> Vec<Placed> {
        let mut blocks: Vec<_> = self.codec.label_blocks().collect();
        blocks.sort_by_key(|&at| Some(at) == self.label);
        blocks.into_iter().map(|at| self.codec.label(at, false)).collect()
    }

    /// Converts a store-relative block number to one in the volume.
    pub(crate) fn volume_block(&self, at: u64) -> BlockNo {
        BlockNo(self.volume.state().geometry.reserved.0 + at)
    }

    /// Reads a block. The result is empty if the block is unreadable.
    pub(crate) fn read(&self, at: u64) -> Result<Vec<u8>> {
        self.overlay
            .get(&at)
            .map_or_else(|| self.device.read(at), |block| Ok(block.to_vec()))
    }

    /// Like [`read`](Self::read) for each block, but with few disk requests.
    pub(super) fn read_all(&self, addresses: impl IntoIterator<Item = u64>) -> Result<Vec<Vec<u8>>> {
        let addresses: Vec<u64> = addresses.into_iter().collect();
        let mut blocks = vec![Vec::new(); addresses.len()];
        self.read_each(&addresses, |index, bytes| blocks[index] = bytes.to_vec())?;
        Ok(blocks)
    }

    /// Passes each block to `visit`, with its index in `addresses`, in any order. Neighbouring blocks share a
    /// disk request. An unreadable block is empty.
    fn read_each(&self, addresses: &[u64], mut visit: impl FnMut(usize, &[u8])) -> Result<()> {
        let mut on_disk = Vec::new();
        for (index, &at) in addresses.iter().enumerate() {
            match self.overlay.get(&at) {
                Some(block) => visit(index, &block[..]),
                None => on_disk.push((at, index)),
            }
        }
        self.device.read_each(on_disk, &mut visit)
    }

    /// A replacement for [`read`](Self::read) during one scan in mostly ascending order.
    pub(super) fn read_ahead(&self) -> impl FnMut(u64) -> Result<Vec<u8>> {
        let mut ahead = self.device.read_ahead();
        move |at| match self.overlay.get(&at) {
            Some(block) => Ok(block.to_vec()),
            None => ahead.read(at),
        }
    }

    /// The first block that was given up after read errors. Unlike a corrupt one, it may be intact.
    pub(super) fn first_unreadable(&self) -> Option<BlockNo> {
        let first = self.device.unreadable.borrow().iter().copied().min();
        first.map(|at| self.volume_block(at))
    }

    /// Reads the unreadable blocks again, until one succeeds or `deadline` passes. Returns whether any has
    /// become readable.
    pub(super) fn retry_unreadable(&self, deadline: Instant) -> bool {
        let mut unreadable = self.device.unreadable.borrow_mut();
        let mut buffer = AlignedBuffer::blocks(1);
        let mut is_readable = |at: u64| {
            let device = self.volume.device();
            Instant::now() < deadline && device.read_at(self.volume_block(at), buffer.bytes_mut()).is_ok()
        };

        let before = unreadable.len();
        while before > 0 && unreadable.len() == before && Instant::now() < deadline {
            std::thread::sleep(RETRY_PAUSE);
            unreadable.retain(|&at| !is_readable(at));
        }
        unreadable.len() < before
    }

    pub(super) fn write_overlay(&mut self, blocks: impl IntoIterator<Item = (u64, Block)>) {
        self.overlay
            .extend(blocks.into_iter().map(|(at, block)| (at, Box::new(block))));
    }

    /// The allocation map of a checkpoint that was just written to the overlay.
    pub(super) fn new_map(&self, checkpoint: &Root) -> Result<Vec<u8>> {
        let mut map = Vec::new();
        for at in self.codec.map_blocks(checkpoint.name) {
            let bytes = self.read(at)?;
            let part = self.codec.read_map(&bytes, at, checkpoint.name);
            map.extend(part.expect("a map precedes its root"));
        }
        Ok(map)
    }

    /// Drops the overlay's pages that are free in this new checkpoint. The allocator cycles through all pages,
    /// so the overlay would otherwise grow to the size of the store.
    pub(super) fn drop_free_pages(&mut self, checkpoint: &Root) -> Result<()> {
        let codec = self.codec;
        let map = self.new_map(checkpoint)?;
        let taken: HashSet<u64> = codec
            .taken(&map)
            .map(|page_no| codec.page_block(page_no))
            .collect();

        let pages = codec.page_block(codec.places().start)..codec.page_block(codec.places().end);
        self.overlay
            .retain(|at, _| !pages.contains(at) || taken.contains(at));
        Ok(())
    }

    /// The page with this number, if it is valid, and the link that would point to it.
    fn page_at(&self, page_no: u32) -> Result<Option<(Sheet, Link)>> {
        if !self.codec.places().contains(&page_no) {
            return Ok(None);
        }
        Ok(self
            .codec
            .read_page(&self.read(self.codec.page_block(page_no))?, page_no))
    }

    /// A replacement for [`page_at`](Self::page_at) during one scan of valid page numbers in ascending order.
    pub(super) fn page_ahead(&self) -> impl FnMut(u32) -> Result<Option<(Sheet, Link)>> {
        let mut read = self.read_ahead();
        move |page_no| {
            Ok(self
                .codec
                .read_page(&read(self.codec.page_block(page_no))?, page_no))
        }
    }

    /// The highest [generation](ostrakon_core::store) in any epoch record or allocation map. The maps count
    /// too, because an epoch record may be corrupt, and its number must not be reused (S1).
    pub(super) fn highest_generation(&self) -> Result<u64> {
        let mut highest = self.maps()?.first().map_or(0, |name| name.generation.number);
        for at in Codec::MARKERS {
            highest = highest.max(self.codec.read_marker(&self.read(at)?, at).unwrap_or(0));
        }
        if self.codec.layout().has_seats() {
            for at in (0..TURNS).flat_map(Codec::seat_marker_blocks) {
                let record = self.codec.read_seat_marker(&self.read(at)?, at);
                highest = highest.max(record.map_or(0, |record| record.number));
            }
        }
        Ok(highest)
    }

    /// The checkpoints whose allocation maps have a valid first block, the newest first.
    pub(super) fn maps(&self) -> Result<Vec<RootName>> {
        let mut names = Vec::new();
        for at in self.codec.map_slots() {
            let name = self.codec.read_map_name(&self.read(at)?, at);
            names.extend(name.filter(|&name| self.codec.map_blocks(name).start == at));
        }
        names.sort_by_key(|name| std::cmp::Reverse((name.generation.number, name.seq)));
        Ok(names)
    }

    /// The page that `link` points to. `None` if it is corrupt, or its block now holds another page.
    pub(super) fn page(&self, link: Link) -> Result<Option<Sheet>> {
        Ok(self
            .page_at(link.place)?
            .filter(|&(_, found)| found == link)
            .map(|(page, _)| page))
    }

    /// Passes each of these pages that is intact to `visit`, with its index in `links`, in any order.
    pub(super) fn each_page(&self, links: &[Link], mut visit: impl FnMut(usize, Sheet)) -> Result<()> {
        let possible: Vec<usize> = (0..links.len())
            .filter(|&index| self.codec.places().contains(&links[index].place))
            .collect();
        let addresses: Vec<u64> = (possible.iter())
            .map(|&index| self.codec.page_block(links[index].place))
            .collect();

        self.read_each(&addresses, |position, bytes| {
            let index = possible[position];
            match self.codec.read_page(bytes, links[index].place) {
                Some((page, link)) if link == links[index] => visit(index, page),
                _ => {}
            }
        })
    }
}

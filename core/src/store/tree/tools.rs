//! Reads and builds single B+tree pages without a cache, and locates entries in the allocation map.
//!
//! The offline tools and formatting use this. A block from the device becomes a [`Sheet`] only if its
//! structure is valid, because the accessors trust its offsets and would panic on wrong bytes.

pub use super::RowKey;
pub use super::page::Link;
use super::page::{PAGE_CAPACITY, Page, row_bytes};
use super::space::map_bytes;
use crate::store::limits::Block;

/// An owned, structurally valid B+tree page.
#[doc(alias = "page")]
#[derive(Clone, Debug)]
pub struct Sheet(pub(in crate::store) Block);

impl Sheet {
    /// An empty page. A leaf has level 0.
    pub fn new(level: u8) -> Self {
        let mut block = [0; _];
        Page::of_mut(&mut block).clear(level, 0);
        Self(block)
    }

    pub(in crate::store) fn of(block: &Block, page_no: u32) -> Option<(Self, Link)> {
        let birth = Page::of(block).birth.get();
        Page::of(block).is_valid().then_some((
            Self(*block),
            Link {
                place: page_no,
                birth,
            },
        ))
    }

    pub(in crate::store) fn set_checkpoint_tag(&mut self, birth: u32) {
        Page::of_mut(&mut self.0).birth = birth.into();
    }

    /// 0 for a leaf.
    pub fn level(&self) -> u8 {
        Page::of(&self.0).level
    }

    /// The keys and values, in order.
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let page = Page::of(&self.0);
        (0..page.count()).map(|index| (page.key(index), page.value(index)))
    }

    /// The first row of a leaf that is not below this key.
    pub fn row_from(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let page = Page::of(&self.0);
        let index = page.search(key, 0);
        (index < page.count()).then(|| (page.key(index), page.value(index)))
    }

    /// An inner page's children, each with its lowest key. The first child's key is meaningless.
    pub fn children(&self) -> impl Iterator<Item = (&[u8], Link)> {
        let page = Page::of(&self.0);
        (0..page.count()).map(|index| (page.key(index), page.link(index)))
    }

    /// Appends a row, whose key must sort last. Returns whether it fit.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let page = Page::of_mut(&mut self.0);
        let fits = page.used() + row_bytes(key.len(), value.len()) <= PAGE_CAPACITY;
        if fits {
            page.insert(page.count(), key, value);
        }
        fits
    }
}

/// The byte offset and bit mask of a page in the allocation map.
pub(in crate::store) const fn bit_of(page_no: u32, zone_pages: u32) -> (usize, u8) {
    (
        map_bytes(0, zone_pages) + page_no as usize / 8,
        1 << (page_no % 8),
    )
}

/// The page numbers in a map's allocation zones, with 0 for each empty entry.
pub(in crate::store) fn zones(map: &[u8], zone_pages: u32) -> impl Iterator<Item = u32> {
    map[..map_bytes(0, zone_pages)]
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u32::from_le_bytes)
}

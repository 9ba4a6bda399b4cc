//! Begins to read the pages that a range needs next. Otherwise the range would wait for the device
//! at each page.

use super::Data;
use super::rows::{self, Stamp};
use crate::store::protocol::request::{Detail, Range};
use crate::store::tree::{Flow, Link, RowKey, Scanned, Stall, pass};

/// A leaf that is not read yet counts as this many keys of a range's limit.
const KEYS_PER_LEAF: u64 = 16;

/// Short values share a leaf. So a search may take this many steps for each leaf of its window.
const STEPS_PER_LEAF: usize = 8;

/// A value, as its stamp and its length, and the index of one of its chunks.
pub(super) type ChunkOf = ((Stamp, u32), u16);

/// One search for missing pages. It keeps nothing, so the next one passes the same leaves again.
pub(super) struct Lookout<'d, 'a, 'b> {
    data: &'d mut Data<'a, 'b>,
    leaves_left: usize,
    steps_left: usize,
    last_leaf: Link,
    /// A page was not in the cache.
    has_missed: bool,
}

impl<'d, 'a, 'b> Lookout<'d, 'a, 'b> {
    pub(super) fn new(data: &'d mut Data<'a, 'b>) -> Self {
        let leaves_left = data.tree.cache.state.leaves_ahead();
        Self {
            data,
            leaves_left,
            steps_left: leaves_left * STEPS_PER_LEAF,
            last_leaf: Link::default(),
            has_missed: false,
        }
    }

    /// Asks for the rest of a value, and then for `keys_left` keys from the cursor on. Returns
    /// whether a later search may find more to read.
    pub(super) fn search(
        mut self,
        range: &Range<'_>,
        rest: Option<ChunkOf>,
        cursor: RowKey,
        keys_left: u64,
    ) -> bool {
        if rest.is_none_or(|rest| self.ask_for_value(rest).is_some()) {
            self.ask_for_keys(range, cursor, keys_left);
        }
        self.has_missed
    }

    /// `None` ends the search, here and below.
    fn step(&mut self) -> Option<()> {
        let has_reads = self.data.tree.cache.may_read_ahead();
        self.has_missed |= !has_reads;
        self.steps_left = self.steps_left.checked_sub(1)?;
        (has_reads && self.leaves_left > 0).then_some(())
    }

    fn ask_for_keys(&mut self, range: &Range<'_>, mut cursor: RowKey, mut keys_left: u64) -> Option<()> {
        while keys_left > 0 {
            self.step()?;
            let mut value = None;
            let scanned = self.data.scan_keys(range.keys, &mut cursor, |_, version| {
                keys_left = keys_left.saturating_sub(version.exists().into());
                let has_chunks = range.detail == Detail::Values && version.chunks() > 0;
                value = has_chunks.then_some((version.stamp, version.value_bytes));
                if has_chunks { Flow::Stop } else { Flow::Next }
            });
            match (scanned, value) {
                (Ok(Scanned::Stopped), Some(value)) => {
                    pass(&mut cursor);
                    self.ask_for_value((value, 0))?;
                }
                (Ok(Scanned::More), _) => self.leaves_left -= 1,
                (Err(Stall::Wait), _) => {
                    keys_left = keys_left.saturating_sub(KEYS_PER_LEAF);
                    (self.ask_for_leaf(&mut cursor)? == Scanned::More).then_some(())?;
                }
                _ => return None,
            }
        }
        None
    }

    fn ask_for_value(&mut self, ((stamp, value_bytes), first): ChunkOf) -> Option<()> {
        let (mut cursor, end) = (stamp.chunk(first), stamp.chunk(rows::chunks(value_bytes)));
        while cursor < end {
            self.step()?;
            if self.ask_for_leaf(&mut cursor)? == Scanned::End {
                break;
            }
        }
        Some(())
    }

    /// Asks for the leaf of the cursor, and moves the cursor behind it.
    fn ask_for_leaf(&mut self, cursor: &mut RowKey) -> Option<Scanned> {
        let (leaf, scanned) = self.data.tree.pass_page(0, cursor);
        self.has_missed |= leaf == Err(Stall::Wait);
        let leaf = leaf.ok()?;
        if core::mem::replace(&mut self.last_leaf, leaf) != leaf {
            self.leaves_left -= 1;
            self.has_missed |= !self.data.tree.ask_for(leaf);
        }
        Some(scanned)
    }
}

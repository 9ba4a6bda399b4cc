//! Reads the leaves of a [`Draft`] through a cache. While they are read in order, it reads further and further
//! ahead, so that a scan needs few disk requests.

use std::collections::VecDeque;

use ostrakon_core::store::tools::{Link, Sheet};

use super::draft::DraftPage;
use super::{Draft, Result, Source};
use crate::change::ChangeError;

/// The size of the cache: 64 MiB.
const CACHED_MAX: usize = 1 << 14;

/// The limit on reading ahead. Updates scatter the leaves, so only a wide window finds neighbouring blocks.
const AHEAD_MAX: usize = CACHED_MAX / 4;

pub(super) struct Leaves<'a> {
    source: &'a Source<'a>,
    draft: &'a Draft,
    /// By a leaf's index in the draft.
    cache: Vec<Option<Box<Sheet>>>,
    /// The indices of the cached leaves, the oldest first.
    cached: VecDeque<usize>,
    /// The leaf in which the last search ended.
    last_found: usize,
}

impl<'a> Leaves<'a> {
    pub(super) fn new(source: &'a Source<'a>, draft: &'a Draft) -> Self {
        Self {
            source,
            draft,
            cache: vec![None; draft.leaves.len()],
            cached: VecDeque::new(),
            last_found: 0,
        }
    }

    /// Like [`DraftPage::read`].
    pub(super) fn get(&mut self, index: usize) -> Result<&Sheet> {
        if let DraftPage::New(page) = &self.draft.leaves[index].1 {
            return Ok(page);
        }

        if self.cache[index].is_none() {
            self.read_from(index)?;
        }
        self.cache[index].as_deref().ok_or(ChangeError::Changed.into())
    }

    /// Reads this leaf, and as many after it as are already in memory just before it.
    fn read_from(&mut self, first: usize) -> Result<()> {
        let earlier = (0..first).rev().take(AHEAD_MAX);
        let ahead = earlier.take_while(|&index| self.unread(index).is_none()).count();
        let window = (first..self.cache.len()).take(1 + ahead);
        let (indices, links): (Vec<usize>, Vec<Link>) = window.filter_map(|index| self.unread(index)).unzip();

        let excess = (self.cached.len() + links.len()).saturating_sub(CACHED_MAX);
        for oldest in self.cached.drain(..excess) {
            self.cache[oldest] = None;
        }

        self.source.each_page(&links, |position, page| {
            self.cache[indices[position]] = Some(Box::new(page));
            self.cached.push_back(indices[position]);
        })
    }

    /// This leaf's index and link, unless it is in memory already.
    fn unread(&self, index: usize) -> Option<(usize, Link)> {
        match self.draft.leaves[index].1 {
            DraftPage::Stored(link) if self.cache[index].is_none() => Some((index, link)),
            _ => None,
        }
    }

    /// The first row that is not below this key.
    pub(super) fn row_from(&mut self, from: &[u8]) -> Result<Option<(&[u8], &[u8])>> {
        let leaves = &self.draft.leaves;
        let begins_by = |index: usize| leaves.get(index).is_some_and(|(lowest, _)| &lowest[..] <= from);
        if !begins_by(self.last_found) || begins_by(self.last_found + 1) {
            self.last_found = self.draft.leaf_of(from);
        }

        for index in self.last_found..leaves.len() {
            if self.get(index)?.row_from(from).is_some() {
                return Ok(self.get(index)?.row_from(from));
            }
        }
        Ok(None)
    }

    /// Visits the rows from `first` to `last`, in order.
    pub(super) fn each_row(
        &mut self,
        first: &[u8],
        last: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<()> {
        let end = (self.draft.leaf_of(last) + 1).min(self.cache.len());
        for index in self.draft.leaf_of(first)..end {
            let rows = self.get(index)?.rows();
            for (key, value) in rows.filter(|(key, _)| (first..=last).contains(key)) {
                visit(key, value);
            }
        }
        Ok(())
    }
}

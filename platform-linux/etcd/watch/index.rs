//! Finds the watches that match a key, for the change feed and for history scans.
//!
//! Watches are bucketed by their key range's common prefix. A lookup probes one bucket per prefix length
//! in use, instead of visiting every watch.

use std::collections::{BTreeMap, HashMap};

use crate::store::Span;

/// The handle by which a watch is removed from the index.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Serial(u64);

type Bucket<T> = HashMap<Serial, (Span, T)>;

/// Watches by prefix length, and then by prefix.
#[derive(Debug)]
pub(super) struct Index<T> {
    by_length: BTreeMap<usize, HashMap<Box<[u8]>, Bucket<T>>>,
    added: u64,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            by_length: BTreeMap::new(),
            added: 0,
        }
    }
}

impl<T> Index<T> {
    pub(super) fn add(&mut self, span: &Span, watch: T) -> Serial {
        self.added += 1;
        let buckets = self.by_length.entry(span.common_prefix().len()).or_default();
        buckets
            .entry(span.common_prefix().into())
            .or_default()
            .insert(Serial(self.added), (span.clone(), watch));
        Serial(self.added)
    }

    pub(super) fn remove(&mut self, span: &Span, serial: Serial) {
        let prefix = span.common_prefix();
        let Some(buckets) = self.by_length.get_mut(&prefix.len()) else {
            return;
        };
        if buckets
            .get_mut(prefix)
            .is_some_and(|bucket| bucket.remove(&serial).is_some() && bucket.is_empty())
        {
            buckets.remove(prefix);
        }
        if buckets.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    pub(super) fn matching<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a T> {
        let buckets = self
            .by_length
            .range(..=key.len())
            .filter_map(|(&length, buckets)| buckets.get(&key[..length]));
        let watches = buckets.flat_map(HashMap::values);
        watches
            .filter(|(span, _)| span.keys().contains(key))
            .map(|(_, watch)| watch)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &T> {
        let buckets = self.by_length.values().flat_map(HashMap::values);
        buckets.flat_map(HashMap::values).map(|(_, watch)| watch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_exactly_its_watches() {
        let spans = [("ab", ""), ("a", "b"), ("ab", "ad"), ("ac", "\0"), ("ab", "")];
        let spans = spans.map(|(key, end)| Span::new(key.into(), end.into(), usize::MAX));
        let mut index = Index::default();
        let serials = Vec::from_iter(
            spans
                .iter()
                .zip(0..)
                .map(|(span, number)| index.add(span, number)),
        );
        for (key, expected) in [
            ("ab", &[0, 1, 2, 4][..]),
            ("abc", &[1, 2]),
            ("ad", &[1, 3]),
            ("b", &[3]),
            ("A", &[]),
        ] {
            let mut found = Vec::from_iter(index.matching(key.as_bytes()).copied());
            found.sort_unstable();
            assert_eq!(found, expected, "{key}");
        }
        for (span, serial) in spans.iter().zip(serials) {
            assert!(!index.is_empty());
            index.remove(span, serial);
        }
        assert!(index.is_empty());
    }
}

//! Finds the watches that match a key, for the change feed and for history scans.
//!
//! This is an interval tree: a treap that is ordered by start key, in which each node also knows the
//! highest end key below it. A lookup costs about one path from the root per match.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use crate::store::Span;

/// The handle by which a watch is removed from the index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Serial(u64);

/// The exclusive end of a key range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn of(span: &Span) -> Self {
        match span {
            // The next possible key after a single key is that key plus a zero byte.
            Span::One(key) => Self::Before([key, &[0][..]].concat().into()),
            Span::Between(_, end) => Self::Before(end.clone()),
            Span::From(_) => Self::Unbounded,
        }
    }

    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end,
            Self::Unbounded => true,
        }
    }
}

type Tree<T> = Option<Box<Node<T>>>;

/// The sort key of a node.
type Position<'a> = (&'a [u8], Serial);

#[derive(Debug)]
struct Node<T> {
    span: Span,
    serial: Serial,
    end: End,
    watch: T,
    /// Random, and at least that of the children. This balances the tree.
    priority: u64,
    /// The highest `end` in this subtree.
    end_max: End,
    lower: Tree<T>,
    upper: Tree<T>,
}

impl<T> Node<T> {
    fn position(&self) -> Position<'_> {
        (self.span.keys().start(), self.serial)
    }

    /// Recomputes `end_max` after a child has changed.
    fn updated(mut self: Box<Self>) -> Tree<T> {
        let ends = self.lower.iter().chain(&self.upper).map(|child| &child.end_max);
        self.end_max = ends.fold(&self.end, Ord::max).clone();
        Some(self)
    }
}

/// The nodes below `position`, and the others.
fn split<T>(tree: Tree<T>, position: Position<'_>) -> (Tree<T>, Tree<T>) {
    let Some(mut node) = tree else { return (None, None) };
    if node.position() < position {
        let upper: Tree<T>;
        (node.upper, upper) = split(node.upper.take(), position);
        (node.updated(), upper)
    } else {
        let lower: Tree<T>;
        (lower, node.lower) = split(node.lower.take(), position);
        (lower, node.updated())
    }
}

/// All of `lower` must be below all of `upper`.
fn join<T>(lower: Tree<T>, upper: Tree<T>) -> Tree<T> {
    match (lower, upper) {
        (None, only) | (only, None) => only,
        (Some(mut lower), Some(upper)) if lower.priority >= upper.priority => {
            lower.upper = join(lower.upper.take(), Some(upper));
            lower.updated()
        }
        (lower, Some(mut upper)) => {
            upper.lower = join(lower, upper.lower.take());
            upper.updated()
        }
    }
}

fn without<T>(tree: Tree<T>, position: Position<'_>) -> Tree<T> {
    let mut node = tree?;
    match position.cmp(&node.position()) {
        Ordering::Equal => return join(node.lower, node.upper),
        Ordering::Less => node.lower = without(node.lower.take(), position),
        Ordering::Greater => node.upper = without(node.upper.take(), position),
    }
    node.updated()
}

/// Returns the number of nodes visited.
fn search<T>(tree: &Tree<T>, key: &[u8], found: &mut impl FnMut(&T)) -> usize {
    // Skip a subtree in which every range ends at or before the key.
    let Some(node) = tree.as_ref().filter(|node| node.end_max.is_above(key)) else {
        return 0;
    };

    let visited = 1 + search(&node.lower, key, found);
    // If this range starts after the key, so do all ranges in the upper subtree.
    if node.position().0 > key {
        return visited;
    } else if node.end.is_above(key) {
        found(&node.watch);
    }
    visited + search(&node.upper, key, found)
}

#[derive(Debug)]
pub(super) struct Index<T> {
    root: Tree<T>,
    added: u64,
    /// Clients cannot predict its priorities, so no order of watches unbalances the tree.
    random: RandomState,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            root: None,
            added: 0,
            random: RandomState::new(),
        }
    }
}

impl<T> Index<T> {
    pub(super) fn add(&mut self, span: &Span, watch: T) -> Serial {
        self.added += 1;
        let serial = Serial(self.added);
        let end = End::of(span);
        let node = Box::new(Node {
            span: span.clone(),
            serial,
            end: end.clone(),
            watch,
            priority: self.random.hash_one(serial),
            end_max: end,
            lower: None,
            upper: None,
        });

        let (lower, upper) = split(self.root.take(), node.position());
        self.root = join(join(lower, Some(node)), upper);
        serial
    }

    pub(super) fn remove(&mut self, span: &Span, serial: Serial) {
        self.root = without(self.root.take(), (span.keys().start(), serial));
    }

    /// Calls `found` for each watch of this key. Returns the work done, as the number of nodes visited.
    pub(super) fn for_each_match(&self, key: &[u8], mut found: impl FnMut(&T)) -> usize {
        search(&self.root, key, &mut found)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &T> {
        let mut unvisited: Vec<&Node<T>> = self.root.as_deref().into_iter().collect();
        std::iter::from_fn(move || {
            let node = unvisited.pop()?;
            unvisited.extend(node.lower.as_deref().into_iter().chain(node.upper.as_deref()));
            Some(&node.watch)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_returns_exactly_the_matching_watches() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut word = |length_min: usize| -> Bytes {
            let length = random.usize(length_min..4);
            (0..length)
                .map(|_| random.choice([0, b'a', b'b', u8::MAX]).unwrap())
                .collect()
        };
        let (mut index, mut watches): (Index<usize>, Vec<(usize, Span, Serial)>) = Default::default();
        for number in 0..3_000 {
            let span = Span::new(word(1), word(0), usize::MAX);
            watches.push((number, span.clone(), index.add(&span, number)));
            if watches.len() > 100 {
                let (_, span, serial) = watches.remove(number * 7 % 100);
                index.remove(&span, serial);
            }
            let key = word(1);
            let mut found: Vec<usize> = Vec::new();
            index.for_each_match(&key, |&watch| found.push(watch));
            found.sort_unstable();
            let expected = watches.iter().filter(|(_, span, _)| span.keys().contains(&key));
            assert_eq!(
                found,
                expected.map(|watch| watch.0).collect::<Vec<_>>(),
                "{key:?}"
            );
            assert_eq!(index.all().count(), watches.len());
        }
    }

    #[test]
    fn lookup_skips_the_watches_that_do_not_match() {
        let mut index: Index<()> = Index::default();
        for number in 0..5_000 {
            for (start, end) in [("a", "c"), ("x", "\0"), ("m", "")] {
                let span = Span::new(format!("{start}{number:04}").into(), end.into(), usize::MAX);
                index.add(&span, ());
            }
        }
        let mut matches: usize = 0;
        let visited = index.for_each_match(b"m2500", |()| matches += 1);
        assert!(
            matches == 1 && visited < 200,
            "{matches} matches, {visited} nodes"
        );
    }
}

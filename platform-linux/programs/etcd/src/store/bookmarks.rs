//! A bounded cache of key counts for paginated ranges. A *bookmark* records how many keys remained from
//! some key on, so that `pages.rs` need not count them again for the next page.

use std::collections::VecDeque;

use ostrakon_core::Ballot;
use ostrakon_host::kv::LeaseId;

/// About 2,000 bookmarks with typical keys. The oldest are evicted first.
const BYTES_MAX: usize = 256 << 10;

/// Fewer keys are cheap to count, and must not evict the bookmarks of long lists.
const COUNT_MIN: u64 = 128;

/// Identifies the store connection and its leader. Bookmarks are valid only within one such pair: a
/// restore, repair or rollback may reuse revisions, and changes at least one of the two.
pub(super) type Epoch = (LeaseId, Ballot);

/// At `revision`, there were `count` keys from `key` up to `end`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Bookmark {
    pub(super) key: Vec<u8>,
    pub(super) end: Option<Vec<u8>>,
    pub(super) revision: u64,
    pub(super) count: u64,
}

impl Bookmark {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.end.as_ref().map_or(0, Vec::len)
    }
}

#[derive(Debug, Default)]
pub(super) struct Bookmarks {
    epoch: Option<Epoch>,
    marks: VecDeque<Bookmark>,
    bytes: usize,
}

impl Bookmarks {
    pub(super) fn add(&mut self, epoch: Epoch, mark: Bookmark) {
        if self.epoch.replace(epoch) != Some(epoch) {
            self.marks = VecDeque::new();
            self.bytes = 0;
        }
        if mark.count < COUNT_MIN || self.marks.contains(&mark) {
            return;
        }

        self.bytes += mark.bytes();
        self.marks.push_back(mark);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.marks.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// The bookmarks at or before `start`, of ranges with this end.
    pub(super) fn before(
        &self,
        epoch: Epoch,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = &Bookmark> {
        let marks = (self.epoch == Some(epoch))
            .then_some(&self.marks)
            .into_iter()
            .flatten();
        marks.filter(move |mark| mark.end.as_deref() == end && *mark.key <= *start)
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Rid, Term};

    use super::*;

    #[test]
    fn bookmarks_are_bounded_and_scoped_to_session_and_leader() {
        let rid = Rid::new(1).unwrap();
        let epoch = |mount: u64, term: u64| {
            (
                LeaseId(mount),
                Ballot {
                    term: Term(term),
                    rid,
                },
            )
        };
        let mark = Bookmark {
            key: vec![b'a'; 1024],
            end: None,
            revision: 2,
            count: COUNT_MIN,
        };
        let mut marks = Bookmarks::default();
        for revision in 0..1000 {
            marks.add(
                epoch(1, 1),
                Bookmark {
                    revision,
                    ..mark.clone()
                },
            );
        }
        let found =
            [epoch(1, 1), epoch(2, 1), epoch(1, 2)].map(|epoch| marks.before(epoch, b"b", None).count());
        assert_eq!(found, [BYTES_MAX / mark.bytes(), 0, 0]);
        for count in [COUNT_MIN, COUNT_MIN, 3] {
            marks.add(
                epoch(2, 1),
                Bookmark {
                    count,
                    ..mark.clone()
                },
            );
        }
        assert_eq!(marks.before(epoch(2, 1), b"b", None).count(), 1);
    }
}

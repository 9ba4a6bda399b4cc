//! Paginated range reads. etcd reports the number of remaining keys with every page, and recounting them
//! would make a listing quadratic.
//!
//! So a page starts from a *bookmark*, the count cached by an earlier page. It subtracts the keys in
//! between, and corrects for keys created or deleted since the bookmark's revision.
//!
//! The B+tree keeps no key counts, because every put would pay for them. A page recounts if that is
//! cheaper, or the history is gone. The leader still serves every page, and so detects compaction.
//! Bookmarks take up to 256 KiB, and are dropped on a remount or leader change, because a restored store
//! can reuse revisions. Transactions with compares or further operations use none.

use std::sync::{MutexGuard, PoisonError};

use ostrakon_host::kv::{self, Detail, Keys, Op, Part, Range, Request, Role, Watch};

use super::bookmarks::{Bookmark, Bookmarks, Epoch};
use super::{Lanes, Reply, Requester, Store, StoreRequest};
use crate::error::{Error, Result};

/// A bookmark is useless if more keys than this lie between it and the page.
const GAP_KEYS_MAX: u64 = 16_384;

/// The fixed and per-revision cost of updating a bookmark from the history, in units of one counted key.
const UPDATE_COST: u64 = 1_024;
const REVISION_COST: u64 = 16;
/// Receiving this much of a value costs about as much as counting a key.
const VALUE_BYTES_PER_COST: u64 = 64;

fn is_worth_updating(mark: &Bookmark, revision: u64) -> bool {
    let revisions = revision.checked_sub(mark.revision);
    // This compares the update's cost, fixed plus per revision, with that of counting all keys again.
    revisions.is_some_and(|revisions| revisions < mark.count.saturating_sub(UPDATE_COST) / REVISION_COST)
}

impl Store {
    /// Equivalent to a transaction of this range and an unlimited count of the same range.
    pub(crate) async fn page(&self, requester: Requester<'_>, page: Range<'_>) -> Result<Reply> {
        let (start, end) = match page.keys {
            Keys::Between(start, end) if start < end => (start, Some(end)),
            Keys::From(start) => (start, None),
            keys => return self.read_and_count(requester, page, keys, 0).await,
        };

        let epoch = self.link.epoch();
        let derived = match epoch.and_then(|epoch| self.nearest(epoch, start, end, page.revision)) {
            Some(mark) => match self.page_after(requester, page, &mark).await {
                // These errors may come from using the bookmark, so fall back to a full count.
                Err(Error::Compacted(_) | Error::Corrupt | Error::TooManyRequests) => None,
                derived => derived?,
            },
            None => None,
        };

        // A bookmark is valid only for the connection and the leader under which it was made.
        let reply = if let Some(reply) = derived
            && self.link.epoch() == epoch
        {
            reply
        } else {
            self.read_and_count(requester, page, page.keys, 0).await?
        };

        // Leave bookmarks for the next page, at this one's start and at its last key.
        if let (Some(epoch), [found, all]) = (epoch, &reply.results[..])
            && found.more
            && self.link.epoch() == Some(epoch)
        {
            // The last entry is only a lookahead for `more`, so the client's page ends one before it.
            let shown = found.entries.iter().enumerate().nth_back(1);
            for (passed, key) in [(0, start)]
                .into_iter()
                .chain(shown.map(|(index, entry)| (index, &*entry.key)))
            {
                let mark = Bookmark {
                    key: key.to_vec(),
                    end: end.map(<[u8]>::to_vec),
                    revision: revision_read(&page, &reply),
                    count: all.count.saturating_sub(passed as u64),
                };
                self.bookmarks().add(epoch, mark);
            }
        }
        Ok(reply)
    }

    fn bookmarks(&self) -> MutexGuard<'_, Bookmarks> {
        self.bookmarks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The best bookmark for a page that begins at `start`. A `revision` of 0 means the latest.
    fn nearest(&self, epoch: Epoch, start: &[u8], end: Option<&[u8]>, revision: u64) -> Option<Bookmark> {
        let expected = if revision == 0 {
            self.known_revision()
        } else {
            revision
        };
        let marks = self.bookmarks();
        marks
            .before(epoch, start, end)
            .filter(|mark| mark.revision == revision || is_worth_updating(mark, expected))
            // Prefer a bookmark that needs no update, then the one with the closest key, then the newest.
            .max_by_key(|&mark| (mark.revision == revision, &mark.key, mark.revision))
            .cloned()
    }

    async fn read_and_count(
        &self,
        requester: Requester<'_>,
        page: Range<'_>,
        keys: Keys<'_>,
        limit: u64,
    ) -> Result<Reply> {
        let count = Range {
            keys,
            limit,
            detail: Detail::Count,
            ..page
        };
        let reply = self
            .txn(requester, &[], [&[page, count].map(Op::Range), &[]])
            .await?;

        let counted = reply.results.last().map_or(0, |counted| counted.count);
        self.meters.counted_keys.add(counted as usize);
        Ok(reply)
    }

    /// `None` if the bookmark turns out to be too far away.
    async fn page_after(
        &self,
        requester: Requester<'_>,
        page: Range<'_>,
        mark: &Bookmark,
    ) -> Result<Option<Reply>> {
        let (Keys::Between(start, _) | Keys::From(start)) = page.keys else {
            return Ok(None);
        };

        let mut reply = self
            .read_and_count(requester, page, Keys::Between(&mark.key, start), GAP_KEYS_MAX)
            .await?;
        let revision = revision_read(&page, &reply);
        let [found, gap] = &mut reply.results[..] else {
            return Err(kv::Error::BadAnswer.into());
        };

        // The last page has all remaining keys. For any other, subtract the gap from the bookmark's count.
        let count = if !found.more {
            Some(found.count)
        } else if gap.more {
            None
        } else {
            let from_mark = self.count_at(requester, mark, revision).await?;
            from_mark.and_then(|count| count.checked_sub(gap.count))
        };
        let Some(count) = count else { return Ok(None) };

        // The second result now stands for the count of the whole range.
        gap.count = count;
        gap.more = false;
        Ok(Some(reply))
    }

    /// A bookmark's count at its own revision or a later one. `None` if counting again is cheaper.
    async fn count_at(
        &self,
        requester: Requester<'_>,
        mark: &Bookmark,
        revision: u64,
    ) -> Result<Option<u64>> {
        if revision == mark.revision {
            return Ok(Some(mark.count));
        } else if !is_worth_updating(mark, revision) {
            return Ok(None);
        }

        let watch = Request::Watch(Watch {
            keys: mark
                .end
                .as_ref()
                .map_or(Keys::From(&mark.key), |end| Keys::Between(&mark.key, end)),
            from: mark.revision + 1,
            previous: false,
        });
        let mut changes = self
            .begin_stamped(requester, Lanes::Ordinary, StoreRequest::Request(&watch))
            .await?;

        let mut count = mark.count;
        let mut cost = 0;
        // Give up once the replay has cost as much as counting the keys again.
        while cost < mark.count {
            match changes.next().await.ok_or(kv::Error::BadAnswer)?? {
                Part::Through(through) => return Ok((through >= revision).then_some(count)),
                Part::Entry(_, entry) if entry.modified > revision => return Ok(Some(count)),
                Part::Entry(role, entry) => {
                    // Version 1 is a creation.
                    count = (count + u64::from(entry.version == 1))
                        .saturating_sub((role == Role::Deleted).into());
                    cost += 1 + entry.value.len() as u64 / VALUE_BYTES_PER_COST;
                }
                _ => return Err(kv::Error::BadAnswer.into()),
            }
        }
        Ok(None)
    }
}

const fn revision_read(page: &Range<'_>, reply: &Reply) -> u64 {
    if page.revision == 0 {
        reply.revision
    } else {
        page.revision
    }
}

//! The policy for sharing one history scan among lagging watches. `history.rs` does the I/O.
//!
//! A group scans one key range that covers all its members, and distributes the events to their batches.
//! Events that no member wants are *waste*. The group splits when they cost more than a second scan.
//!
//! | condition | the group |
//! |---|---|
//! | some watches have at most a quarter of the lag | gives them their own scan |
//! | half of its batches are complete | narrows its range |
//! | unwanted values cost more than another scan | splits at the largest one's key |
//! | most changes lie in one gap between its keys | splits at that gap, once |
//! | a block is corrupt | bisects until only the affected watches fail |
//! | its start is compacted | cancels only the watches that needed those revisions |

use std::ops::ControlFlow;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::batch::Batch;
use super::index::Index;
use crate::error::{Error, Result};
use crate::proto::Event;
use crate::store::{Span, above_prefix};

/// Watches that are at most this many revisions apart always share a scan.
const NEAR_REVISIONS: u64 = 64;

/// For the leader, skipping an event costs about as much as sending this many bytes.
const SKIP_BYTES: usize = 512;

/// A group may waste this much before it splits.
const WASTE_BYTES_MAX: usize = 1 << 20;

/// After this many unwanted events, a gap between the watched keys can count as busy.
const BUSY_GAP_EVENTS: u64 = 1000;

/// A watch that needs a batch from the history.
pub(super) struct Member {
    pub(super) span: Span,
    /// Whether its events need their previous values.
    pub(super) previous: bool,
    /// The first revision that the batch lacks.
    pub(super) from: u64,
    pub(super) batch: Batch,
    /// Whether its group has already split because of waste.
    pub(super) has_split: bool,
    pub(super) done: oneshot::Sender<Result<Batch>>,
}

impl Member {
    fn finish(self, result: Result<()>) {
        // The watch may have been cancelled.
        let _ = self.done.send(result.map(|()| self.batch));
    }
}

/// How the remaining members continue after a scan has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Resume {
    Together,
    /// In two groups, split at a busy gap or at the key with the largest unwanted event.
    AroundWaste,
    /// In two groups, to find by bisection which members a corrupt block affects.
    InHalves,
    /// Together, once a transient error has had time to clear.
    AfterPause,
}

pub(super) struct Group {
    /// Covers the keys of all members.
    pub(super) span: Span,
    /// Whether any member needs previous values.
    pub(super) previous: bool,
    /// All events below this revision have been received.
    pub(super) revision: u64,
    /// The last revision that a member wants.
    last: u64,
    /// Ordered by `from`. Finished members are `None`.
    members: Vec<Option<Member>>,
    /// Maps a key to the positions in `members` of the watches that cover it.
    index: Index<usize>,
    /// The index of the first unfinished member.
    first: usize,
    /// The number of `members` that are `Some`.
    unfinished: usize,
    /// The estimated cost that sharing has saved over separate scans.
    saved_bytes: usize,
    /// The size of all events that no member wanted.
    wasted_bytes: usize,
    /// The size of the largest unwanted event.
    largest_waste_bytes: usize,
    /// Where `Resume::AroundWaste` splits: the key of that event, or a key in a busy gap.
    split_key: Bytes,
    /// Each member's start key, sorted, with the count of unwanted events before the next one. Empty
    /// after a split, so that small events never cause more than two scans.
    gaps: Vec<(Bytes, u64)>,
    /// A lower bound for the changes that the leader has scanned.
    scanned: u64,
    /// The work since the scan last took this count, in steps of the index.
    pub(super) steps: usize,
}

/// The first key, and the exclusive end if there is one.
fn bounds(span: Span) -> (Bytes, Option<Bytes>) {
    match span {
        Span::One(key) => (key.clone(), above_prefix(&key)),
        Span::Between(start, end) => (start, Some(end)),
        Span::From(start) => (start, None),
    }
}

/// The smallest span that contains both.
fn covering(one: Span, other: Span) -> Span {
    if one == other {
        return one;
    }
    match (bounds(one), bounds(other)) {
        ((start, Some(end)), (other, Some(other_end))) => Span::Between(start.min(other), end.max(other_end)),
        ((start, _), (other, _)) => Span::From(start.min(other)),
    }
}

impl Group {
    /// Groups watches by lag, so that one slightly behind does not wait for one far behind. Each group
    /// has at most a quarter of the previous one's lag, so the extra scans add at most a third.
    pub(super) fn by_position(mut members: Vec<Member>) -> Vec<Self> {
        members.sort_by_key(|member| member.from);
        let mut groups: Vec<Self> = Vec::new();
        while let Some(first) = members.first() {
            let lag = first.batch.through.saturating_sub(first.from);
            // The group takes the members in the first three quarters of the lag. The rest form later groups.
            let reach = first.from + (lag - lag / 4).max(NEAR_REVISIONS);
            let later = members.split_off(members.partition_point(|member| member.from <= reach));
            groups.extend(Self::of(std::mem::replace(&mut members, later)));
        }
        groups
    }

    /// `members` must be ordered by `from`. `None` if there are none.
    fn of(members: Vec<Member>) -> Option<Self> {
        let mut index: Index<usize> = Index::default();
        for (number, member) in members.iter().enumerate() {
            index.add(&member.span, number);
        }

        let mut gaps: Vec<(Bytes, u64)> = Vec::new();
        if !members.iter().any(|member| member.has_split) {
            gaps.extend(members.iter().map(|member| (bounds(member.span.clone()).0, 0)));
            gaps.sort();
        }

        Some(Self {
            span: members
                .iter()
                .map(|member| member.span.clone())
                .reduce(covering)?,
            previous: members.iter().any(|member| member.previous),
            revision: members.first()?.from,
            last: members.iter().map(|member| member.batch.through).max()?,
            index,
            first: 0,
            unfinished: members.len(),
            saved_bytes: 0,
            wasted_bytes: 0,
            largest_waste_bytes: 0,
            split_key: Bytes::new(),
            gaps,
            scanned: 0,
            steps: 0,
            members: members.into_iter().map(Some).collect(),
        })
    }

    /// Adds an event to the matching members' batches. `Break` ends this scan.
    pub(super) fn handle_event(&mut self, event: &Event) -> ControlFlow<Resume> {
        let revision = event.revision();
        self.scanned += revision.saturating_sub(self.revision).max(1);
        if revision > self.last {
            return ControlFlow::Break(self.complete(self.last));
        }

        let begins_revision = std::mem::replace(&mut self.revision, revision) < revision;
        if begins_revision {
            if self.unfinished <= self.members.len() / 2 {
                // Restart, because the remaining members may need a much narrower range.
                return ControlFlow::Break(Resume::Together);
            } else if self.is_wasteful() {
                return ControlFlow::Break(Resume::AroundWaste);
            }
        }

        // The event is waste unless a member wants it.
        let mut wasted_bytes = event.bytes();
        self.steps += self.index.for_each_match(&event.kv.key, |&number| {
            let slot = &mut self.members[number];
            let Some(member) = slot.as_mut().filter(|member| member.from <= revision) else {
                return;
            };
            wasted_bytes = 0;
            let added = member.batch.add(event, member.previous);
            // A member is finished once its batch has ended or failed.
            if !matches!(added, Ok(true))
                && let Some(member) = slot.take()
            {
                member.finish(added.map(drop));
                self.unfinished -= 1;
            }
        });

        if wasted_bytes > 0 && self.is_in_busy_gap(&event.kv.key) {
            self.split_key = event.kv.key.clone();
            return ControlFlow::Break(Resume::AroundWaste);
        } else if wasted_bytes > self.largest_waste_bytes {
            self.largest_waste_bytes = wasted_bytes;
            self.split_key = event.kv.key.clone();
        }

        self.wasted_bytes = self.wasted_bytes.saturating_add(wasted_bytes);
        // With separate scans, the leader would have visited this event once for each member.
        self.saved_bytes = self.saved_bytes.saturating_add(self.unfinished * SKIP_BYTES);
        self.stop_if_unused()
    }

    /// Counts an unwanted event. If one gap has most changes, skipping them twice is cheaper than sending them.
    fn is_in_busy_gap(&mut self, key: &Bytes) -> bool {
        let above = self.gaps.partition_point(|(start, _)| start <= key);
        self.gaps[..above].last_mut().is_some_and(|(_, events)| {
            *events += 1;
            *events >= BUSY_GAP_EVENTS && *events > self.scanned / 2
        })
    }

    /// A split adds one scan of the remaining revisions.
    const fn is_wasteful(&self) -> bool {
        // Split only if the waste, less the savings and the allowance, exceeds the cost of that scan.
        let split_bytes = (self.last - self.revision).saturating_mul(SKIP_BYTES as u64);
        self.wasted_bytes
            .saturating_sub(self.saved_bytes)
            .saturating_sub(WASTE_BYTES_MAX) as u64
            > split_bytes
    }

    pub(super) fn drop_cancelled(&mut self) -> ControlFlow<Resume> {
        for slot in &mut self.members {
            if slot.take_if(|member| member.done.is_closed()).is_some() {
                self.unfinished -= 1;
            }
        }
        self.stop_if_unused()
    }

    /// Stops the scan if no member is left, or if all begin at a later revision, to which a new one can skip.
    fn stop_if_unused(&mut self) -> ControlFlow<Resume> {
        self.first += self.members[self.first..]
            .iter()
            .take_while(|slot| slot.is_none())
            .count();
        match self.members.get(self.first) {
            Some(Some(first)) if first.from <= self.revision => ControlFlow::Continue(()),
            _ => ControlFlow::Break(Resume::Together),
        }
    }

    /// Finishes all members, after all events up to `through` have been received.
    pub(super) fn complete(&mut self, through: u64) -> Resume {
        for mut member in self.members.drain(..).flatten() {
            // A member that starts after `through` has read nothing, and must not be moved backwards.
            member.batch.through = member.batch.through.min(through.max(member.from - 1));
            member.finish(Ok(()));
        }
        Resume::Together
    }

    /// Fails only the members whose own scan would have failed.
    pub(super) fn fail(&mut self, error: &Error) -> Resume {
        // Members that start at this revision or later are not affected.
        let spared_from = match *error {
            Error::ConnectionLost | Error::Unavailable(_) | Error::UnfinishedImport => {
                return Resume::AfterPause;
            }
            Error::Corrupt if self.members.len() > 1 => return Resume::InHalves,
            Error::Compacted(oldest) if oldest > self.revision => oldest,
            _ => u64::MAX,
        };

        for slot in &mut self.members {
            if let Some(member) = slot.take_if(|member| member.from < spared_from) {
                member.finish(Err(error.clone()));
            }
        }
        Resume::Together
    }

    /// Regroups the unfinished members. They resume at the last revision, which may have been incomplete.
    pub(super) fn regroup(self, how: Resume) -> Vec<Self> {
        let waiting = self
            .members
            .into_iter()
            .flatten()
            .filter(|member| !member.done.is_closed());
        let rest = waiting.map(|mut member| {
            member.from = member.from.max(self.revision);
            member.batch.drop_from(member.from);
            member.has_split |= how == Resume::AroundWaste;
            member
        });
        let mut lower: Vec<Member> = rest.collect();

        // Split by key. Without a split, `upper` takes all members.
        lower.sort_by_cached_key(|member| bounds(member.span.clone()));
        let upper = lower.split_off(match how {
            Resume::Together | Resume::AfterPause => 0,
            Resume::AroundWaste => {
                lower.partition_point(|member| bounds(member.span.clone()).0 <= self.split_key)
            }
            Resume::InHalves => lower.len() / 2,
        });
        [lower, upper].into_iter().flat_map(Self::by_position).collect()
    }
}

#[cfg(test)]
mod tests;

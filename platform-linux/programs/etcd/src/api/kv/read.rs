//! Translates an etcd range request into store operations, and builds its response. The store returns
//! keys in key order only, so the gateway applies revision filters and other sort orders.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use ostrakon_host::kv::{Detail, Entry, Op, Range};

use super::request::demand_key;
use crate::error::{Error, Result};
use crate::proto::{Header, RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::store::{OpResult, Span, key_value};

const ANY: RangeInclusive<i64> = i64::MIN..=i64::MAX;

pub(super) struct Read {
    span: Span,
    revision: u64,
    limit: Option<u64>,
    detail: Detail,
    order: SortOrder,
    target: SortTarget,
    created: RangeInclusive<i64>,
    modified: RangeInclusive<i64>,
}

/// How to get etcd's `count`, which includes the keys beyond the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Counting {
    /// With a second, count-only operation.
    Separate,
    /// By reading all keys, if more operations would exceed a limit of the store.
    ByReading,
}

/// 0 means no bound.
fn bounds(min: i64, max: i64) -> RangeInclusive<i64> {
    (if min == 0 { i64::MIN } else { min })..=(if max == 0 { i64::MAX } else { max })
}

impl Read {
    pub(super) fn check(request: RangeRequest, key_bytes: usize) -> Result<Self> {
        demand_key(&request.key)?;
        let unknown = |_| Error::InvalidSortOption;
        Ok(Self {
            revision: request.revision.try_into().unwrap_or(0),
            limit: request.limit.try_into().ok().filter(|&limit| limit > 0),
            detail: match (request.count_only, request.keys_only) {
                (true, _) => Detail::Count,
                (_, true) => Detail::Keys,
                _ => Detail::Values,
            },
            order: request.sort_order.try_into().map_err(unknown)?,
            target: request.sort_target.try_into().map_err(unknown)?,
            created: bounds(request.min_create_revision, request.max_create_revision),
            modified: bounds(request.min_mod_revision, request.max_mod_revision),
            span: Span::new(request.key, request.range_end, key_bytes),
        })
    }

    /// How many keys must be read to produce the response. `None` means all.
    fn candidates(&self) -> Option<u64> {
        // A count or a revision filter must see every key, and a single key needs no limit.
        let is_whole =
            self.span.is_one() || self.detail == Detail::Count || self.created != ANY || self.modified != ANY;
        if is_whole {
            return None;
        }

        match (self.limit?, self.order, self.target) {
            // Without a sort order, etcd limits before it sorts. The extra key determines `more`.
            (limit, SortOrder::None, _) | (limit, SortOrder::Ascend, SortTarget::Key) => Some(limit + 1),
            _ => None,
        }
    }

    pub(super) fn ops(&self, counting: Counting) -> impl Iterator<Item = Op<'_>> {
        let all = Range {
            revision: self.revision,
            ..Range::of(self.span.keys())
        };
        let detail = match (self.detail, self.target) {
            // Sorting by value needs the values. `response` removes them afterwards.
            (Detail::Keys, SortTarget::Value) => Detail::Values,
            (detail, _) => detail,
        };
        let limit = if counting == Counting::Separate {
            self.candidates()
        } else {
            None
        };
        // A limited read counts only the keys that it returns, so a second operation counts them all.
        let count = limit.map(|_| Range {
            detail: Detail::Count,
            ..all
        });

        [Range {
            limit: limit.unwrap_or(0),
            detail,
            ..all
        }]
        .into_iter()
        .chain(count)
        .map(Op::Range)
    }

    /// Builds the response, consuming one result per operation from `ops`.
    pub(super) fn response(
        &self,
        counting: Counting,
        results: &mut impl Iterator<Item = OpResult>,
        header: Option<Header>,
    ) -> Option<RangeResponse> {
        let OpResult {
            mut entries,
            mut count,
            ..
        } = results.next()?;
        if let Some(candidates) = self.candidates() {
            entries.truncate(candidates.try_into().unwrap_or(usize::MAX));
            if counting == Counting::Separate {
                count = results.next()?.count;
            }
        }

        entries.retain(|entry| {
            self.created.contains(&(entry.created as i64)) && self.modified.contains(&(entry.modified as i64))
        });
        self.sort(&mut entries);

        let limit = usize::try_from(self.limit.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
        let more = entries.len() > limit;
        entries.truncate(limit);
        if self.detail == Detail::Keys {
            for entry in entries.iter_mut() {
                entry.value = Vec::new();
            }
        }

        Some(RangeResponse {
            header,
            kvs: entries.into_iter().map(key_value).collect(),
            more,
            count: count as i64,
        })
    }

    /// A stable sort, so ties stay in key order.
    fn sort(&self, entries: &mut [Entry]) {
        match (self.order, self.target) {
            (SortOrder::Descend, _) => entries.sort_by(|one, other| self.ascending(other, one)),
            (_, SortTarget::Key) => {}
            _ => entries.sort_by(|one, other| self.ascending(one, other)),
        }
    }

    fn ascending(&self, one: &Entry, other: &Entry) -> Ordering {
        match self.target {
            SortTarget::Key => one.key.cmp(&other.key),
            SortTarget::Version => one.version.cmp(&other.version),
            SortTarget::Create => one.created.cmp(&other.created),
            SortTarget::Mod => one.modified.cmp(&other.modified),
            SortTarget::Value => one.value.cmp(&other.value),
        }
    }
}

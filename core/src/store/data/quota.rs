//! Space admission for `decide`, and usage reporting.
//!
//! A logged record can be neither refused nor skipped. So a request is admitted only if its rows fit into
//! the packed tree (S10). The quota ends below the tree's capacity, to leave space for deletions' history.
//!
//! Before format 4, usage is the number of pages in the tree. In format 4 it is the sum of the
//! [charges](super::charge), and history and fragmentation may take pages beyond the quota.
//!
//! # The margin
//!
//! The tree's *capacity* is all pages minus five allocation zones: one per block set, and one for the pages
//! that the next checkpoint frees. Applying a record can exceed it by almost two zones. Above capacity, the
//! leader drops history, even the record's own, so history needs no reservation. It then packs, searching
//! the entire tree for gaps. Replay does the same, because neither step is logged.
//!
//! A request that adds data is admitted only if the current pages, its new rows and a *margin* exceed the
//! capacity by at most half a zone. The margin is the smaller of two bounds:
//!
//! | bound | pages | reason |
//! |---|---|---|
//! | splits | inserted rows × levels | Each row splits at most one page per level |
//! | repacking | half of the tree | Packing leaves up to a quarter of each leaf empty, and most of each parent's last leaf |
//! | repacking, within format 4's quota | a quarter of the tree | The charges include most of those gaps |
//!
//! The split bound is the worst case, and admits all but the largest transactions in a nearly full store.
//! The repacking bounds are estimated from the largest rows and separators. Deletions, revocations, lease
//! expiry, keep-alives and compactions add only history and a saved result, so a full store admits them. A
//! new session (S8) or saved result (S6) is rejected only if the tree exceeds its capacity by half a zone.

use super::Data;
use super::charge::{may_be_charged, put_charge, row_charge};
use super::gc::LEAVES_AHEAD;
use super::long::names::levels;
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::Rid;
use crate::store::limits::SERVES_LARGE;
use crate::store::protocol::request::LeaseId;
use crate::store::protocol::response::Usage;
use crate::store::rules::Rule;
use crate::store::tree::{Flow, RowKey, Scanned, Stall, set_key};

/// The minimum quota that a put needs, in pages.
const PUT_PAGES_MIN: u32 = 2;

/// Packing leaves up to a quarter of each leaf empty, and most of each parent's last leaf. So a repacked
/// tree may need 50 % more pages.
const REPACK_DIVISOR: u32 = 2;

/// Within the quota it needs at most a quarter more, because the charges include most of those gaps.
const CHARGED_REPACK_DIVISOR: u32 = 4;

/// The space that a request needs, apart from its history.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Demand {
    /// The pages that it adds if each row splits a leaf.
    pub(super) pages: u32,
    /// The scattered rows that it may insert, each of which can split a whole path.
    pub(super) rows: u32,
    /// Its charge: about the bytes of its rows in packed pages.
    pub(super) bytes: u32,
    /// It may exceed the quota.
    pub(super) uses_reserve: bool,
    /// It was refused, and neither packing nor dropping uncompacted history can change that.
    pub(in crate::store) exceeds_quota: bool,
}

impl Demand {
    pub(super) fn add_put(&mut self, key_bytes: usize, value_bytes: usize, lease: LeaseId) {
        self.pages += (2 + value_bytes / (BLOCK_BYTES / 2)) as u32 + u32::from(levels(key_bytes));
        self.rows += (1 + u32::from(levels(key_bytes))) * (1 + u32::from(lease != LeaseId::NONE));
        self.bytes += if SERVES_LARGE {
            put_charge(key_bytes, value_bytes as u32, lease) as u32
        } else {
            // An upper bound on the charge of any key that firmware accepts, with its lease index row.
            (5 * key_bytes + 2 * value_bytes + 128) as u32
        };
    }
}

impl Data<'_, '_> {
    /// Whether a request is within the limits on usage and pages, and its record can be applied to a
    /// tree of this `depth` (S10).
    pub(super) fn has_space_for(&mut self, demand: &mut Demand, client: Option<Rid>, depth: u32) -> bool {
        let layout = &self.context.layout;
        let used = self.tree.space.state.used;

        // The margin is the smaller of two bounds: every row splits a page on every level, or the tree is
        // repacked while the record is applied, and ends up less dense than now.
        // The last factor is 1, unless a test has disabled the rule.
        let split_pages = demand.rows * depth * u32::from(self.context.rules.hold(Rule::RecordFits));
        let fits = |pages: u32, divisor: u32| {
            pages + split_pages.min(pages / divisor) <= layout.admitted_pages_max()
        };

        let charged = demand.bytes.div_ceil(BLOCK_BYTES as u32).max(PUT_PAGES_MIN);
        // Many small rows share their leaves, so ask only for this many pages up front. A record that needs
        // more drops history and packs the tree as it is applied.
        let new_pages = demand.pages.min(2 * charged + layout.tree_capacity() / 10);

        // A *restorer* is the client that has asked to use the reserve, the space beyond the quota.
        let is_restore = self
            .tree
            .space
            .state
            .restorer
            .get()
            .is_some_and(|&rid| client == Some(rid));

        if !layout.is_large() {
            // A request that may exceed the quota gets half of the pages between it and the capacity.
            let reserve = u32::from(demand.uses_reserve) * ((layout.tree_capacity() - layout.used_max()) / 2);
            let pages_max = if is_restore {
                layout.reserve_pages_max()
            } else {
                layout.used_max() + reserve
            };
            return used + new_pages <= pages_max && fits(used + charged, REPACK_DIVISOR);
        }

        if demand.uses_reserve || is_restore {
            return used + new_pages <= layout.reserve_pages_max() && fits(used + charged, REPACK_DIVISOR);
        }

        let is_counted = self.tree.space.state.is_counted;
        let divisor = if is_counted {
            CHARGED_REPACK_DIVISOR
        } else {
            REPACK_DIVISOR
        };
        let has_pages =
            |used: u32| used + new_pages <= layout.put_pages_max() && fits(used + charged, divisor);
        let usage = layout.usage_pages(self.tree.space.state, self.counters);

        // Tell the caller if the request would fail even in a packed tree, so that it does not drop history
        // in vain. During a recount the usage is incomplete, and only the page limits apply.
        demand.exceeds_quota = demand.pages > 0
            && is_counted
            && (usage + charged > layout.used_max() || !has_pages(usage.min(used)));
        !demand.exceeds_quota && has_pages(used)
    }

    /// Whether the last put was refused, and the usage has not fallen since.
    pub(super) fn is_full(&self) -> bool {
        let space = &*self.tree.space.state;
        space
            .refused_at
            .is_some_and(|at| self.context.layout.usage_pages(space, self.counters) >= at)
    }

    pub(super) fn usage(&self) -> Usage {
        let layout = &self.context.layout;
        let pages = layout.usage_pages(self.tree.space.state, self.counters);
        Usage {
            oldest: self.counters.oldest(),
            used_bytes: u64::from(pages) * BLOCK_BYTES as u64,
            used_bytes_max: layout.capacity_bytes(),
            history_bytes: self.counters.history_bytes,
            history_bytes_max: if layout.has_elastic_history() {
                layout.elastic_history_bytes(self.tree.space.state, self.counters)
            } else {
                layout.history_bytes
            },
            request_bytes_max: layout.request_bytes.into(),
        }
    }

    /// Sums the charges of one more leaf, if the checkpoint stored no usage: after a format, upgrade or
    /// repair. Returns whether it made progress.
    pub(in crate::store) fn recount_usage(&mut self) -> bool {
        if self.tree.space.state.is_counted {
            return false;
        }
        let Some(ledger) = self.tree.space.ledger() else {
            return false;
        };

        let mut cursor = RowKey::new();
        let mut bytes: u64 = 0;
        set_key(&mut cursor, &[ledger.recount_cursor()]);
        let scanned = self.tree.scan(&mut cursor, &mut |row, value| {
            bytes += row_charge(row, value);
            Some(Flow::Next)
        });
        let scanned = match scanned {
            Ok(scanned) => scanned,
            Err(Stall::Corrupt(_)) => self.tree.skip_corrupt(&mut cursor),
            Err(Stall::Wait) => {
                self.tree
                    .read_leaves_ahead(cursor, &may_be_charged, LEAVES_AHEAD, LEAVES_AHEAD);
                return false;
            }
        };

        let has_more = scanned == Scanned::More && may_be_charged(&cursor);
        self.tree.space.add_recounted(bytes, has_more.then_some(&cursor));
        true
    }
}

//! Fills a store so that its pages are hard to pack, and then splits as many of them as it can.
//!
//! Keys come in *groups*, each about as large as the leaves below one inner page. Deleting all but
//! the first keys of each group leaves inner pages with one child. Transactions with one new key for
//! each group then split leaves that have no sibling to share their rows with.

use std::cell::OnceCell;

use fastrand::Rng;
use ostrakon_core::store::*;
use ostrakon_store_tests::responses::Call;

use crate::plan::PlannedRequest;

/// The bytes of a page for rows, and what a row of a leaf and of an inner page adds to its key.
const PAGE_BYTES: usize = 4016;
const LEAF_ROW_BYTES: usize = 44;
const INNER_ROW_BYTES: usize = 15;

/// More than an operation adds to its key and value in a request.
const OP_BYTES: usize = 24;

const SHORT_KEY_BYTES: usize = 8;

/// Larger groups, and more keys that are mostly deleted again, take too long to write.
const SPAN_MAX: usize = 48;
const THINNED_KEYS_MAX: usize = 5000;

const SCATTER_ROUNDS: usize = 3;

static VALUE: [u8; 100_000] = [9; _];

/// What a seed chooses. Requests borrow their keys from here.
pub(crate) struct Pattern {
    layout: Layout,
    key_bytes: usize,
    /// Otherwise the group's number comes first, and only separators within a group are long.
    shares_prefix: bool,
    value_bytes: usize,
    /// The keys of a group, and those that stay.
    span: usize,
    kept: usize,
    /// The filling stops after this many groups, or when the store is full.
    groups_max: usize,
    /// The value of the scattered keys, if those are short. They are charged little, and still split a leaf.
    short_insert_bytes: Option<usize>,
    /// After a refusal, some groups are deleted. Otherwise only the transaction becomes smaller.
    shrinks: bool,
    has_lease: bool,
    private_slots: u8,
    uses_reserve: bool,
    /// Even numbers fill the store, and odd ones are scattered.
    keys: Vec<OnceCell<Vec<u8>>>,
}

impl Pattern {
    pub(crate) fn new(layout: &Layout, rng: &mut Rng) -> Self {
        let mut pattern = Self::sparsest(layout);
        if rng.bool() {
            let key_bytes = [rng.usize(8..1200), rng.usize(300..=592), 592][rng.usize(..3)];
            let value_bytes = [0, 320, rng.usize(..=320), rng.usize(321..3000)][rng.usize(..4)];
            let groups_percent = [rng.usize(30..60), 200][rng.usize(..2)];
            pattern = Self::of(layout, (key_bytes, value_bytes), rng.bool(), groups_percent);
            pattern.shares_prefix = rng.bool();
            pattern.short_insert_bytes = (!pattern.shares_prefix && rng.bool()).then(|| rng.usize(..1000));
            pattern.kept = [pattern.kept, rng.usize(1..=pattern.kept)][rng.usize(..2)];
            pattern.shrinks = rng.bool();
            if pattern.span > pattern.kept {
                pattern.groups_max = pattern.groups_max.min(THINNED_KEYS_MAX / pattern.span);
            }
        }
        Self {
            has_lease: rng.u8(..4) == 0,
            private_slots: rng.u8(..=PRIVATE_SLOTS)
                * u8::from(rng.u8(..4) == 0 && layout.has_private_values()),
            uses_reserve: rng.u8(..4) == 0 && layout.version() >= 3,
            ..pattern
        }
    }

    /// Leaves one full leaf below each inner page, with the fewest keys.
    pub(crate) fn sparsest(layout: &Layout) -> Self {
        Self::of(layout, (KEY_BYTES_MAX, 320), true, 54)
    }

    /// `groups_percent` relates the groups to the pages of the quota.
    fn of(
        layout: &Layout,
        (key_bytes, value_bytes): (usize, usize),
        is_sparse: bool,
        groups_percent: usize,
    ) -> Self {
        let key_bytes = key_bytes.min(layout.key_bytes());
        let row_key_bytes = key_bytes.min(KEY_BYTES_MAX);
        let inline_bytes = if value_bytes > 320 { 0 } else { value_bytes };
        let kept = PAGE_BYTES / (LEAF_ROW_BYTES + row_key_bytes + inline_bytes);
        let span = kept * (PAGE_BYTES / (INNER_ROW_BYTES + row_key_bytes) + 2);
        let span = if is_sparse && span <= SPAN_MAX { span } else { kept };
        let groups_max = layout.capacity_bytes() as usize / PAGE_BYTES * groups_percent / 100;
        Self {
            layout: *layout,
            key_bytes,
            shares_prefix: false,
            value_bytes,
            span,
            kept,
            groups_max,
            short_insert_bytes: Some(150),
            shrinks: true,
            has_lease: false,
            private_slots: 0,
            uses_reserve: false,
            keys: vec![OnceCell::new(); 2 * span * (groups_max + 1)],
        }
    }

    fn key(&self, number: usize) -> &[u8] {
        self.keys[number].get_or_init(|| {
            let is_short = number % 2 == 1 && self.short_insert_bytes.is_some();
            let key_bytes = if is_short { SHORT_KEY_BYTES } else { self.key_bytes };
            let mut key = vec![b'a'; key_bytes];
            // A short key follows the long ones of its group.
            key[3] += u8::from(is_short);
            if !self.shares_prefix {
                key[1..3].copy_from_slice(&((number / (2 * self.span)) as u16).to_be_bytes());
            }
            key[key_bytes - 4..].copy_from_slice(&(number as u32).to_be_bytes());
            key
        })
    }

    pub(crate) fn any_key(&self, rng: &mut Rng) -> &[u8] {
        self.key(rng.usize(..self.keys.len()))
    }

    /// The puts of this size that one request holds, beside a deletion.
    fn puts_max(&self, key_and_value_bytes: usize) -> usize {
        let bytes = self.layout.request_bytes() - 2 * (self.key_bytes + OP_BYTES);
        (bytes / (key_and_value_bytes + OP_BYTES)).min(self.layout.list_length() - 1)
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Grant,
    Private {
        slot: u8,
    },
    /// Puts the keys from this one on, which counts through all groups.
    Fill {
        next: usize,
    },
    /// Deletes the last groups.
    Shrink {
        round: usize,
    },
    /// Puts one key into each of this many groups.
    Scatter {
        round: usize,
        count: usize,
    },
}

/// Sends one request at a time, because the next one depends on a refusal.
pub(crate) struct Filler<'a> {
    pattern: &'a Pattern,
    /// What follows if the last request succeeds, and if it is refused.
    phases: [Phase; 2],
    lease: LeaseId,
    groups: usize,
    reserves_left: u8,
}

impl<'a> Filler<'a> {
    pub(crate) fn new(pattern: &'a Pattern) -> Self {
        Self {
            pattern,
            phases: [Phase::Grant; 2],
            lease: LeaseId::NONE,
            groups: 0,
            // Each new leader forgets the permission.
            reserves_left: 3 * u8::from(pattern.uses_reserve),
        }
    }

    pub(crate) const fn is_filling(&self) -> bool {
        !matches!(self.phases[0], Phase::Scatter { .. })
    }

    /// The request that follows the `last` one, which has ended.
    pub(crate) fn next(&mut self, last: Option<&Call>, rng: &mut Rng) -> Option<PlannedRequest<'a>> {
        let is_refused = match last.and_then(|last| last.result) {
            None | Some(Ok(())) => false,
            Some(Err(Failure::Full)) => true,
            Some(Err(failure)) => panic!("{failure}"),
        };
        if let Some((lease, _)) = last.and_then(|last| last.lease)
            && self.pattern.has_lease
        {
            self.lease = lease;
        }
        let pattern = self.pattern;
        let phase = self.phases[usize::from(is_refused)];
        let (planned, phases) = match phase {
            Phase::Grant => (
                PlannedRequest::Control(Control::Grant(u64::MAX)),
                [Phase::Private { slot: 0 }; 2],
            ),
            Phase::Private { slot } if slot < pattern.private_slots => {
                let value = &VALUE[..pattern.layout.request_bytes() - OP_BYTES];
                let set = Extension::SetPrivate { slot, value };
                (
                    PlannedRequest::Extension(set),
                    [Phase::Private { slot: slot + 1 }; 2],
                )
            }
            Phase::Private { .. } => self.fill(0),
            _ if is_refused && self.reserves_left > 0 => {
                self.reserves_left -= 1;
                (PlannedRequest::Extension(Extension::UseReserve), [phase; 2])
            }
            Phase::Fill { next } if next / pattern.span < pattern.groups_max && !is_refused => {
                self.fill(next)
            }
            Phase::Fill { next } => self.cut_off(0, next / pattern.span),
            Phase::Shrink { round } => self.cut_off(round, self.groups * 96 / 100),
            Phase::Scatter { round, count } if round == SCATTER_ROUNDS || count == 0 => return None,
            Phase::Scatter { round, count } => self.scatter(round, count, rng),
        };
        self.phases = phases;
        Some(planned)
    }

    fn put(&self, number: usize, value_bytes: usize) -> Op<'a> {
        Op::Put {
            key: self.pattern.key(number),
            value: &VALUE[..value_bytes],
            lease: self.lease,
            previous: false,
        }
    }

    fn delete(&self, from: usize, below: usize) -> Op<'a> {
        Op::Delete {
            keys: Keys::Between(self.pattern.key(2 * from), self.pattern.key(2 * below)),
            previous: false,
        }
    }

    /// Puts the next keys of a group. With its last ones, the group before is thinned out.
    fn fill(&self, next: usize) -> (PlannedRequest<'a>, [Phase; 2]) {
        let Pattern {
            span,
            kept,
            value_bytes,
            ..
        } = *self.pattern;
        let start = next - next % span;
        let end = (next + self.pattern.puts_max(self.pattern.key_bytes + value_bytes)).min(start + span);
        let mut ops: Vec<_> = (next..end)
            .map(|index| self.put(2 * index, value_bytes))
            .collect();
        if end == start + span && start > 0 {
            ops.push(self.delete(start - span + kept, start));
        }
        (txn(ops), [Phase::Fill { next: end }, Phase::Fill { next }])
    }

    /// Deletes all but this many groups.
    fn cut_off(&mut self, round: usize, groups: usize) -> (PlannedRequest<'a>, [Phase; 2]) {
        let Pattern { span, groups_max, .. } = *self.pattern;
        self.groups = groups;
        (
            txn(vec![self.delete(groups * span, groups_max * span)]),
            [Phase::Scatter { round, count: groups }; 2],
        )
    }

    /// Each refusal leads to a slightly easier try, so the admitted transaction is near the limit.
    fn scatter(&self, round: usize, count: usize, rng: &mut Rng) -> (PlannedRequest<'a>, [Phase; 2]) {
        let Pattern { span, kept, .. } = *self.pattern;
        let value_bytes = self
            .pattern
            .short_insert_bytes
            .unwrap_or([0, self.pattern.value_bytes][rng.usize(..2)]);
        let count = count.min(self.pattern.puts_max(self.pattern.key(1).len() + value_bytes));
        let first = rng.usize(..=self.groups - count);
        let index = rng.usize(..kept);
        let puts = (first..first + count).map(|group| self.put(2 * (group * span + index) + 1, value_bytes));
        let admitted = Phase::Scatter {
            round: round + 1,
            count: self.groups,
        };
        let refused = if self.pattern.shrinks {
            Phase::Shrink { round }
        } else {
            Phase::Scatter {
                round,
                count: count * 7 / 8,
            }
        };
        (txn(puts.collect()), [admitted, refused])
    }
}

const fn txn(ops: Vec<Op<'_>>) -> PlannedRequest<'_> {
    PlannedRequest::Txn(Vec::new(), [ops, Vec::new()])
}

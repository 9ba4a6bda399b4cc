//! Random requests over few keys, values and leases, so that most interact with earlier ones.

use std::iter::repeat_n;

use bytes::Bytes;
use fastrand::Rng;

use super::duplicates::escapes_etcd;
use crate::messages::{
    Compact, Compare, Delete, Filter, Grant, KeepAlive, Op, Operand, Put, Range, Relation, Revoke, SortOrder,
    SortTarget, Step, TimeToLive, Txn, Watch,
};
use crate::requests::{UNBOUNDED, bytes, compare, steps};

/// In ascending order. Go sorts up to 12 items stably, so etcd's order of ties is known.
const KEYS: [&[u8]; 10] = [
    b"a",
    b"a\0",
    b"a/1",
    b"a/2",
    b"ab",
    b"b",
    b"b/1",
    b"c",
    b"\xfe",
    b"\xff\xff",
];

/// The ids of all leases that are granted.
pub(super) const LEASES: [i64; 3] = [1, 0x7587_0000_0000_0002, i64::MAX];

const VALUES: [&str; 5] = ["", "1", "10", "2", "x"];

/// No lease ends by itself during a run.
const TTL_SECONDS: std::ops::Range<i64> = 3000..4000;

/// One more than etcd grants.
const TTL_TOO_LONG_SECONDS: i64 = 9_000_000_001;

const DEPTH_MAX: usize = 3;

/// The `--max-txn-ops` of [`Mix::Large`].
pub(super) const LARGE_OPS: usize = 1024;

/// The length of a shared prefix, and how often each byte of a key is repeated behind it. The keys
/// then end around the boundaries of the store's rows, or at its limit.
const STRETCHES: [(usize, usize); 6] = [(590, 1), (4093, 1), (1, 1365), (80, 512), (1102, 1), (0, 300)];

/// The kinds of requests in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Mix {
    /// Every kind
    All,
    /// Mostly transactions that have transactions inside
    Nested,
    /// Changes of users and roles, and the requests of those users
    Users,
    /// Every kind, with keys of up to 4 KiB and transactions of up to 1,024 operations
    Large,
    /// Batches of watch requests and keep-alives, slow readers, and clean stops
    Streams,
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Op(Op),
    Compact(Compact),
    Grant(Grant),
    Revoke(Revoke),
    KeepAlive(KeepAlive),
    TimeToLive(TimeToLive),
    Leases,
}

pub(super) struct Random {
    rng: Rng,
    mix: Mix,
    stretch: (usize, usize),
    /// The store's revision. Requests name revisions near it.
    pub(super) now: i64,
}

impl Random {
    pub(super) fn new(seed: u64, mix: Mix) -> Self {
        let rng = Rng::with_seed(seed);
        let stretch = if mix == Mix::Large {
            STRETCHES[seed as usize % STRETCHES.len()]
        } else {
            (0, 1)
        };
        Self {
            rng,
            mix,
            stretch,
            now: 0,
        }
    }

    /// Lengthens a key of up to three bytes. This keeps the order of keys.
    fn stretched(&self, key: &[u8]) -> Bytes {
        let (shared, times) = self.stretch;
        repeat_n(b'p', shared)
            .chain(key.iter().flat_map(|&byte| repeat_n(byte, times)))
            .collect()
    }

    /// The keys that random requests put, in ascending order.
    fn all_keys(&self) -> [Bytes; KEYS.len()] {
        KEYS.map(|key| self.stretched(key))
    }

    /// The keys of a round's last transaction. No sorted range follows, so they may be many.
    pub(super) fn last_keys(&mut self) -> Vec<Bytes> {
        let mut keys: Vec<Bytes> = self.all_keys().into();
        if self.mix == Mix::Large {
            keys.extend((keys.len()..LARGE_OPS).map(|number| {
                let key = [b'a', 1 + (number >> 8) as u8, number as u8];
                if number % 16 == 0 {
                    self.stretched(&key)
                } else {
                    Bytes::copy_from_slice(&key)
                }
            }));
            self.rng.shuffle(&mut keys);
        }
        keys
    }

    /// Some puts and ranges, at random places among many gets. It may be one too long.
    fn large_txn(&mut self) -> Txn {
        let length = self.pick(&[129, 257, 700, LARGE_OPS, LARGE_OPS + 1]);
        let [success, failure] = [(); 2].map(|()| {
            let mut ops: Vec<Op> = Vec::new();
            for key in self.all_keys() {
                let value = bytes(self.pick(&VALUES));
                let prev_kv = self.rng.bool();
                ops.push(Op::Put(Put {
                    key,
                    value,
                    prev_kv,
                    ..Put::default()
                }));
                ops.push(Op::Range(Range {
                    revision: 0,
                    ..self.range()
                }));
            }
            ops.resize(
                length,
                Op::Range(Range {
                    key: bytes("absent"),
                    ..Range::default()
                }),
            );
            self.rng.shuffle(&mut ops);
            steps(ops)
        });
        let mut compares = vec![compare("absent", Relation::Equal, Operand::Version(0)); length - 1];
        compares.push(self.compare());
        Txn {
            compare: compares,
            success,
            failure,
        }
    }

    pub(super) fn one_in(&mut self, times: u32) -> bool {
        self.rng.u32(..times) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.usize(..items.len())]
    }

    /// A value with the given odds, or else the default.
    fn rarely<T: Default>(&mut self, times: u32, value: impl FnOnce(&mut Self) -> T) -> T {
        if self.one_in(times) {
            value(self)
        } else {
            T::default()
        }
    }

    pub(super) fn request(&mut self, may_compact: bool) -> Request {
        if self.mix == Mix::Nested && !self.one_in(3) {
            return Request::Op(Op::Txn(self.outer_txn()));
        }
        if self.mix == Mix::Large && self.one_in(25) {
            return Request::Op(Op::Txn(self.large_txn()));
        }
        let id = self.pick(&LEASES);
        match self.rng.u32(..100) {
            0..4 if may_compact => Request::Compact(Compact {
                revision: self.revision(),
                physical: true,
            }),
            4..10 => Request::Grant(Grant {
                id,
                ttl: if self.one_in(20) {
                    TTL_TOO_LONG_SECONDS
                } else {
                    self.rng.i64(TTL_SECONDS)
                },
            }),
            10..12 => Request::Revoke(Revoke { id }),
            12..14 => Request::KeepAlive(KeepAlive { id }),
            14..17 => Request::TimeToLive(TimeToLive {
                id,
                keys: self.rng.bool(),
            }),
            17 => Request::Leases,
            18..40 => Request::Op(Op::Txn(self.outer_txn())),
            // Inside a transaction, etcd wrongly mistakes a negative revision for a compacted one.
            40 => Request::Op(Op::Range(Range {
                revision: -1,
                ..self.range()
            })),
            _ => Request::Op(self.plain_op()),
        }
    }

    fn plain_op(&mut self) -> Op {
        match self.rng.u32(..10) {
            0..5 => Op::Put(self.put()),
            5..9 => Op::Range(self.range()),
            _ => {
                let (key, range_end) = self.keys(3);
                let prev_kv = self.rng.bool();
                Op::Delete(Delete {
                    key,
                    range_end,
                    prev_kv,
                })
            }
        }
    }

    /// Sometimes empty, which is an error.
    fn key(&mut self) -> Bytes {
        if self.one_in(200) {
            Bytes::new()
        } else {
            let key = self.pick(&KEYS);
            self.stretched(key)
        }
    }

    /// One key, or with the given odds a range. The range may be empty or reversed.
    fn keys(&mut self, times: u32) -> (Bytes, Bytes) {
        if !self.one_in(times) {
            return (self.key(), Bytes::new());
        }
        match self.rng.u32(..6) {
            0 | 1 => (bytes(UNBOUNDED), bytes(UNBOUNDED)),
            2 => (self.key(), bytes(UNBOUNDED)),
            3 => (self.stretched(b"a"), self.stretched(b"b")),
            // A paged list continues like this, with a bound that may be longer than any key.
            4 if self.mix == Mix::Large => ([&self.key()[..], &[0]].concat().into(), self.key()),
            _ => (self.key(), self.key()),
        }
    }

    /// Mostly a recent revision, and sometimes a future one.
    fn revision(&mut self) -> i64 {
        (self.now + 2 - self.rng.i64(0..16)).max(1)
    }

    fn put(&mut self) -> Put {
        let ignore_value = self.one_in(12);
        let ignore_lease = self.one_in(12);
        // A value beside `ignore_value` is an error, and so is a lease beside `ignore_lease`.
        Put {
            key: self.key(),
            value: self.rarely(if ignore_value { 10 } else { 1 }, |this| {
                bytes(this.pick(&VALUES))
            }),
            lease: self.rarely(if ignore_lease { 10 } else { 5 }, |this| this.pick(&LEASES)),
            prev_kv: self.rng.bool(),
            ignore_value,
            ignore_lease,
        }
    }

    fn range(&mut self) -> Range {
        use SortTarget::{Create, Key, Mod, Value, Version};
        let times = self.pick(&[1, 2]);
        let (key, range_end) = self.keys(times);
        let order = self.pick(&[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
        let target = self.pick(&[Key, Version, Create, Mod, Value]);
        let (sort_order, sort_target) = self.rarely(2, |_| (order.into(), target.into()));
        Range {
            key,
            range_end,
            limit: self.rarely(2, |this| this.rng.i64(-1..6)),
            revision: self.rarely(5, Self::revision),
            sort_order,
            sort_target,
            serializable: self.one_in(8),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: self.rarely(10, Self::revision),
            max_mod_revision: self.rarely(10, Self::revision),
            min_create_revision: self.rarely(10, Self::revision),
            max_create_revision: self.rarely(10, Self::revision),
        }
    }

    fn compare(&mut self) -> Compare {
        let revision = match self.rng.u32(..8) {
            0 => -1,
            1 | 2 => 0,
            _ => self.revision(),
        };
        let operand = match self.rng.u32(..5) {
            0 => Operand::Version(self.rng.i64(-1..4)),
            1 => Operand::Create(revision),
            2 => Operand::Mod(revision),
            3 => Operand::Value(bytes(self.pick(&VALUES))),
            _ => Operand::Lease(self.pick(&[-1, 0, 0, LEASES[0], LEASES[1], LEASES[2]])),
        };
        let relation = self.pick(&[
            Relation::Equal,
            Relation::Greater,
            Relation::Less,
            Relation::NotEqual,
        ]);
        let (key, range_end) = self.keys(4);
        Compare {
            key,
            range_end,
            ..compare("", relation, operand)
        }
    }

    fn outer_txn(&mut self) -> Txn {
        loop {
            let txn = self.txn(1);
            if !escapes_etcd(&txn) {
                return txn;
            }
        }
    }

    fn txn(&mut self, depth: usize) -> Txn {
        let compares = self.pick(&[0, 1, 1, 1, 2, 3]);
        Txn {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.steps(depth),
            failure: self.steps(depth),
        }
    }

    fn steps(&mut self, depth: usize) -> Vec<Step> {
        let count = self.pick(&[0, 1, 1, 2, 2, 3]);
        let times = if self.mix == Mix::Nested { 3 } else { 8 };
        steps((0..count).map(|_| {
            if depth < DEPTH_MAX && self.one_in(times) {
                Op::Txn(self.txn(depth + 1))
            } else {
                self.plain_op()
            }
        }))
    }

    /// A watch of at least one of [`KEYS`], which filters at most one kind of event.
    pub(super) fn watch(&mut self, compacted: i64) -> Watch {
        let first = self.rng.usize(..KEYS.len() - 1);
        let (key, range_end) = match self.rng.u32(..4) {
            0 => (KEYS[first], &[][..]),
            1 => (KEYS[first], UNBOUNDED.as_bytes()),
            2 => (KEYS[first], self.pick(&KEYS[first + 1..])),
            _ => (UNBOUNDED.as_bytes(), UNBOUNDED.as_bytes()),
        };
        let start_revision = match self.rng.u32(..6) {
            0 => 0,
            1 => compacted - 1,
            2 => compacted + 1,
            // At the compacted revision itself, etcd 3.4 loses deletions.
            _ => self.revision().min(self.now + 1).max(compacted + 1),
        };
        let [key, range_end] = [key, range_end].map(|bound| match bound {
            [] | [0] => Bytes::from_static(bound),
            key => self.stretched(key),
        });
        Watch {
            key,
            range_end,
            start_revision,
            filters: self.rarely(3, |this| {
                vec![this.pick(&[Filter::NoPut, Filter::NoDelete]).into()]
            }),
            prev_kv: self.rng.bool(),
            ..Watch::default()
        }
    }
}

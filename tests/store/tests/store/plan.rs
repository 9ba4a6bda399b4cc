//! What a random run asks for: its layout, its keys, and the mix of its requests.

use fastrand::Rng;
use ostrakon_core::store::*;
use ostrakon_store_tests::world::World;

use crate::filler::Pattern;

/// What a seed chooses. Requests borrow their keys and values from here.
pub(crate) struct Plan {
    pub(crate) layout: Layout,
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) noise: Vec<u8>,
    pub(crate) value_bytes_max: usize,
    pub(crate) requests: usize,
    /// Whether history is given up, so that a read may fail.
    pub(crate) compacts: bool,
    /// One step in this many has a fault.
    pub(crate) steps_per_fault: u32,
    /// Whether a leader may be elected while its predecessor still runs.
    pub(crate) lacks_fence: bool,
    /// The layouts of online growths, in their order.
    pub(crate) growths: Vec<Layout>,
    /// How the store is filled before the random requests.
    pub(crate) pattern: Option<Pattern>,
}

impl Plan {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let compacts = rng.bool();
        let (blocks, history) = if compacts {
            (
                [420, 700, 3000][rng.usize(..3)],
                [0, 30_000, 400_000][rng.usize(..3)],
            )
        } else {
            ([1000, 4000][rng.usize(..2)], u64::MAX)
        };
        let layout = Layout::plan_for(blocks, 16_000).unwrap().with_history(history);
        let layout = match rng.u8(..4) {
            0 | 1 => layout.in_second_format(),
            _ => layout,
        };
        Self::for_layout(layout, compacts, rng)
    }

    /// Draws the format, the seats, the history, the growths and the filling independently.
    pub(crate) fn mixed(rng: &mut Rng) -> Self {
        let blocks = [rng.u64(450..650), rng.u64(450..1200)][rng.usize(..2)];
        let request_bytes: usize = [16_000, 50_000, 50_000][rng.usize(..3)];
        let format: u8 = [2, 2, 3, 3, 4, 4, 4, 4][rng.usize(..8)];
        let mut layout = layout_of(format, blocks, request_bytes);
        if rng.bool() {
            layout = layout.with_history([0, 30_000, 400_000][rng.usize(..3)]);
        }
        if rng.bool() {
            layout = layout.with_seats();
        }
        let grow = |old: &Layout| old.grown_online(old.blocks() + blocks / 2, old);
        let growths: Vec<Layout> = std::iter::successors(grow(&layout), grow)
            .take(rng.usize(..3))
            .collect();
        let pattern = (rng.u8(..4) == 0).then(|| Pattern::new(&layout, rng));
        let mut plan = Self::for_layout(layout, true, rng);
        plan.lacks_fence &= !layout.has_seats();
        if let Some(pattern) = &pattern {
            // Ranges over a full store are slow.
            plan.requests = 40;
            plan.keys.extend((0..20).map(|_| pattern.any_key(rng).to_vec()));
        }
        Self {
            growths,
            pattern,
            ..plan
        }
    }

    fn for_layout(layout: Layout, compacts: bool, rng: &mut Rng) -> Self {
        let key_bytes_max = [3, 30, layout.key_bytes()][rng.usize(..3)];
        let padding = rng.u8(b'a'..=b'c');
        let count = [4, 60, 600][rng.usize(..3)];
        let key = |_| {
            let tail = [(); 3].map(|()| [0, b'a', b'b', b'c', b'd', b'e', b'f', 0xff][rng.usize(..8)]);
            let mut key =
                vec![padding; [0, key_bytes_max - 3, rng.usize(..=key_bytes_max - 3)][rng.usize(..3)]];
            key.extend(&tail[..rng.usize(1..=3)]);
            key
        };
        Self {
            layout,
            keys: (0..count).map(key).collect(),
            noise: (0..8000)
                .map(|index| if index < 4000 { 7 } else { rng.u8(..) })
                .collect(),
            value_bytes_max: [8, 400, 4000][rng.usize(..3)],
            requests: [40, 150, 400][rng.usize(..3)],
            compacts,
            steps_per_fault: [60, 400, 3000][rng.usize(..3)],
            lacks_fence: rng.u8(..3) == 0,
            growths: Vec::new(),
            pattern: None,
        }
    }

    fn key(&self, rng: &mut Rng) -> &[u8] {
        &self.keys[rng.usize(..self.keys.len())]
    }

    fn keys(&self, rng: &mut Rng) -> Keys<'_> {
        let key = self.key(rng);
        match rng.u8(..12) {
            0 | 1 => Keys::Prefix(&key[..key.len() - 1]),
            2 => Keys::Between(key, self.key(rng)),
            3 => Keys::From(key),
            _ => Keys::One(key),
        }
    }

    /// Half of the values are prefixes of each other, and many have a length near a limit.
    fn value(&self, rng: &mut Rng) -> &[u8] {
        let length = [
            rng.usize(..=self.value_bytes_max),
            [0, 320, 321, 944, 945, 1888][rng.usize(..6)],
        ][rng.usize(..2)];
        &self.noise[if rng.bool() { 0 } else { rng.usize(..4000) }..][..length.min(self.value_bytes_max)]
    }

    fn compare(&self, rng: &mut Rng, observed: &Observed) -> Compare<'_> {
        Compare {
            keys: self.keys(rng),
            relation: [
                Relation::Equal,
                Relation::NotEqual,
                Relation::Less,
                Relation::Greater,
            ][rng.usize(..4)],
            field: match rng.u8(..6) {
                0 => Field::Version(rng.u64(..3)),
                1 => Field::Created(observed.revision(rng)),
                2 => Field::Modified(observed.revision(rng)),
                3 => Field::Lease(observed.lease(rng)),
                _ => Field::Value(self.value(rng)),
            },
        }
    }

    fn ops(&self, rng: &mut Rng, observed: &Observed) -> Vec<Op<'_>> {
        let count = [0, 1, 1, 1, 3, 8][rng.usize(..6)];
        let op = |_| match rng.u8(..20) {
            0..12 => Op::Put {
                key: self.key(rng),
                value: self.value(rng),
                lease: observed.lease(rng),
                previous: rng.bool(),
            },
            12 | 13 => Op::Delete {
                keys: self.keys(rng),
                previous: rng.bool(),
            },
            _ => Op::Range(Range {
                revision: if rng.bool() { 0 } else { observed.revision(rng) },
                limit: [0, 1, 5][rng.usize(..3)],
                detail: [Detail::Values, Detail::Keys, Detail::Count][rng.usize(..3)],
                ..Range::of(self.keys(rng))
            }),
        };
        let mut ops: Vec<_> = (0..count).map(op).collect();
        if self.compacts && ops.iter().any(|op| matches!(op, Op::Delete { .. })) && rng.bool() {
            ops.push(Op::put(b"x", b""));
        }
        ops
    }

    pub(crate) fn request(&self, rng: &mut Rng, observed: &Observed, may_watch: bool) -> PlannedRequest<'_> {
        let control = match rng.u8(..60) {
            0 | 1 => Control::Grant(u64::MAX),
            2 => Control::Revoke(observed.lease(rng)),
            3 => Control::KeepAlive(observed.lease(rng)),
            4 | 5 if self.compacts => Control::Compact(observed.revision(rng)),
            6..10 if may_watch => {
                let keys = self.keys(rng);
                let from = observed.revision(rng) + rng.u64(..3);
                return PlannedRequest::Watch(Watch {
                    keys,
                    from,
                    previous: rng.bool(),
                });
            }
            _ => {
                let compares: Vec<_> = (0..rng.usize(..5).saturating_sub(2))
                    .map(|_| self.compare(rng, observed))
                    .collect();
                let otherwise = if compares.is_empty() {
                    Vec::new()
                } else {
                    self.ops(rng, observed)
                };
                return PlannedRequest::Txn(compares, [self.ops(rng, observed), otherwise]);
            }
        };
        PlannedRequest::Control(control)
    }
}

/// A layout of this format, in these blocks or in as few more as it needs.
pub(crate) fn layout_of(format: u8, blocks: u64, request_bytes: usize) -> Layout {
    let plan = |blocks: u64| match format {
        4 => Layout::plan_large(blocks, Some(request_bytes)),
        _ => Layout::plan_for(blocks, request_bytes),
    };
    let layout = plan(blocks).or_else(plan).unwrap();
    match format {
        2 => layout.in_second_format(),
        _ => layout,
    }
}

/// What the clients have learnt.
pub(crate) struct Observed {
    pub(crate) newest: u64,
    leases: Vec<LeaseId>,
}

impl Observed {
    pub(crate) fn of(world: &World) -> Self {
        let nodes = || world.nodes.iter().map(|node| &node.client.application);
        let leases = nodes()
            .flat_map(|calls| calls.all.iter().rev().take(20))
            .filter_map(|call| call.lease);
        Self {
            newest: nodes().map(|calls| calls.seen).fold(1, u64::max),
            leases: leases.map(|(id, _)| id).collect(),
        }
    }

    fn revision(&self, rng: &mut Rng) -> u64 {
        self.newest - [0, 3, self.newest].map(|age| rng.u64(..=age.min(self.newest - 1)))[rng.usize(..3)]
    }

    fn lease(&self, rng: &mut Rng) -> LeaseId {
        match rng.choice(&self.leases) {
            Some(&lease) if rng.u8(..3) == 0 => lease,
            _ => LeaseId::NONE,
        }
    }
}

#[derive(Debug)]
pub(crate) enum PlannedRequest<'a> {
    Txn(Vec<Compare<'a>>, [Vec<Op<'a>>; 2]),
    Watch(Watch<'a>),
    Control(Control),
    Extension(Extension<'a>),
}

impl PlannedRequest<'_> {
    /// Returns the index of the call.
    pub(crate) fn begin(&self, world: &mut World, node: usize) -> usize {
        let request: Request<'_> = match self {
            Self::Txn(compares, [then, otherwise]) => Request::Txn {
                compares,
                then,
                otherwise,
            },
            Self::Watch(watch) => Request::Watch(*watch),
            Self::Control(control) => Request::Control(*control),
            Self::Extension(extension) => {
                let mut bytes: Vec<u8> = vec![0; extension.encode(&mut []).unwrap_err()];
                extension.encode(&mut bytes).unwrap();
                return world.begin_bytes(node, bytes);
            }
        };
        world.begin(node, &request)
    }

    /// Whether a full store may refuse the request.
    pub(crate) fn adds_data(&self) -> bool {
        match self {
            Self::Txn(_, lists) => lists.iter().flatten().any(|op| matches!(op, Op::Put { .. })),
            Self::Control(Control::Grant(_)) | Self::Extension(Extension::SetPrivate { .. }) => true,
            _ => false,
        }
    }
}

//! Workloads for the random test of the offline tools.
//!
//! They run on a simulated leader, and track the expected keys in a reference map.

use std::ops::Range;

use fastrand::Rng;
use ostrakon_core::store::{self, Control, Failure, Keys, Layout, LeaseId, Op, Request};
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::abbreviate;
use ostrakon_store_tests::world::{World, rid};

use super::tools::Image;
use super::{Map, pick};

/// An upper bound on an operation's overhead in a request, besides its key and value.
const OP_BYTES: usize = 32;

/// Detects a livelock. The simulator's own time limit would take minutes.
const STEPS_MAX: u32 = 2_000_000;

/// What the keys of one run look like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// The bytes before a key's number. They make the separators long, and so the tree deep.
    prefix_bytes: usize,
    suffix_bytes: usize,
    value_bytes: usize,
    has_leases: bool,
}

impl Shape {
    pub(super) fn draw(rng: &mut Rng, layout: &Layout, may_have_leases: bool) -> Self {
        let padding: usize = pick(rng, &[30, 296, 296, 580, 1200]).min(layout.key_bytes() - 8);
        let prefix_bytes = pick(rng, &[0, padding, padding]);
        Self {
            prefix_bytes,
            suffix_bytes: padding - prefix_bytes,
            value_bytes: pick(rng, &[0, 0, 300, 400, 1000, 5000]).max(300usize.saturating_sub(padding)),
            has_leases: may_have_leases && rng.bool(),
        }
    }

    fn key(&self, number: u32) -> Vec<u8> {
        let [prefix, suffix] = [self.prefix_bytes, self.suffix_bytes].map(|bytes| vec![b'x'; bytes]);
        [&prefix[..], &number.to_be_bytes(), &suffix].concat()
    }

    fn number(&self, key: &[u8]) -> u32 {
        u32::from_be_bytes(*key[self.prefix_bytes..].first_chunk().unwrap())
    }
}

/// One request that changes keys.
enum Change {
    Puts(Vec<(Vec<u8>, Vec<u8>)>, LeaseId),
    Delete(Vec<u8>, Vec<u8>),
    /// With the keys of that lease.
    Revoke(LeaseId, Vec<Vec<u8>>),
}

impl Change {
    fn begin(&self, world: &mut World) -> usize {
        match self {
            &Self::Puts(ref puts, lease) => {
                let ops = puts.iter().map(|(key, value)| Op::Put {
                    key,
                    value,
                    lease,
                    previous: false,
                });
                world.begin(0, &Request::of(&ops.into_iter().collect::<Vec<_>>()))
            }
            Self::Delete(from, below) => {
                let keys = Keys::Between(from, below);
                world.begin(
                    0,
                    &Request::of(&[Op::Delete {
                        keys,
                        previous: false,
                    }]),
                )
            }
            Self::Revoke(lease, _) => world.begin(0, &Request::Control(Control::Revoke(*lease))),
        }
    }

    fn apply(self, keys: &mut Map) {
        match self {
            Self::Puts(puts, _) => keys.extend(puts),
            Self::Delete(from, below) => {
                let mut deleted = keys.split_off(&from);
                keys.extend(deleted.split_off(&below));
            }
            Self::Revoke(_, leased) => {
                for key in &leased {
                    keys.remove(key);
                }
            }
        }
    }
}

pub(super) struct Leader {
    pub(super) world: World,
    shape: Shape,
    keys: Map,
    /// Each leader has a new client, because a repair may end sessions.
    client: usize,
    /// The next key that has never been used. Keys in order take the even numbers.
    next_number: u32,
}

fn new_world(rng: &mut Rng, layout: Layout, client: usize) -> World {
    let machine = pick(rng, &[Machine::LARGE, Machine::LARGE, Machine::SMALLEST]);
    let mut world = World::new(rng.u64(..), layout, machine, 1);
    world.shared_rid = Some(rid(client));
    world
}

impl Leader {
    pub(super) fn first(rng: &mut Rng, layout: Layout, shape: Shape) -> Self {
        Self {
            world: new_world(rng, layout, 0),
            shape,
            keys: Map::new(),
            client: 0,
            next_number: 0,
        }
    }

    /// The next leader of an image that should have these keys.
    pub(super) fn successor(self, rng: &mut Rng, image: &Image, keys: Map) -> Self {
        let client = self.client + 1;
        let mut world = new_world(rng, image.layout(), client);
        image.load(&mut world);
        Self {
            world,
            keys,
            client,
            ..self
        }
    }

    /// Returns whether the change was acknowledged. Only a full store may refuse it.
    fn change(&mut self, change: Change) -> bool {
        let call = change.begin(&mut self.world);
        let has_response = |_| {
            self.world.step();
            self.world.call(0, call).result.is_some()
        };
        assert!(
            (0..STEPS_MAX).any(has_response),
            "no progress: {:?}, {:?}",
            self.world.layout,
            self.world.machine
        );
        match self.world.call(0, call).result {
            Some(Ok(())) => change.apply(&mut self.keys),
            Some(Err(Failure::Full)) if matches!(change, Change::Puts(..)) => return false,
            other => panic!("{other:?}"),
        }
        true
    }

    fn puts_per_request(&self, value_bytes: usize) -> usize {
        let layout = &self.world.layout;
        (layout.request_bytes() / (self.shape.key(0).len() + value_bytes + OP_BYTES))
            .min(layout.list_length())
    }

    fn puts(&self, rng: &mut Rng, numbers: impl Iterator<Item = u32>, lease: LeaseId) -> Change {
        let put = |number: u32| (self.shape.key(number), vec![rng.u8(..); self.shape.value_bytes]);
        Change::Puts(numbers.map(put).collect::<Vec<_>>(), lease)
    }

    fn take_numbers(&mut self, count: usize) -> Range<u32> {
        let first = self.next_number;
        self.next_number += 2 * count as u32;
        first..self.next_number
    }

    /// The numbers of up to `count` keys, evenly spread over the store.
    fn spread(&self, rng: &mut Rng, count: usize) -> Vec<u32> {
        let step = self.keys.len().div_ceil(count).max(1);
        let keys = self.keys.keys().skip(rng.usize(..step)).step_by(step);
        keys.map(|key| self.shape.number(key)).collect()
    }

    pub(super) fn load(&mut self, rng: &mut Rng) {
        if rng.u8(..3) == 0 {
            self.leave_sparse_pages(rng);
        }
        if rng.u8(..4) > 0 {
            let keys_max = pick(rng, &[usize::MAX, usize::MAX, self.keys.len() + 600]);
            self.fill(rng, keys_max, LeaseId::NONE);
        }
        if rng.bool() {
            self.make_history(rng);
        }
    }

    /// Adds keys in order, up to the quota. Returns those with the lease, which every other request has.
    fn fill(&mut self, rng: &mut Rng, keys_max: usize, lease: LeaseId) -> Vec<Vec<u8>> {
        let mut count = self.puts_per_request(self.shape.value_bytes);
        let mut leased = Vec::new();
        while count > 0 && self.keys.len() < keys_max {
            let numbers = self.take_numbers(2 * count);
            for (offset, lease) in [(0, LeaseId::NONE), (2, lease)] {
                let numbers = numbers.clone().skip(offset).step_by(4);
                if !self.change(self.puts(rng, numbers.clone(), lease)) {
                    count /= 4;
                    break;
                }
                if lease != LeaseId::NONE {
                    leased.extend(numbers.map(|number| self.shape.key(number)));
                }
            }
        }
        leased
    }

    /// Writes runs of sorted keys, and deletes all but the first few of each.
    fn leave_sparse_pages(&mut self, rng: &mut Rng) {
        let span = self.puts_per_request(self.shape.value_bytes);
        let kept = rng.u32(1..12);
        for _ in 0..rng.usize(20..120) {
            let numbers = self.take_numbers(span);
            if !self.change(self.puts(rng, numbers.clone().step_by(2), LeaseId::NONE)) {
                return;
            }
            let [from, below] = [(numbers.start + 2 * kept).min(numbers.end - 1), numbers.end];
            self.change(Change::Delete(self.shape.key(from), self.shape.key(below)));
        }
    }

    /// Overwrites keys until the history could fill a third of the quota.
    fn make_history(&mut self, rng: &mut Rng) {
        let count = self.puts_per_request(self.shape.value_bytes);
        let bytes = count * (self.shape.key(0).len() + self.shape.value_bytes);
        let mut refusals: Range<u8> = 0..3;
        for _ in 0..self.world.layout.capacity_bytes() as usize / 3 / bytes {
            let numbers = self.spread(rng, count);
            if !self.change(self.puts(rng, numbers.into_iter(), LeaseId::NONE)) {
                refusals
                    .next()
                    .inspect(|_| self.delete_last(self.keys.len() / 12));
            }
        }
    }

    /// Overwrites runs of keys, until the leader has written enough to reuse pages.
    pub(super) fn overwrite_some(&mut self, rng: &mut Rng) {
        let until = self.world.writes + 200;
        for _ in 0..200 {
            let from = rng.usize(..=self.keys.len());
            let keys = self
                .keys
                .keys()
                .skip(from)
                .take(self.puts_per_request(self.shape.value_bytes));
            let change = self.puts(rng, keys.map(|key| self.shape.number(key)), LeaseId::NONE);
            if !self.change(change) {
                self.delete_last(self.keys.len() / 12);
            } else if self.world.writes >= until {
                return;
            }
        }
    }

    fn delete_last(&mut self, count: usize) {
        if let Some(from) = self.keys.keys().nth_back(count) {
            self.change(Change::Delete(from.clone(), self.shape.key(u32::MAX)));
        }
    }

    /// A request that changes many pages.
    fn large_change(&mut self, rng: &mut Rng) -> Change {
        match rng.u8(..4) {
            0 => Change::Delete(
                self.shape.key(rng.u32(..=self.next_number / 4)),
                self.shape.key(u32::MAX),
            ),
            1 | 2 if self.shape.has_leases => {
                self.delete_last(self.keys.len() * 4 / 5);
                let grant = self.world.execute(0, &Request::Control(Control::Grant(u64::MAX)));
                let lease = grant.lease.map_or(LeaseId::NONE, |(lease, _)| lease);
                Change::Revoke(lease, self.fill(rng, usize::MAX, lease))
            }
            _ => {
                // Each put may split a leaf.
                self.delete_last(self.keys.len() / pick(rng, &[5, 20]));
                let numbers = self.spread(rng, self.puts_per_request(0));
                let puts = numbers
                    .iter()
                    .map(|number| (self.shape.key(number | 1), Vec::new()));
                Change::Puts(puts.collect(), LeaseId::NONE)
            }
        }
    }

    /// Stops or kills the leader. Returns each content that the store may have now.
    pub(super) fn end(&mut self, rng: &mut Rng) -> Vec<Map> {
        self.require_put();
        if rng.u8(..4) == 0 {
            self.world.stop_cleanly();
            return vec![self.keys.clone()];
        }
        let change = self.large_change(rng);
        let world = &mut self.world;
        let call = change.begin(world);
        let writes = world.writes;
        world.run_until(|world| world.writes > writes || world.call(0, call).result.is_some());
        // The successors die early too, and each keeps a zone of free pages.
        for _ in 0..pick(rng, &[1, 1, 4]) {
            let steps_max: u32 = pick(rng, &[100, 400, 2000]);
            for _ in 0..rng.u32(..steps_max) {
                world.step();
            }
            world.crash();
            world.device.cut_power(rng);
        }
        let mut changed = self.keys.clone();
        change.apply(&mut changed);
        match world.call(0, call).result {
            Some(Ok(())) => vec![changed],
            Some(Err(_)) => vec![self.keys.clone()],
            None => vec![changed, self.keys.clone()],
        }
    }

    pub(super) fn check_keys(&mut self) {
        let everything: [Op<'_>; 1] = [Op::Range(store::Range::of(Keys::From(&[])))];
        let mut response = self.world.execute(0, &Request::of(&everything));
        assert_eq!(response.result, Some(Ok(())));
        assert_eq!(
            response.lines.pop(),
            Some(format!("done {} false", self.keys.len()))
        );
        for (line, (key, value)) in response.lines.iter().zip(&self.keys) {
            let start = format!("Found {} ", abbreviate(key));
            let end = format!(" {}", abbreviate(value));
            assert!(line.starts_with(&start) && line.ends_with(&end), "{line}");
        }
    }

    /// A store at its quota must accept the put after a deletion.
    pub(super) fn require_put(&mut self) {
        let number = self.take_numbers(1).start;
        while !self.change(Change::Puts(
            vec![(self.shape.key(number), Vec::new())],
            LeaseId::NONE,
        )) {
            assert!(!self.keys.is_empty(), "an empty store refuses a put");
            self.delete_last(self.keys.len() / 16);
        }
    }
}

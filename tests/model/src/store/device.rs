//! The blocks of the store, reduced to what the rules depend on.

use std::fmt;

use ostrakon_core::store::rules::{Generation, LogName, RootName, SLOTS, TURNS};

/// Blocks in the longest ring.
pub(super) const RING_MAX: usize = 3;

/// Places for pages: four zones and the tree. Place 0 stands for an empty zone.
pub(super) const PLACES: u8 = TURNS as u8 + 2;

const ROOTS: usize = TURNS as usize;
const MAPS: usize = ROOTS + (TURNS * SLOTS) as usize;
const RINGS: usize = MAPS + (TURNS * SLOTS) as usize;
const PAGES: usize = RINGS + TURNS as usize * RING_MAX;

/// The requests that were carried out, in order: up to five octal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct History(u16);

impl History {
    pub(super) const fn length(self) -> u8 {
        (u16::BITS - self.0.leading_zeros()).div_ceil(3) as u8
    }

    pub(super) const fn and(self, request: u8) -> Self {
        Self(self.0 * 8 + request as u16)
    }

    pub(super) const fn last(self) -> u8 {
        (self.0 % 8) as u8
    }

    pub(super) const fn without_last(self, requests: u8) -> Self {
        Self(self.0 >> (3 * requests))
    }

    pub(super) fn begins_with(self, other: Self) -> bool {
        let more = self.length().checked_sub(other.length());
        more.is_some_and(|more| self.without_last(more) == other)
    }

    pub(super) fn has_repeat(self) -> bool {
        let requests = (0..self.length()).fold(0u8, |set, back| set | 1 << self.without_last(back).last());
        requests.count_ones() < self.length().into()
    }
}

/// The name of a root or of a log block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Name {
    pub(super) generation: u8,
    pub(super) term: u8,
    /// The sequence number of the root, or the number of the log block.
    pub(super) count: u8,
}

impl Name {
    pub(super) fn writer(self) -> Generation {
        let (number, term) = (self.generation.into(), self.term.into());
        Generation { number, term }
    }

    pub(super) fn of_root(self) -> RootName {
        let (generation, seq) = (self.writer(), self.count.into());
        RootName { generation, seq }
    }

    pub(super) fn of_log(self) -> LogName {
        let (generation, number) = (self.writer(), self.count.into());
        LogName { generation, number }
    }
}

/// The place of a page, and the root in which the page first appears.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Link {
    pub(super) place: u8,
    pub(super) birth: Name,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Root {
    pub(super) name: Name,
    pub(super) tree: Link,
    pub(super) log_from: u8,
    pub(super) log_until: u8,
}

/// The place in the zone of each turn. A place is free if neither a zone nor the tree has it.
pub(super) type Zones = [u8; TURNS as usize];

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Block {
    Invalid,
    Marker(u8),
    Root(Root),
    Map(Name, Zones),
    /// `record` is the history up to and with the request of this block.
    Log {
        name: Name,
        durable: u8,
        record: History,
    },
    Page(Name, History),
}

/// The number of a block.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct At(u8);

impl At {
    pub(super) const fn marker(generation: u8) -> Self {
        Self(generation % TURNS as u8)
    }

    pub(super) const fn root(turn: u64, slot: u64) -> Self {
        Self(ROOTS as u8 + (turn * SLOTS + slot) as u8)
    }

    pub(super) const fn map(turn: u64, slot: u64) -> Self {
        Self(MAPS as u8 + (turn * SLOTS + slot) as u8)
    }

    pub(super) const fn log(turn: u64, index: u8) -> Self {
        Self((RINGS + turn as usize * RING_MAX) as u8 + index)
    }

    pub(super) const fn page(place: u8) -> Self {
        Self(PAGES as u8 + place)
    }
}

impl fmt::Debug for At {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, index, per_turn) = match usize::from(self.0) {
            at @ ..ROOTS => return write!(out, "the marker of turn {at}"),
            at @ ROOTS..MAPS => ("root", at - ROOTS, SLOTS as usize),
            at @ MAPS..RINGS => ("map", at - MAPS, SLOTS as usize),
            at @ RINGS..PAGES => ("log block", at - RINGS, RING_MAX),
            at => return write!(out, "page {}", at - PAGES),
        };
        write!(out, "{kind} {} of turn {}", index % per_turn, index / per_turn)
    }
}

/// What a read of each block returns.
#[derive(Clone, Hash, Debug)]
pub(super) struct Device([Block; PAGES + PLACES as usize]);

impl Device {
    /// An empty store, as `NewStore` lays it out.
    pub(super) fn new() -> Self {
        let (mut device, mut root) = (Self([Block::Invalid; _]), Root::default());
        root.tree.place = 1;
        device.0[..ROOTS].fill(Block::Marker(0));
        device.write(At::root(0, 0), Block::Root(root));
        device.write(At::map(0, 0), Block::Map(root.name, Zones::default()));
        device.write(At::page(1), Block::Page(root.name, History::default()));
        device
    }

    pub(super) const fn read(&self, at: At) -> Block {
        self.0[at.0 as usize]
    }

    pub(super) const fn write(&mut self, at: At, block: Block) {
        self.0[at.0 as usize] = block;
    }

    pub(super) const fn marker(&self, generation: u8) -> Option<u8> {
        match self.read(At::marker(generation)) {
            Block::Marker(number) => Some(number),
            _ => None,
        }
    }

    pub(super) fn roots(&self) -> impl Iterator<Item = Root> {
        self.0[ROOTS..MAPS].iter().filter_map(|block| match block {
            Block::Root(root) => Some(*root),
            _ => None,
        })
    }
}

//! The blocks of the store, reduced to what the rules depend on.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;

use ostrakon_core::store::rules::{Generation, LogName, Marker, Markers, RootName, SLOTS, TURNS};

use super::config::Host;
use super::growth::LayoutState;
use super::search::hash;

/// Blocks in the longest ring.
pub(super) const RING_MAX: usize = 3;

/// Page numbers: one for each of the four allocation zones, and the tree's. 0 marks an empty zone.
pub(super) const PAGE_NUMBERS: u8 = TURNS as u8 + 2;

const ROOTS: usize = TURNS as usize;
const MAPS: usize = ROOTS + (TURNS * SLOTS) as usize;
const RINGS: usize = MAPS + (TURNS * SLOTS) as usize;
const PAGES: usize = RINGS + TURNS as usize * RING_MAX;
const BLOCKS: usize = PAGES + PAGE_NUMBERS as usize;

/// Each layout has its maps and rings in an area of its own.
pub(super) const LAYOUTS: u8 = 3;
const AREA_BLOCKS: usize = PAGES - MAPS;

/// Only a growing store has further blocks: one page within each area, and then the later areas.
const LATER_AREAS: usize = BLOCKS + LAYOUTS as usize;

/// The requests that were executed, in order: up to five octal digits.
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
        let number = self.generation.into();
        let term = self.term.into();
        Generation { number, term }
    }

    pub(super) fn of_root(self) -> RootName {
        let generation = self.writer();
        let seq = self.count.into();
        RootName { generation, seq }
    }

    pub(super) fn of_log(self) -> LogName {
        let generation = self.writer();
        let number = self.count.into();
        LogName { generation, number }
    }
}

/// A page number, and the checkpoint (root) in which the page first appears.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Link {
    pub(super) page_no: u8,
    pub(super) written_by: Name,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Root {
    pub(super) name: Name,
    pub(super) tree: Link,
    pub(super) log_from: u8,
    pub(super) log_until: u8,
    pub(super) shape: LayoutState,
}

/// The page in each block set's allocation zone. A page is free if neither a zone nor the tree uses it.
pub(super) type Zones = [u8; TURNS as usize];

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Block {
    Invalid,
    /// An epoch record. Only that of a seat names a host.
    Marker(u8, Option<Host>),
    Root(Root),
    Map(Name, Zones),
    /// `record` is the history up to and including the request of this block.
    Log {
        name: Name,
        durable: u8,
        record: History,
        /// The leader had finished recovery when it wrote the block.
        has_root: bool,
    },
    Page(Name, History),
}

/// The kinds of blocks that have two copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A seat's epoch record.
    Marker,
    /// A checkpoint record.
    Root,
    /// A block of the log.
    Log,
}

/// Some copies of a block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Copies {
    Both,
    First,
    Second,
}

impl Copies {
    const fn indices(self) -> Range<usize> {
        match self {
            Self::Both => 0..2,
            Self::First => 0..1,
            Self::Second => 1..2,
        }
    }

    /// The copy that is left without `part`.
    pub(super) const fn without(self, part: Self) -> Option<Self> {
        match (self, part) {
            (Self::Both, Self::First) => Some(Self::Second),
            (Self::Both, Self::Second) => Some(Self::First),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct Write {
    pub(super) at: At,
    pub(super) copies: Copies,
    pub(super) block: Block,
}

impl Write {
    pub(super) const fn new(at: At, block: Block) -> Self {
        let copies = Copies::Both;
        Self { at, copies, block }
    }

    pub(super) const fn only(self, copies: Copies) -> Self {
        Self { copies, ..self }
    }
}

/// The number of a block.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct At(u8);

impl At {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..BLOCKS as u8).map(Self)
    }

    /// This block of a map or a ring, in the area of a layout.
    pub(super) const fn in_area(self, layout: u8) -> Self {
        match layout {
            0 => self,
            _ => Self(self.0 + (LATER_AREAS - MAPS) as u8 + (layout - 1) * AREA_BLOCKS as u8),
        }
    }

    /// The layout whose area has this block, and the same block in the first layout.
    const fn area(self) -> (Option<u8>, usize) {
        match self.0 as usize {
            at @ MAPS..PAGES => (Some(0), at),
            at @ LATER_AREAS.. => (
                Some(1 + ((at - LATER_AREAS) / AREA_BLOCKS) as u8),
                MAPS + (at - LATER_AREAS) % AREA_BLOCKS,
            ),
            at => (None, at),
        }
    }

    pub(super) const fn kind(self) -> Option<Kind> {
        match self.area().1 {
            ..ROOTS => Some(Kind::Marker),
            ROOTS..MAPS => Some(Kind::Root),
            RINGS..PAGES => Some(Kind::Log),
            _ => None,
        }
    }

    /// The block set (turn) of an epoch record or a checkpoint record.
    pub(super) const fn turn(self) -> Option<u8> {
        match self.0 as usize {
            ..ROOTS => Some(self.0),
            ROOTS..MAPS => Some((self.0 - ROOTS as u8) / SLOTS as u8),
            _ => None,
        }
    }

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

    pub(super) const fn page(page_no: u8) -> Self {
        Self(PAGES as u8 + page_no)
    }
}

impl fmt::Debug for At {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, index, per_turn) = match self.area().1 {
            at @ ..ROOTS => return write!(out, "the epoch record of block set {at}"),
            at @ ROOTS..MAPS => ("root", at - ROOTS, SLOTS as usize),
            at @ MAPS..RINGS => ("map", at - MAPS, SLOTS as usize),
            at @ RINGS..PAGES => ("log block", at - RINGS, RING_MAX),
            at => return write!(out, "page {}", at - PAGES),
        };
        write!(
            out,
            "{kind} {} of block set {}",
            index % per_turn,
            index / per_turn
        )?;
        match self.area().0 {
            Some(layout @ 1..) => write!(out, " in layout {layout}"),
            _ => Ok(()),
        }
    }
}

/// What a read of each copy returns. A block with one copy has two equal ones here.
#[derive(Clone, Debug)]
pub(super) struct Device {
    blocks: [[Block; 2]; BLOCKS],
    /// The blocks after these, up to the last one written.
    further: Vec<[Block; 2]>,
    /// A hash of the blocks, which each write updates. Most steps write nothing.
    digest: u64,
}

impl Hash for Device {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.digest);
    }
}

impl PartialEq for Device {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Device {
    /// An empty store, as `NewStore` lays it out. `host` gives the host in the epoch record of a block set.
    pub(super) fn new(host: impl Fn(u8) -> Option<Host>) -> Self {
        let blocks = [[Block::Invalid; 2]; BLOCKS];
        let mut root = Root::default();
        let mut device = Self {
            blocks,
            further: Vec::new(),
            digest: 0,
        };
        root.tree.page_no = 1;
        let markers = (0..TURNS as u8).map(|turn| (At::marker(turn), Block::Marker(0, host(turn))));
        for (at, block) in markers.chain([
            (At::root(0, 0), Block::Root(root)),
            (At::map(0, 0), Block::Map(root.name, Zones::default())),
            (At::page(1), Block::Page(root.name, History::default())),
        ]) {
            device.write(Write::new(at, block));
        }
        device
    }

    /// The first copy.
    pub(super) fn read(&self, at: At) -> Block {
        self.copies(at)[0]
    }

    pub(super) fn copies(&self, at: At) -> &[Block; 2] {
        match usize::from(at.0).checked_sub(BLOCKS) {
            None => &self.blocks[usize::from(at.0)],
            Some(index) => self.further.get(index).unwrap_or(&[Block::Invalid; 2]),
        }
    }

    pub(super) fn write(&mut self, write: Write) {
        self.change(write, |_| write.block);
    }

    /// A torn block has old and new sectors. So it is intact if both are the same.
    pub(super) fn tear(&mut self, write: Write) {
        self.change(write, |old| if old == write.block { old } else { Block::Invalid });
    }

    fn change(&mut self, Write { at, copies, .. }: Write, change: impl Fn(Block) -> Block) {
        // A page within an area may be in any of its blocks.
        if let Some(page) = at.area().0.map(|layout| At::page(PAGE_NUMBERS + layout))
            && self.read(page) != Block::Invalid
        {
            self.write(Write::new(page, Block::Invalid));
        }
        let pair = match usize::from(at.0).checked_sub(BLOCKS) {
            None => &mut self.blocks[usize::from(at.0)],
            Some(index) => {
                self.further
                    .resize(self.further.len().max(index + 1), [Block::Invalid; 2]);
                &mut self.further[index]
            }
        };
        self.digest ^= hash::<32>(&(at, &*pair));
        for block in &mut pair[copies.indices()] {
            *block = change(*block);
        }
        self.digest ^= hash::<32>(&(at, &*pair));
    }

    pub(super) fn marker(&self, generation: u8) -> Option<u8> {
        match self.read(At::marker(generation)) {
            Block::Marker(number, _) => Some(number),
            _ => None,
        }
    }

    pub(super) fn markers(&self) -> Markers {
        std::array::from_fn(|turn| {
            self.blocks[turn].map(|block| match block {
                Block::Marker(number, host) => Some(Marker {
                    number: number.into(),
                    host: host.map(Host::id),
                }),
                _ => None,
            })
        })
    }

    /// The root in each valid copy, in these turns.
    pub(super) fn roots(&self, turns: Range<u8>) -> impl Iterator<Item = Root> {
        let first = |turn: u8| ROOTS + usize::from(turn) * SLOTS as usize;
        let copies = self.blocks[first(turns.start)..first(turns.end)]
            .as_flattened()
            .iter();
        copies.filter_map(|block| match block {
            Block::Root(root) => Some(*root),
            _ => None,
        })
    }

    /// The names of all valid maps of a layout.
    pub(super) fn maps(&self, layout: u8) -> impl Iterator<Item = Name> {
        (MAPS as u8..RINGS as u8)
            .map(move |at| self.copies(At(at).in_area(layout)))
            .filter_map(|[block, _]| match block {
                Block::Map(name, _) => Some(*name),
                _ => None,
            })
    }
}

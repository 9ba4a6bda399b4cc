//! The plain calls of the store, on a pair that boots from a blank disk.

mod calls;
mod handle;
mod listings;
mod priorities;
mod servicing;
mod short_blocks;
mod tasks;
mod updates;
mod volume;
mod watches;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ostrakon_core::platform::checksum;
use ostrakon_core::*;
use ostrakon_fakes::{MockBoard, RamDisk, VirtualClock};
use ostrakon_harness::released::stored;
use ostrakon_kit::kv::{self, Change, Error, Node, Options, Slot, Watch};
use ostrakon_kit::link::Link;
use ostrakon_kit::{BlockingDisk, Clock, Kit};

use crate::line::{Port, line};

const VOLUME_BYTES: usize = 2 << 20;
const VALUE_BYTES: usize = 2000;
const STEP: Duration = Duration::from_millis(2);

type Entry = (Vec<u8>, Vec<u8>);
type TestMemory = kv::memory!(volume_bytes: VOLUME_BYTES as u64, value_bytes: VALUE_BYTES, watches: 2);
type TestNode = Node<VirtualClock, BlockingDisk<'static, RamDisk>, MockBoard, Link<'static, Port>>;

fn memory() -> &'static mut TestMemory {
    Box::leak(Box::new(kv::Memory::EMPTY))
}

fn options(slot: usize) -> Options {
    Options::serial([Slot::First, Slot::Second][slot]).with_maintenance()
}

/// While a call of one board sleeps, the other board runs.
struct Chassis {
    medium: RamDisk,
    ports: [Port; 2],
    nodes: [RefCell<Option<TestNode>>; 2],
    boots: Cell<u64>,
    /// The board that makes no call loses its power after so many more steps.
    cut_after: Cell<Option<u32>>,
    /// The board that makes no call does not run.
    is_frozen: Cell<bool>,
    fence_works: Cell<bool>,
}

impl Chassis {
    fn blank() -> Rc<Self> {
        let medium = RamDisk::new(&VirtualClock::default(), 512);
        medium.bytes.borrow_mut().resize(VOLUME_BYTES, 0);
        let ports = line(&medium.time, 1_000_000, None, 1);
        for port in &ports {
            port.outgoing.borrow_mut().queue_bytes = 1024;
        }
        Rc::new(Self {
            medium,
            ports,
            nodes: Default::default(),
            boots: Cell::new(0),
            cut_after: Cell::new(None),
            is_frozen: Cell::new(false),
            fence_works: Cell::new(true),
        })
    }

    /// Its card has the first keys of an interrupted `ostrakon kv import`, from `k/1000` on.
    fn with_unfinished_import() -> Rc<Self> {
        let chassis = Self::blank();
        chassis
            .medium
            .bytes
            .replace(stored("0.10.0/import-card.img").unwrap());
        chassis
    }

    /// Returns the chassis, the active slot and the standby's.
    fn pair() -> (Rc<Self>, usize, usize) {
        let chassis = Self::blank();
        for slot in 0..2 {
            chassis.boot(slot);
        }
        for slot in 0..2 {
            assert_eq!(chassis.get(slot, b"none"), Ok(None));
        }
        let active = usize::from(chassis.node(1).board().leads);
        assert_ne!(chassis.node(0).board().leads, active == 1);
        (chassis, active, 1 - active)
    }

    fn controller(self: &Rc<Self>, slot: usize) -> MockBoard {
        self.boots.set(self.boots.get() + 1);
        let fencer = self.clone();
        let sleeper = self.clone();
        MockBoard {
            on_fence: Box::new(move |victim| fencer.fence(victim)),
            on_sleep: Box::new(move |time_max| sleeper.step(time_max)),
            ..MockBoard::new(slot as u8 + 1, self.boots.get())
        }
    }

    fn fence(&self, victim: FenceParam) -> bool {
        if self.fence_works.get() {
            self.nodes[usize::from(victim.0[0] - 1)].take();
        }
        self.fence_works.get()
    }

    fn boot_with(self: &Rc<Self>, slot: usize, options: Options) -> Result<(), Error> {
        let time = self.medium.time.clone();
        let link = self.ports[slot].link(0);
        let kit = Kit::new(time, self.medium.disk(1), self.controller(slot), link);
        let node = Node::with_config(kit, memory(), options, |config| {
            config.checksum = checksum::portable;
        })?;
        self.nodes[slot].replace(Some(node));
        Ok(())
    }

    fn boot(self: &Rc<Self>, slot: usize) {
        self.boot_with(slot, options(slot)).unwrap();
    }

    fn node(&self, slot: usize) -> std::cell::RefMut<'_, TestNode> {
        std::cell::RefMut::map(self.nodes[slot].borrow_mut(), |node| node.as_mut().unwrap())
    }

    fn step(&self, mut time: Duration) {
        let steps_left = self.cut_after.get();
        self.cut_after
            .set(steps_left.and_then(|steps| steps.checked_sub(1)));
        for mut node in self.nodes.iter().filter_map(|node| node.try_borrow_mut().ok()) {
            if steps_left == Some(0) {
                *node = None;
            }
            if let Some(node) = node.as_mut()
                && !self.is_frozen.get()
            {
                time = time.min(node.poll().unwrap_or(STEP));
            }
        }
        self.medium.time.advance(time.clamp(Duration(200), STEP));
        assert!(self.medium.time.now() < Instant(1_000_000_000), "a call hangs");
    }

    fn run(&self, slot: usize, seconds: u64) {
        let end = self.medium.time.now() + Duration::from_secs(seconds);
        while self.medium.time.now() < end {
            self.node(slot).wait(STEP).unwrap();
        }
    }

    fn get(&self, slot: usize, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self
            .node(slot)
            .get(key, &mut [0; VALUE_BYTES])?
            .map(<[u8]>::to_vec))
    }

    fn list(&self, slot: usize, prefix: &[u8]) -> Result<Vec<Entry>, Error> {
        let mut found = Vec::new();
        self.node(slot)
            .list(prefix, |key, value| found.push((key.to_vec(), value.to_vec())))?;
        Ok(found)
    }

    /// The changes up to and including `last`.
    fn changes_until(&self, slot: usize, watch: &Watch, last: &str) -> Vec<String> {
        let mut node = self.node(slot);
        let mut changes = Vec::new();
        for _ in 0..100_000 {
            changes.extend(node.next_change(watch).unwrap().map(text));
            node.wait(STEP).unwrap();
            if changes.last().is_some_and(|change| change == last) {
                return changes;
            }
        }
        panic!("the watch has reported {changes:?}, but not {last}");
    }
}

fn text(change: Change<'_>) -> String {
    match change {
        Change::Put { key, value } => format!("{}={}", key.escape_ascii(), value.escape_ascii()),
        Change::Delete { key } => format!("-{}", key.escape_ascii()),
        other => format!("{other:?}"),
    }
}

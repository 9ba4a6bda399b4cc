//! Runs in which the volume has a store. Every voter can run the real
//! [`Store`](ostrakon_core::store::Store) with the smallest memory, and every node has a real
//! [`Client`](ostrakon_core::store::Client).
//!
//! - `ends`: the store and the client of one node.
//! - `growth`: lets the store grow online.
//! - `ledger`: generates client requests, and validates the responses.

#[doc(hidden)]
pub mod ends;
pub mod growth;
#[doc(hidden)]
pub mod ledger;

use std::collections::BTreeMap;

use ostrakon_core::ConnId;
use ostrakon_core::format::Kind;
use ostrakon_core::store::{Failure, HeadBlock, Lane, Layout, LeaseId, Notice};

use super::clock::Time;
use super::dice::Dice;
use super::disk::{Area, PendingIo};
use super::host::{ProcId, Process};
use super::options::{Options, Span};
use super::trace::note;
use super::world::{SimEvent, World, violate};
pub(super) use ends::Ends;
pub use ledger::Operation;
use ledger::{KEYS, Ledger, VALUE_BYTES_MAX};

/// Two lanes carry puts and reads. The lock and the watch have one lane each.
pub const LANES: usize = 4;
const LOCK: Lane = Lane(2);
const WATCH: Lane = Lane(3);

/// Makes a second seed from the seed of a run.
const SEED: u64 = 0x73_74_6f_72_65;

/// The kinds of blocks that a running store writes.
pub const WRITTEN: [Kind; 5] = [
    Kind::StoreMarker,
    Kind::StoreRoot,
    Kind::StoreMap,
    Kind::StoreLog,
    Kind::StorePage,
];

/// A small store, so that its rings wrap and its history is compacted in a short run.
pub fn layout(has_seats: bool) -> Layout {
    let layout = Layout::plan_for(448, VALUE_BYTES_MAX + 256).expect("the store fits");
    if has_seats { layout.with_seats() } else { layout }
}

/// How the store is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreProfile {
    /// Time between two bursts of requests.
    pub every: Span,
    /// How often a connection turns out to be full, in parts per million.
    pub full_ppm: u32,
    /// Call slots of a server, besides the fewest that it needs.
    pub more_calls: usize,
    /// Writes of a checkpoint at once.
    pub writes: usize,
    /// Whether the store has format 4, and grows.
    pub grows: bool,
}

impl StoreProfile {
    /// For scenarios.
    pub const STEADY: Self = Self {
        every: Span(5_000, 50_000),
        full_ppm: 20_000,
        more_calls: 4,
        writes: 2,
        grows: false,
    };
}

impl Options {
    /// Gives a random run a store. Its requests take events, so the faults get more of them.
    pub(super) fn draw_store(&mut self, seed: u64) {
        let mut dice = Dice::new(seed ^ SEED);
        self.store = Some(StoreProfile {
            every: Span(0, dice.scattered(10_000, 500_000)),
            full_ppm: dice.pick(&[0, 10_000, 200_000]).unwrap_or(0),
            more_calls: dice.pick(&[0, 2, 16]).unwrap_or(0),
            writes: dice.between(1, 4) as usize,
            grows: seed % 3 == 2,
        });
        self.chaos_events = self.chaos_events.saturating_mul(2);
        if dice.one_in(4) {
            self.draw_wear(&WRITTEN, &mut dice);
        }
    }
}

/// The clients of the store, as the world sees them.
#[derive(Default)]
pub(crate) struct Workload {
    ledger: Ledger,
    /// Whether random requests continue.
    are_busy: bool,
    /// Connections are full until these times.
    full_until: BTreeMap<(ProcId, ConnId), Time>,
}

impl World {
    /// Lets random nodes make random requests, if the volume has a store.
    pub fn begin_work(&mut self) {
        let has_workload = self.options.store.is_some() || self.options.durable.is_some();
        if has_workload && !std::mem::replace(&mut self.workload.are_busy, true) {
            self.after(0, SimEvent::Work);
        }
    }

    pub(super) const fn end_work(&mut self) {
        self.workload.are_busy = false;
    }

    /// One burst of requests.
    pub(super) fn work(&mut self) {
        if !self.workload.are_busy {
            return;
        }
        if let Some(profile) = self.options.durable {
            return self.durable_work(profile);
        }
        let Some(profile) = self.options.store else {
            return;
        };
        for _ in 0..self.dice.scattered(1, 6) {
            let host = self.dice.below(self.hosts.len() as u64) as usize;
            let key = self.dice.below(KEYS.into()) as u8;
            let ask = match self.dice.below(12) {
                0..=3 => Operation::Put(key),
                4..=6 => Operation::Count(key),
                7..=8 => Operation::Read(key),
                9 => Operation::Watch,
                _ => Operation::Lock,
            };
            self.submit_to_store(host, ask);
        }
        if profile.grows {
            self.maybe_grow();
        }
        let pause = profile.every.draw(&mut self.dice);
        self.after(pause, SimEvent::Work);
    }

    /// Lets the node on this host begin a request. `false` if it does not run or has no free lane.
    /// The holder of the lock gives it back instead. A watch replaces the last one.
    pub fn submit_to_store(&mut self, host: usize, ask: Operation) -> bool {
        let Some(proc) = self.process_on(host).filter(|&proc| self.is_running(proc)) else {
            return false;
        };
        let mut process = self.take_process(host);
        let ends = process.mount.store().expect("the volume has a store");
        let lanes = match ask {
            Operation::Watch => &[WATCH][..],
            Operation::Lock | Operation::Unlock => &[LOCK],
            Operation::Put(_) | Operation::Count(_) | Operation::Read(_) => &[Lane(0), Lane(1)],
        };
        if ask == Operation::Watch {
            ends.client.cancel(WATCH);
        }
        let lane = lanes.iter().copied().find(|&lane| !ends.client.is_busy(lane));
        if let Some(lane) = lane {
            note!(self, &self.procs[proc].name, "asks {ask:?} on {lane:?}");
            ends.begin(
                lane,
                self.workload.ledger.begin((self.procs[proc].rid, lane), ask),
            );
        }
        self.put_process(host, process);
        self.touch(host);
        lane.is_some()
    }

    /// Whether a connection can take a frame. If not, the process gets a turn when it can.
    pub(super) fn has_room(&mut self, proc: ProcId, conn: ConnId) -> bool {
        let full_ppm = self.options.store.map_or(0, |profile| profile.full_ppm);
        let until = self.workload.full_until.entry((proc, conn)).or_default();
        if self.now < *until {
            return false;
        }
        if !self.dice.chance(full_ppm) {
            return true;
        }
        let at = self.now + self.dice.scattered(100, 100_000);
        *until = at;
        self.at(at, SimEvent::Room(self.procs[proc].host));
        false
    }

    /// Leaves the store of a standby too little memory to lead.
    pub fn starve_store(&mut self, host: usize) {
        let ends = self.hosts[host]
            .process
            .as_mut()
            .and_then(|process| process.mount.store());
        *ends.expect("the host has a store").backend.store.memory() = ends::Smallest::default();
    }

    /// Gives the store of this host the memory that [`starve_store`](Self::starve_store) took.
    pub fn end_starvation(&mut self, host: usize) {
        let ends = self.hosts[host]
            .process
            .as_mut()
            .and_then(|process| process.mount.store());
        *ends.expect("the host has a store").backend.store.memory() = ends::Smallest::new(0);
    }

    /// Checks what the store and the client of a process did in its last turn.
    pub(super) fn check_store(&mut self, process: &mut Process, had_right: bool) {
        let Some(ends) = process.mount.store() else {
            return;
        };
        let name = self.procs[process.id].name.clone();
        let rid = self.procs[process.id].rid;
        if std::mem::take(&mut ends.backend.was_driven) && !had_right {
            violate!(self, "{name} drives its store without the right to act");
        }
        let lacks_label = self.device.is_bad(self.device.geometry().reserved.0, 1);
        while let Some(notice) = ends.backend.store.poll_notice() {
            note!(self, &name, "{notice:?}");
            match notice {
                Notice::Recovered { records, .. } => self.check.counts.replayed += records,
                Notice::Unreadable(_) if lacks_label => {}
                Notice::LacksMemory(_) if ends.backend.store.memory().is_starved() => {}
                Notice::Unwritable(_) => {}
                Notice::Superseded if self.procs[process.id].cut || self.options.has_seats() => {}
                _ => violate!(self, "the store of {name} reports {notice:?}"),
            }
        }
        for (lane, heard) in std::mem::take(&mut ends.client.application.heard) {
            note!(self, &name, "hears {heard:?} on {lane:?}");
            self.check.counts.answered += u64::from(heard == ends::ResponsePart::Ended(Ok(())));
            // A node that was forgotten has lost its session, and may have been admitted again.
            let may_fail = lacks_label || self.seats.lapsed.contains(&rid);
            if may_fail && heard == ends::ResponsePart::Ended(Err(Failure::NoStore)) {
                self.workload.ledger.forget((rid, lane));
            } else if let Err(failure) = self.workload.ledger.hear((rid, lane), heard) {
                violate!(self, "{name} hears {heard:?} on {lane:?}: {failure}");
            }
        }
        let stays = |rid: &&_| self.check.record(**rid).is_some() && !self.procs[self.by_rid[rid]].unmounting;
        let stays = |rid: &&_| stays(rid) && !self.seats.lapsed.contains(*rid);
        if let [one, other, ..] = self
            .workload
            .ledger
            .holders
            .iter()
            .filter(stays)
            .collect::<Vec<_>>()[..]
        {
            violate!(self, "{one} and {other} hold the lock, and both are mounted");
        }
    }

    /// A leader may record its clean stop only when none of its writes to the store can land (R9).
    pub(crate) fn check_store_is_quiet(&mut self, proc: ProcId) {
        let in_store = |pending: &PendingIo| self.device.area(pending.first, pending.count) == Area::Store;
        let may_land = |pending: &PendingIo| pending.proc == proc && pending.may_land() && in_store(pending);
        if self.in_flight.iter().any(may_land) && !self.procs[proc].cut {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "{name} stops cleanly, and its write to the store may still land (R9)"
            );
        }
    }

    /// Ends the random requests. Each connected node must get all its responses, and its watch must catch
    /// up. Then one node reads every key, makes a put, and takes the lock unless a mounted client has it.
    pub fn expect_store_responses(&mut self) {
        if self.options.store.is_none() || self.failure.is_some() {
            return;
        }
        self.end_work();
        let reads = (0..KEYS).map(Operation::Read);
        for ask in reads.chain([Operation::Put(0), Operation::Lock]) {
            if !self.run_until_holds("every answer of the store", Self::is_store_idle) {
                return;
            }
            if let Some(host) = self.store_clients().next() {
                self.submit_to_store(host, ask);
            }
        }
        self.run_until_holds_mut("a lock without a departed holder", |world| {
            let owner = world.workload.ledger.refused_by;
            // With seats, the device may lack the record of a node that the server knows.
            let is_mounted = |rid: &_| {
                if world.options.has_seats() {
                    !world.procs[world.by_rid[rid]].dead
                } else {
                    world.check.record(*rid).is_some()
                }
            };
            let mut mounted = world.by_rid.keys().copied().filter(is_mounted);
            let is_stale = owner.is_some_and(|owner| !mounted.any(|rid| LeaseId::of_mount(rid) == owner));
            let user = world.store_clients().next();
            if let Some(host) = user
                && is_stale
                && world.is_store_idle()
            {
                world.submit_to_store(host, Operation::Lock);
            }
            user.is_none() || !is_stale && world.is_store_idle()
        });
    }

    /// The hosts whose requests the server must answer.
    pub(super) fn store_clients(&self) -> impl Iterator<Item = usize> + use<> {
        let stays = |proc: ProcId| !self.procs[proc].unmounting && !self.procs[proc].evicted;
        let is_user = |&host: &usize| self.is_connected(host) && self.process_on(host).is_some_and(stays);
        (0..self.hosts.len())
            .filter(is_user)
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Whether there is a server, and no connected node waits for it.
    pub fn is_store_idle(&self) -> bool {
        let mut procs = self.store_clients().filter_map(|host| self.process_on(host));
        self.server().is_some() && !procs.any(|proc| self.workload.ledger.waits(self.procs[proc].rid))
    }

    /// Lets the reads of the store's labels, markers and first roots fail, or succeed again.
    pub fn set_labels_readable(&mut self, are_readable: bool) {
        let first = self.device.geometry().reserved.0;
        let count = HeadBlock::COUNT;
        if are_readable {
            let bytes = self.device.blocks(first, count as u32).to_vec();
            self.device.write_sectors(first, 0, &bytes);
        } else {
            for block in first..first + count {
                self.device.spoil(block);
            }
        }
    }

    /// Whether the node on this host was told that it has the lock.
    pub fn holds_lock(&self, host: usize) -> bool {
        let rid = self.procs[self.newest_process_of(host)].rid;
        self.workload.ledger.holders.contains(&rid)
    }
}

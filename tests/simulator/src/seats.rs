//! Runs on a volume without a fence. The first two voters have its seats.
//!
//! Nobody is fenced, and writes may land arbitrarily late. So the rules of the election do not hold, and are
//! not checked. The store must still give no wrong response, and the election must make progress when the
//! faults have stopped.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::Kind;
use ostrakon_core::store::rules::{Marker, SEAT_TURNS};
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_core::{Event, Rid, SuperBlock};

use super::checksum::checksum;
use super::clock::Time;
use super::dice::Dice;
use super::disk::{Area, PendingIo};
use super::host::{Host, ProcId, host_id};
use super::host_fault::HostFault;
use super::options::{FaultKind, Options, Silence, Span};
use super::terms::TermWatch;
use super::trace::note;
use super::world::{SimEvent, World, violate};

/// Makes a second seed from the seed of a run.
const SEED: u64 = 0x73_65_61_74_73;

/// Longer than the faults of any run. What has not landed by then lands when they stop.
const OVERDUE_MAX: Time = 100_000_000;

/// Limits that leave room for several leaders while the faults continue.
const CHAOS_MORE_MS: u64 = 6_000;
const FAULT_PAUSE_MIN: Time = 500_000;
const WRITE_TIME_MAX_MS: u64 = 1_500;

/// Writes to the region are many, and each one that fails mutes its voter.
const REGION_RARER: u32 = 50;

/// How often writes land without a bound, in parts per million.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverdueProfile {
    /// The write times out, and lands later.
    pub hangs_ppm: u32,
    /// A write outside the store succeeds, and lands a second time later. This is worse than any delay,
    /// because its writer continues.
    pub duplicates_ppm: u32,
}

/// A write that lands at some later time.
struct Overdue {
    host: usize,
    first: u64,
    bytes: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Seats {
    overdue: BTreeMap<u64, Overdue>,
    writes: u64,
    terms: TermWatch,
    /// The nodes that a leader has evicted, or whose record was gone from the device for a while.
    pub(super) lapsed: BTreeSet<Rid>,
}

impl Options {
    /// Removes the fence from a random run with a store.
    pub(super) fn draw_seats(&mut self, seed: u64) {
        let mut dice = Dice::new(seed ^ SEED);
        let mut rate = |most| dice.pick(&[0, most / 30, most]).unwrap_or(0);
        self.silence = Silence::Seats(OverdueProfile {
            hangs_ppm: rate(30_000),
            duplicates_ppm: rate(500_000),
        });
        for pause in [FaultKind::PauseLeader, FaultKind::FreezeInWrite] {
            self.chaos.weights[pause as usize] += dice.between(0, 60) as u32;
        }
        // Most faults should meet a store that serves, and its successors.
        self.chaos_ms += CHAOS_MORE_MS;
        self.restart_after.get_or_insert(Span(10_000, 1_000_000));
        self.chaos.every.1 = self.chaos.every.1.max(FAULT_PAUSE_MIN);
        self.write_time_max_ms = self.write_time_max_ms.min(WRITE_TIME_MAX_MS);
        if self.voters > SeatNumber::ALL.len() {
            // These runs expect that any voter can lead.
            self.unreachable = None;
            self.partitioned.clear();
        }
    }

    /// Whether the volume has no fence.
    pub const fn has_seats(&self) -> bool {
        matches!(self.silence, Silence::Seats(_))
    }

    /// The seat of a host, and how the device names that host.
    pub(super) fn seat_of(&self, host: usize) -> Option<(SeatNumber, SeatHolder)> {
        if !self.has_seats() || host >= self.voters {
            return None;
        }
        let number = SeatNumber::ALL.get(host)?;
        Some((*number, holder(host)))
    }

    /// Whether a voter can never lead, because it has no seat.
    pub(super) fn is_unseated(&self, host: usize) -> bool {
        self.has_seats() && (SeatNumber::ALL.len()..self.voters).contains(&host)
    }

    /// Whether a host has a seat, and no persistent fault that keeps it from leading.
    pub(super) fn has_healthy_seat(&self, host: usize) -> bool {
        let is_sound = |(degraded, what)| degraded != host || what == HostFault::CannotFence;
        self.seat_of(host).is_some() && self.degraded.is_none_or(is_sound)
    }
}

fn holder(host: usize) -> SeatHolder {
    SeatHolder::new(host_id(host), Host::new(host, true).addr)
}

/// Gives the seats of a new volume to the first two hosts.
pub(super) fn assign_seats(state: &SuperBlock, bytes: &mut [u8]) {
    let (blocks, _) =
        bytes[state.geometry.reserved.0 as usize * BLOCK_BYTES..].as_chunks_mut::<BLOCK_BYTES>();
    let (codec, _) = Codec::of_label(state, checksum, &blocks[0], 0).expect("the volume has a store");
    for turn in 0..2 * SEAT_TURNS {
        let host = Some(holder((turn / SEAT_TURNS) as usize));
        for at in Codec::seat_marker_blocks(turn) {
            (_, blocks[at as usize]) = codec.seat_marker(at, Marker { number: 0, host });
        }
    }
}

impl World {
    /// Whether the faults have stopped, and no host that could lead wants to stay.
    pub(super) fn lacks_a_seat(&self) -> bool {
        let leads = |host| self.options.has_healthy_seat(host) && self.is_staying(host);
        self.options.has_seats() && !self.chaos && !(0..self.options.voters).any(leads)
    }

    /// May keep a write for later. Returns whether it hangs, so that it does not land now.
    pub(super) fn maybe_delay_write(&mut self, proc: ProcId, first: u64, bytes: &[u8]) -> bool {
        let (Silence::Seats(profile), true) = (self.options.silence, self.chaos) else {
            return false;
        };
        let area = self.device.area(first, (bytes.len() / BLOCK_BYTES) as u32);
        let rarer = if matches!(area, Area::Region(_)) {
            REGION_RARER
        } else {
            1
        };
        let hangs = self.dice.chance(profile.hangs_ppm / rarer);
        if hangs || area != Area::Store && self.dice.chance(profile.duplicates_ppm / rarer) {
            let host = self.procs[proc].host;
            let bytes = bytes.to_vec();
            self.seats.writes += 1;
            self.seats
                .overdue
                .insert(self.seats.writes, Overdue { host, first, bytes });
            let after = self.dice.scattered(10_000, OVERDUE_MAX);
            self.after(after, SimEvent::Overdue(self.seats.writes));
        }
        hangs
    }

    pub(super) fn land_overdue_write(&mut self, number: u64) {
        let Some(Overdue { host, first, bytes }) = self.seats.overdue.remove(&number) else {
            return;
        };
        let count = (bytes.len() / BLOCK_BYTES) as u32;
        if !self.device.refuses(first, count) {
            let name = &self.hosts[host].name;
            let area = self.device.area(first, count);
            note!(self, "disk", "an overdue write of {name} lands on {area:?}");
            self.device.write_sectors(first, 0, &bytes);
            self.check.counts.overdue += 1;
            self.disturb_all();
            self.landed_with_seats(first, count);
        }
    }

    /// Lands all overdue writes, in any order.
    pub(super) fn land_all_overdue(&mut self) {
        let mut numbers: Vec<_> = self.seats.overdue.keys().copied().collect();
        self.dice.shuffle(&mut numbers);
        for number in numbers {
            self.land_overdue_write(number);
        }
    }

    /// Checks that only a seat writes the store, and that it takes a turn only when its earlier
    /// writes have ended (F2). The overdue ones end now, as the design assumes.
    pub(super) fn check_submission_with_seats(&mut self, proc: ProcId, area: Area, bytes: &[u8]) {
        let host = self.procs[proc].host;
        let name = self.procs[proc].name.clone();
        match area {
            Area::Region(_) | Area::Doorbell => return self.note_region_io(proc),
            Area::Outside => return violate!(self, "{name} writes where nobody may"),
            _ if self.options.seat_of(host).is_none() => {
                return violate!(self, "{name} has no seat, and writes {area:?}");
            }
            Area::Store if super::losses::is_of_kind(bytes, Kind::StoreMarker) => {}
            Area::Store | Area::Super(_) | Area::Table { .. } => return,
        }
        let in_store = |first| self.device.area(first, 1) == Area::Store;
        let is_own = |pending: &PendingIo| self.procs[pending.proc].host == host && in_store(pending.first);
        // A label belongs to no block set, and a delayed write may undo its update (G3).
        let is_label = |pending: &PendingIo| {
            pending.count == 1 && super::losses::is_of_kind(&pending.data, Kind::StoreLabel)
        };
        let is_early = self
            .in_flight
            .iter()
            .any(|pending| pending.may_land() && is_own(pending) && !is_label(pending));
        let own = self
            .seats
            .overdue
            .iter()
            .filter(|(_, write)| write.host == host && in_store(write.first));
        for number in own.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.land_overdue_write(number);
        }
        if is_early {
            violate!(
                self,
                "{name} takes a turn while an earlier write of its host may land (F2)"
            );
        }
    }

    /// Adopts the device's current state. Any of it may have regressed.
    pub(super) fn landed_with_seats(&mut self, first: u64, count: u32) {
        for block in first..first + u64::from(count) {
            self.corrupted(self.device.area(block, 1));
        }
        if let Some(&state) = self.check.super_block() {
            (self.check.server, self.check.silent_up_to) = (state.server, state.silent_up_to);
            self.check.barrier = state.unmount_barrier;
        }
    }

    /// Notes an event, without the checks of the election.
    pub(super) fn observe_with_seats(&mut self, id: ProcId, event: &Event) {
        self.seats.terms.observe(event, &mut self.check.counts.terms);
        match *event {
            Event::Connected { server, .. } => {
                let proc = &mut self.procs[id];
                (proc.connected, proc.evicted) = (Some(server), proc.knows_evicted);
                proc.was_connected |= !proc.unmounting;
            }
            Event::ClientEvicted(rid) => _ = self.seats.lapsed.insert(rid),
            Event::Fencing { .. } | Event::Silenced { .. } => {
                violate!(self, "{} silences a leader: {event:?}", self.procs[id].name);
            }
            _ => {}
        }
    }
}

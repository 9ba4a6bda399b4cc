//! Checks that run after every step. They see the whole device, every process and every response.
//!
//! The checks trust the device more than the nodes. They decode every block when it lands, and know the
//! newest state of superblock, region and client table. They compare all that a process says and does with
//! this state.

mod election;
mod of2019;
mod supers;
mod table;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::bounds::LEFT_OUT_MAX;
use ostrakon_core::format::wire::{RequestId, Status};
use ostrakon_core::format::{ClientRecord, Mark};
use ostrakon_core::{Ballot, Event, Fault, Rid, SuperBlock, Unmounted};

use super::clock::Time;
use super::disk::Area;
use super::host::{Proc, ProcId, Process};
use super::service::Act;
use super::terms::TermCounts;
use super::trace::note;
use super::world::{World, violate};
pub use election::RegionView;
pub use votes::VoterState;

/// Knowledge about an elected ballot.
#[derive(Clone, Debug)]
pub struct Leader {
    /// The process that was elected.
    pub proc: ProcId,
    /// Time of the election.
    pub elected_at: Time,
    /// Whether the process reported that its ballot is sealed.
    pub sealed: bool,
    /// Whether the process reported that it gave up.
    pub gave_up: bool,
    /// Whether its first write to the superblock was issued. After that it cannot simply give up.
    pub issued: bool,
    /// The state in its last write to the superblock. Even a failed write uses up its number.
    pub last_written: Option<SuperBlock>,
    /// Whether it had the right to act as leader, so it knows that its claim is complete.
    pub had_right: bool,
    /// Whether the process reports that it serves.
    pub serving: bool,
    /// When both superblock copies recorded its clean stop.
    pub stopped_at: Option<Time>,
    /// Whether the region was lost, and with it every entry of this ballot.
    pub forgotten: bool,
    /// Since when a block of its rid has declared it void without interruption.
    pub void_since: Option<Time>,
}

impl Leader {
    /// A process that was just elected.
    pub(crate) const fn new(proc: ProcId) -> Self {
        Self {
            proc,
            elected_at: 0,
            sealed: false,
            gave_up: false,
            issued: false,
            last_written: None,
            had_right: false,
            serving: false,
            stopped_at: None,
            forgotten: false,
            void_since: None,
        }
    }
}

/// Counts of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Faults that changed something.
    pub faults: u64,
    /// Elected ballots.
    pub elected: u64,
    /// Sealed ballots.
    pub sealed: u64,
    /// Ballots that served.
    pub served: u64,
    /// Fences that acted.
    pub fences: u64,
    /// Fences of a process that lived, ran, and had its disk and its network.
    pub healthy_fenced: u64,
    /// Fences of a ballot that was void by then.
    pub void_fenced: u64,
    /// Fences of a ballot that had stopped cleanly by then.
    pub stopped_fenced: u64,
    /// Needless fences. A fence of several of these three kinds counts once.
    pub needless_fences: u64,
    /// Clients evicted.
    pub evicted: u64,
    /// Nodes that ended by farewell or by the barrier.
    pub left: u64,
    /// Requests that the store has answered.
    pub answered: u64,
    /// Writes of an application's clients that were in flight when their client was fenced.
    pub late_client_writes: u64,
    /// Their failed writes that were in flight when their client closed.
    pub failed_client_writes: u64,
    /// Records that recoveries of the store have applied.
    pub replayed: u64,
    /// Online growths that have begun.
    pub growths: u64,
    /// Writes that landed long after W.
    pub overdue: u64,
    /// Reports of an election log that has overflowed.
    pub overflows: u64,
    /// The elections, if the volume has seats.
    pub terms: TermCounts,
}

/// Largest tolerated share of needless fences, in percent. The measured share is four to five percent.
///
/// A leader that gave up or stopped before the fencing candidate was elected must never be fenced, and each
/// fence is checked for that. A leader may still give up, stop, wake up or get its disk or network back while
/// its fence is in progress. That takes seconds, and random runs have a fault several times a second.
pub const NEEDLESS_PERCENT_MAX: u64 = 6;

/// The same where one voter can never serve. Each time it wins it stops cleanly, and nobody trusts a clean
/// stop while a superblock copy is damaged.
pub const NEEDLESS_PERCENT_MAX_DEGRADED: u64 = 20;

/// This many standard deviations above the share are accepted, because chance plays a large part
/// with few fences.
const NEEDLESS_SIGMAS: u64 = 3;

/// With fewer fences than this, the share is not checked.
const FENCES_COUNTED_MIN: u64 = 200;

impl Counts {
    /// Whether the share of needless fences is significantly above the limit.
    pub const fn has_too_many_needless_fences(&self, percent_max: u64) -> bool {
        let share = self.fences * percent_max / 100;
        let most = share + NEEDLESS_SIGMAS * share.isqrt();
        self.fences >= FENCES_COUNTED_MIN && self.needless_fences > most
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.faults += other.faults;
        self.elected += other.elected;
        self.sealed += other.sealed;
        self.served += other.served;
        self.fences += other.fences;
        self.healthy_fenced += other.healthy_fenced;
        self.void_fenced += other.void_fenced;
        self.stopped_fenced += other.stopped_fenced;
        self.needless_fences += other.needless_fences;
        self.evicted += other.evicted;
        self.left += other.left;
        self.answered += other.answered;
        self.late_client_writes += other.late_client_writes;
        self.failed_client_writes += other.failed_client_writes;
        self.replayed += other.replayed;
        self.growths += other.growths;
        self.overdue += other.overdue;
        self.overflows += other.overflows;
        self.terms += other.terms;
    }
}

/// The state of all checks.
#[derive(Clone, Debug)]
pub struct Check {
    /// The current superblock copies. `None` for an invalid one.
    pub supers: [Option<SuperBlock>; 2],
    /// The order of the newest state in any valid copy, and of the newest state that was complete.
    pub newest: [(Option<Ballot>, u64); 2],
    /// The highest value that ever landed.
    pub silent_up_to: Mark,
    /// The highest value that ever landed.
    pub server: Option<Ballot>,
    /// The highest value that ever landed.
    pub barrier: u64,
    /// The current content of the region.
    pub region: Vec<RegionView>,
    /// For each ballot, the number of blocks that carry it.
    pub carriers: BTreeMap<Ballot, usize>,
    /// Ballots whose fence any block ever named as confirmed.
    pub fence_confirmed: BTreeSet<Ballot>,
    /// The contents of each voter's last write to the region.
    pub voter_states: BTreeMap<Rid, VoterState>,
    /// All elected ballots.
    pub leaders: BTreeMap<Ballot, Leader>,
    /// The two copies of each table block.
    pub table: Vec<[Option<TableCopy>; 2]>,
    /// Records of the newest copies.
    pub records: BTreeMap<Rid, ClientRecord>,
    /// Every node that ever had a record.
    pub recorded: BTreeSet<Rid>,
    /// When a node that does not serve last read or wrote the region.
    pub campaigned_at: Time,
    /// When a leader last began to serve.
    pub served_at: Time,
    /// When a fence last acted.
    pub fenced_at: Time,
    /// When a superblock copy was last known to be invalid.
    pub super_invalid_at: Time,
    /// Counts of this run.
    pub counts: Counts,
}

/// A valid copy of a table block.
#[derive(Clone, Debug)]
pub struct TableCopy {
    /// Sequence number. The higher one is newer.
    pub seq: u64,
    /// The records in this copy.
    pub records: Vec<ClientRecord>,
}

impl Check {
    /// The state after a format.
    pub fn new(fresh: SuperBlock) -> Self {
        let copy = TableCopy {
            seq: 0,
            records: Vec::new(),
        };
        let empty = RegionView {
            valid: true,
            ..RegionView::default()
        };
        Self {
            supers: [Some(fresh); 2],
            newest: [order(&fresh); 2],
            silent_up_to: fresh.silent_up_to,
            server: fresh.server,
            barrier: fresh.unmount_barrier,
            region: vec![empty; fresh.geometry.format.region_blocks()],
            carriers: BTreeMap::new(),
            fence_confirmed: BTreeSet::new(),
            voter_states: BTreeMap::new(),
            leaders: BTreeMap::new(),
            table: vec![[Some(copy.clone()), Some(copy)]; fresh.geometry.clients_blocks as usize],
            records: BTreeMap::new(),
            recorded: BTreeSet::new(),
            campaigned_at: 0,
            served_at: 0,
            fenced_at: 0,
            super_invalid_at: 0,
            counts: Counts::default(),
        }
    }

    /// The valid record of a mounted client.
    pub fn record(&self, rid: Rid) -> Option<&ClientRecord> {
        self.records
            .get(&rid)
            .filter(|record| !record.evicted && record.barrier >= self.barrier)
    }

    /// The newest valid superblock copy.
    pub fn super_block(&self) -> Option<&SuperBlock> {
        self.supers.iter().flatten().max_by_key(|copy| order(copy))
    }

    /// The newest state of the superblock, if it is complete: both copies hold it, or the other copy takes no
    /// write.
    pub fn settled_super(&self) -> Option<&SuperBlock> {
        let [first, second] = &self.supers;
        self.super_block()
            .filter(|newest| newest.alone || first == second)
    }
}

/// The order of states of the superblock: by leader, then by number.
pub(super) const fn order(state: &SuperBlock) -> (Option<Ballot>, u64) {
    (state.server, state.seq)
}

/// A write that has landed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Landed {
    /// The writer.
    pub(crate) proc: ProcId,
    /// First block.
    pub(crate) first: u64,
    /// Number of blocks.
    pub(crate) count: u32,
    /// Whether the write did not land as it was meant.
    pub(crate) damaged: bool,
}

impl World {
    /// Whether the storage array has held this write back: the writer's fence was confirmed, and
    /// another leader has taken over.
    fn outlived_its_fence(&self, proc: ProcId) -> bool {
        let rid = self.procs[proc].rid;
        self.procs[proc].fenced && self.check.server.is_some_and(|server| server.rid != rid)
    }

    /// Checks a write that has landed.
    pub(crate) fn landed(&mut self, write: Landed) {
        let Landed {
            proc,
            first,
            count,
            damaged,
            ..
        } = write;
        if self.uses_2019_rules() {
            return self.landed_2019(proc, first, damaged);
        } else if self.options.has_seats() {
            return self.landed_with_seats(first, count);
        }
        for block in first..first + u64::from(count) {
            match self.device.area(block, 1) {
                Area::Super(copy) => self.super_landed(proc, copy, damaged),
                Area::Region(index) => self.region_landed(proc, index, damaged),
                Area::Table { block, copy } => self.table_landed(proc, block, copy, damaged),
                Area::Store | Area::Doorbell | Area::Outside => {}
            }
        }
    }

    /// Checks a block that has rotted.
    pub(crate) fn corrupted(&mut self, area: Area) {
        if self.uses_2019_rules() {
            return;
        }
        match area {
            Area::Super(copy) => self.decode_superblock(copy),
            Area::Region(index) => self.decode_region(index),
            Area::Table { block, copy } => {
                self.decode_table(block, copy);
            }
            Area::Store | Area::Doorbell | Area::Outside => {}
        }
    }

    /// Notes that a process reads or writes the region.
    pub(crate) fn note_region_io(&mut self, proc: ProcId) {
        let Proc { rid, host, .. } = self.procs[proc];
        let leads = self.check.server.is_some_and(|server| server.rid == rid);
        if !leads && !self.is_cut_from_leader(host) {
            self.check.campaigned_at = self.now;
        }
    }

    /// Checks a write when a process issues it.
    pub(crate) fn check_submission(&mut self, proc: ProcId, area: Area, first: u64, bytes: &[u8]) {
        if self.uses_2019_rules() {
            return;
        } else if self.options.has_seats() {
            return self.check_submission_with_seats(proc, area, bytes);
        }
        if let Area::Region(index) = area {
            let blocks = std::mem::take(&mut self.procs[proc].region_read);
            let read = blocks.count_ones() as usize;
            let is_candidate = |leader: &Leader| leader.proc == proc && !leader.gave_up && !leader.issued;
            let has_probed = blocks == 1 << index && self.check.leaders.values().any(is_candidate);
            if read < self.options.format.region_blocks() - LEFT_OUT_MAX && !has_probed {
                let name = &self.procs[proc].name;
                violate!(
                    self,
                    "{name} writes {area:?}, but has read only {read} blocks since its last write (R2)"
                );
                return;
            }
        }
        // The heartbeat of an elector runs beside its election.
        let beats = self.uses_electors();
        let of_region = |area: Area| matches!(area, Area::Region(_)) || area == Area::Doorbell && !beats;
        let same_kind = |other: Area| match area {
            Area::Region(_) | Area::Doorbell => of_region(area) && of_region(other),
            Area::Super(_) => matches!(other, Area::Super(_)),
            Area::Table { .. } | Area::Store | Area::Outside => false,
        };
        let overlaps = self.in_flight.iter().any(|pending| {
            pending.proc == proc && pending.is_write && {
                let other = self.device.area(pending.first, pending.count);
                // A write that one superblock copy refused may still land there. It does not matter
                // for other places.
                let refused = pending.answered && matches!(area, Area::Super(_)) && other != area;
                (!pending.answered || pending.may_land()) && same_kind(other) && !refused
            }
        });
        if overlaps {
            violate!(
                self,
                "{} writes {area:?} while an earlier write of its kind is outstanding (R2, R8)",
                self.procs[proc].name
            );
        }
        match area {
            Area::Super(copy) => self.super_submitted(proc, copy, bytes),
            Area::Table { .. } => self.check_leads(proc, "the client table"),
            Area::Store => self.check_leads(proc, "the store"),
            Area::Region(_) | Area::Doorbell if !self.procs[proc].voter => {
                violate!(self, "{} is no voter and writes {area:?}", self.procs[proc].name);
            }
            // Idle electors report to their leader there.
            Area::Doorbell if beats => {}
            Area::Region(_) | Area::Doorbell => self.note_region_io(proc),
            Area::Outside => {
                violate!(
                    self,
                    "{} writes block {first}, where nobody may",
                    self.procs[proc].name
                );
            }
        }
    }

    /// Checks just before a write outside the region that the process may act as leader.
    /// `guarded` says whether the node has told its watchdog that it may write now.
    pub(crate) fn check_right_to_write(&mut self, proc: ProcId, guarded: bool, area: Area) {
        if !self.uses_2019_rules() && !guarded {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "{name} writes {area:?}, and has told its watchdog that it may not"
            );
        }
    }

    /// Checks an event of a node.
    pub(crate) fn observe(&mut self, id: ProcId, event: Event) {
        note!(self, &self.procs[id].name, "{event:?}");
        if self.uses_2019_rules() {
            self.observe_2019(id, &event);
            self.history.push((self.now, id, event));
            return;
        }
        let has_seats = self.options.has_seats();
        if has_seats {
            self.observe_with_seats(id, &event);
        }
        match &event {
            Event::Connected { .. } | Event::GaveUp { .. } if has_seats => {}
            Event::Sealed(_) if has_seats => self.check.counts.sealed += 1,
            Event::Connected { server, .. } => self.client_connected(id, *server),
            Event::Disconnected { .. } => self.procs[id].connected = None,
            Event::Evicted => self.procs[id].knows_evicted = true,
            Event::Fault(Fault::DiskNotShared { .. }) if !has_seats => {
                violate!(self, "{} takes the one disk for a copy", self.procs[id].name);
            }
            Event::Fault(Fault::LogFull) => self.check.counts.overflows += 1,
            Event::PlainClient => self.procs[id].rejected = true,
            Event::VoterAfterAll => self.procs[id].rejected = false,
            Event::Elected(ballot) => self.elected(id, *ballot),
            Event::Sealed(ballot) => self.sealed(id, *ballot),
            Event::GaveUp { ballot, .. } => self.gave_up(*ballot),
            Event::Serving { ballot, addr } => {
                self.stats.served_in_chaos += u64::from(self.chaos);
                self.stats.served_evicted += u64::from(!self.chaos && self.procs[id].evicted);
                self.check_term_is_unused(*ballot);
                self.serving(id, *ballot, *addr);
            }
            Event::StoppedServing { ballot, .. } => self.stopped_serving(*ballot),
            Event::ClientEvicted(rid) => self.client_evicted(*rid),
            Event::Unmounted(how) => self.procs[id].ended = Some(*how),
            _ => {}
        }
        self.history.push((self.now, id, event));
    }

    /// Checks the last turn of a process, and the responses that it got.
    pub(crate) fn check_process(&mut self, process: &mut Process, answers: &[(RequestId, Status)]) {
        if self.uses_2019_rules() {
            return;
        }
        let id = process.id;
        for &(request, status) in answers {
            let body = process.mount.answer(request).to_vec();
            self.answered(id, request.0, status, &body);
        }
        let acts = process.mount.take_acts();
        if self.options.has_seats() {
            return;
        }
        for act in acts {
            if let Act::Started(ballot) | Act::Handled(ballot) = act {
                self.check_act(id, ballot);
            }
        }
        let now = self.hosts[self.procs[id].host].clock.local(self.now);
        if let Some(ballot) = process.mount.right(now) {
            if let Some(leader) = self.check.leaders.get_mut(&ballot) {
                leader.had_right = true;
            }
            self.check_right(id, ballot);
        }
    }

    /// Only the newest leader may act. An older one may act only if it is cut off from the disk and
    /// can do no harm.
    fn check_act(&mut self, proc: ProcId, ballot: Ballot) {
        let newest = self.check.server;
        if !self.procs[proc].cut && newest != Some(ballot) {
            violate!(
                self,
                "{} serves under {ballot}, but the superblock names {newest:?}",
                self.procs[proc].name
            );
        }
    }

    fn check_right(&mut self, proc: ProcId, ballot: Ballot) {
        let newest = self.check.server;
        if ballot.rid != self.procs[proc].rid {
            violate!(
                self,
                "{} has a right under {ballot}, which is not its own",
                self.procs[proc].name
            );
        } else if !self.procs[proc].cut && newest.is_some_and(|newest| newest > ballot) {
            violate!(
                self,
                "{} may still act under {ballot}, but {newest:?} has taken over: two unfenced servers",
                self.procs[proc].name
            );
        }
    }

    /// Checks how a node ended.
    pub(crate) fn check_end(&mut self, id: ProcId) {
        if self.uses_2019_rules() {
            return;
        }
        // A node that is alone and cannot serve need not wait.
        let degraded = self
            .options
            .degraded
            .is_some_and(|(host, _)| host == self.procs[id].host);
        let is_device_trusted = !self.options.has_seats();
        let waited = self.has_waited_enough(id);
        let proc = &mut self.procs[id];
        proc.gave_up = proc.ended == Some(Unmounted::NotSteppedDown)
            || (waited || degraded) && proc.ended == Some(Unmounted::LeftRecord);
        let proc = &self.procs[id];
        let rid = proc.rid;
        let name = proc.name.clone();
        let outstanding = self
            .in_flight
            .iter()
            .filter(|pending| pending.proc == id && pending.is_write && !self.is_refused_super(pending))
            .filter(|pending| !(pending.answered && self.is_heartbeat(pending)))
            .any(|pending| !pending.answered || pending.may_land());
        let failure = match proc.ended {
            None => Some("ended without saying how"),
            Some(Unmounted::Farewell | Unmounted::Barrier) if !proc.unmounting => {
                Some("left without being asked")
            }
            Some(Unmounted::Farewell | Unmounted::Barrier)
                if is_device_trusted && self.check.record(rid).is_some() =>
            {
                Some("was released, but is still in the table")
            }
            Some(Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted)
                if is_device_trusted && self.still_leads(rid) =>
            {
                Some("left as if nothing of it stayed behind, but its ballot leads")
            }
            Some(Unmounted::NeverMounted) if proc.was_connected => Some("forgot that it was mounted"),
            Some(Unmounted::NotSteppedDown) => None,
            Some(_) if proc.forced => None,
            // Core ends with a write in flight only if it also waits in vain for the end of its work, which
            // begins later than this.
            Some(_) if outstanding && waited => None,
            // An evicted node has the same time to end, and nobody told it to leave.
            Some(Unmounted::Evicted) if self.options.unmount_time_max_ms.is_some() => None,
            Some(_) if outstanding => Some("ended with a write outstanding"),
            Some(_) => None,
        };
        if let Some(failure) = failure {
            violate!(self, "{name} {failure}");
        }
        if matches!(
            self.procs[id].ended,
            Some(Unmounted::Farewell | Unmounted::Barrier)
        ) {
            self.check.counts.left += 1;
        }
    }

    /// Whether a superblock copy names this node as a server that did not stop.
    fn still_leads(&self, rid: Rid) -> bool {
        // A successor has silenced it already if only the older copy names it.
        let newest = self.check.super_block().and_then(|state| state.server);
        let names_node = |copy: &SuperBlock| {
            copy.live_server()
                .is_some_and(|server| server.rid == rid && newest <= Some(server))
        };
        match self.check.settled_super() {
            Some(settled) => names_node(settled),
            None => self.check.supers.iter().flatten().any(names_node),
        }
    }
}

//! The world: virtual time, the queue of future events, and the step to the next one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::{Ballot, Event, Rid, VolumeId};

use super::agent::{AgentStep, Agents};
use super::check::Check;
use super::clock::{Time, Turn};
use super::dice::Dice;
use super::disk::{Device, DiskStep, PendingIo, PendingIos};
use super::durable;
use super::fault_model::Budget;
use super::fence::FenceStep;
use super::format;
use super::half_dead::Case;
use super::host::{Host, Proc, ProcId};
use super::net::{Net, NetStep};
use super::options::Options;
use super::power_cut::PowerSupply;
use super::recording::Recording;
use super::seats::Seats;
use super::stability::Stability;
use super::stats::RunStats;
use super::store::{self, Workload};
use super::trace::{Trace, TraceMode, note};

/// A future event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SimEvent {
    /// A timer of a process on a host.
    Wake(usize, ProcId),
    /// A disk event.
    Disk(DiskStep),
    /// A network event.
    Net(NetStep),
    /// A fence service event.
    Fence(FenceStep),
    /// An event of a fence agent.
    Agent(AgentStep),
    /// A random fault.
    Chaos,
    /// A host gets a process, if it has none.
    Start(usize),
    /// A paused process runs again.
    Resume(ProcId),
    /// The impostor of a host goes away.
    RemoveImpostor(usize),
    /// A process that was told to leave must have ended.
    UnmountDeadline(ProcId),
    /// A process that was cut off from the disk is killed.
    Reap(ProcId),
    /// Some nodes make requests to the store.
    Work,
    /// A connection of this host has room again.
    Room(usize),
    /// The overdue write with this number lands.
    Overdue(u64),
    /// Nothing. A scenario waits for this moment.
    Nothing,
}

/// Reports a violated invariant, with a format string and its arguments.
macro_rules! violate {
    ($world:expr, $($what:tt)*) => {{
        let what = format!($($what)*);
        $world.violate(&what)
    }};
}
pub(crate) use violate;

/// Reports missing progress, with a format string and its arguments.
macro_rules! stall {
    ($world:expr, $($what:tt)*) => {{
        let what = format!($($what)*);
        $world.stall(&what)
    }};
}
pub(crate) use stall;

struct Queued {
    at: Time,
    order: u64,
    what: SimEvent,
}

impl Queued {
    /// Time and order as a single number, which is compared without a branch.
    fn key(&self) -> u128 {
        u128::from(self.at) << 64 | u128::from(self.order)
    }
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Queued {}

impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

/// A failure of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunFailure {
    /// An invariant was violated.
    Safety(String),
    /// Something did not happen in time.
    NoProgress(String),
}

impl fmt::Display for RunFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Safety(what) => write!(f, "safety violation: {what}"),
            Self::NoProgress(what) => write!(f, "no progress: {what}"),
        }
    }
}

/// The world of one run.
pub struct World {
    /// Options of the run.
    pub options: Options,
    /// Virtual time.
    pub now: Time,
    /// All events of all nodes, with their time and process.
    pub history: Vec<(Time, ProcId, Event)>,
    /// State of the checks.
    pub check: Check,
    /// Machines.
    pub hosts: Vec<Host>,
    /// Every process that ever ran.
    pub procs: Vec<Proc>,
    /// Statistics of the run.
    pub stats: RunStats,
    /// The first failure.
    pub failure: Option<RunFailure>,
    pub(crate) dice: Dice,
    pub(crate) trace: Trace,
    pub(crate) volume: VolumeId,
    pub(crate) device: Device,
    pub(crate) in_flight: PendingIos,
    pub(crate) net: Net,
    pub(crate) by_rid: BTreeMap<Rid, ProcId>,
    /// Processes that wait for a dead process of their own host, with its ballot.
    pub(crate) local_waits: BTreeSet<(ProcId, Ballot)>,
    pub(crate) agents: Agents,
    /// Buffers for written blocks and sent messages. All nodes share them.
    pub(crate) scratch: Vec<u8>,
    pub(crate) message: Vec<u8>,
    /// Events for a drawing, if one is wanted.
    pub(crate) recording: Option<Recording>,
    /// When something last changed for all hosts.
    pub(crate) disturbed: Time,
    /// Whether random faults may happen.
    pub(crate) chaos: bool,
    /// Power supply of the device and all hosts.
    pub(crate) supply: PowerSupply,
    pub(crate) workload: Workload,
    pub(crate) calls: durable::Calls,
    pub(crate) seats: Seats,
    /// The fault of a run with a half-dead host.
    pub case: Option<Case>,
    /// The storm of failed takeovers, in a run that has one.
    pub storm: Option<super::storm::Storm>,
    pub(crate) stability: Option<Stability>,
    budget: Budget,
    queue: BinaryHeap<Reverse<Queued>>,
    /// Whether the first event of the queue has already happened. The next new event then takes its
    /// place.
    spent: bool,
    order: u64,
    pub(crate) dirty: Vec<usize>,
    steps: u64,
}

/// A run with more steps than this counts as endless.
const STEPS_MAX: u64 = 20_000_000;

impl World {
    /// A newly formatted volume, and hosts without power.
    pub fn new(options: Options, mut dice: Dice, trace_mode: TraceMode) -> Self {
        let layout = options.store.map(|profile| {
            if profile.grows {
                store::growth::growable_layout(options.has_seats())
            } else {
                store::layout(options.has_seats())
            }
        });
        let own_blocks = options
            .durable
            .map_or(0, |profile| profile.spec().disk_blocks(options.clients_max));
        let volume = format::format(
            &mut dice,
            options.quorum_count,
            options.clients_max,
            layout,
            own_blocks,
            options.format,
        );
        let mut hosts: Vec<Host> = (0..options.hosts())
            .map(|host| Host::new(host, host < options.voters))
            .collect();
        if let Some(host) = options.unreachable {
            hosts[host].unreachable = true;
        }
        let mut world = Self {
            now: 0,
            history: Vec::new(),
            check: Check::new(volume.super_block),
            net: Net::new(hosts.len()),
            hosts,
            procs: Vec::new(),
            stats: RunStats::default(),
            failure: None,
            dice,
            trace: Trace::new(trace_mode),
            volume: volume.super_block.volume,
            device: Device::new(volume.bytes, volume.super_block.geometry),
            in_flight: PendingIos::default(),
            by_rid: BTreeMap::new(),
            local_waits: BTreeSet::new(),
            agents: Agents::default(),
            scratch: vec![0; options.transfer_blocks as usize * BLOCK_BYTES],
            message: vec![0; MESSAGE_BYTES_MAX],
            recording: None,
            disturbed: 0,
            chaos: false,
            supply: PowerSupply::default(),
            workload: Workload::default(),
            calls: durable::Calls::default(),
            seats: Seats::default(),
            case: None,
            storm: None,
            stability: None,
            budget: Budget::default(),
            queue: BinaryHeap::new(),
            spent: false,
            order: 0,
            dirty: Vec::new(),
            steps: 0,
            options,
        };
        note!(world, "run", "{}", world.options);
        world
    }

    /// Adds an event to the queue. If its time is over, it happens now.
    pub(crate) fn at(&mut self, at: Time, what: SimEvent) {
        self.order += 1;
        let order = self.order;
        let at = at.max(self.now);
        let next = Reverse(Queued { at, order, what });
        if std::mem::take(&mut self.spent)
            && let Some(mut first) = self.queue.peek_mut()
        {
            *first = next;
            return;
        }
        self.queue.push(next);
    }

    /// The time and order of an event this much later, without adding it to the queue.
    pub(crate) fn turn_after(&mut self, after: Time) -> Turn {
        self.order += 1;
        (self.now.saturating_add(after), self.order)
    }

    /// Adds an event that happens this much later.
    pub(crate) fn after(&mut self, after: Time, what: SimEvent) {
        self.at(self.now.saturating_add(after), what);
    }

    /// Notes that a host has got input. Its mount is polled before the next event.
    pub(crate) fn touch(&mut self, host: usize) {
        if !self.dirty.contains(&host) {
            self.dirty.push(host);
        }
    }

    /// Polls every node that has got input.
    pub(crate) fn settle(&mut self) {
        while let Some(host) = self.dirty.pop() {
            self.pump(host);
            if self.supply.is_out() {
                self.lose_power();
            }
        }
    }

    /// Removes all future events except those that `keep` accepts.
    pub(crate) fn retain_events(&mut self, keep: impl Fn(&SimEvent) -> bool) {
        self.remove_spent();
        self.queue.retain(|Reverse(queued)| keep(&queued.what));
    }

    fn remove_spent(&mut self) {
        if std::mem::take(&mut self.spent) {
            self.queue.pop();
        }
    }

    /// Makes the next event happen. `false` if there is none, or if the run has failed.
    pub fn step(&mut self) -> bool {
        self.settle();
        if self.failure.is_some() {
            return false;
        }
        self.remove_spent();
        let Some(Reverse(next)) = self.queue.peek() else {
            return false;
        };
        let Queued { at, order, what } = *next;
        self.spent = true;
        assert!(at >= self.now, "time does not run backwards");
        self.now = at;
        self.device.begin_turn((at, order));
        self.steps += 1;
        if self.steps > STEPS_MAX {
            stall!(self, "{STEPS_MAX} steps and no end");
        }
        match what {
            SimEvent::Wake(host, proc) => self.wake(host, proc),
            SimEvent::Disk(step) => self.disk_step(step),
            SimEvent::Net(step) => self.net_step(step),
            SimEvent::Fence(step) => self.fence_step(step),
            SimEvent::Agent(step) => self.agent_step(step),
            SimEvent::Chaos => self.inject_random(),
            SimEvent::Start(host) => {
                self.start_if_free(host);
            }
            SimEvent::Resume(proc) => self.resume_process(proc),
            SimEvent::RemoveImpostor(host) => {
                self.remove_impostor(host);
            }
            SimEvent::UnmountDeadline(proc) => self.check_unmount_time(proc),
            SimEvent::Reap(proc) => self.crash_process(proc),
            SimEvent::Work => self.work(),
            SimEvent::Room(host) => self.touch(host),
            SimEvent::Overdue(number) => self.land_overdue_write(number),
            SimEvent::Nothing => {}
        }
        self.settle();
        self.failure.is_none()
    }

    /// Runs until `until`, or until the run fails.
    pub fn run_until(&mut self, until: Time) {
        self.at(until, SimEvent::Nothing);
        while self.now < until && self.step() {}
    }

    /// Reports a violation. Only the first failure is kept, because later ones may be its
    /// consequences.
    pub(crate) fn violate(&mut self, what: &str) {
        note!(self, "WRONG", "{what}");
        if self.failure.is_none() {
            self.failure = Some(RunFailure::Safety(format!("{what} (at {} us)", self.now)));
        }
    }

    /// Reports missing progress.
    pub(crate) fn stall(&mut self, what: &str) {
        note!(self, "WRONG", "{what}");
        if self.failure.is_none() {
            self.failure = Some(RunFailure::NoProgress(format!("{what} (at {} us)", self.now)));
        }
    }

    /// Uses a lost region block of the budget, if there is one left.
    pub(crate) fn spend_torn(&mut self) -> bool {
        if !self.budget.may_tear() && self.is_resealed() {
            self.budget.renew();
        }
        let may = self.budget.may_tear();
        if may {
            self.budget.tear();
        }
        may
    }

    /// Uses a late write of the budget, if there is one left.
    pub(crate) fn spend_late(&mut self) -> bool {
        if !self.budget.may_be_late() && self.is_resealed() {
            self.budget.renew();
        }
        let may = self.budget.may_be_late();
        if may {
            self.budget.count_late();
        }
        may
    }

    /// The digest of the trace.
    pub const fn digest(&self) -> u64 {
        self.trace.digest()
    }

    /// Steps so far.
    pub const fn steps(&self) -> u64 {
        self.steps
    }

    /// The whole device as an image that `ostrakon` can read. Unreadable blocks have garbage.
    pub fn image(&self) -> Vec<u8> {
        self.device.image()
    }

    /// Whether every write has landed or never will, so that no write is half done.
    pub fn is_disk_quiet(&self) -> bool {
        !self.in_flight.iter().any(PendingIo::may_land)
    }

    /// Whether this process may act as leader now, and could do harm.
    pub fn may_act(&self, proc: ProcId) -> Option<Ballot> {
        let host = &self.hosts[self.procs[proc].host];
        let process = host.process.as_ref().filter(|process| process.id == proc)?;
        if self.procs[proc].cut {
            return None;
        }
        process.mount.right(host.clock.local(self.now))
    }

    /// The process with this rid.
    pub fn process_named(&self, rid: Rid) -> Option<ProcId> {
        self.by_rid.get(&rid).copied()
    }

    /// The running or paused process on this host.
    pub fn process_on(&self, host: usize) -> Option<ProcId> {
        self.hosts[host].process.as_ref().map(|process| process.id)
    }

    /// The ballot with which this host serves. The node must report that it serves, must run, and must not
    /// be cut off. The superblock must name it.
    pub fn serves(&self, host: usize) -> Option<Ballot> {
        let id = self.process_on(host)?;
        let newest = self.check.server?;
        let leader = self.check.leaders.get(&newest)?;
        let live = leader.serving && leader.proc == id && self.is_running(id) && !self.procs[id].cut;
        live.then_some(newest)
    }

    /// The host that serves.
    pub fn server(&self) -> Option<usize> {
        (0..self.hosts.len()).find(|&host| self.serves(host).is_some())
    }

    /// Describes all hosts in one line.
    pub fn describe(&self) -> String {
        let server = self.server().map(|host| self.hosts[host].name.clone());
        let mut text = format!(
            "server {server:?} ({:?}, fenced {})",
            self.check.server, self.check.silent_up_to
        );
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let proc = &self.procs[process.id];
            text += &format!("; {} {}", proc.name, proc.rid);
            text += &proc
                .connected
                .map_or(String::from(" not connected"), |server| format!(" to {server}"));
            for (flag, name) in [
                (process.paused, " paused"),
                (proc.unmounting, " unmounting"),
                (proc.cut, " cut"),
                (proc.rejected, " turned down"),
            ] {
                text += if flag { name } else { "" };
            }
        }
        text
    }
}

//! Scenarios: scripted runs.
//!
//! ```no_run
//! use ostrakon_simulator::scenario::voters;
//!
//! voters(3).quorum(2).clients(1).run(|world| {
//!     let first = world.expect_leader();
//!     world.expect_connected_all();
//!     world.crash(first);
//!     let second = world.expect_leader_other_than(first);
//!     assert_ne!(first, second);
//! });
//! ```
//!
//! Each scenario is run with several seeds. Disk and network have no faults unless the scenario
//! adds some. A failure prints the seed, and the command that replays it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use ostrakon_core::{Ballot, Event, Unmounted};
use ostrakon_seeds::{SEED_VARIABLE, Scale, Selection};

use super::clock::Time;
use super::dice::Dice;
use super::host::ProcId;
use super::machine::Rules;
use super::options::{
    Chaos, DiskProfile, FaultKind, FenceKind, FenceProfile, NetProfile, Options, Silence, Span,
};
use super::power_cut;
use super::program::ProgramProfile;
use super::store::StoreProfile;
use super::trace::TraceMode;
use super::world::{RunFailure, SimEvent, World};

/// Default number of seeds of a scenario.
const SEEDS: u64 = 12;

/// A scenario before it is run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Options of its world.
    pub options: Options,
    seeds: u64,
    started: bool,
}

/// A scenario with this many voters. A majority elects.
pub fn voters(voters: usize) -> Scenario {
    Scenario {
        options: Options {
            rules: Rules::Ours,
            voters,
            clients: 0,
            quorum_count: voters as u16 / 2 + 1,
            format: ostrakon_core::format::VolumeFormat::Original,
            clients_max: 40,
            write_time_max_ms: 1_000,
            transfer_blocks: 64,
            silence_max_ms: 1_000,
            detections: Vec::new(),
            recovery_ms: 3_000,
            unmount_time_max_ms: None,
            fence_time_max_ms: 3_000,
            silence: Silence::Fence,
            disk: DiskProfile::healthy(Span(100, 400)),
            net: NetProfile {
                delay: Span(50, 200),
                split_ppm: 100_000,
                unproven_ppm: 0,
            },
            fence: FenceProfile::reliable(FenceKind::KillProcess, Span(1_000, 20_000)),
            agents: None,
            drift_ppm_max: 100,
            unreachable: None,
            start_within_ms: 20,
            restart_after: None,
            chaos: Chaos {
                every: Span(1_000_000, 1_000_000),
                weights: [0; FaultKind::ALL.len()],
            },
            chaos_ms: 0,
            longer_ms: 0,
            chaos_events: u64::MAX,
            quorum_first: None,
            program: ProgramProfile::PROMPT,
            partitioned: Vec::new(),
            degraded: None,
            one_buffer: false,
            store: None,
            durable: None,
        },
        seeds: SEEDS,
        started: true,
    }
}

impl Scenario {
    /// Sets the number of votes that elect a leader.
    pub const fn quorum(mut self, count: u16) -> Self {
        self.options.quorum_count = count;
        self
    }

    /// Adds plain clients after the voters.
    pub const fn clients(mut self, clients: usize) -> Self {
        self.options.clients = clients;
        self
    }

    /// No host can fence, and every host has a lease of this many milliseconds.
    pub const fn lease(mut self, ms: u64) -> Self {
        self.options.silence = Silence::Lease(ms);
        self
    }

    /// Gives the volume a store.
    pub const fn store(mut self) -> Self {
        self.options.store = Some(StoreProfile::STEADY);
        self
    }

    /// Gives the volume a store, and no fence.
    pub const fn seats(mut self) -> Self {
        self.options.silence = Silence::Seats(super::seats::OverdueProfile {
            hangs_ppm: 0,
            duplicates_ppm: 0,
        });
        self.store()
    }

    /// Sets the effect of a confirmed fence.
    pub const fn fence(mut self, kind: FenceKind) -> Self {
        self.options.fence.kind = kind;
        self
    }

    /// Sets how many microseconds a disk request takes.
    pub const fn disk_latency(mut self, low: Time, high: Time) -> Self {
        self.options.disk.latency = Span(low, high);
        self
    }

    /// No process runs before the scenario starts it.
    pub const fn no_autostart(mut self) -> Self {
        self.started = false;
        self
    }

    /// Sets the number of seeds.
    pub const fn seeds(mut self, seeds: u64) -> Self {
        self.seeds = seeds;
        self
    }

    /// Changes any other option.
    pub fn with(mut self, change: impl FnOnce(&mut Options)) -> Self {
        change(&mut self.options);
        self
    }

    /// The world in which the scenario is run. With an odd seed, electors have one disk buffer.
    pub(crate) fn world(&self, seed: u64, trace_mode: TraceMode) -> World {
        let mut options = self.options.clone();
        options.one_buffer |= options.rules == Rules::Electors && seed % 2 == 1;
        let mut world = World::new(options, Dice::new(seed), trace_mode);
        if self.started {
            for host in 0..world.hosts.len() {
                let at = world.dice.between(0, world.options.start_within_ms * 1_000);
                world.at(at, SimEvent::Start(host));
            }
        }
        world
    }

    /// A scenario with its own number of seeds may need them all, so only the default is scaled.
    fn seed_count(&self) -> u64 {
        if self.seeds == SEEDS {
            Scale::from_env().size(SEEDS)
        } else {
            self.seeds
        }
    }

    /// Runs the scenario with each seed, and then the first seed with power cuts at some of its writes.
    /// If `OSTRAKON_SEED` selects a single seed or power cut, runs only that, and prints every event.
    pub fn run(self, script: impl Fn(&mut World)) {
        let seeds = match Selection::from_env() {
            None => 0..self.seed_count(),
            Some(Selection::Range(seeds)) => seeds,
            Some(Selection::Seed(seed)) => {
                self.expect_pass(seed, TraceMode::Print, &script);
                return;
            }
            Some(Selection::PowerCut(name)) => return power_cut::replay(&self, &name, &script),
        };
        let writes = self.expect_pass(seeds.start, TraceMode::Off, &script);
        for seed in seeds.start + 1..seeds.end {
            self.expect_pass(seed, TraceMode::Off, &script);
        }
        // The 2019 rules do not recover from power cuts reliably.
        if self.options.rules != Rules::Of2019 {
            power_cut::cut(&self, seeds.start, writes, &script);
        }
    }

    /// Runs one seed, and returns its number of writes. A failure prints the replay command, and panics.
    fn expect_pass(&self, seed: u64, trace_mode: TraceMode, script: &impl Fn(&mut World)) -> u64 {
        let mut world = self.world(seed, trace_mode);
        let result = catch_unwind(AssertUnwindSafe(|| {
            script(&mut world);
            world.expect_no_failure();
        }));
        if let Err(panic) = result {
            let thread = std::thread::current();
            let name = thread.name().unwrap_or("");
            eprintln!(
                "replay: {SEED_VARIABLE}={seed} cargo test -p ostrakon-simulator {name} -- --include-ignored --nocapture"
            );
            resume_unwind(panic);
        }
        world.writes()
    }

    /// Runs consecutive seeds without power cuts, and returns the first failure.
    pub fn find(self, script: impl Fn(&mut World)) -> Option<RunFailure> {
        self.find_seed(script).map(|(_, failure)| failure)
    }

    /// The same, and also returns the seed.
    pub fn find_seed(&self, script: impl Fn(&mut World)) -> Option<(u64, RunFailure)> {
        let mut seeds = 0..self.seeds;
        seeds.find_map(|seed| Some((seed, self.run_seed(seed, TraceMode::Off, &script)?)))
    }

    /// Runs one seed, and returns the failure if there is one.
    pub fn run_seed(
        &self,
        seed: u64,
        trace_mode: TraceMode,
        script: impl Fn(&mut World),
    ) -> Option<RunFailure> {
        let mut world = self.world(seed, trace_mode);
        // A script panics if it has found a failure, or if its preconditions do not hold for this seed.
        let _ = catch_unwind(AssertUnwindSafe(|| script(&mut world)));
        world.failure.take()
    }
}

/// Steps of scenarios. An `expect` function runs the world until its condition holds, and fails if
/// that takes too long.
impl World {
    /// Fails if an invariant was violated.
    pub fn expect_no_failure(&self) {
        if let Some(failure) = &self.failure {
            panic!("{failure}");
        }
    }

    /// Lets this many milliseconds pass.
    pub fn run_for(&mut self, ms: u64) {
        self.run_until(self.now + ms * 1_000);
        self.expect_no_failure();
    }

    /// Waits until the condition holds.
    pub fn expect(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        self.run_until_holds(what, holds);
        self.expect_no_failure();
    }

    /// Waits until the condition holds. Fails if that takes more than `ms` milliseconds.
    pub fn expect_within(&mut self, ms: u64, what: &str, holds: impl Fn(&Self) -> bool) {
        let start = self.now;
        // `expect` skips steps, and the next step may come much later.
        while !holds(self) && self.now <= start + ms * 1_000 && self.step() {}
        self.expect(what, holds);
        let took = (self.now - start) / 1_000;
        assert!(took <= ms, "{what} took {took} ms, not {ms}");
    }

    /// Waits until a host serves.
    pub fn expect_leader(&mut self) -> usize {
        self.expect("a server", |world| world.server().is_some());
        self.server().expect("it was there a moment ago")
    }

    /// Waits until another host serves.
    pub fn expect_leader_other_than(&mut self, old: usize) -> usize {
        self.expect("another server", |world| {
            world.server().is_some_and(|server| server != old)
        });
        self.server().expect("it was there a moment ago")
    }

    /// Waits for a leader with a higher ballot, on any host.
    pub fn expect_leader_newer_than(&mut self, old: Ballot) -> usize {
        let newer = move |world: &Self| {
            let host = world.server()?;
            world.serves(host).filter(|&ballot| ballot > old)
        };
        self.expect("a newer server", |world| newer(world).is_some());
        self.server().expect("it was there a moment ago")
    }

    /// Waits until all nodes that want to stay are connected to the leader, and the others have
    /// left.
    pub fn expect_connected_all(&mut self) {
        self.expect("a server with all its clients", Self::is_converged);
    }

    /// Waits until this host is connected to the leader.
    pub fn expect_connected(&mut self, host: usize) {
        self.expect("a connection to the server", |world| world.is_connected(host));
    }

    /// Whether this host is connected to the current leader.
    pub fn is_connected(&self, host: usize) -> bool {
        let Some(server) = self.server().and_then(|server| self.serves(server)) else {
            return false;
        };
        self.process_on(host)
            .is_some_and(|proc| self.procs[proc].connected == Some(server))
    }

    /// Waits until the node on this host has left. Returns how it ended.
    pub fn expect_left(&mut self, host: usize) -> Unmounted {
        let proc = self.newest_process_of(host);
        self.expect("the end of a mount", |world| world.procs[proc].ended.is_some());
        self.procs[proc].ended.expect("it was there a moment ago")
    }

    /// Tells all nodes to leave at once, and waits until they have.
    pub fn unmount_all(&mut self) {
        for host in 0..self.hosts.len() {
            self.unmount(host);
        }
        self.expect("the end of all mounts", |world| {
            world.hosts.iter().all(|host| host.process.is_none())
        });
    }

    /// The newest process that ran on this host.
    ///
    /// # Panics
    /// If none ever did.
    pub fn newest_process_of(&self, host: usize) -> ProcId {
        let newest = self.procs.iter().rposition(|proc| proc.host == host);
        newest.expect("a process ran on this host")
    }

    /// Hosts that have a process.
    pub fn live_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|&host| self.process_on(host).is_some())
            .collect()
    }

    /// Voters other than this host that have a process.
    pub fn other_voters(&self, host: usize) -> Vec<usize> {
        let voters = 0..self.options.voters;
        voters
            .filter(|&other| other != host && self.process_on(other).is_some())
            .collect()
    }

    /// How many events of this host match.
    pub fn count_events(&self, host: usize, fits: impl Fn(&Event) -> bool) -> usize {
        let own = self
            .history
            .iter()
            .filter(|(_, proc, _)| self.procs[*proc].host == host);
        own.filter(|(_, _, event)| fits(event)).count()
    }

    /// How many events of all hosts match.
    pub fn count_all_events(&self, fits: impl Fn(&Event) -> bool) -> usize {
        self.history.iter().filter(|(_, _, event)| fits(event)).count()
    }

    /// Number of disk requests of this host's current process.
    pub fn requests_of(&self, host: usize) -> u64 {
        self.process_on(host).map_or(0, |proc| self.procs[proc].requests)
    }

    /// Changes how many microseconds a disk request takes.
    pub fn set_disk_latency(&mut self, low: Time, high: Time) {
        self.options.disk.latency = Span(low, high);
    }
}

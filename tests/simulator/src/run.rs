//! A random run: arbitrary faults, then a fault-free quorum that must elect a leader, then a shutdown of all
//! nodes.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use ostrakon_core::bounds::BEAT_INTERVAL;

use super::check::Counts;
use super::clock::Time;
use super::dice::Dice;
use super::disk::Path;
use super::machine::Rules;
use super::options::{DiskProfile, FenceProfile, Options};
use super::program::ProgramProfile;
use super::recording::RecordedEvent;
use super::stats::RunStats;
use super::trace::{TraceMode, note};
use super::world::{RunFailure, SimEvent, World, stall};

/// How a run ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The run was correct.
    Passed,
    /// An invariant was violated, or something did not happen in time.
    Failed(RunFailure),
    /// The code panicked.
    Panic(String),
}

impl Verdict {
    /// A description of the failure, if there is one.
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Passed => None,
            Self::Failed(failure) => Some(failure.to_string()),
            Self::Panic(what) => Some(format!("panic: {what}")),
        }
    }
}

/// Result of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// How it ended.
    pub verdict: Verdict,
    /// Counts of the run.
    pub counts: Counts,
    /// Statistics of the run.
    pub stats: RunStats,
    /// Rare conditions of the run.
    pub conditions: Vec<&'static str>,
    /// Virtual time that passed.
    pub time: Time,
    /// Steps.
    pub steps: u64,
    /// Digest of the trace, if it was recorded.
    pub digest: u64,
}

/// The hosts for which faults stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// For one quorum and the plain clients.
    Quorum,
    /// For all hosts.
    All,
}

/// How long a healthy world is watched for spurious changes.
const WATCH: Time = 8_000_000;

/// The longest pause of a voter beside a slow one that seals: `CYCLES_MAX` of core.
const PAUSE_FOR_A_SLOW_SEAL: Time = 20_000_000;

/// This many leaders may serve after the faults have stopped, until one stays. Evicted ones do not count.
const SERVED_AFTER_MAX: u64 = 6;

/// Further leaderships that are allowed for each voter with a cut link.
const TURNS_MAX: u64 = 2;

/// Runs this seed.
pub fn random_run(seed: u64, trace_mode: TraceMode) -> Outcome {
    random_run_under(Rules::Ours, seed, trace_mode)
}

/// Runs this seed under these rules. The world and its faults do not depend on the rules.
pub fn random_run_under(rules: Rules, seed: u64, trace_mode: TraceMode) -> Outcome {
    random_world(rules, seed, trace_mode).run_to_end()
}

/// Runs this seed, and draws the run.
pub fn drawn_run(rules: Rules, seed: u64, trace_mode: TraceMode) -> (Outcome, String) {
    let mut world = random_world(rules, seed, trace_mode);
    world.record();
    let outcome = world.run_to_end();
    let picture = world.draw(&format!("seed {seed}"), outcome.verdict.failure().as_deref());
    (outcome, picture)
}

/// The world of a random run at its beginning.
pub fn random_world(rules: Rules, seed: u64, trace_mode: TraceMode) -> World {
    if rules == Rules::HalfDead {
        return super::half_dead::world(seed, trace_mode);
    }
    if rules == Rules::Storm {
        return super::storm::world(seed, trace_mode);
    }
    if rules == Rules::DirectWriters
        && let Some(world) = super::writer_episodes::world(seed, trace_mode)
    {
        return world;
    }
    let (options, dice) = random_options(rules, seed);
    World::new(options, dice, trace_mode)
}

/// Whether the run of this seed has the condition with this name.
pub fn has_condition(seed: u64, name: &str) -> bool {
    let (options, _) = random_options(Rules::Ours, seed);
    options.conditions().any(|condition| condition == name)
}

fn random_options(rules: Rules, seed: u64) -> (Options, Dice) {
    if matches!(rules, Rules::Durable | Rules::DirectWriters) {
        let (mut options, dice) = random_options(Rules::Ours, seed);
        options.draw_durable(seed, rules == Rules::DirectWriters);
        return (options, dice);
    }
    if matches!(rules, Rules::WithStore | Rules::WithSeats) {
        let (mut options, dice) = random_options(Rules::Ours, seed);
        options.draw_store(seed);
        if rules == Rules::WithSeats {
            options.draw_seats(seed);
        }
        return (options, dice);
    }
    let mut dice = Dice::new(seed);
    let mut options = Options {
        rules,
        ..Options::draw(&mut dice)
    };
    options.draw_extras(seed);
    options.draw_agents(seed);
    if rules == Rules::Electors {
        options.draw_for_electors(seed, &mut dice);
    }
    options.draw_detections(seed);
    (options, dice)
}

static LAST_PANIC: Mutex<String> = Mutex::new(String::new());

/// Keeps the texts of panics for the verdict, and does not print them. For programs that run many
/// seeds.
pub fn catch_panics() {
    std::panic::set_hook(Box::new(|info| {
        if let Ok(mut last) = LAST_PANIC.lock() {
            *last = info.to_string();
        }
    }));
}

pub(super) fn last_panic() -> String {
    LAST_PANIC
        .lock()
        .map_or_else(|_| String::new(), |last| last.clone())
}

impl World {
    /// Runs a world from [`random_world`].
    pub fn run_to_end(&mut self) -> Outcome {
        let conditions = self.options.conditions().collect();
        let result = catch_unwind(AssertUnwindSafe(|| self.run_random()));
        let verdict = match (result, self.failure.clone()) {
            (Err(_), _) => Verdict::Panic(last_panic()),
            (Ok(()), Some(failure)) => Verdict::Failed(failure),
            (Ok(()), None) => Verdict::Passed,
        };
        Outcome {
            verdict,
            counts: self.check.counts,
            stats: self.stats,
            conditions,
            time: self.now,
            steps: self.steps(),
            digest: self.digest(),
        }
    }

    fn run_random(&mut self) {
        if let Some(case) = self.case {
            return self.run_half_dead(case);
        }
        if self.storm.is_some() {
            return self.run_storm();
        }
        if self.calls.writers.episodes.is_some() {
            return self.run_episodes();
        }
        self.begin_chaos();
        self.run_chaos();
        self.cut_durable_run();
        self.recover_and_shut_down();
    }

    /// Runs the first phase until its time is over, or until enough has happened.
    pub(super) fn run_chaos(&mut self) {
        let end = self.options.chaos_ms * 1_000;
        self.at(end, SimEvent::Nothing);
        while self.now < end && self.steps() < self.options.chaos_events && self.step() {}
    }

    /// Starts the first phase. Hosts start, and random faults begin.
    pub fn begin_chaos(&mut self) {
        for host in 0..self.hosts.len() {
            let at = self.dice.between(0, self.options.start_within_ms * 1_000);
            self.at(at, SimEvent::Start(host));
        }
        if let Some((host, what)) = self.options.degraded {
            self.set_fault(host, Some(what));
        }
        self.chaos = true;
        self.at(0, SimEvent::Chaos);
        self.begin_work();
    }

    /// Runs the second phase. Faults stop, in some runs for one quorum first. A live quorum must
    /// get a leader in time, and nothing may change any more. Then all nodes leave.
    pub fn recover_and_shut_down(&mut self) {
        if self.failure.is_some() {
            return;
        }
        self.expect_quorum_recovery();
        if self.failure.is_some() {
            return;
        }
        self.heal_all();
        if self.start_quorum() {
            self.expect_convergence();
            if self.uses_2019_rules() {
                // These rules are known not to stabilize, and leaving is not compared.
                return;
            }
            self.expect_steady_state();
            self.expect_store_responses();
            self.expect_durable_responses();
            self.expect_false_alarms_to_pass();
            self.expect_clean_shutdown();
        }
    }

    /// Stops all faults. Damage stays.
    pub fn heal_all(&mut self) {
        self.stop_faults(Phase::All);
        self.heal();
        for (voter, other) in self.options.partitioned.clone() {
            self.cut_link(voter, other);
        }
        for host in 0..self.hosts.len() {
            self.repair_host(host);
        }
        self.settle();
    }

    /// Whether this host cannot reach the leader during the whole second phase.
    pub(super) fn is_cut_from_leader(&self, host: usize) -> bool {
        self.server()
            .is_some_and(|server| self.is_partitioned(host, server))
    }

    /// Whether one host cannot reach another during the whole second phase.
    fn is_partitioned(&self, host: usize, from: usize) -> bool {
        !self.chaos && self.options.is_partitioned(host, from)
    }

    /// Stops new faults.
    pub(super) fn stop_faults(&mut self, phase: Phase) {
        match phase {
            Phase::Quorum => note!(self, "run", "faults stop for a core quorum"),
            Phase::All => {
                note!(self, "run", "faults stop");
                self.record_event(|| RecordedEvent::FaultsStop);
            }
        }
        self.chaos = false;
        self.land_all_overdue();
        self.repair_worn_block();
        self.repair_switch();
        self.end_work();
        self.stats.healed_at = self.now;
        self.options.disk = DiskProfile {
            split_ppm: self.options.disk.split_ppm,
            ..DiskProfile::healthy(self.options.disk.latency)
        };
        self.options.fence = FenceProfile::reliable(self.options.fence.kind, self.options.fence.delay);
        self.options.program = ProgramProfile::PROMPT;
        // Hosts that are fenced from now on must restart.
        self.options
            .restart_after
            .get_or_insert(super::options::Span(500_000, 2_000_000));
    }

    /// Repairs this host.
    pub(super) fn repair_host(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        (
            machine.freeze_in_write,
            machine.crash_in_write,
            machine.tear_next_write,
        ) = (false, false, false);
        (machine.crash_in_super, machine.write_fault) = (None, None);
        machine.path = Path::Fine;
        let degraded = self.options.degraded.filter(|&(degraded, _)| degraded == host);
        machine.host_fault = degraded.map(|(_, what)| what);
        self.resume(host);
        // A process that was cut off from the disk permanently must be mounted again by an operator.
        if let Some(proc) = self.process_on(host).filter(|&proc| self.procs[proc].cut) {
            self.crash_process(proc);
        }
    }

    /// Number of living voters that want to stay.
    fn staying_voters(&self) -> usize {
        (0..self.options.voters)
            .filter(|&host| self.is_staying(host))
            .count()
    }

    /// Starts voters until enough of them live, and perhaps some more. `false` if there are too few
    /// hosts.
    fn start_quorum(&mut self) -> bool {
        let voters = self.options.voters;
        let needed = self.options.voters_needed();
        if needed > voters {
            self.stats.no_quorum_possible = true;
            return false;
        }
        let mut hosts: Vec<usize> = (0..self.hosts.len()).collect();
        self.dice.shuffle(&mut hosts);
        let extra = self.dice.below((voters - needed) as u64 + 1) as usize;
        for host in hosts {
            let wanted = if host < voters {
                self.staying_voters() < needed + extra
                    || self.lacks_a_seat() && self.options.has_healthy_seat(host)
            } else {
                self.dice.one_in(2)
            };
            if wanted && self.process_on(host).is_none() {
                self.restart(host);
            }
        }
        self.stats.voters_leave = self.staying_voters() < needed;
        true
    }

    /// Whether a new voter must start where one has left. Others were leaving too, and too few
    /// would stay.
    pub(super) fn lacks_voters(&self) -> bool {
        self.stats.voters_leave && self.staying_voters() < self.options.voters_needed() || self.lacks_a_seat()
    }

    /// Whether this host has a process that wants to stay.
    pub(super) fn is_staying(&self, host: usize) -> bool {
        self.process_on(host)
            .is_some_and(|proc| !self.procs[proc].unmounting)
    }

    /// Runs until the condition holds. Fails if that takes too long.
    pub fn run_until_holds(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> bool {
        self.run_until_holds_mut(what, |world| holds(world))
    }

    /// The same, but the condition may mutate state.
    pub(super) fn run_until_holds_mut(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let end = self.now + self.time_limit();
        self.at(end, SimEvent::Nothing);
        for round in 0_u64.. {
            // Checking a large world takes long, and little changes in each step.
            let looks = round.is_multiple_of(1 + self.hosts.len() as u64) || self.now >= end;
            if looks && holds(self) {
                return true;
            }
            if self.now >= end {
                let state = self.describe();
                stall!(
                    self,
                    "{what} did not come about in {} ms: {state}",
                    self.time_limit() / 1_000
                );
            }
            if !self.step() {
                return false;
            }
        }
        false
    }

    pub(super) fn expect_convergence(&mut self) {
        self.run_until_holds_mut("a server with all its clients", |world| {
            let converged = world.is_converged();
            world.check_recovery_time(converged);
            converged
        });
    }

    /// Whether all nodes that want to stay are connected to a leader. The others must have left,
    /// or must be connected and held back because too few voters would stay.
    pub fn is_converged(&self) -> bool {
        let Some(on) = self.server() else { return false };
        let Some(server) = self.serves(on) else {
            return false;
        };
        let staying = self.check.records.values().filter(|record| {
            let here = self.by_rid.get(&record.rid).map(|&proc| &self.procs[proc]);
            record.voter
                && here
                    .is_some_and(|proc| !proc.dead && !proc.unmounting && !self.is_partitioned(proc.host, on))
        });
        let held = !self.uses_electors() && staying.count() < usize::from(self.options.quorum_count);
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.map(|process| &self.procs[process.id]).all(|proc| {
            let settled = !proc.unmounting || (held && proc.voter);
            let recorded = self.is_admitted(proc.rid);
            self.is_partitioned(proc.host, on) || (settled && proc.connected == Some(server) && recorded)
        })
    }

    /// Whether the cluster is idle: no node was fenced recently, and none is still withdrawing its ballot.
    /// Withdrawal writes one block per poll, and takes a hundred polls or more. On a slow disk with
    /// single-block requests, each can take half a second. A write may hang for W before it fails, and the
    /// node then waits for another W.
    pub(super) fn is_settled(&self) -> bool {
        let pause = 2 * self.options.write_time_max_ms * 1_000 + 4 * self.options.slowest_cycle();
        // Nothing stops a seat that is paused while sealing, so it may publish a very slow cycle.
        let pause = pause + u64::from(self.options.has_seats()) * PAUSE_FOR_A_SLOW_SEAL;
        if self.now - self.check.campaigned_at < pause {
            return false;
        }
        // A last leader that is leaving first waits for the clients of its predecessor.
        let server = self.server().and_then(|host| self.process_on(host));
        let is_leaving = server.is_some_and(|proc| self.procs[proc].unmounting);
        if is_leaving && self.now - self.check.served_at <= self.settling_time() {
            return false;
        }
        let quiet_for = self.now - self.check.fenced_at.max(self.disturbed);
        // A node that is held back leaves when its time is over.
        let timed = self.options.unmount_time_max_ms.is_some();
        let mut live = self.hosts.iter().filter_map(|host| host.process.as_ref());
        // A process that was cut off from the disk is killed some time later, and restarted.
        if live.any(|process| self.procs[process.id].cut || (timed && self.procs[process.id].unmounting)) {
            return false;
        }
        self.is_converged() && quiet_for > self.settling_time()
    }

    /// Time within which a leader notices which clients will not return.
    fn settling_time(&self) -> Time {
        (self.options.recovery_ms + self.options.silence_max_ms) * 1_000 + 2_000_000
    }

    /// Checks that a healthy world becomes stable and stays so: no elections, no fences, and no I/O except
    /// the leader's.
    fn expect_steady_state(&mut self) {
        self.expect_settled();
        self.expect_no_change(self.may_replace_a_leader() || self.leader_lacks_application());
    }

    /// Whether the voters that cannot reach the leader may replace it. A leader does not count a voter
    /// that came after the last election. So the others may have more voters if half of all are a
    /// quorum. [`Self::expect_settled`] limits how often that happens.
    fn may_replace_a_leader(&self) -> bool {
        let quorum = usize::from(self.options.quorum_count);
        !self.options.partitioned.is_empty() && 2 * quorum <= self.options.voters
    }

    /// Runs until the world is stable. Few leaders may serve until then.
    fn expect_settled(&mut self) {
        if self.failure.is_some() {
            return;
        }
        self.run_until(self.now + self.settling_time());
        self.run_until_holds("rest", Self::is_settled);
        self.expect_application_leader();
        let others = self.stats.served_in_chaos + self.stats.served_evicted;
        let served = self.check.counts.served - others;
        self.stats.served_after = served;
        // While links are cut, a voter learns whom it reaches only when it leads.
        let learners = if self.may_replace_a_leader() {
            self.options.voters as u64
        } else {
            self.stats.cut_off + self.voters_without_application()
        };
        if self.failure.is_none() && served > SERVED_AFTER_MAX + TURNS_MAX * learners {
            stall!(self, "{served} leaders served before the world became calm");
        }
    }

    /// Watches a stable world, in which nothing may happen, except changes of leader if `may_replace`.
    fn expect_no_change(&mut self, may_replace: bool) {
        if self.failure.is_some() {
            return;
        }
        let elected = self.check.counts.elected;
        let fences = self.check.counts.fences;
        let server = self.server();
        let requests: Vec<u64> = self.procs.iter().map(|proc| proc.requests).collect();
        self.run_until(self.now + WATCH);
        if self.failure.is_some() {
            return;
        }
        // A candidate may have won its votes just before the watch began.
        let elects = elected != self.check.counts.elected || server != self.server();
        let fences = fences != self.check.counts.fences;
        if may_replace && elects && !fences {
            self.expect_settled();
            return self.expect_no_change(may_replace);
        }
        if !self.is_converged() || elects || fences {
            let state = self.describe();
            stall!(self, "a calm and healthy world did not stay as it was: {state}");
        }
        for (id, before) in requests.into_iter().enumerate() {
            let proc = &self.procs[id];
            let outside = Some(proc.host) == server || self.is_cut_from_leader(proc.host);
            // An elector reads the heartbeat, and the superblock after a beat that it has missed.
            let allowed = if self.uses_electors() {
                self.elector_reads_max(proc.host)
            } else {
                u64::from(proc.voter) * self.idle_reads_max()
            };
            if !outside && proc.requests > before + allowed {
                let name = proc.name.clone();
                let io = proc.requests - before;
                stall!(
                    self,
                    "{name} does not serve and made {io} disk requests in a calm world"
                );
            }
        }
        if let Some(proc) = self
            .procs
            .iter()
            .find(|proc| !proc.dead && !proc.asked.is_empty() && proc.connected.is_some())
        {
            let name = proc.name.clone();
            stall!(self, "{name} was not answered");
        }
    }

    /// Most readings of a slow heartbeat are missed beats, and a damaged copy takes two passes.
    fn elector_reads_max(&self, host: usize) -> u64 {
        // An elector reads without a pause just before a 32-bit clock would wrap.
        let now = self.hosts[host].clock.local(self.now).0;
        if [1_u64 << 32, 1_000 << 32]
            .iter()
            .any(|wrap| wrap.abs_diff(now) <= WATCH)
        {
            return u64::from(u32::MAX);
        }
        let interval = BEAT_INTERVAL
            .0
            .min(self.options.detection(host).silence_max_ms * 1_000 / 6);
        let is_slow = self
            .server()
            .is_some_and(|leader| self.options.detection(leader).slow_heartbeat);
        (3 * WATCH / interval).max(u64::from(is_slow) * 6 * WATCH / BEAT_INTERVAL.0)
    }

    /// The reads of an idle voter during [`WATCH`]. It tries its disk, once a second after trouble, and a
    /// damaged superblock copy takes two passes. It may also look for its record.
    fn idle_reads_max(&self) -> u64 {
        4 * (1 + WATCH / 1_000_000) + 2 * u64::from(self.device.geometry().clients_blocks)
    }
}

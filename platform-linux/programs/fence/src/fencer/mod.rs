//! Executes core's fence requests in threads, so that the event loop never blocks.
//!
//! All methods that apply to the former leader (the *victim*) run in parallel. The first success
//! completes the request, which fails only when all have failed. W is the longest time that a write can
//! stay in flight.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ostrakon_core::{Ballot, FenceOutcome, FenceRequest, FenceStatus, LogEntry, VolumeId};
use ostrakon_linux_shim::disk::IoError;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::runtime::{Note, RuntimeDir};
use rustix::io::Errno;

use super::FenceAgent;
use super::agent::AgentCall;
use super::attempt::{Attempt, Supervisor};
use super::chain::{Chain, Parties};
use super::clients::{is_client, role_of};
use super::local_victim::{self, VictimState};
use super::map::FenceMap;
use super::reservation::{PreemptOutcome, Reservation};

/// How often a victim on this host is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Extra time, on top of the fence timeout, to power a victim on again. The failover does not wait for it.
const SWITCH_ON_TIME: Duration = Duration::from_secs(120);

/// This node's fencing configuration and identity.
#[derive(Clone, Debug)]
pub struct FenceConfig {
    /// Fence agents, tried in this order until one confirms.
    pub agents: Vec<FenceAgent>,
    /// This host's disk registrations, if it fences by persistent reservation.
    pub reservation: Option<Arc<Reservation>>,
    /// The operator's parameters for each victim.
    pub map: Option<FenceMap>,
    /// Total timeout for all agents.
    pub time_max: Duration,
    /// W: how long a dead process's write may stay in flight in the kernel or the device.
    pub write_time_max: Duration,
    /// This node's election log entry.
    pub own: LogEntry,
    /// The device.
    pub device: PathBuf,
    /// The volume.
    pub volume: VolumeId,
    /// The directory with the lock files of this host's nodes.
    pub runtime: RuntimeDir,
    /// The --on-deposed command. After a local node was killed, it undoes the effects of that node's
    /// --on-elected command and service.
    pub on_deposed: Option<String>,
    /// The disks that a killed local node may have written to.
    pub disks: Disks,
}

impl FenceConfig {
    /// Asks the agents to fence a host, and leaves that host off.
    pub fn fence_for_drill(&self, victim: &LogEntry, failures: &mut Vec<String>) -> Option<How> {
        let tried = run_agents(self, victim, &Attempt::begin(Supervisor::None, self.time_max));
        failures.extend(tried.failures);
        tried.how
    }

    /// Whether an agent can do more than kill a process.
    pub fn has_power_fence(&self) -> bool {
        !self.agents.iter().all(FenceAgent::is_kill)
    }

    /// Whether this leader ran neither on this kernel, nor on an earlier boot of this host.
    pub fn is_on_another_machine(&self, leader: &LogEntry) -> bool {
        self.own.boot.differs_from(&leader.boot)
            && local_victim::classify(self, leader) == VictimState::Unknown
    }

    pub fn chain(&self) -> Chain<'_> {
        Chain::new(&self.agents, self.map.as_ref())
    }
}

/// The evidence that a victim is fenced.
#[doc(alias = "fence evidence")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum How {
    /// The victim ran on an earlier boot of this host, and did not write to the device any more.
    EarlierBoot,
    /// The victim was a process of this host, and has been dead for longer than W.
    DeadProcess,
    /// This agent has confirmed. The storage may still apply a last write within W.
    Agent(String),
    /// `ostrakon fence-kill` has confirmed. No earlier leader has a write in flight.
    Killed(String),
    /// The volume and the data disks refuse writes of the victim's host.
    Barred,
    /// An operator has confirmed with `ostrakon fence`.
    Operator,
}

impl std::fmt::Display for How {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::EarlierBoot => f.write_str("an earlier boot of this host"),
            Self::DeadProcess => f.write_str("a process of this host that is gone"),
            Self::Agent(agent) | Self::Killed(agent) => write!(f, "confirmed by {agent}"),
            Self::Barred => f.write_str("barred from the device by a reservation"),
            Self::Operator => f.write_str("confirmed by the operator"),
        }
    }
}

/// Result of a fence request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceReport {
    /// The victim.
    pub victim: Ballot,
    /// How the victim was fenced. `None` if the fence failed.
    pub how: Option<How>,
    /// Descriptions of what failed.
    pub failures: Vec<String>,
    /// Whether the fence was skipped or cancelled, because it was no longer needed.
    pub was_skipped: bool,
    /// The victim is a client, and an agent has powered off the machine that its address selects. The fence of
    /// another client at that address would do exactly the same. A voter's port or plug may select less.
    pub covers_address: bool,
}

impl FenceReport {
    /// The result to pass to core. `Drained` must also cover the leaders that the victim itself fenced. A
    /// dead process or an earlier boot has been quiesced for W, so those writes have completed too.
    pub const fn outcome(&self) -> FenceOutcome {
        match self.how {
            Some(How::Agent(_) | How::Barred | How::Operator) => FenceOutcome::Done,
            Some(How::DeadProcess | How::EarlierBoot | How::Killed(_)) => FenceOutcome::Drained,
            None => FenceOutcome::Failed,
        }
    }
}

/// Fences a victim, or verifies that it no longer writes. Blocks.
type FenceMethod = fn(&FenceConfig, &LogEntry, &Attempt) -> MethodResult;

/// The result of one fence method.
struct MethodResult {
    how: Option<How>,
    /// Messages: a step that failed, or a parameter that was left out.
    failures: Vec<String>,
    /// The call that powers the victim on again, once the result has been reported.
    restart: Option<AgentCall>,
    /// See [`FenceReport::covers_address`].
    covers_address: bool,
}

impl MethodResult {
    const fn done(how: How) -> Self {
        Self {
            how: Some(how),
            failures: Vec::new(),
            restart: None,
            covers_address: false,
        }
    }

    fn failed(why: impl Into<String>) -> Self {
        Self {
            how: None,
            failures: vec![why.into()],
            restart: None,
            covers_address: false,
        }
    }
}

/// A method's result. `serial` distinguishes it from late results of an earlier request for this victim.
struct Completion {
    victim: Ballot,
    serial: u64,
    tried: MethodResult,
}

/// How a method's thread reaches the event loop. [`Fencer::finish`] waits until all of these are dropped.
struct Outbox {
    serial: u64,
    sender: mpsc::Sender<Completion>,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl Outbox {
    fn send(&self, victim: Ballot, tried: MethodResult) {
        let completion = Completion {
            victim,
            serial: self.serial,
            tried,
        };
        // The receiver is gone once the fencer was dropped.
        if self.sender.send(completion).is_ok() {
            (self.wake)();
        }
    }
}

/// A request for which no method has succeeded yet.
struct PendingFence {
    serial: u64,
    attempt: Arc<Attempt>,
    methods_left: usize,
    failures: Vec<String>,
}

/// Executes fence requests in threads. A request starts at most two threads, and each victim has at most
/// one pending request.
pub struct Fencer {
    config: Arc<FenceConfig>,
    wake: Arc<dyn Fn() + Send + Sync>,
    completions: mpsc::Receiver<Completion>,
    completion_sender: mpsc::Sender<Completion>,
    running: BTreeMap<Ballot, PendingFence>,
    /// The number of the latest request.
    serial: u64,
    supervisor: Supervisor,
}

impl Fencer {
    /// `wake` is called, from any thread, when [`next_report`](Self::next_report) may have a result.
    pub fn new(config: FenceConfig, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        let (completion_sender, completions) = mpsc::channel();
        Self {
            config: Arc::new(config),
            wake,
            completions,
            completion_sender,
            running: BTreeMap::new(),
            serial: 0,
            supervisor: Supervisor::None,
        }
    }

    /// A node's fencer. If it [has a power fence](Self::has_power_fence), an agent starts only through
    /// [`supervise`](Self::supervise).
    pub fn of_node(config: FenceConfig, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        // `status` would otherwise blame this mount for the failures of the one before.
        config.runtime.forget_unfenced(config.volume);
        let supervisor = if config.has_power_fence() {
            Supervisor::Node
        } else {
            Supervisor::None
        };
        Self {
            supervisor,
            ..Self::new(config, wake)
        }
    }

    pub fn has_power_fence(&self) -> bool {
        self.supervisor == Supervisor::Node
    }

    /// Starts, skips or cancels the agents of each pending request, as `Mount::fence_status` says.
    pub fn supervise(&self, status: impl Fn(Ballot, ostrakon_core::Instant) -> FenceStatus) {
        if self.has_power_fence() {
            for (&victim, pending) in &self.running {
                pending.attempt.update(|ready_at| status(victim, ready_at));
            }
        }
    }

    /// Tells `ostrakon status` why this node requests no fence yet, or that this has ended.
    pub fn note_wait(&self, why: Option<&str>) {
        let config = &self.config;
        config
            .runtime
            .note_fence_wait(config.volume, config.own.ballot.rid, why);
    }

    /// Whether an agent may be running for a pending request.
    pub fn may_run_agent(&self) -> bool {
        self.has_power_fence() && !self.running.is_empty()
    }

    /// Whether a host is being rebooted. `wake` is called when that ends.
    pub fn is_rebooting(&self) -> bool {
        self.config.agents.iter().any(FenceAgent::is_rebooting)
    }

    /// Starts a fence. If one is already in progress for this victim, both requests share one report.
    pub fn start(&mut self, request: &FenceRequest) {
        let victim = request.victim;
        if self.running.contains_key(&victim.ballot) {
            return;
        }

        self.serial += 1;
        let methods = self.methods(&victim);
        let attempt = Arc::new(Attempt::begin(self.supervisor, self.config.time_max));
        let running = PendingFence {
            serial: self.serial,
            attempt: Arc::clone(&attempt),
            // Without a method, the failure below is the one result.
            methods_left: methods.len().max(1),
            failures: Vec::new(),
        };
        self.running.insert(victim.ballot, running);

        if self
            .config
            .runtime
            .is_confirmed(self.config.volume, victim.ballot)
        {
            return self.report(victim.ballot, MethodResult::done(How::Operator));
        }
        if methods.is_empty() {
            let why = "this host has no fence agent, and the fence target does not run on this host";
            return self.report(victim.ballot, MethodResult::failed(why));
        }

        for method in methods {
            self.spawn(victim, method, Arc::clone(&attempt));
        }
    }

    /// The methods to run in parallel. No power agent runs for a dead local process or an earlier boot,
    /// because it would power off this host.
    fn methods(&self, victim: &LogEntry) -> Vec<FenceMethod> {
        let has_agents = !self.config.agents.is_empty();
        // The victim's note says that it may have left writes in the kernel.
        let left_writes = self
            .config
            .runtime
            .has_note(self.config.volume, victim.ballot.rid, Note::Writes);
        // A local node has exited once its lock file is free. For an application's client, that proves
        // the end of its writes only if the client has declared so.
        let may_outlive_process =
            is_client(victim) && !self.config.runtime.is_free_lock_proof(victim.ballot.rid);

        // `Dead` and `Alive` mean a process of this host. The guarded arms must precede the plain ones.
        match local_victim::classify(&self.config, victim) {
            VictimState::Dead | VictimState::Alive if may_outlive_process => {
                // The kill agent is meant for trying ostrakon on one host. By configuring it, the operator
                // has accepted a kill as the fence.
                if self.config.agents.iter().any(FenceAgent::is_kill) {
                    vec![run_agents]
                } else {
                    vec![refuse_local_client]
                }
            }
            // A kill proves nothing about writes that the victim left in the kernel, so skip the agents.
            VictimState::Dead | VictimState::Alive
                if left_writes && self.config.agents.iter().any(FenceAgent::is_kill) =>
            {
                vec![await_exit]
            }
            // The kill agent confirms a dead process immediately, whereas `await_exit` takes W.
            VictimState::Dead if self.config.agents.iter().any(FenceAgent::is_kill) => {
                vec![await_exit, run_agents]
            }
            VictimState::Dead => vec![await_exit],
            VictimState::EarlierBoot if self.config.reservation.is_some() => vec![preempt],
            VictimState::EarlierBoot => vec![await_earlier_boot],
            VictimState::Alive if has_agents => vec![await_exit, run_agents],
            VictimState::Alive => vec![await_exit],
            VictimState::Unknown => {
                let has_reservation = self.config.reservation.is_some();
                let candidates = [
                    (has_reservation, preempt as FenceMethod),
                    (has_agents, run_agents),
                ];
                candidates
                    .into_iter()
                    .filter(|(has, _)| *has)
                    .map(|(_, method)| method)
                    .collect()
            }
        }
    }

    fn report(&self, victim: Ballot, tried: MethodResult) {
        let answer = Completion {
            victim,
            serial: self.serial,
            tried,
        };
        self.completion_sender.send(answer).expect("we hold the receiver");
        (self.wake)();
    }

    fn spawn(&self, victim: LogEntry, method: FenceMethod, attempt: Arc<Attempt>) {
        let config = Arc::clone(&self.config);
        let outbox = Outbox {
            serial: self.serial,
            sender: self.completion_sender.clone(),
            wake: Arc::clone(&self.wake),
        };
        let body = move || run_method(method, &config, &victim, &attempt, &outbox);

        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if let Err(error) = thread.spawn(body) {
            let why = format!("cannot create the fencing thread: {error}");
            self.report(victim.ballot, MethodResult::failed(why));
        }
    }

    /// Waits for all threads, so that exiting does not leave a victim off in the middle of its reboot.
    pub fn finish(self) {
        drop(self.completion_sender);
        while self.completions.recv().is_ok() {}
    }

    /// If this node has lost its disk registration and must register again, the reason.
    pub fn lost_registration(&self) -> Option<&str> {
        self.config.reservation.as_ref()?.lost()
    }

    /// Describes the next fence that a disk has forgotten.
    pub fn next_forgotten(&self) -> Option<String> {
        self.config.reservation.as_ref()?.next_forgotten()
    }

    /// Records a failed volume request. A reservation conflict (`EBADE`) may mean a lost registration.
    pub fn note_disk_error(&self, error: IoError) {
        if let (IoError::Os(Errno::BADE), Some(reservation)) = (error, &self.config.reservation) {
            reservation.note_conflict();
        }
    }

    /// The next finished request.
    pub fn next_report(&mut self) -> Option<FenceReport> {
        while let Ok(Completion {
            victim,
            serial,
            tried,
        }) = self.completions.try_recv()
        {
            let Some(running) = self.running.get_mut(&victim) else {
                continue;
            };
            if running.serial != serial {
                continue;
            }

            debug_assert!(running.methods_left > 0, "each fence method reports once");
            running.methods_left -= 1;
            running.failures.extend(tried.failures);
            if tried.how.is_none() && running.methods_left > 0 {
                continue;
            }

            let failures = std::mem::take(&mut running.failures);
            let blocks_failover = tried.how.is_none() && !running.attempt.is_obsolete();
            let was_skipped = tried.how.is_none() && running.attempt.was_skipped();
            self.running.remove(&victim);

            let why = blocks_failover.then(|| failures.join("; "));
            self.config.runtime.note_unfenced(self.config.volume, victim, why);
            return Some(FenceReport {
                victim,
                how: tried.how,
                failures,
                was_skipped,
                covers_address: tried.covers_address,
            });
        }
        None
    }
}

/// The work of a fencing thread: one method, and then the second half of a reboot, if that is due.
fn run_method(
    method: FenceMethod,
    config: &FenceConfig,
    victim: &LogEntry,
    attempt: &Attempt,
    outbox: &Outbox,
) {
    // Core waits for every result, so report one even after a panic: a program that links this
    // crate may unwind.
    let tried = std::panic::catch_unwind(AssertUnwindSafe(|| method(config, victim, attempt)));
    let mut tried = tried.unwrap_or_else(|_| MethodResult::failed("the fencing thread panicked"));

    // The failover needs only the power-off, so it gets its result before the victim is restarted.
    let restart = tried.restart.take();
    outbox.send(victim.ballot, tried);

    if let Some(call) = restart {
        if let Err(error) = call.switch_on(config.time_max + SWITCH_ON_TIME) {
            log_error(format_args!(
                "the host at {} is fenced, but may stay powered off: {error}",
                victim.addr
            ));
        }

        // The agent counts as rebooting until the call is gone. The woken loop must see that end.
        drop(call);
        (outbox.wake)();
    }
}

/// Waits until the victim, a local process, has exited and its writes have drained (at least W).
fn await_exit(config: &FenceConfig, victim: &LogEntry, _: &Attempt) -> MethodResult {
    let deadline = Instant::now() + config.time_max;
    while local_victim::classify(config, victim) != VictimState::Dead {
        if Instant::now() >= deadline {
            return MethodResult::failed(format!(
                "the {}'s process is still running on this host: kill it with `ostrakon fence-kill --rid \
                 {}`",
                role_of(victim),
                victim.ballot.rid
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    match local_victim::prove_gone(config, victim) {
        Ok(()) => MethodResult::done(How::DeadProcess),
        Err(why) => MethodResult::failed(why),
    }
}

/// Only a power fence ends such a client's writes, and this host cannot fence itself.
fn refuse_local_client(_: &FenceConfig, _: &LogEntry, _: &Attempt) -> MethodResult {
    MethodResult::failed(
        "a write of this client could outlive its process, and it ran on the host that would fence it. Run \
         `ostrakon move`, so that another leader fences that host",
    )
}

/// Waits until an earlier boot of this host is known not to write.
fn await_earlier_boot(config: &FenceConfig, victim: &LogEntry, _: &Attempt) -> MethodResult {
    match local_victim::await_quiesced(config, victim) {
        Ok(()) => MethodResult::done(How::EarlierBoot),
        Err(why) => MethodResult::failed(why),
    }
}

/// Removes the victim's registrations. If a disk did not abort its commands, waits W for them.
fn preempt(config: &FenceConfig, victim: &LogEntry, attempt: &Attempt) -> MethodResult {
    let reservation = config
        .reservation
        .as_ref()
        .expect("asked only where there is one");
    let barred = match reservation.bar(victim) {
        Ok(barred) => barred,
        Err(why) => return MethodResult::failed(format!("scsi: {why}")),
    };

    if barred == PreemptOutcome::OwnHost {
        if local_victim::classify(config, victim) == VictimState::EarlierBoot {
            return await_earlier_boot(config, victim, attempt);
        }

        let role = role_of(victim);
        return MethodResult::failed(format!(
            "the {role} ran on this host, which cannot fence itself: start another host, or reboot this one. \
             If that {role} ran elsewhere, give each host its own /etc/machine-id"
        ));
    }

    if barred != PreemptOutcome::Aborted {
        std::thread::sleep(config.write_time_max);
    }
    MethodResult::done(How::Barred)
}

fn run_agents(config: &FenceConfig, victim: &LogEntry, attempt: &Attempt) -> MethodResult {
    let parties = Parties {
        own: &config.own,
        victim,
        share_host: matches!(
            local_victim::classify(config, victim),
            VictimState::Dead | VictimState::Alive
        ),
    };

    let mut failures = Vec::new();
    let confirmed = config
        .chain()
        .fence(config.volume, parties, attempt, &mut failures);

    // An agent process that could not be killed may still power the victim off, so do not report the
    // failure before the attempt's timeout. An operator can confirm the fence meanwhile.
    while confirmed.is_none() && attempt.has_survivor() {
        if config.runtime.is_confirmed(config.volume, victim.ballot) {
            return MethodResult::done(How::Operator);
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    // Killing a process does not cancel the writes that it has queued on NFS.
    if confirmed.as_ref().is_some_and(|call| call.agent.is_kill())
        && let Err(why) = local_victim::await_queued_writes(config, victim)
    {
        return MethodResult::failed(why);
    }

    let how = if only_kills(config) {
        How::Killed
    } else {
        How::Agent
    };
    MethodResult {
        how: confirmed.as_ref().map(|call| how(call.agent.to_string())),
        failures,
        covers_address: confirmed.as_ref().is_some_and(|call| call.covers_address),
        restart: confirmed.filter(AgentCall::needs_power_on),
    }
}

/// Whether every fence within the last W was a kill. If not, the victim may have died while a write of
/// its own victim was still in flight. Relies on all voters having the same agents.
fn only_kills(config: &FenceConfig) -> bool {
    config.agents.iter().all(FenceAgent::is_kill)
        && !config
            .runtime
            .has_confirmed_within(config.volume, config.write_time_max)
}

#[cfg(test)]
mod tests;

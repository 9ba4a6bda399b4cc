//! Carries out fence requests in threads, and answers each of them.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::{Ballot, VolumeId};
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest};
use rustix::io::Errno;

use super::FenceAgent;
use super::agent::Call;
use super::chain::{Chain, Parties};
use super::known::{self, Known};
use super::map::FenceMap;
use super::reservation::{Barred, Reservation};
use crate::complain::complain;
use crate::disk::IoError;
use crate::remains::Disks;
use crate::runtime::{Note, RuntimeDir};

/// How often a victim on this host is checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Time for switching a victim on again, beyond that of a fence. Nobody waits for it.
const SWITCH_ON_TIME: Duration = Duration::from_secs(120);

/// The ways of this host to fence, and its own identity.
#[derive(Clone, Debug)]
pub struct Means {
    /// Fence agents, tried in this order until one confirms.
    pub agents: Vec<FenceAgent>,
    /// This host's registrations at the disks, if a reservation bars victims.
    pub reservation: Option<Arc<Reservation>>,
    /// The operator's parameters for each victim.
    pub map: Option<FenceMap>,
    /// Longest time for all agents together.
    pub time_max: Duration,
    /// W: how long a write of a dead process may still be under way in the kernel or the device.
    pub write_time_max: Duration,
    /// The log entry of this mount.
    pub own: LogEntry,
    /// The device.
    pub device: PathBuf,
    /// The volume.
    pub volume: VolumeId,
    /// Folder of the locks of this host's mounts.
    pub runtime: RuntimeDir,
    /// The command of --on-deposed. If a mount of this host was killed, this undoes what its
    /// --on-elected command and its program did.
    pub on_deposed: Option<String>,
    /// The disks that a killed mount of this host may have written to.
    pub disks: Disks,
}

impl Means {
    /// Asks the agents to fence a host, and leaves that host off.
    pub(crate) fn fence_for_drill(&self, victim: &LogEntry, failures: &mut Vec<String>) -> Option<How> {
        let tried = ask_agents(self, victim);
        failures.extend(tried.failures);
        tried.how
    }

    /// The line that the map needs so that others can fence this host. All hosts have the same map.
    pub fn missing_line(&self) -> Option<String> {
        self.chain().missing_line(&self.own)
    }

    pub(crate) fn chain(&self) -> Chain<'_> {
        Chain::new(&self.agents, self.map.as_ref())
    }
}

/// Why a victim is known to be silent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum How {
    /// The victim ran on an earlier boot of this host, and did not write to the device any more.
    EarlierBoot,
    /// The victim was a process of this host, and has been dead for longer than W.
    DeadProcess,
    /// This agent has confirmed. The storage may still carry out a last write within W.
    Agent(String),
    /// `ostrakon fence-kill` has confirmed. No write of any earlier leader is under way any more.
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
    /// Why the victim is known to be silent. `None` if it is not.
    pub how: Option<How>,
    /// Descriptions of what failed.
    pub failures: Vec<String>,
}

impl FenceReport {
    /// The answer for core. `Drained` must also cover the leaders that the victim has fenced. A
    /// dead process and an earlier boot have been silent for W, so those writes are over too.
    pub const fn outcome(&self) -> FenceOutcome {
        match self.how {
            Some(How::Agent(_) | How::Barred | How::Operator) => FenceOutcome::Done,
            Some(How::DeadProcess | How::EarlierBoot | How::Killed(_)) => FenceOutcome::Drained,
            None => FenceOutcome::Failed,
        }
    }
}

/// A way to silence a victim, or to learn that it is silent.
type Way = fn(&Means, &LogEntry) -> Tried;

/// The result of one way.
struct Tried {
    how: Option<How>,
    /// Messages: a step that failed, or a parameter that was left out.
    failures: Vec<String>,
    /// Switches the victim on again, after the answer.
    restart: Option<Call>,
}

impl Tried {
    const fn done(how: How) -> Self {
        Self {
            how: Some(how),
            failures: Vec::new(),
            restart: None,
        }
    }

    fn failed(why: impl Into<String>) -> Self {
        Self {
            how: None,
            failures: vec![why.into()],
            restart: None,
        }
    }
}

/// The result of one way, with the request that it belongs to.
struct Answer {
    victim: Ballot,
    serial: u64,
    tried: Tried,
}

struct Running {
    serial: u64,
    ways: usize,
    failures: Vec<String>,
}

/// Carries out fence requests in threads. A victim has at most three threads, and the log limits
/// the number of victims.
pub struct Fencer {
    means: Arc<Means>,
    wake: Arc<dyn Fn() + Send + Sync>,
    answers: mpsc::Receiver<Answer>,
    answers_by_threads: mpsc::Sender<Answer>,
    running: BTreeMap<Ballot, Running>,
    serial: u64,
}

impl Fencer {
    /// Any thread calls `wake` when [`next_report`](Self::next_report) may have something.
    pub fn new(means: Means, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        let (answers_by_threads, answers) = mpsc::channel();
        Self {
            means: Arc::new(means),
            wake,
            answers,
            answers_by_threads,
            running: BTreeMap::new(),
            serial: 0,
        }
    }

    /// Starts a fence. If the victim is being fenced already, both requests get one answer.
    pub fn start(&mut self, request: &FenceRequest) {
        let victim = request.victim;
        if self.running.contains_key(&victim.ballot) {
            return;
        }
        self.serial += 1;
        let ways = self.ways(&victim);
        let running = Running {
            serial: self.serial,
            ways: ways.len().max(1),
            failures: Vec::new(),
        };
        self.running.insert(victim.ballot, running);
        if self.means.runtime.is_confirmed(self.means.volume, victim.ballot) {
            return self.report(victim.ballot, Tried::done(How::Operator));
        }
        if ways.is_empty() {
            let why = "this host has no fence agent, and the victim does not run on this host";
            return self.report(victim.ballot, Tried::failed(why));
        }
        for way in ways {
            self.spawn(victim, way);
        }
    }

    /// The ways to try at once. A dead process or an earlier boot ran on this host, so no agent is
    /// asked: it would switch this host off.
    fn ways(&self, victim: &LogEntry) -> Vec<Way> {
        let asks = !self.means.agents.is_empty();
        let left_writes = self
            .means
            .runtime
            .has_note(self.means.volume, victim.ballot.rid, Note::Writes);
        match known::look(&self.means, victim) {
            Known::Dead | Known::Alive
                if left_writes && self.means.agents.iter().any(FenceAgent::is_kill) =>
            {
                vec![watch]
            }
            // This agent kills processes, so it knows at once. Otherwise the answer takes W.
            Known::Dead if self.means.agents.iter().any(FenceAgent::is_kill) => vec![watch, ask_agents],
            Known::Dead => vec![watch],
            Known::EarlierBoot if self.means.reservation.is_some() => vec![bar],
            Known::EarlierBoot => vec![outwait],
            Known::Alive if asks => vec![watch, ask_agents],
            Known::Alive => vec![watch],
            Known::Nothing => {
                let bars = self.means.reservation.is_some();
                let ways = [(bars, bar as Way), (asks, ask_agents)];
                ways.into_iter()
                    .filter(|(has, _)| *has)
                    .map(|(_, way)| way)
                    .collect()
            }
        }
    }

    fn report(&self, victim: Ballot, tried: Tried) {
        let answer = Answer {
            victim,
            serial: self.serial,
            tried,
        };
        self.answers_by_threads
            .send(answer)
            .expect("we hold the receiver");
        (self.wake)();
    }

    fn spawn(&self, victim: LogEntry, way: Way) {
        let (send, wake, serial) = (
            self.answers_by_threads.clone(),
            Arc::clone(&self.wake),
            self.serial,
        );
        let means = Arc::clone(&self.means);
        let body = move || {
            // Core waits for every answer. A program that links this crate may survive a panic.
            let tried = std::panic::catch_unwind(AssertUnwindSafe(|| way(&means, &victim)));
            let mut tried = tried.unwrap_or_else(|_| Tried::failed("the fence has panicked"));
            let restart = tried.restart.take();
            let answer = Answer {
                victim: victim.ballot,
                serial,
                tried,
            };
            // The receiver is gone once the fencer was dropped.
            if send.send(answer).is_ok() {
                wake();
            }
            if let Some(Err(error)) = restart.map(|call| call.switch_on(means.time_max + SWITCH_ON_TIME)) {
                complain(format_args!(
                    "the host at {} is fenced, but may stay off: {error}",
                    victim.addr
                ));
            }
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if let Err(error) = thread.spawn(body) {
            let why = format!("no thread to fence from: {error}");
            self.report(victim.ballot, Tried::failed(why));
        }
    }

    /// Waits for all threads, so that the end of this process leaves no reboot half done.
    pub(crate) fn finish(self) {
        drop(self.answers_by_threads);
        self.answers.iter().for_each(drop);
    }

    /// Why this mount has to register again, if it has.
    pub fn lost_registration(&self) -> Option<&str> {
        self.means.reservation.as_ref()?.lost()
    }

    /// Describes the next fence that a disk has forgotten.
    pub fn next_forgotten(&self) -> Option<String> {
        self.means.reservation.as_ref()?.next_forgotten()
    }

    /// Takes note of a failed request to the volume. It may show that a registration is lost.
    pub fn note_disk_error(&self, error: IoError) {
        if let (IoError::Os(Errno::BADE), Some(reservation)) = (error, &self.means.reservation) {
            reservation.note_conflict();
        }
    }

    /// The next finished request.
    pub fn next_report(&mut self) -> Option<FenceReport> {
        while let Ok(Answer {
            victim,
            serial,
            tried,
        }) = self.answers.try_recv()
        {
            let Some(running) = self.running.get_mut(&victim) else {
                continue;
            };
            if running.serial != serial {
                continue;
            }
            running.ways -= 1;
            running.failures.extend(tried.failures);
            if tried.how.is_none() && running.ways > 0 {
                continue;
            }
            let failures = std::mem::take(&mut running.failures);
            self.running.remove(&victim);
            let why = tried.how.is_none().then(|| failures.join("; "));
            self.means.runtime.note_unfenced(self.means.volume, victim, why);
            return Some(FenceReport {
                victim,
                how: tried.how,
                failures,
            });
        }
        None
    }
}

/// Waits until the victim, a process of this host, is gone, and then for W, until its writes are
/// over.
fn watch(means: &Means, victim: &LogEntry) -> Tried {
    let deadline = Instant::now() + means.time_max;
    while known::look(means, victim) != Known::Dead {
        if Instant::now() >= deadline {
            return Tried::failed(format!(
                "the victim's process on this host is still there: end it with `ostrakon fence-kill --rid {}`",
                victim.ballot.rid
            ));
        }
        std::thread::sleep(LOOK_INTERVAL);
    }
    match known::prove_gone(means, victim) {
        Ok(()) => Tried::done(How::DeadProcess),
        Err(why) => Tried::failed(why),
    }
}

/// Waits until an earlier boot of this host is known to be silent.
fn outwait(means: &Means, victim: &LogEntry) -> Tried {
    match known::await_silence(means, victim) {
        Ok(()) => Tried::done(How::EarlierBoot),
        Err(why) => Tried::failed(why),
    }
}

/// Removes the victim's registrations. If a disk did not abort its commands, waits W for them.
fn bar(means: &Means, victim: &LogEntry) -> Tried {
    let reservation = means.reservation.as_ref().expect("asked only where there is one");
    let barred = match reservation.bar(victim) {
        Ok(barred) => barred,
        Err(why) => return Tried::failed(format!("scsi: {why}")),
    };
    if barred == Barred::OwnHost {
        if known::look(means, victim) == Known::EarlierBoot {
            return outwait(means, victim);
        }
        return Tried::failed(
            "the victim ran on this host, which cannot bar itself: start another host, or reboot this one. If it ran \
             elsewhere, give each host its own /etc/machine-id",
        );
    }
    if barred != Barred::Aborted {
        std::thread::sleep(means.write_time_max);
    }
    Tried::done(How::Barred)
}

fn ask_agents(means: &Means, victim: &LogEntry) -> Tried {
    let parties = Parties {
        own: &means.own,
        victim,
        share_host: matches!(known::look(means, victim), Known::Dead | Known::Alive),
    };
    let mut failures = Vec::new();
    let confirmed = means
        .chain()
        .fence(means.volume, parties, means.time_max, &mut failures);
    let how = if only_kills(means) {
        How::Killed
    } else {
        How::Agent
    };
    Tried {
        how: confirmed.as_ref().map(|call| how(call.agent.to_string())),
        failures,
        restart: confirmed.filter(Call::is_half_a_reboot),
    }
}

/// Whether all fences of the last W were kills. Otherwise the victim may have been waiting for the
/// last write of its own victim. All voters have the same agents.
fn only_kills(means: &Means) -> bool {
    means.agents.iter().all(FenceAgent::is_kill)
        && !means
            .runtime
            .has_confirmed_within(means.volume, means.write_time_max)
}

#[cfg(test)]
mod tests;

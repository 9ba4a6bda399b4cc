//! Records concurrent clients through failovers, and checks what they saw.
//!
//! Two hosts have a voter and a gateway. A third has only a gateway, and so survives each failover.

mod check;
mod clients;
mod faults;
mod record;
mod replicas;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use fastrand::Rng;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::gateways::{Gateways, Role};
use ostrakon_harness::processes::in_own_thread;
use ostrakon_harness::wait::retry;

use crate::client::Client;
use crate::requests::get_all;
use clients::{Gateway, Shared};
pub use faults::{Faults, Freeze};
use record::{Action, History, KEYS, Operation};
pub use replicas::{Effect, Injection, Target};

const ROLES: [Role; 3] = [Role::Both, Role::Both, Role::Gateway];
const SURVIVOR: usize = 2;

/// Each gateway gives this many responses between two failovers, and up to as many more.
const RESPONSES_BETWEEN: u64 = 30;

/// A seat that was killed leads only after this time. The default would make a run slow.
const SHORT_WRITES: [&str; 2] = ["--io-timeout-ms", "600"];

/// The clients and the faults of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Determines the requests. The timing is real, so a seed does not reproduce a run.
    pub seed: u64,
    /// What happens to the leaders.
    pub faults: Faults,
    /// Clients of each gateway that read and write.
    pub workers: usize,
    /// Clients of each gateway that begin watches at old revisions.
    pub late_watchers: usize,
}

/// What a run has checked.
#[derive(Clone, Debug)]
pub struct Stats {
    /// Requests with a response.
    pub acknowledged: usize,
    /// Requests without one.
    pub failed: usize,
    /// Requests, watches and connections that failed on a gateway whose host had no fault.
    pub failed_on_survivors: usize,
    /// Watches, without the one that is the log.
    pub watches: usize,
    /// Their events.
    pub events: usize,
    /// The longest time until a response.
    pub longest_wait: Duration,
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} requests completed, {} failed, {} errors on surviving gateways, {} watches with {} events, \
             longest wait {:.0?}",
            self.acknowledged,
            self.failed,
            self.failed_on_survivors,
            self.watches,
            self.events,
            self.longest_wait
        )
    }
}

/// Executes a plan, with the devices below `parent`.
///
/// Fails if the history breaks a rule, or if a surviving gateway gave an error. Without a fence, such errors
/// are only counted: a late write may evict a healthy node.
pub fn run(binary: &Path, parent: &Path, plan: &Plan) -> Result<Stats> {
    let mut hosts = match &plan.faults {
        Faults::Fenced(_) => Gateways::start(binary, parent, "256M", &ROLES)?,
        Faults::Unfenced(_) => Gateways::start_with_seats(binary, parent, "256M", &ROLES, &SHORT_WRITES)?,
        Faults::Mirrored(injections) => return replicas::run(binary, parent, plan, injections),
    };
    let addrs = [0, 1, 2].map(|host| hosts.addr(host));
    let outcome = play(plan, addrs, &|_| Ok(()), |gateways, rng| {
        inject_leader_faults(&mut hosts, gateways, &plan.faults, rng)
    });
    hosts.with_logs(outcome)
}

/// Moves the calling thread to a host.
type Enter<'a> = &'a (dyn Fn(usize) -> Result<()> + Sync);

/// Records clients of these gateways while `inject` runs, and checks their history.
fn play(
    plan: &Plan,
    addrs: [SocketAddr; 3],
    enter: Enter<'_>,
    inject: impl FnOnce(&[Gateway], &mut Rng) -> Result<()>,
) -> Result<Stats> {
    let gateways = addrs.map(|addr| Gateway {
        addr,
        incarnation: AtomicU64::new(0),
        responses: AtomicU64::new(0),
    });
    let read = || -> Result<i64> {
        enter(SURVIVOR)?;
        Ok(Client::connect(addrs[SURVIVOR])?
            .call(&get_all())?
            .header
            .revision)
    };
    let first = in_own_thread(read)?;
    let shared = Shared {
        started: Instant::now(),
        first,
        newest: AtomicI64::new(first),
        last: AtomicI64::new(i64::MAX),
        stops: AtomicBool::new(false),
        values: AtomicU64::new(0),
        errors: Mutex::default(),
    };
    let (history, played) = record(&gateways, &shared, plan, enter, inject);
    let errors = shared.errors.into_inner().unwrap_or_else(PoisonError::into_inner);
    let stats = stats(&history, errors.len());
    let mut error_lines: Vec<_> = played
        .err()
        .map(|failure| failure.to_string())
        .into_iter()
        .collect();
    for error in errors.into_iter().take(10) {
        match plan.faults {
            Faults::Fenced(_) => error_lines.push(error),
            Faults::Unfenced(_) | Faults::Mirrored(_) => eprintln!("{error}"),
        }
    }
    if let Err((rule, evidence)) = check::check(&history) {
        error_lines.push(format!("the history breaks the rule {rule:?}: {evidence}"));
    }
    ensure(error_lines.is_empty(), || {
        format!("seed {}: {stats}\n{}", plan.seed, error_lines.join("\n"))
    })?;
    Ok(stats)
}

/// Runs the clients during the faults. Also returns whether the plan completed.
fn record(
    gateways: &[Gateway; 3],
    shared: &Shared,
    plan: &Plan,
    enter: Enter<'_>,
    inject: impl FnOnce(&[Gateway], &mut Rng) -> Result<()>,
) -> (History, Result<()>) {
    let mut rng = Rng::with_seed(plan.seed);
    let gateway = |host: usize| {
        enter(host).expect("a thread has entered a host before");
        &gateways[host]
    };
    thread::scope(|scope| {
        let log = scope.spawn(|| shared.watch_all(gateway(SURVIVOR)));
        let mut workers = Vec::new();
        let mut watchers = Vec::new();
        for host in 0..gateways.len() {
            watchers.push(scope.spawn(move || vec![shared.watch_all(gateway(host))]));
            for _ in 0..plan.workers {
                let rng = rng.fork();
                workers.push(scope.spawn(move || shared.work(gateway(host), rng)));
            }
            for _ in 0..plan.late_watchers {
                let rng = rng.fork();
                watchers.push(scope.spawn(move || shared.watch_late(gateway(host), rng)));
            }
        }
        let played = inject(gateways, &mut rng);
        shared.stops.store(true, SeqCst);
        let mut operations: Vec<_> = workers.into_iter().flat_map(join).collect();
        let ended = in_own_thread(|| write_last(shared, gateway(SURVIVOR), &mut operations));
        let history = History {
            first: shared.first,
            operations,
            log: join(log).responses.concat(),
            watches: watchers.into_iter().flat_map(join).collect(),
        };
        (history, played.and(ended))
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Waits until each of these gateways has served more requests.
fn wait_for_responses(gateways: &[Gateway], rng: &mut Rng) -> Result<()> {
    let more = RESPONSES_BETWEEN + rng.u64(..RESPONSES_BETWEEN);
    let goals: Vec<_> = gateways
        .iter()
        .map(|gateway| gateway.responses.load(SeqCst) + more)
        .collect();
    gateways.iter().zip(goals).try_for_each(|(gateway, goal)| {
        retry("answers", || {
            ensure(gateway.responses.load(SeqCst) >= goal, || {
                format!("{} has served too few", gateway.addr)
            })
        })
    })
}

fn inject_leader_faults(
    hosts: &mut Gateways,
    gateways: &[Gateway],
    faults: &Faults,
    rng: &mut Rng,
) -> Result<()> {
    let (faults, freezes) = match faults {
        Faults::Fenced(faults) => (&faults[..], &[][..]),
        Faults::Unfenced(freezes) => (&[][..], &freezes[..]),
        Faults::Mirrored(_) => (&[][..], &[][..]),
    };
    for (number, freeze) in (1..).zip(freezes) {
        wait_for_responses(gateways, rng)?;
        let outcome = freeze.play(hosts, gateways);
        outcome.map_err(|failure| Failure::new(format!("freeze {number} ({freeze:?}): {failure}")))?;
    }
    for (number, &fault) in (1..).zip(faults) {
        wait_for_responses(gateways, rng)?;
        let incarnation = &gateways[hosts.leader()?].incarnation;
        incarnation.fetch_add(1, SeqCst);
        let outcome = hosts.fail_over(fault);
        outcome.map_err(|failure| Failure::new(format!("failover {number} ({fault:?}): {failure}")))?;
        incarnation.fetch_add(1, SeqCst);
    }
    wait_for_responses(gateways, rng)
}

/// Puts each key once more, so that each watch gets an event that it knows as its last.
fn write_last(shared: &Shared, gateway: &Gateway, operations: &mut Vec<Operation>) -> Result<()> {
    let client = Client::connect(gateway.addr)?;
    let now = shared.perform(&client, Action::List, operations)?.revision;
    shared.last.store(now + KEYS as i64, SeqCst);
    for key in 0..KEYS {
        let value = shared.values.fetch_add(1, SeqCst);
        shared.perform(&client, Action::Put { key, value }, operations)?;
    }
    Ok(())
}

fn stats(history: &History, failed_on_survivors: usize) -> Stats {
    let wait = |operation: &Operation| Some(operation.response.as_ref()?.ended - operation.started);
    let waits: Vec<_> = history.operations.iter().filter_map(wait).collect();
    Stats {
        acknowledged: waits.len(),
        failed: history.operations.len() - waits.len(),
        failed_on_survivors,
        watches: history.watches.len(),
        events: history
            .watches
            .iter()
            .flat_map(|watched| &watched.responses)
            .map(Vec::len)
            .sum(),
        longest_wait: waits.into_iter().max().unwrap_or_default(),
    }
}

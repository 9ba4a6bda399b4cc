//! The partial-failure matrix: each component and failure mode, on the leader and on the standby.
//!
//! Each row starts two or three real hosts, injects one fault, and checks the promises of docs/failover-time.md#partial-failures:
//!
//! 1. If some host could serve, one does, within the stated time.
//! 2. If one more fault would stop the service, the log, `status` and the metrics say so.
//! 3. After the fault, the cluster recovers fully, and no acknowledged key is lost.
//! 4. If the verdict is healthy, during the fault or after it, killing the leader leaves a client served.
//! 5. A command advised by `status`, `check` or an error restores health, and the advice disappears.
//! 6. `status` is true and prompt at every moment: see `pair/sampler.rs`.
//!
//! - `table`: the rows, their faults and their times.
//! - `pair`: two hosts in network namespaces, and a gateway.

mod pair;
mod table;

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use ostrakon_harness::failure::{During, Result, ensure, ensure_usage};

pub use table::{Fault, Program, Row, Victim};

use pair::Pair;

/// The deadline for reporting a fault to the operator.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// The deadline for full recovery after a fault ends.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// The deadline for a call of `status`, and how long it may report success after the service has ended.
const STATUS_TIME: Duration = Duration::from_secs(10);

/// Only catches hangs. The documented time limits are checked afterwards.
const WAIT_TIME: Duration = Duration::from_secs(180);

/// Fails one component of one host at a time, and checks the guarantees of docs/failover-time.md#partial-failures.
///
/// Needs root, nft and openssl.
#[derive(Parser, Debug)]
pub struct Options {
    /// Run only the rows whose names contain all of these words, such as `etcd leader link`
    words: Vec<String>,
    /// Number of rows to run in parallel. A row mostly waits
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=16))]
    jobs: u8,
    /// Use the debug build
    #[arg(long)]
    pub debug: bool,
}

/// What a row has measured, from the start of its fault.
#[derive(Debug)]
pub struct Times {
    /// Until the expected host served without further interruption.
    pub served: Duration,
    /// Until the fault was reported.
    pub reported: Option<Duration>,
    /// From the end of the fault until full recovery.
    pub recovered: Duration,
    /// The running hosts that a fence has powered off, until the end of the drill. Host 0 is the first leader.
    pub powered_off: Vec<usize>,
}

/// Runs the table, and prints one line for each row.
pub fn run(binary: &Path, options: &Options) -> Result<()> {
    let mut rows = Row::all();
    rows.retain(|row| options.words.iter().all(|word| row.to_string().contains(word)));
    ensure_usage(!rows.is_empty(), || {
        "no row name contains all of these words".to_owned()
    })?;
    let all = rows.len();
    let waiting = Mutex::new(rows.into_iter());
    let failed = Mutex::new(Vec::new());
    let next = || waiting.lock().expect("the lock is not poisoned").next();
    let work = || {
        while let Some(row) = next() {
            let result = run_row(binary, row, STATUS_TIME).and_then(|times| {
                let limit = row.serve_time();
                ensure(times.served <= limit, || {
                    format!("{times:.1?}, expected service within {limit:?}")
                })?;
                ensure(times.reported <= Some(REPORT_TIME), || {
                    format!("{times:.1?}, expected a report within {REPORT_TIME:?}")
                })?;
                ensure(times.recovered <= RECOVERY_TIME, || {
                    format!("{times:.1?}, expected recovery within {RECOVERY_TIME:?}")
                })?;
                Ok(times)
            });
            match result {
                Ok(times) => println!("ok      {row:<46} {times:.1?}"),
                Err(failure) => {
                    println!("FAILED  {row:<46} {failure}");
                    failed
                        .lock()
                        .expect("the lock is not poisoned")
                        .push(row.to_string());
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..options.jobs {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner().expect("the lock is not poisoned");
    println!("{} of {all} rows passed", all - failed.len());
    ensure(failed.is_empty(), || {
        format!("failed rows: {}", failed.join(", "))
    })
}

/// Checks all guarantees except their deadlines, which a busy machine may miss.
pub fn try_row(binary: &Path, row: Row) -> Result<Times> {
    run_row(binary, row, WAIT_TIME)
}

fn run_row(binary: &Path, row: Row, status_time: Duration) -> Result<Times> {
    let pair = Pair::start(binary, row)?;
    let times = play(&pair, row, status_time);
    times
        .during(format_args!("{row}"))
        .map_err(|failure| pair.keep_logs(failure))
}

fn play(pair: &Pair, row: Row, status_time: Duration) -> Result<Times> {
    within(WAIT_TIME, "a leader with a successor", || pair.is_recovered())?;
    pair.sample_during(status_time, || play_fault(pair, row))
}

fn play_fault(pair: &Pair, row: Row) -> Result<Times> {
    if row.fault == Fault::LinkGoneAfterGateway {
        pair.set_link(pair::GATEWAY, false)?;
        // Both hosts notice that, and tell each other.
        thread::sleep(Duration::from_secs(8));
    }
    let marks = pair.log_marks();
    pair.prepare_fault()?;
    let started_at = Instant::now();
    let is_over = AtomicBool::new(false);
    let (injected, validated) = thread::scope(|scope| {
        let inject = scope.spawn(|| row.inject(pair, &|| is_over.load(Ordering::Relaxed)));
        let validated = check_fault(pair, row, started_at, marks)
            .and_then(|times| act_on_status(pair, row).map(|()| times));
        is_over.store(true, Ordering::Relaxed);
        (inject.join().expect("a fault does not panic"), validated)
    });
    injected?;
    let (served, reported) = validated?;
    let recovered = within(WAIT_TIME, "full recovery", || pair.is_recovered())?;
    pair.has_every_key()?;
    pair.drill()?;
    let powered_off = pair.powered_off();
    let mut leader = pair::LEADER;
    within(WAIT_TIME, "a healthy verdict", || {
        pair.healthy_leader(pair::LEADER).map(|host| leader = host)
    })?;
    pair.fail_over(leader)?;
    Ok(Times {
        served,
        reported,
        recovered,
        powered_off,
    })
}

/// The fourth and fifth promise, while the fault lasts.
fn act_on_status(pair: &Pair, row: Row) -> Result<()> {
    let host = row.server().unwrap_or(pair::STANDBY);
    if row.hands_over() {
        within(WAIT_TIME, "a handover", || pair.leads(pair::STANDBY))?;
    }
    match pair.healthy_leader(host) {
        Ok(_) if row.has_remedy() => ensure(false, || "the verdict is healthy".to_owned()),
        // The fault may return between the verdict and the kill, and leave the other replica out of date.
        Ok(_) if row.program == Program::Replicas && row.flap_times().is_some() => Ok(()),
        Ok(leader) => pair.fail_over(leader),
        Err(_) => pair.follow_advice(host),
    }
}

/// The first two promises, while the fault lasts.
fn check_fault(
    pair: &Pair,
    row: Row,
    started_at: Instant,
    marks: [usize; 2],
) -> Result<(Duration, Option<Duration>)> {
    thread::scope(|scope| {
        let reported = row.symptom().map(|symptom| {
            scope.spawn(move || {
                let mut reported = [false; 3];
                within(WAIT_TIME, "the fault to be reported", || {
                    pair.check_reported(&symptom, marks, &mut reported)
                })
            })
        });
        let served = pair.serves_steadily(row.server(), started_at, row.serve_time());
        let reported = reported.map(|reported| reported.join().expect("a check does not panic"));
        Ok((served?, reported.transpose()?))
    })
}

/// Repeats a check until it succeeds, and returns the elapsed time.
fn within(limit: Duration, what: &str, mut check: impl FnMut() -> Result<()>) -> Result<Duration> {
    let started_at = Instant::now();
    loop {
        match check() {
            Ok(()) => return Ok(started_at.elapsed()),
            Err(why) if started_at.elapsed() > limit => {
                return Err(why).during(format!("timed out after {limit:?} waiting for {what}"));
            }
            Err(_) => thread::sleep(Duration::from_millis(500)),
        }
    }
}

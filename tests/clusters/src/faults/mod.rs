//! The partial-failure matrix: each component and failure mode, on the leader and on the standby.
//!
//! Each row starts two or three real hosts, injects one fault, and checks the promises of docs/faults.md:
//!
//! 1. If some host could serve, one does, within the stated time.
//! 2. If one more fault would stop the service, the log, `status` and the metrics say so.
//! 3. After the fault, the cluster recovers fully, and no acknowledged key is lost.
//! 4. If the verdict is healthy, during the fault or after it, killing the leader leaves a client served.
//! 5. A command advised by `status`, `check` or an error restores health, and the advice disappears.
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
use ostrakon_harness::failure::{During, Result, demand, ensure};

pub use table::{Fault, Program, Row, Victim};

use pair::Pair;

/// The deadline for reporting a fault to the operator.
const TELL_TIME: Duration = Duration::from_secs(30);

/// The deadline for full recovery after a fault ends.
const RETURN_TIME: Duration = Duration::from_secs(30);

/// Only catches hangs. The documented time limits are checked afterwards.
const WAIT_TIME: Duration = Duration::from_secs(180);

/// Takes one part of one host away at a time, and checks the promises of docs/faults.md. Needs root, nft and openssl.
#[derive(Parser, Debug)]
pub struct Options {
    /// Only the rows whose names have each of these words, such as `etcd leader link`
    words: Vec<String>,
    /// Rows at once. Most of a row is waiting
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=16))]
    jobs: u8,
    /// Try the debug build
    #[arg(long)]
    pub debug: bool,
}

/// What a row has measured, from the start of its fault.
#[derive(Debug)]
pub struct Times {
    /// Until the expected host served without further interruption.
    pub served: Duration,
    /// Until the fault was reported.
    pub told: Option<Duration>,
    /// From the end of the fault until full recovery.
    pub returned: Duration,
}

/// Runs the table, and prints one line for each row.
pub fn run(binary: &Path, options: &Options) -> Result<()> {
    let mut rows = Row::all();
    rows.retain(|row| options.words.iter().all(|word| row.to_string().contains(word)));
    demand(!rows.is_empty(), || "no row has all of these words".to_owned())?;
    let (all, waiting, failed) = (rows.len(), Mutex::new(rows.into_iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().expect("no holder panics").next();
    let work = || {
        while let Some(row) = next() {
            let result = try_row(binary, row).and_then(|times| {
                let limit = row.serve_time();
                ensure(times.served <= limit, || {
                    format!("{times:.1?}, expected service within {limit:?}")
                })?;
                ensure(times.told <= Some(TELL_TIME), || {
                    format!("{times:.1?}, expected a report within {TELL_TIME:?}")
                })?;
                ensure(times.returned <= RETURN_TIME, || {
                    format!("{times:.1?}, expected recovery within {RETURN_TIME:?}")
                })?;
                Ok(times)
            });
            match result {
                Ok(times) => println!("ok      {row:<46} {times:.1?}"),
                Err(failure) => {
                    println!("FAILED  {row:<46} {failure}");
                    failed.lock().expect("no holder panics").push(row.to_string());
                }
            }
        }
    };
    thread::scope(|scope| (0..options.jobs).for_each(|_| drop(scope.spawn(work))));
    let failed = failed.into_inner().expect("no holder panics");
    println!("{} of {all} rows hold", all - failed.len());
    ensure(failed.is_empty(), || {
        format!("these rows have failed: {}", failed.join(", "))
    })
}

/// Checks all guarantees except their deadlines, which a busy machine may miss.
pub fn try_row(binary: &Path, row: Row) -> Result<Times> {
    let pair = Pair::start(binary, row)?;
    let times = play(&pair, row);
    times
        .during(format_args!("{row}"))
        .map_err(|failure| pair.keep_logs(failure))
}

fn play(pair: &Pair, row: Row) -> Result<Times> {
    within(WAIT_TIME, "a leader with a successor", || pair.is_whole())?;
    if row.fault == Fault::LinkGoneAfterGateway {
        pair.set_link(pair::GATEWAY, false)?;
        // Both hosts notice that, and tell each other.
        thread::sleep(Duration::from_secs(8));
    }
    let marks: [usize; 2] = pair.log_marks();
    pair.prepare_fault()?;
    let (begun, is_over): (Instant, AtomicBool) = (Instant::now(), AtomicBool::new(false));
    let (struck, judged) = thread::scope(|scope| {
        let strike = scope.spawn(|| row.strike(pair, &|| is_over.load(Ordering::Relaxed)));
        let judged =
            judge_fault(pair, row, begun, marks).and_then(|times| act_on_status(pair, row).map(|()| times));
        is_over.store(true, Ordering::Relaxed);
        (strike.join().expect("a fault does not panic"), judged)
    });
    struck?;
    let (served, told) = judged?;
    let returned = within(WAIT_TIME, "all to be as before", || pair.is_whole())?;
    pair.has_every_key()?;
    pair.drill()?;
    let mut leader: usize = pair::LEADER;
    within(WAIT_TIME, "a healthy verdict", || {
        pair.healthy_leader(pair::LEADER).map(|host| leader = host)
    })?;
    pair.fail_over(leader)?;
    Ok(Times {
        served,
        told,
        returned,
    })
}

/// The last two promises, while the fault lasts.
fn act_on_status(pair: &Pair, row: Row) -> Result<()> {
    let host: usize = row.server().unwrap_or(pair::STANDBY);
    if row.hands_over() {
        within(WAIT_TIME, "a handover", || pair.leads(pair::STANDBY))?;
    }
    match pair.healthy_leader(host) {
        Ok(_) if row.has_remedy() => ensure(false, || "the verdict is healthy".to_owned()),
        // The fault may return between the verdict and the kill, and leave the other replica out of date.
        Ok(_) if row.program == Program::Replicas && row.rhythm().is_some() => Ok(()),
        Ok(leader) => pair.fail_over(leader),
        Err(_) => pair.follow_advice(host),
    }
}

/// The first two promises, while the fault lasts.
fn judge_fault(
    pair: &Pair,
    row: Row,
    begun: Instant,
    marks: [usize; 2],
) -> Result<(Duration, Option<Duration>)> {
    thread::scope(|scope| {
        let told = row.sign().map(|sign| {
            scope.spawn(move || {
                let mut told = [false; 3];
                within(WAIT_TIME, "the operator to be told", || {
                    pair.tells(&sign, marks, &mut told)
                })
            })
        });
        let served = pair.serves_for_good(row.server(), begun, row.serve_time());
        let told = told.map(|told| told.join().expect("a look does not panic"));
        Ok((served?, told.transpose()?))
    })
}

/// Repeats a check until it succeeds, and returns the elapsed time.
fn within(limit: Duration, what: &str, mut look: impl FnMut() -> Result<()>) -> Result<Duration> {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(()) => return Ok(begun.elapsed()),
            Err(why) if begun.elapsed() > limit => {
                return Err(why).during(format!("waited {limit:?} for {what}"));
            }
            Err(_) => thread::sleep(Duration::from_millis(500)),
        }
    }
}

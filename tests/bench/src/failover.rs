//! Failover time: from the leader's failure until its successor serves.

use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Fence, TEST_TIMEOUT};
use ostrakon_harness::failure::Result;
use rustix::process::Signal;

use crate::peers::{Etcd, Sanlock};
use crate::report::spread;
use crate::rotation::Rotation;
use crate::{Bench, server, switch, voter};

const TEXT: &str = "\
Time from killing, freezing or stopping the leader until its successor serves a client. The *agent* fence
kills a process. The *switch* fence confirms at once, like an ideal power switch; a service then waits
`io-timeout` before it starts.";

/// Times after each signal, and times to join.
#[derive(Default)]
pub(crate) struct Times {
    pub(crate) killed: Vec<Duration>,
    pub(crate) frozen: Vec<Duration>,
    pub(crate) clean: Vec<Duration>,
    pub(crate) join: Vec<Duration>,
}

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    // sanlock only waits, for over a minute, so it runs beside the others.
    let sanlock = (!bench.quick).then(|| {
        let started = Sanlock::start(bench, 1);
        std::thread::spawn(|| started.and_then(Sanlock::fail_over))
    });
    let mut rows: Vec<Vec<String>> = Vec::new();
    let measured = ostrakon_and_etcd(bench, &mut rows);
    let label = "sanlock, I/O timeout 1 s";
    let times = sanlock.map(|thread| thread.join().expect("no measurement panics"));
    if let Some(times) = times.and_then(|times| bench.report.optional(label, times)) {
        row(&mut rows, label, &times);
    }
    let head = ["", "killed, ms", "frozen, ms", "clean stop, ms", "join, ms"];
    bench.report.table("Failover with a fence", TEXT, &head, &rows);
    measured
}

fn ostrakon_and_etcd(bench: &mut Bench, rows: &mut Vec<Vec<String>>) -> Result<()> {
    let rounds = bench.rounds();
    ostrakon(bench, rows)?;
    for (label, tight) in [("etcd", false), ("etcd, tuned", true)] {
        let times = Etcd::start(bench, tight).and_then(|mut etcd| etcd.failovers(rounds));
        if let Some(times) = bench.report.optional(label, times) {
            row(rows, label, &times);
        }
    }
    Ok(())
}

/// Measures each build with each fence, and with slower disks.
fn ostrakon(bench: &Bench, rows: &mut Vec<Vec<String>>) -> Result<()> {
    let mut builds: Vec<(&str, &Path)> = vec![("ostrakon", &bench.binary)];
    builds.extend(bench.before.as_deref().map(|binary| ("before", binary)));
    let mut rotation = Rotation::default();
    let setups = [
        ("agent", Fence::Kill, 0),
        ("switch", switch()?, 0),
        ("agent, 1 ms added disk latency", Fence::Kill, 1),
        ("agent, 10 ms added disk latency", Fence::Kill, 10),
        ("lease", Fence::Lease, 0),
    ];
    for (setup, fence, delay_ms) in setups {
        // Nothing kills a frozen leader under a lease, and it would stay in the cluster.
        let rounds = if matches!(fence, Fence::Lease) {
            1
        } else {
            bench.rounds()
        };
        let delay = format!("--io-delay-ms={delay_ms}");
        for index in rotation.next_order(builds.len()) {
            let (build, binary) = builds[index];
            let times = failovers(bench, binary, &fence, &[&delay], rounds)?;
            row(rows, &format!("{build}, {setup}"), &times);
        }
    }
    Ok(())
}

fn row(rows: &mut Vec<Vec<String>>, label: &str, times: &Times) {
    rows.push(vec![
        label.to_owned(),
        spread(&times.killed),
        spread(&times.frozen),
        spread(&times.clean),
        spread(&times.join),
    ]);
}

fn failovers(
    bench: &Bench,
    binary: &Path,
    fence: &Fence,
    arguments: &[&str],
    rounds: usize,
) -> Result<Times> {
    let (mut cluster, client) = bench.cluster(binary, fence, arguments)?;
    let mut times = Times::default();
    let signals = [Signal::KILL, Signal::TERM, Signal::STOP].repeat(rounds);
    for (round, signal) in signals.into_iter().enumerate() {
        // Let post-election work finish. After a power-switch fence, that takes another W.
        let after_switch = matches!(fence, Fence::Other(_)) && signal != Signal::STOP;
        std::thread::sleep(Duration::from_millis(if after_switch { 4_500 } else { 500 }));
        let (leader, term) = server(&cluster)?;
        let from = cluster.log().mark();
        let started = Instant::now();
        cluster.get_mut(leader).signal(signal)?;
        let served = cluster.wait(
            from,
            TEST_TIMEOUT * 2,
            "the client to be served again",
            |record| {
                let later = record.event.term.is_some_and(|found| found > term);
                (record.node == client && record.event.kind == Kind::Connected && later)
                    .then_some(record.seen)
            },
        )?;
        let place = match signal {
            Signal::KILL => &mut times.killed,
            Signal::STOP => &mut times.frozen,
            _ => &mut times.clean,
        };
        place.push(served - started);
        let started = Instant::now();
        let next = voter(&mut cluster, &format!("next{round}"), fence, arguments)?;
        times
            .join
            .push(cluster.wait_event(next, Kind::Connected, Mark::START)?.seen - started);
    }
    Ok(times)
}

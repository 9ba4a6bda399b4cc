//! Compares the etcd gateway with etcd, using etcd's own client.

mod chart;
pub(crate) mod features;
mod figure;
mod go;
pub(crate) mod library;
mod lineup;
mod loads;
pub(crate) mod operations;
mod pauses;
pub(crate) mod resync;
mod stores;
mod system;
pub(crate) mod tools;
pub(super) mod tuned;

use std::path::Path;
use std::time::Duration;

use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::Fault;

use crate::Bench;
use crate::peers::{Etcd, EtcdOptions, etcd_version};
use crate::report::CHART;
use figure::{Column, Figure, rows};
use go::Client;
use lineup::Lineup;
use loads::{IMPORTED, LARGE_READS, PUTS, RANGE, SLOW_DISK, SMALL_REQUESTS};
use pauses::{Pauses, RETRY_TIMEOUT};
use system::{Setup, System};

const DISK_DELAY: Duration = Duration::from_millis(1);
const BEYOND_CACHE: &str = "a range of 40 MB, with a 30 MiB store cache";

/// How long a load runs on one system before the next system has its turn.
const SLICE: Duration = Duration::from_secs(1);
const QUICK_SLICE: Duration = Duration::from_millis(50);

/// One setup's column in each table.
#[derive(Default)]
struct Results {
    small: Column,
    large: Column,
    slow_disk: Column,
    memory: Column,
    failover: Column,
}

/// A title, the text above the table, and where its columns are.
type Table = (&'static str, &'static str, fn(&Results) -> &Column);

const TABLES: [Table; 5] = [
    (
        "Small requests",
        "Requests per second, with the p99 latency in ms. Values have 256 bytes, and gets are linearizable.\n\
         An *update* is Kubernetes' transaction: 4 kB, under a watch.",
        |results| &results.small,
    ),
    (
        "Small requests on a slower disk",
        "The same, with 1 ms of added disk latency.",
        |results| &results.slow_disk,
    ),
    ("Large requests", "Latency in ms.", |results| &results.large),
    (
        "Memory",
        "Peak resident memory of the leader's host, in MiB. No client compacts. etcd's figure includes its\n\
         mapped database, which the kernel can reclaim.",
        |results| &results.memory,
    ),
    (
        "Failover for etcd clients",
        "The longest time between two acknowledged puts at a surviving host, in ms.",
        |results| &results.failover,
    ),
];

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let client = Client::build()?;
    let dir = bench.sandbox("snapshot")?;
    let snapshot = dir.dir().join("snapshot.db");
    let saved = Etcd::start_with(bench, EtcdOptions::members(1)).and_then(|etcd| {
        client.fill(etcd.addrs[0], IMPORTED)?;
        etcd.save(&snapshot)
    });
    let snapshot = bench.report.optional("import", saved).map(|()| &*snapshot);
    let mut lineup = Lineup::new(&client, if bench.quick { QUICK_SLICE } else { SLICE });
    measure(bench, &client, snapshot, &mut lineup);
    // A failure must not lose the rows that were measured before it.
    let mut outcome: Result<()> = Ok(());
    let all = lineup.finish().map(|(setup, results, failure)| {
        match (setup, failure) {
            (_, None) => {}
            (Setup::OneDisk | Setup::Replicas, Some(failure)) => outcome = Err(failure),
            (_, Some(failure)) => bench.report.missing(setup.name(), &failure),
        }
        results
    });
    let text = format!(
        "Two ostrakon hosts without a fence, and etcd {} with its default settings. All servers and\n\
         clients share the machine and its disk.\n\n![Speed relative to one etcd member]({CHART})",
        etcd_version()
    );
    bench.report.section("Compared with etcd", &text);
    let head: Vec<&str> = [""].into_iter().chain(Setup::ALL.map(Setup::name)).collect();
    let tables = TABLES.map(|(title, text, column)| {
        let columns = all.each_ref().map(column);
        bench.report.table(title, text, &head, &rows(&columns));
        (title, columns)
    });
    bench.report.chart = Some(chart::draw(&tables));
    outcome
}

fn measure(bench: &Bench, client: &Client, snapshot: Option<&Path>, lineup: &mut Lineup<'_>) {
    lineup.start(|setup| System::start(bench, setup, Duration::ZERO));
    for (name, load) in SMALL_REQUESTS {
        lineup.rate(name, load, |results| &mut results.small);
    }
    lineup.peak_memory("during the small requests");
    for (name, load) in LARGE_READS {
        lineup.latency(name, load);
    }
    lineup.peak_memory("during all requests, without the import");

    lineup.use_followers();
    lineup.rate("puts, 64 clients at a follower", PUTS, |results| {
        &mut results.small
    });
    for fault in [Fault::Kill, Fault::Freeze] {
        let mut pauses = Setup::ALL.map(|_| Pauses::new(fault, RETRY_TIMEOUT));
        for _ in 0..bench.rounds() {
            lineup.in_turn(|running, _| pauses[running.setup as usize].measure(&mut running.system));
        }
        lineup.in_turn(|running, results| {
            results.failover.extend(pauses[running.setup as usize].column());
            Ok(())
        });
    }

    // etcd has no such limit: it reads through the kernel's page cache.
    lineup.start(|setup| System::start_with(bench, setup, Duration::ZERO, &["--store-cache=30M"]));
    lineup.latency(BEYOND_CACHE, RANGE);
    lineup.peak_memory(&format!("only {BEYOND_CACHE}"));

    lineup.start(|setup| System::start(bench, setup, DISK_DELAY));
    for (name, load) in SLOW_DISK {
        lineup.rate(name, load, |results| &mut results.slow_disk);
    }

    let Some(snapshot) = snapshot else { return };
    lineup.start_empty(|setup| System::start(bench, setup, Duration::ZERO));
    lineup.in_turn(|running, results| {
        // Each member of etcd restores by itself, so three take as long as one.
        if running.setup == Setup::ThreeMembers {
            return Ok(());
        }
        let time = running.system.import(snapshot)?;
        client.expect_count(running.system.addr(0), IMPORTED)?;
        let figure = Figure::latency("import of a snapshot with 500,000 keys", &[time]);
        results.large.push(figure);
        Ok(())
    });
}

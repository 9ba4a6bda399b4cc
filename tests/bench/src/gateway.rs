//! Compares the etcd gateway with etcd, using etcd's own client.

mod chart;
mod figure;
mod go;
mod loads;
mod pauses;
pub(crate) mod resync;
mod system;
pub(super) mod tuned;

use std::path::Path;
use std::time::Duration;

use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::Fault;

use crate::Bench;
use crate::peers::{Etcd, EtcdOptions, etcd_version};
use crate::report::{CHART, number, percentiles};
use figure::{Column, Figure, rows};
use go::{Client, Load, Times};
use loads::{IMPORTED, LARGE_READS, PUTS, RANGE, READ, SLOW_DISK, SMALL_REQUESTS};
use system::{Setup, System};

const DISK_DELAY: Duration = Duration::from_millis(1);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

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
    // A failure must not lose the rows that were measured before it.
    let mut outcome: Result<()> = Ok(());
    let all = Setup::ALL.map(|setup| {
        eprintln!("{}", setup.name());
        let mut results = Results::default();
        match (setup, measure(bench, &client, setup, snapshot, &mut results)) {
            (_, Ok(())) => {}
            (Setup::OneDisk | Setup::Replicas, failed) => outcome = failed,
            (_, Err(failure)) => bench.report.missing(setup.name(), &failure),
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

fn measure(
    bench: &Bench,
    client: &Client,
    setup: Setup,
    snapshot: Option<&Path>,
    results: &mut Results,
) -> Result<()> {
    let mut system = System::start(bench, setup, Duration::ZERO)?;
    let mut meter: Meter<'_> = Meter::at_leader(bench, client, &system)?;
    results.small = meter.rates(&SMALL_REQUESTS)?;
    results.memory.push(meter.peak("during the small requests"));
    for (name, load) in LARGE_READS {
        client.fill(system.addr(meter.host), load.keys)?;
        results.large.push(Figure::latency(name, &meter.run(load)?.each));
    }
    results
        .memory
        .push(meter.peak("during all requests, without the import"));
    if system.hosts() > 1 {
        meter.host = (meter.host + 1) % system.hosts();
        results
            .small
            .extend(meter.rates(&[("puts, 64 clients at a follower", PUTS)])?);
        for fault in [Fault::Kill, Fault::Freeze] {
            results
                .failover
                .extend(pauses::measure(&mut system, fault, bench.rounds())?);
        }
    }
    drop(system);
    measure_beyond_cache(bench, client, setup, results)?;
    results.slow_disk =
        Meter::at_leader(bench, client, &System::start(bench, setup, DISK_DELAY)?)?.rates(&SLOW_DISK)?;
    // Each member of etcd restores by itself, so three take as long as one.
    if let Some(snapshot) = snapshot
        && setup != Setup::ThreeMembers
    {
        let mut empty = System::start(bench, setup, Duration::ZERO)?;
        let time = empty.import(snapshot)?;
        client.expect_count(empty.addr(0), IMPORTED)?;
        results
            .large
            .push(Figure::latency("import of a snapshot with 500,000 keys", &[time]));
    }
    Ok(())
}

/// etcd has no such limit: it reads through the kernel's page cache.
fn measure_beyond_cache(bench: &Bench, client: &Client, setup: Setup, results: &mut Results) -> Result<()> {
    const NAME: &str = "a range of 40 MB, with a 30 MiB store cache";
    let system = System::start_with(bench, setup, Duration::ZERO, &["--store-cache=30M"])?;
    let mut meter: Meter<'_> = Meter::at_leader(bench, client, &system)?;
    client.fill(system.addr(meter.host), RANGE.keys)?;
    results.large.push(Figure::latency(NAME, &meter.run(RANGE)?.each));
    results.memory.push(meter.peak(&format!("only {NAME}")));
    Ok(())
}

/// Runs loads at one host, and samples its memory meanwhile.
struct Meter<'a> {
    client: &'a Client,
    system: &'a System,
    host: usize,
    time: Duration,
    peak_mib: f64,
}

impl<'a> Meter<'a> {
    fn at_leader(bench: &Bench, client: &'a Client, system: &'a System) -> Result<Self> {
        let host = system.leader()?;
        client.fill(system.addr(host), READ)?;
        Ok(Self {
            client,
            system,
            host,
            time: Duration::from_millis(if bench.quick { 200 } else { 4000 }),
            peak_mib: 0.0,
        })
    }

    fn run(&mut self, load: Load) -> Result<Times> {
        let client = self.client;
        let addr = self.system.addr(self.host);
        let time = self.time;
        std::thread::scope(|scope| {
            let running = scope.spawn(move || client.run(addr, load, time));
            while !running.is_finished() {
                self.peak_mib = self.peak_mib.max(self.system.memory_mib(self.host));
                std::thread::sleep(MEMORY_INTERVAL);
            }
            running.join().expect("no load panics")
        })
    }

    fn rates(&mut self, loads: &[(&str, Load)]) -> Result<Column> {
        let rate = |&(name, load): &(&str, Load)| {
            let Times { total, mut each } = self.run(load)?;
            let rate = each.len() as f64 / total.as_secs_f64();
            let text = format!("{} ({})", number(rate), percentiles(&mut each, &[99]));
            Ok(Figure {
                speed: Some(rate),
                ..Figure::plain(name, text)
            })
        };
        loads.iter().map(rate).collect()
    }

    fn peak(&self, name: &str) -> Figure {
        Figure::plain(name, number(self.peak_mib))
    }
}

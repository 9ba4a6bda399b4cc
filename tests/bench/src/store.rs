//! The store: puts a second, fail-overs under load, watchers, and the election under load.

mod ceilings;
mod embedded;
pub(crate) mod etcd;
pub(crate) mod kills;
mod reads;
mod soak;

use std::io;
use std::time::{Duration, Instant};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, MountId};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::output;
use ostrakon_load::{Load, LoadOptions, Puts, Tally, key};

use crate::idle::Usage;
use crate::peers::{Etcd, fill};
use crate::report::number;
use crate::{Bench, server};

const PUTS_TEXT: &str = "\
The small store has 100,000 keys, and the large one 5 million. Compare the others with the small one.
redb and SQLite have no network and no history.";

const PUTS_HEAD: [&str; 7] = [
    "",
    "clients",
    "puts a second",
    "median, ms",
    "p99, ms",
    "server, MiB",
    "blocks written for each put",
];

const WATCH_TEXT: &str = "\
From a put until the last of 512 watchers has it.";

const WATCH_HEAD: [&str; 3] = ["", "puts", "last watcher: median / p99 / longest, ms"];

const PATIENCE: Duration = Duration::from_secs(600);
const CLIENTS: [usize; 3] = [1, 64, 256];
const MOUNTS_AND_LANES: [(usize, usize); 5] = [(1, 1), (64, 1), (256, 1), (4, 16), (4, 64)];
const WATCHERS: usize = 512;

/// Our clients take this long to notice that they have a put to make. etcd gets the same pause.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

const SMALL: Puts = Puts {
    keys: 100_000,
    value_bytes: 100,
    fills: false,
    lanes: 1,
};

const LARGE: Puts = Puts {
    keys: 5_000_000,
    value_bytes: 300,
    fills: false,
    lanes: 1,
};

/// The name of each store, its puts, and its MiB.
const SIZES: [(&str, Puts, usize); 2] = [("small", SMALL, 1024), ("large", LARGE, 4096)];

/// The length of each measurement, and the rows of the tables.
#[derive(Default)]
struct Tables {
    time: Duration,
    watched_puts: usize,
    rates: Vec<Vec<String>>,
    watches: Vec<Vec<String>>,
    soaks: Vec<Vec<String>>,
}

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let mut tables = Tables {
        time: Duration::from_secs(if bench.quick { 1 } else { 10 }),
        watched_puts: if bench.quick { 20 } else { 500 },
        ..Tables::default()
    };
    // A failure must not lose the rows that were measured before it.
    let ours = tables.add_ours(bench);
    let etcd = tables.add_etcd(bench);
    bench.report.optional("etcd beside the store", etcd);
    let reads = reads::run(bench, tables.time / 3);
    let sandbox = bench.sandbox("embedded")?;
    let (report, folder) = (&mut bench.report, sandbox.folder());
    let redb = report.optional("redb", embedded::redb(folder, tables.time));
    let sqlite = report.optional("SQLite", embedded::sqlite(folder, tables.time));
    tables.rates.extend(redb.into_iter().chain(sqlite).flatten());
    report.table("Store: durable puts", PUTS_TEXT, &PUTS_HEAD, &tables.rates);
    if let Some(rows) = report.optional("Store: reads", reads) {
        report.table("Store: reads", reads::TEXT, &reads::HEAD, &rows);
    }
    let title = "Store: what the machine allows";
    if let Some(rows) = report.optional(title, ceilings::run(sandbox.image(), tables.time)) {
        report.table(title, ceilings::TEXT, &ceilings::HEAD, &rows);
    }
    report.table("Store: watchers", WATCH_TEXT, &WATCH_HEAD, &tables.watches);
    report.table(
        "Store: the election under load",
        soak::TEXT,
        &soak::HEAD,
        &tables.soaks,
    );
    ours
}

impl Tables {
    fn add_ours(&mut self, bench: &Bench) -> Result<()> {
        let seconds = bench.soak_minutes.map(|minutes| 60 * minutes);
        let seconds = seconds.unwrap_or(if bench.quick { 3 } else { 60 });
        for (name, puts, mib) in SIZES.into_iter().take(if bench.quick { 1 } else { 2 }) {
            let (mut cluster, label) = (filled(bench, puts, mib)?, format!("ostrakon, {name}"));
            self.add_rates(&cluster, &label, puts, &MOUNTS_AND_LANES)?;
            let watchers = connect(&cluster, WATCHERS)?;
            let first = put(
                &cluster,
                1,
                Puts {
                    keys: 1,
                    fills: true,
                    ..puts
                },
                None,
            )?
            .revisions[0];
            watchers.watch(first);
            watchers.wait_told(first, PATIENCE)?;
            self.add_rates(
                &cluster,
                &format!("{label}, idle watchers"),
                puts,
                &MOUNTS_AND_LANES[..2],
            )?;
            watchers.leave(PATIENCE)?;
            self.add_watch(&label, watch(&cluster, self.watched_puts)?);
            self.soaks.push(soak::run(&mut cluster, name, puts, seconds)?);
        }
        Ok(())
    }

    fn add_rates(
        &mut self,
        cluster: &Cluster,
        name: &str,
        puts: Puts,
        loads: &[(usize, usize)],
    ) -> Result<()> {
        for &(mounts, lanes) in loads {
            let name = format!("{name}{}", if lanes > 1 { ", four mounts" } else { "" });
            let puts = |time| Ok(put(cluster, mounts, Puts { lanes, ..puts }, Some(time))?.times);
            self.add_rate(&name, mounts * lanes, (cluster, server(cluster)?.0), puts)?;
        }
        Ok(())
    }

    /// Adds the row of a server. `puts` runs for the given time, and returns the time of each put.
    fn add_rate(
        &mut self,
        name: &str,
        clients: usize,
        (cluster, server): (&Cluster, MountId),
        puts: impl FnOnce(Duration) -> Result<Vec<Duration>>,
    ) -> Result<()> {
        let written = || cluster.get(server).storage_bytes().map(|(_, written)| written);
        let (before, times) = (written()?, puts(self.time)?);
        let blocks = (written()? - before) as f64 / (BLOCK_BYTES * times.len()) as f64;
        let costs = [Usage::of(cluster, server)?.memory, blocks].map(number);
        self.rates.push(rate_row(name, clients, self.time, times, costs));
        Ok(())
    }

    fn add_etcd(&mut self, bench: &Bench) -> Result<()> {
        let etcd = Etcd::start_with(bench, crate::peers::EtcdOptions::members(1))?;
        for clients in CLIENTS {
            let puts = |time| etcd::puts(etcd.addrs[0], clients, time).during("putting");
            self.add_rate("etcd", clients, (&etcd.cluster, etcd.members[0]), puts)?;
        }
        let times = etcd::watch(etcd.addrs[0], self.watched_puts).during("watching")?;
        self.add_watch("etcd", times);
        Ok(())
    }

    fn add_watch(&mut self, name: &str, mut times: Vec<Duration>) {
        let told = percentiles(&mut times, &[50, 99, 100]);
        self.watches
            .push(vec![name.to_owned(), times.len().to_string(), told]);
    }
}

fn start(bench: &Bench, mib: usize) -> Result<Cluster> {
    let mut cluster = bench.sandbox("store")?;
    // A write to a hole of a file also waits for the journal of its filesystem.
    fill(cluster.image(), mib)?;
    let mut format = cluster.tool().command(&["format", "--store", "--quorum-count=1"]);
    output(format.arg(cluster.image()))?;
    let voters = [cluster.voter("one")?, cluster.voter("two")?];
    cluster.wait_connected(&voters, Mark::START)?;
    Ok(cluster)
}

fn filled(bench: &Bench, puts: Puts, mib: usize) -> Result<Cluster> {
    let cluster = start(bench, mib)?;
    put(&cluster, 4, Puts { fills: true, ..puts }, None).map(|_| cluster)
}

fn connect(cluster: &Cluster, clients: usize) -> Result<Load> {
    let (image, sources) = (cluster.image().to_owned(), Vec::new());
    let load = Load::start(LoadOptions {
        image,
        clients,
        sources,
    })?;
    load.wait_welcomed(0, Instant::now(), PATIENCE)?;
    Ok(load)
}

/// Puts for this time, or until the store is filled.
fn put(cluster: &Cluster, clients: usize, puts: Puts, time: Option<Duration>) -> Result<Tally> {
    let load = connect(cluster, clients)?;
    load.set_puts(Some(puts));
    if let Some(time) = time {
        std::thread::sleep(time);
        load.set_puts(None);
    }
    let tally = load.wait_puts(PATIENCE)?;
    load.leave(PATIENCE)?;
    ensure(tally.failures.is_empty(), || {
        format!("a put has failed: {}", tally.failures[0])
    })?;
    Ok(tally)
}

/// For each of these puts, the time until the last watcher has the change.
fn watch(cluster: &Cluster, rounds: usize) -> Result<Vec<Duration>> {
    let (watchers, putter) = (connect(cluster, WATCHERS)?, connect(cluster, 1)?);
    let (keys, fills, mut times) = (1, true, Vec::new());
    // The first put only shows that all watches have begun.
    for round in 0..=rounds {
        putter.set_puts(Some(Puts { keys, fills, ..SMALL }));
        let tally = putter.wait_puts(PATIENCE)?;
        let (Some(begun), &[revision]) = (tally.last_begun, &tally.revisions[..]) else {
            return Err(cluster.failed(&format!("expected one put, found {tally:?}")));
        };
        if round == 0 {
            watchers.watch(revision);
        }
        times.push(watchers.wait_told(revision, PATIENCE)? - begun);
    }
    watchers.leave(PATIENCE)?;
    putter.leave(PATIENCE)?;
    Ok(times.split_off(1))
}

/// Gives each client a thread, in which it repeats its request. Returns the time of each request.
pub(crate) fn repeat<F: FnMut() -> io::Result<()>>(
    clients: usize,
    time: Duration,
    client: impl Fn() -> io::Result<F> + Sync,
) -> io::Result<Vec<Duration>> {
    let until = Instant::now() + time;
    let run = || {
        let (mut request, mut times) = (client()?, Vec::new());
        while Instant::now() < until {
            let begun = Instant::now();
            request()?;
            times.push(begun.elapsed());
        }
        Ok(times)
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|_| scope.spawn(run)));
        let times = threads
            .into_iter()
            .map(|thread| thread.join().expect("no client panics"));
        Ok(times.collect::<io::Result<Vec<_>>>()?.concat())
    })
}

/// These percentiles in milliseconds, with slashes between them.
pub(crate) fn percentiles(times: &mut [Duration], percents: &[usize]) -> String {
    times.sort_unstable();
    let at = |percent: usize| times.get((times.len() * percent).div_ceil(100).checked_sub(1)?);
    let found = percents.iter().copied().filter_map(at);
    Vec::from_iter(found.map(|time| number(time.as_secs_f64() * 1000.0))).join(" / ")
}

fn rate_row(
    name: &str,
    clients: usize,
    time: Duration,
    mut times: Vec<Duration>,
    [memory, blocks]: [String; 2],
) -> Vec<String> {
    vec![
        name.to_owned(),
        clients.to_string(),
        number(times.len() as f64 / time.as_secs_f64()),
        percentiles(&mut times, &[50]),
        percentiles(&mut times, &[99]),
        memory,
        blocks,
    ]
}

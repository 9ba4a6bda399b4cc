//! The etcd front beside etcd with one member and with three. All have the same gRPC client.

mod pauses;
mod system;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::build;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::fronts::Fault;
use ostrakon_load::key;

use crate::Bench;
use crate::peers::Etcd;
use crate::report::number;
use crate::store::etcd::{self, Connection};
use crate::store::{percentiles, repeat};
use system::{System, Volume};

const TEXT: &str = "\
The same gRPC client for all. The front has two hosts. Gets are linearizable. Processor time is that
of all servers, and memory that of all processes of the leader's host.";

const HEAD: [&str; 5] = [
    "",
    "with a fence",
    "without a fence",
    "etcd, one member",
    "etcd, three members",
];

const CLIENTS: [usize; 3] = [1, 64, 256];

/// Gets and lists each have this many keys.
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 100;

/// The objects of a list begin at this key, above the keys of all puts.
const FIRST_OBJECT: u64 = 1_000_000;
const OBJECT_BYTES: usize = 1000;

/// As kubectl asks.
const PAGE_KEYS: u64 = 500;

const FILLERS: u64 = 50;
const MEMORY_INTERVAL: Duration = Duration::from_millis(200);

/// The name of each row, and its value for one system.
type Column = Vec<(String, String)>;

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    if bench.program.is_none() {
        build("ostrakon-etcd", !cfg!(debug_assertions))?;
    }
    // A failure must not lose the rows that were measured before it.
    let mut columns: [Column; 4] = Default::default();
    let ours = [(Volume::Fenced, 0), (Volume::Unfenced, 1)]
        .into_iter()
        .try_for_each(|(volume, index)| measure(bench, System::fronts(bench, volume)?, &mut columns[index]));
    for (members, index) in [(1, 2), (3, 3)] {
        let etcd = Etcd::start_members(bench, members, false);
        let measured = etcd.and_then(|etcd| measure(bench, System::Etcd(etcd), &mut columns[index]));
        bench.report.optional(HEAD[1 + index], measured);
    }
    // All columns have their rows in the same order, but some end early.
    let longest = columns.iter().max_by_key(|column| column.len());
    let row = |(index, (name, _)): (usize, &(String, String))| {
        let values = columns
            .iter()
            .map(|column| column.get(index).map(|(_, value)| value.clone()));
        Vec::from_iter(
            [name.clone()]
                .into_iter()
                .chain(values.map(Option::unwrap_or_default)),
        )
    };
    let rows = Vec::from_iter(longest.into_iter().flatten().enumerate().map(row));
    bench.report.table("The etcd front", TEXT, &HEAD, &rows);
    ours
}

fn measure(bench: &Bench, mut system: System, column: &mut Column) -> Result<()> {
    let time = Duration::from_millis(if bench.quick { 500 } else { 6000 });
    let leader = system.leader()?;
    let addr = system.addr(leader);
    fill(addr, 0, VALUE_BYTES).during("filling")?;
    let mut memory_mib: f64 = 0.0;
    for clients in CLIENTS {
        let puts = || etcd::puts(addr, clients, time);
        let (rows, mib) = rates(&system, leader, &format!("puts, {clients} at once"), puts)?;
        column.extend(rows);
        memory_mib = memory_mib.max(mib);
    }
    for clients in CLIENTS {
        let gets = || gets(addr, clients, time);
        let (rows, mib) = rates(&system, leader, &format!("gets, {clients} at once"), gets)?;
        column.extend(rows);
        memory_mib = memory_mib.max(mib);
    }
    column.push((
        "most memory during puts and gets, MiB".to_owned(),
        number(memory_mib),
    ));

    fill(addr, FIRST_OBJECT, OBJECT_BYTES).during("filling")?;
    let lists = repeat(1, time, || {
        let mut connection = Connection::open(addr)?;
        Ok(move || list(&mut connection))
    });
    let median = percentiles(&mut lists.during("listing")?, &[50]);
    column.push(("list of 10,000 objects in pages: median, ms".to_owned(), median));

    let mut times = etcd::watch(addr, if bench.quick { 10 } else { 200 }).during("watching")?;
    let name = "put until the last of 512 watchers: median / p99, ms";
    column.push((name.to_owned(), percentiles(&mut times, &[50, 99])));

    if system.hosts() > 1 {
        for fault in [Fault::Kill, Fault::Freeze] {
            column.extend(pauses::measure(
                &mut system,
                fault,
                if bench.quick { 1 } else { 7 },
            )?);
        }
    }
    Ok(())
}

/// Runs a load that returns the time of each request. Returns its rows, and the most memory in MiB.
fn rates(
    system: &System,
    leader: usize,
    name: &str,
    load: impl FnOnce() -> io::Result<Vec<Duration>> + Send,
) -> Result<(Column, f64)> {
    let cpu = || -> Duration { (0..system.hosts()).map(|host| system.usage(host).0).sum() };
    let (cpu_before, begun, mut memory_mib) = (cpu(), Instant::now(), 0.0_f64);
    let (times, elapsed) = std::thread::scope(|scope| {
        let load = scope.spawn(|| (load(), begun.elapsed()));
        while !load.is_finished() {
            memory_mib = memory_mib.max(system.usage(leader).1);
            std::thread::sleep(MEMORY_INTERVAL);
        }
        load.join().expect("no load panics")
    });
    let mut times = times.during(name)?;
    let (count, cpu) = (times.len() as f64, cpu().saturating_sub(cpu_before));
    let rows = [
        ("a second", number(count / elapsed.as_secs_f64())),
        ("median / p99, ms", percentiles(&mut times, &[50, 99])),
        (
            "processor time of each, µs",
            number(cpu.as_secs_f64() * 1e6 / count),
        ),
    ];
    Ok((
        rows.map(|(what, value)| (format!("{name}: {what}"), value))
            .into(),
        memory_mib,
    ))
}

/// Puts [`KEYS`] keys from `first` on.
fn fill(addr: SocketAddr, first: u64, value_bytes: usize) -> io::Result<()> {
    let share = |filler: u64| {
        let (mut connection, value) = (Connection::open(addr)?, vec![b'v'; value_bytes]);
        let mut numbers = (first + filler..first + KEYS).step_by(FILLERS as usize);
        numbers.try_for_each(|number| connection.put(&key(number), &value))
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..FILLERS).map(|filler| scope.spawn(move || share(filler))));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no client panics"))
    })
}

fn gets(addr: SocketAddr, clients: usize, time: Duration) -> io::Result<Vec<Duration>> {
    repeat(clients, time, || {
        let mut connection = Connection::open(addr)?;
        Ok(move || expect_values(connection.range(&key(fastrand::u64(..KEYS)), None)?, VALUE_BYTES))
    })
}

/// Reads all objects as Kubernetes does: each page at the revision of the first one.
fn list(connection: &mut Connection) -> io::Result<()> {
    let (end, mut revision) = (FIRST_OBJECT + KEYS, 0);
    for first in (FIRST_OBJECT..end).step_by(PAGE_KEYS as usize) {
        let bytes;
        (bytes, revision) = connection.page(&key(first), &key(end), PAGE_KEYS, revision)?;
        expect_values(bytes, PAGE_KEYS as usize * OBJECT_BYTES)?;
    }
    Ok(())
}

/// An answer also has keys and revisions, but these are shorter than its values.
fn expect_values(answer_bytes: usize, value_bytes: usize) -> io::Result<()> {
    match (value_bytes..2 * value_bytes).contains(&answer_bytes) {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "found an answer of {answer_bytes} bytes, expected {value_bytes} bytes of values"
        ))),
    }
}

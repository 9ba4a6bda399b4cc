//! The etcd front beside etcd with one member and with three, through etcd's own client.

pub(super) mod copies;
mod go;
mod pauses;
pub(crate) mod resync;
mod system;
pub(super) mod tuned;

use std::time::Duration;

use ostrakon_harness::cargo::build;
use ostrakon_harness::failure::Result;
use ostrakon_harness::fronts::Fault;

use crate::Bench;
use crate::peers::{Etcd, etcd_version};
use crate::report::number;
use crate::store::percentiles;
use go::{Client, Keys, Kind, Load};
use system::{System, Volume};

const TEXT: &str = "\
Through etcd's Go client, beside etcd VERSION. The front has two hosts. Values have 256 bytes, and gets
are linearizable. An *update* is the transaction of Kubernetes, with 4 kB, under a watch. Processor time
is that of all servers, and memory that of all processes of the client's host. The rows of a killed or
frozen leader have our own client.";

const HEAD: [&str; 6] = [
    "",
    "with a fence",
    "without a fence",
    "the same, at the standby",
    "etcd, one member",
    "etcd, three members",
];

const fn keys(prefix: &'static str, count: usize, value_bytes: usize) -> Keys {
    Keys {
        prefix,
        count,
        value_bytes,
    }
}

const fn load(kind: Kind, clients: usize, connections: usize, keys: Keys) -> Load {
    Load {
        kind,
        clients,
        connections,
        keys,
    }
}

const WRITTEN: Keys = keys("/written/", 100_000, 256);
const READ: Keys = keys("/read/", 10_000, 256);
const ONE: Keys = Keys { count: 1, ..READ };
const UPDATED: Keys = keys("/updated/", 1_920, 4_000);
const LISTED: Keys = keys("/listed/", 10_000, 1_000);
const LONG: Keys = keys("/long/", 10_000, 4_000);
const WATCHED: Keys = keys("/watched/", 1, 256);

/// The loads that count as requests a second.
const RATES: [(&str, Load); 7] = [
    ("puts, 1 client", load(Kind::Put, 1, 1, WRITTEN)),
    ("puts, 64 clients", load(Kind::Put, 64, 8, WRITTEN)),
    ("puts, 256 clients", load(Kind::Put, 256, 32, WRITTEN)),
    ("gets, 1 client", load(Kind::Get, 1, 1, ONE)),
    ("gets of one key, 256 clients", load(Kind::Get, 256, 32, ONE)),
    ("gets of 10,000 keys, 256 clients", load(Kind::Get, 256, 32, READ)),
    ("updates, 64 clients", load(Kind::Update, 64, 1, UPDATED)),
];

/// The loads that count as the time of one request.
const WAITS: [(&str, Load); 3] = [
    (
        "list of 10,000 objects of 1 kB, in pages",
        load(Kind::List, 1, 1, LISTED),
    ),
    ("range of 40 MB", load(Kind::Range, 1, 1, LONG)),
    (
        "put until the last of 512 watchers",
        load(Kind::Watch, 512, 512, WATCHED),
    ),
];

const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// The host whose port the clients use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entrance {
    Leader,
    Standby,
}

/// The name of each row, and its value for one system.
type Column = Vec<(String, String)>;

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    if bench.program.is_none() {
        build("ostrakon-etcd", !cfg!(debug_assertions))?;
    }
    let client = Client::build()?;
    // A failure must not lose the rows that were measured before it.
    let mut columns: [Column; HEAD.len() - 1] = Default::default();
    let ours = [
        (Volume::Fenced, Entrance::Leader),
        (Volume::Unfenced, Entrance::Leader),
        (Volume::Unfenced, Entrance::Standby),
    ];
    let ours = ours
        .into_iter()
        .zip(&mut columns)
        .try_for_each(|((volume, entrance), column)| {
            measure(bench, &client, (System::fronts(bench, volume)?, entrance), column)
        });
    for (members, index) in [(1, 3), (3, 4)] {
        let measured = Etcd::start_members(bench, members, false).and_then(|etcd| {
            measure(
                bench,
                &client,
                (System::Etcd(etcd), Entrance::Leader),
                &mut columns[index],
            )
        });
        bench.report.optional(HEAD[1 + index], measured);
    }
    let text = TEXT.replace("VERSION", &etcd_version());
    bench
        .report
        .table("The etcd front", &text, &HEAD, &rows(&columns));
    ours
}

fn rows(columns: &[Column]) -> Vec<Vec<String>> {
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
    Vec::from_iter(longest.into_iter().flatten().enumerate().map(row))
}

fn measure(
    bench: &Bench,
    client: &Client,
    (mut system, entrance): (System, Entrance),
    column: &mut Column,
) -> Result<()> {
    let time = Duration::from_millis(if bench.quick { 500 } else { 3000 });
    let host = (system.leader()? + usize::from(entrance == Entrance::Standby)) % system.hosts();
    let addr = system.addr(host);
    client.fill(addr, READ)?;
    let mut memory_mib: f64 = 0.0;
    for (name, load) in RATES {
        let mut run = Run::of(&system, host, || client.run(addr, load, time))?;
        let (count, each) = (run.times.each.len() as f64, &mut run.times.each);
        let costs = [
            percentiles(each, &[99]),
            number(run.cpu.as_secs_f64() * 1e6 / count),
        ];
        column.push((
            format!("{name}: a second"),
            number(count / run.times.whole.as_secs_f64()),
        ));
        column.push(("p99, ms / processor time, µs".to_owned(), costs.join(" / ")));
        memory_mib = memory_mib.max(run.memory_mib);
    }
    column.push(("most memory in these rows, MiB".to_owned(), number(memory_mib)));
    for (name, load) in WAITS {
        client.fill(addr, load.keys)?;
        let mut run = Run::of(&system, host, || client.run(addr, load, time))?;
        column.push((
            format!("{name}: median, ms"),
            percentiles(&mut run.times.each, &[50]),
        ));
        memory_mib = memory_mib.max(run.memory_mib);
    }
    column.push(("most memory in all rows, MiB".to_owned(), number(memory_mib)));
    // These clients are always at a standby.
    if system.hosts() > 1 && entrance == Entrance::Leader {
        for fault in [Fault::Kill, Fault::Freeze] {
            column.extend(pauses::measure(
                &mut system,
                fault,
                if bench.quick { 1 } else { 5 },
            )?);
        }
    }
    Ok(())
}

/// A load, with the processor time of all servers and the most memory of one host.
struct Run {
    times: go::Times,
    cpu: Duration,
    memory_mib: f64,
}

impl Run {
    fn of(system: &System, host: usize, load: impl FnOnce() -> Result<go::Times> + Send) -> Result<Self> {
        let cpu = || -> Duration { (0..system.hosts()).map(|host| system.usage(host).0).sum() };
        let (cpu_before, mut memory_mib) = (cpu(), 0.0_f64);
        let times = std::thread::scope(|scope| {
            let load = scope.spawn(load);
            while !load.is_finished() {
                memory_mib = memory_mib.max(system.usage(host).1);
                std::thread::sleep(MEMORY_INTERVAL);
            }
            load.join().expect("no load panics")
        })?;
        Ok(Self {
            times,
            cpu: cpu().saturating_sub(cpu_before),
            memory_mib,
        })
    }
}

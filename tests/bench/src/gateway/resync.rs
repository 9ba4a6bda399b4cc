//! How long replicas take to be in sync again, and how long a planned move pauses clients.

use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Mirrored, VOTERS};
use ostrakon_harness::processes::with_background;

use super::go::{Client, Times};
use super::loads::{LONG, PUTS};
use crate::Bench;
use crate::report::spread;

const TEXT: &str = "\
Milliseconds from the start of the process or command until both replicas are in sync. Each event follows
a second of puts by 64 clients. The files are mostly unwritten, which shortens the last row: a full
resync reads both replicas entirely.";

const SECOND: Duration = Duration::from_secs(1);

/// The first resync reads the whole store.
const RESYNC_TIME_MAX: Duration = Duration::from_secs(900);

type Event = fn(&mut Mirrored, &Client, usize) -> Result<Duration>;

const EVENTS: [(&str, Event); 5] = [
    (
        "the standby restarts, having missed those puts",
        |hosts, client, leader| {
            hosts.kill(1 - leader)?;
            client.run(hosts.addr(leader), PUTS, SECOND)?;
            time_until_in_sync(hosts, |hosts| hosts.start(1 - leader))
        },
    ),
    ("the same, while the puts continue", |hosts, client, leader| {
        hosts.kill(1 - leader)?;
        let restart = |hosts: &mut Mirrored| time_until_in_sync(hosts, |hosts| hosts.start(1 - leader));
        Ok(under_load(hosts, client, leader, restart)?.0)
    }),
    ("both hosts are killed, and restart", |hosts, client, leader| {
        client.run(hosts.addr(leader), PUTS, SECOND)?;
        (0..VOTERS).try_for_each(|host| hosts.kill(host))?;
        time_until_in_sync(hosts, |hosts| (0..VOTERS).try_for_each(|host| hosts.start(host)))
    }),
    (
        "`ostrakon move`, while the puts continue",
        |hosts, client, leader| Ok(under_load(hosts, client, leader, move_leader)?.0),
    ),
    ("longest put latency in such a move", |hosts, client, leader| {
        let (_, puts) = under_load(hosts, client, leader, move_leader)?;
        Ok(puts.each.into_iter().max().unwrap_or_default())
    }),
];

fn move_leader(hosts: &mut Mirrored) -> Result<Duration> {
    time_until_in_sync(hosts, |hosts| hosts.run(0, "move WITNESS").map(drop))
}

fn time_until_in_sync(
    hosts: &mut Mirrored,
    act: impl FnOnce(&mut Mirrored) -> Result<()>,
) -> Result<Duration> {
    let mark = hosts.cluster.log().mark();
    let started_at = Instant::now();
    act(hosts)?;
    let wait = |from: Instant, holds: fn(&Record) -> bool| {
        hosts
            .cluster
            .wait(mark, RESYNC_TIME_MAX, "the resync", |record: &Record| {
                (record.seen >= from && record.event.text("event") == Some("copies") && holds(record))
                    .then_some(record.seen)
            })
    };
    // Hosts that were killed together count as in sync until one of them leads.
    let resyncing = wait(started_at, |record| {
        record.event.object["swept_percent"].is_number()
    })?;
    Ok(wait(resyncing, |record| record.event.object["count"] == 2)? - started_at)
}

/// Acts after the first second of the load.
fn under_load(
    hosts: &mut Mirrored,
    client: &Client,
    leader: usize,
    act: impl FnOnce(&mut Mirrored) -> Result<Duration>,
) -> Result<(Duration, Times)> {
    let addr = hosts.addr(leader);
    let act_later = || {
        thread::sleep(SECOND);
        act(hosts)
    };
    let (time, puts) = with_background(act_later, || client.run(addr, PUTS, 3 * SECOND));
    Ok((time?, puts?))
}

/// One cell for each of [`EVENTS`], and one for the first resync.
fn column(bench: &Bench, client: &Client, size: &str) -> Result<Vec<String>> {
    let mut hosts = Mirrored::new(&bench.binary, None)?;
    hosts.run(0, &format!("mirror create WITNESS --copy COPY --size {size}"))?;
    hosts.boot(0)?;
    [LONG, PUTS.keys]
        .into_iter()
        .try_for_each(|keys| client.fill(hosts.addr(0), keys))?;
    let first = time_until_in_sync(&mut hosts, |hosts| hosts.start(1))?;
    let mut cells: Vec<String> = Vec::new();
    for (_, event) in EVENTS {
        let mut times = vec![Duration::ZERO; bench.rounds()];
        for time in &mut times {
            let leader = hosts.wait_until_in_sync()?;
            *time = event(&mut hosts, client, leader)?;
        }
        cells.push(spread(&times));
    }
    cells.push(spread(&[first]));
    Ok(cells)
}

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let client = Client::build()?;
    let sizes: &[&str] = if bench.quick { &["2G"] } else { &["2G", "20G"] };
    let names = EVENTS
        .iter()
        .map(|&(name, _)| name)
        .chain(["a new, blank replica (one round)"]);
    let mut rows: Vec<Vec<String>> = names.map(|name| vec![name.to_owned()]).collect();
    for size in sizes {
        for (row, cell) in rows.iter_mut().zip(column(bench, &client, size)?) {
            row.push(cell);
        }
    }
    bench
        .report
        .table("Resync", TEXT, &[&["store size"], sizes].concat(), &rows);
    Ok(())
}

//! The store: puts a second, and fail-overs under load.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::output;
use ostrakon_load::{Load, LoadOptions, Puts, Tally};

use crate::idle::Usage;
use crate::peers::{Etcd, fill};
use crate::report::number;
use crate::{Bench, server};

const PUTS_TEXT: &str = "\
Each client puts a random key, and waits until that is durable. One thread runs all clients, beside two
voters, and all share this machine's processors. The small store has 100,000 keys with values of 100
bytes. The large one has 5 million keys with values of 300 bytes, which take 2 GB.

etcd has one member on the same disk, and a thread for each client. Its clients use its JSON gateway,
which is slower than its own protocol. So the comparison flatters ostrakon, above all with many clients.";

const KILLS_TEXT: &str = "\
64 clients put all the time. The leader is killed, and started again when its successor serves. The
pause is the longest that a put has waited in one fail-over. Each put must have made one revision.";

const PATIENCE: Duration = Duration::from_secs(600);
const CLIENTS: [usize; 3] = [1, 64, 256];

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let time = Duration::from_secs(if bench.quick { 3 } else { 10 });
    let (mut rates, mut kills) = (Vec::new(), Vec::new());
    let sizes = [("small", 100_000, 100, 1024), ("large", 5_000_000, 300, 4096)];
    for (name, keys, value_bytes, mib) in sizes.into_iter().take(if bench.quick { 1 } else { 2 }) {
        let mut cluster = start(bench, mib)?;
        let puts = Puts {
            keys,
            value_bytes,
            fills: false,
        };
        put(&cluster, 4, Puts { fills: true, ..puts }, None)?;
        for clients in CLIENTS {
            let tally = put(&cluster, clients, puts, Some(time))?;
            let memory = Usage::of(&cluster, server(&cluster)?.0)?.memory;
            rates.push(rate_row(
                &format!("ostrakon, {name}"),
                clients,
                time,
                tally.times,
                Some(memory),
            ));
        }
        let rounds = if bench.quick || name == "large" {
            10
        } else {
            bench.fail_overs
        };
        kills.push(kill_leaders(&mut cluster, name, puts, rounds)?);
    }
    let etcd = Etcd::start_members(bench, 1, false).and_then(|etcd| {
        let row = |clients| {
            Ok(rate_row(
                "etcd, small",
                clients,
                time,
                etcd_puts(etcd.addrs[0], clients, time)?,
                None,
            ))
        };
        CLIENTS.into_iter().map(row).collect::<Result<Vec<_>>>()
    });
    rates.extend(
        bench
            .report
            .optional("puts into etcd", etcd)
            .into_iter()
            .flatten(),
    );
    let head = [
        "",
        "clients",
        "puts a second",
        "median, ms",
        "p99, ms",
        "server, MiB",
    ];
    bench
        .report
        .table("Store: durable puts", PUTS_TEXT, &head, &rates);
    let head = ["store", "kills", "puts", "failed", "pause: median / longest, ms"];
    bench
        .report
        .table("Store: fail-over under load", KILLS_TEXT, &head, &kills);
    Ok(())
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

fn milliseconds(sorted: &[Duration], percent: usize) -> String {
    let time = sorted.get(sorted.len().saturating_sub(1) * percent / 100);
    time.map(|time| number(time.as_secs_f64() * 1000.0))
        .unwrap_or_default()
}

fn rate_row(
    name: &str,
    clients: usize,
    time: Duration,
    mut times: Vec<Duration>,
    memory: Option<f64>,
) -> Vec<String> {
    times.sort_unstable();
    vec![
        name.to_owned(),
        clients.to_string(),
        number(times.len() as f64 / time.as_secs_f64()),
        milliseconds(&times, 50),
        milliseconds(&times, 99),
        memory.map(number).unwrap_or_default(),
    ]
}

fn kill_leaders(cluster: &mut Cluster, name: &str, puts: Puts, rounds: usize) -> Result<Vec<String>> {
    let load = connect(cluster, 64)?;
    let (mut pauses, mut revisions, mut failed) = (Vec::new(), Vec::new(), 0);
    for round in 0..rounds {
        let (leader, term) = server(cluster)?;
        load.set_puts(Some(puts));
        std::thread::sleep(Duration::from_millis(100));
        cluster.get_mut(leader).kill()?;
        load.wait_welcomed(term, Instant::now(), PATIENCE)?;
        load.set_puts(None);
        let tally = load.wait_puts(PATIENCE)?;
        pauses.extend(tally.times.iter().max());
        revisions.extend(tally.revisions);
        failed += tally.failures.len();
        cluster.kill(leader)?;
        let voter = cluster.voter(&format!("voter{round}"))?;
        cluster.wait_connected(&[voter], Mark::START)?;
    }
    load.leave(PATIENCE)?;
    revisions.sort_unstable();
    let odd = revisions.windows(2).find(|pair| pair[0] + 1 != pair[1]);
    ensure(odd.is_none(), || {
        format!("a put was lost or repeated, between the revisions {odd:?}")
    })?;
    pauses.sort_unstable();
    let pause = format!("{} / {}", milliseconds(&pauses, 50), milliseconds(&pauses, 100));
    Ok(vec![
        name.to_owned(),
        rounds.to_string(),
        revisions.len().to_string(),
        failed.to_string(),
        pause,
    ])
}

fn etcd_puts(addr: SocketAddr, clients: usize, time: Duration) -> Result<Vec<Duration>> {
    let until = Instant::now() + time;
    let threads = Vec::from_iter(
        (0..clients).map(|client| std::thread::spawn(move || etcd_client(addr, client, until))),
    );
    let times = threads
        .into_iter()
        .map(|thread| thread.join().expect("no client panics"));
    Ok(times
        .collect::<std::io::Result<Vec<_>>>()
        .during("putting into etcd")?
        .concat())
}

fn etcd_client(addr: SocketAddr, client: usize, until: Instant) -> std::io::Result<Vec<Duration>> {
    let (mut stream, mut times) = (BufReader::new(TcpStream::connect(addr)?), Vec::new());
    stream.get_ref().set_nodelay(true)?;
    while Instant::now() < until {
        // Digits and letters are valid Base64.
        let (key, value) = ((client * 391 + times.len() * 7919) % 100_000, "v".repeat(132));
        let body = format!(r#"{{"key":"key/{key:016}","value":"{value}"}}"#);
        let request = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: {addr}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let begun = Instant::now();
        stream.get_mut().write_all(request.as_bytes())?;
        let head = stream
            .by_ref()
            .lines()
            .map_while(|line| line.ok().filter(|line| !line.is_empty()));
        let head = Vec::from_iter(head);
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let length = length.filter(|_| head[0].starts_with("HTTP/1.1 200"));
        stream.read_exact(&mut vec![
            0;
            length.ok_or_else(|| std::io::Error::other(
                head.join(", ")
            ))?
        ])?;
        times.push(begun.elapsed());
    }
    Ok(times)
}

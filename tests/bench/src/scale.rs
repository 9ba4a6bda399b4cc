//! Thousands of clients: memory, handshakes, idle cost, failover and shutdown.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_load::{Load, LoadOptions, fits, sources};

use crate::idle::Usage;
use crate::report::number;
use crate::{Bench, server};

const TEXT: &str = "\
All native clients connect at once: to a new leader (*cold*), or after a failover.
The times are until the first client, half of the clients, or all of them are connected.";

const TEST_TIMEOUT: Duration = Duration::from_secs(180);

/// How long the idle server is measured.
const OBSERVATION_TIME: Duration = Duration::from_secs(5);

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let mut rows = Vec::new();
    for clients in [1_000, 5_000] {
        if bench.quick && clients > 1_000 {
            continue;
        }
        let result = fits(clients)
            .map_err(Failure::new)
            .and_then(|()| measure(bench, clients));
        rows.extend(bench.report.optional(&format!("{clients} clients"), result));
    }
    let head = [
        "clients",
        "leader memory, MiB",
        "cold: half / all, s",
        "idle leader CPU, %",
        "failover: first / half / all, s",
        "shutdown of all, s",
    ];
    bench.report.table("Thousands of clients", TEXT, &head, &rows);
    Ok(())
}

fn measure(bench: &Bench, clients: usize) -> Result<Vec<String>> {
    let mut cluster = bench.sandbox("scale")?;
    cluster.tool().format_for(1, "64M", clients + 64)?;
    let voters = [cluster.voter("one")?, cluster.voter("two")?];
    cluster.wait_connected(&voters, Mark::START)?;
    std::thread::sleep(Duration::from_secs(1));
    let (leader, term) = server(&cluster)?;
    let IpAddr::V4(ip) = cluster.ip() else {
        return Err(Failure::new("a cluster without an IPv4 address"));
    };
    let started = Instant::now();
    let load = Load::start(LoadOptions {
        image: cluster.image().to_owned(),
        clients,
        sources: sources(ip, 8),
    })?;
    let cold = load.wait_welcomed(0, started, TEST_TIMEOUT)?;
    std::thread::sleep(Duration::from_secs(5));
    let before = Usage::of(&cluster, leader)?;
    std::thread::sleep(OBSERVATION_TIME);
    let idle = Usage::of(&cluster, leader)?;
    ensure(load.losses() == 0, || {
        format!("{} connections were lost while idle", load.losses())
    })?;
    let started = Instant::now();
    cluster.get_mut(leader).kill()?;
    let storm = load.wait_welcomed(term, started, TEST_TIMEOUT)?;
    ensure(load.evicted() == 0, || {
        format!("{} clients were evicted", load.evicted())
    })?;
    let leave = load.leave(TEST_TIMEOUT)?;
    let seconds = |times: &[Duration]| {
        let times: Vec<String> = times.iter().map(|time| number(time.as_secs_f64())).collect();
        times.join(" / ")
    };
    Ok(vec![
        clients.to_string(),
        number(idle.memory),
        seconds(&[cold.half, cold.all]),
        format!(
            "{:.2}",
            (idle.cpu - before.cpu).as_secs_f64() / OBSERVATION_TIME.as_secs_f64() * 100.0
        ),
        seconds(&[storm.first, storm.half, storm.all]),
        seconds(&[leave]),
    ])
}

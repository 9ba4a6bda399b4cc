//! Thousands of new clients connect to one real leader at once. An attack and a failover follow, and then all
//! clients leave.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::insider::{Insider, Target, until_closed};
use ostrakon_core::format::hello::CHALLENGE_BYTES;
use ostrakon_core::format::wire::Command;
use ostrakon_harness::cargo::binary_under_test;

use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::skipped;
use ostrakon_load::{Load, LoadOptions, fits, sources};

/// A tenth of the clients of `cargo xtask bench --only scale`, because this machine also does other
/// work.
const CLIENTS: usize = 1_000;

/// The number of unauthenticated connections opened at once.
const HALF_OPEN: usize = 2_000;

/// How long the server is attacked: longer than a peer may be silent, and longer than two pings of
/// a client.
const ATTACK: Duration = Duration::from_secs(8);

/// Slots for misbehaving clients. Each has one until it is evicted.
const INSIDERS: usize = 200;

/// Longest duration of the test, so that it cannot hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(240);

/// Opens thousands of connections. On half of them it sends only the beginning of a valid hello.
/// Opens them again when the server closes them.
fn half_open(target: &Target, over: &AtomicBool) -> usize {
    let mut held = Vec::new();
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        let Ok(mut stream) = target.connect() else {
            continue;
        };
        opened += 1;
        // Only the first ones get a challenge. The others wait outside, and the attacker does not
        // wait for them.
        let waits = stream.set_read_timeout(Some(Duration::from_millis(1)));
        let mut challenge = [0; CHALLENGE_BYTES];
        if opened % 2 == 0
            && waits.is_ok()
            && stream.read_exact(&mut challenge).is_ok()
            && let Ok((_, hello)) = target.hello(&mut challenge)
        {
            let _ = stream.write_all(&hello[..hello.len() / 2]);
        }
        if held.len() < HALF_OPEN {
            held.push(stream);
        } else {
            held[opened % HALF_OPEN] = stream;
        }
    }
    opened
}

/// Greets, and then does things that no real client does.
fn misbehave(target: &Target, over: &AtomicBool) -> usize {
    for number in 0..INSIDERS {
        if over.load(Ordering::Relaxed) {
            return number;
        }
        let Ok(mut insider) = Insider::greet(target) else {
            continue;
        };
        let words = match number % 4 {
            0 => insider.sealed(Command::SERVICE, false, 0, &[1]),
            1 => insider.sealed(Command::SERVICE, true, 1, &[]),
            2 => vec![0xff; 2_000],
            _ => insider.sent[1].clone(),
        };
        let _ = insider.send_raw(&words);
        let closed = until_closed(&mut insider.stream);
        assert!(closed.is_ok(), "misbehaviour {number}: {closed:?}");
    }
    INSIDERS
}

/// Attacks the server while many clients are mounted, and checks that another client can mount.
fn attack(cluster: &Cluster, port: SocketAddr, load: &Load) -> Result<()> {
    let target = Target::read(port, cluster.image())?;
    let over = AtomicBool::new(false);
    let (opened, misbehaved, late) = thread::scope(|scope| {
        let half_open = scope.spawn(|| half_open(&target, &over));
        let misbehaved = scope.spawn(|| misbehave(&target, &over));
        thread::sleep(ATTACK);
        let late = Load::start(LoadOptions {
            image: cluster.image().to_owned(),
            clients: 1,
            sources: Vec::new(),
        })
        .and_then(|late| {
            late.wait_welcomed(0, Instant::now(), TEST_TIMEOUT)?;
            late.leave(TEST_TIMEOUT)
        });
        over.store(true, Ordering::Relaxed);
        let counts = (half_open.join(), misbehaved.join());
        (
            counts.0.expect("an attack that found nothing"),
            counts.1.expect("an attack that found nothing"),
            late,
        )
    });
    println!("{opened} half-open connections, {misbehaved} insiders");
    late?;
    ensure(opened > 100 && misbehaved > 0, || {
        format!("no attack took place: {opened} half-open connections, {misbehaved} insiders")
    })?;
    ensure(load.losses() == 0, || {
        format!("{} clients lost their connection under the attack", load.losses())
    })
}

#[test]
#[ignore = "needs an idle machine"]
fn thousand_clients_survive_flood_and_failover() -> Result<()> {
    if let Err(why) = fits(CLIENTS + HALF_OPEN) {
        skipped::note("a thousand clients", &why);
        return Ok(());
    }
    let binary = binary_under_test();
    let mut cluster = Cluster::unformatted(binary, Path::new(env!("CARGO_TARGET_TMPDIR")), "scale")?;
    cluster.tool().format_for(2, "64M", CLIENTS + INSIDERS + 8)?;
    let voters = [
        cluster.voter("one")?,
        cluster.voter("two")?,
        cluster.voter("three")?,
        cluster.voter("four")?,
    ];
    cluster.wait_connected(&voters, Mark::START)?;
    let status = cluster.status()?;
    let server = status.server.ok_or_else(|| Failure::new("nobody serves"))?;
    let leader = cluster
        .by_rid(&server.rid)
        .ok_or_else(|| Failure::new("a server of others"))?;

    let written = cluster.get(leader).storage_bytes()?.1;
    let load = Load::start(LoadOptions {
        image: cluster.image().to_owned(),
        clients: CLIENTS,
        sources: sources(v4(cluster.ip())?, 4),
    })?;
    load.wait_welcomed(0, Instant::now(), TEST_TIMEOUT)?;
    let blocks = (cluster.get(leader).storage_bytes()?.1 - written) / 4096;
    // If each client were written alone, there would be two blocks for each.
    ensure(blocks < CLIENTS as u64, || {
        format!("{blocks} blocks were written for {CLIENTS} records")
    })?;
    let mounted = cluster.status()?.clients.len();
    ensure(mounted == CLIENTS + voters.len(), || {
        format!("{mounted} records, expected those of {CLIENTS} clients and four voters")
    })?;

    let port = status
        .server_addr
        .ok_or_else(|| Failure::new("no server's address"))?;
    attack(&cluster, port, &load)?;

    let killed = cluster.log().mark();
    cluster.kill(leader)?;
    load.wait_welcomed(server.term, Instant::now(), TEST_TIMEOUT)?;
    voters_come_first(&cluster, killed)?;
    ensure(load.evicted() == 0, || {
        format!("{} clients were thrown out", load.evicted())
    })?;
    load.leave(TEST_TIMEOUT)?;
    let status = cluster.wait_status(TEST_TIMEOUT, "that all clients have left", |status| {
        status.clients.len() == 3
    })?;
    ensure(status.voters() == 3, || {
        format!("the survivors alone are mounted: {status:?}")
    })
}

/// Voters without a server poll the device continuously. So they connect to the next server before the other
/// clients. If they were in the middle of the queue, the leader would hear of no other voter for a while. Two
/// voters could then elect another leader, and all clients would have to connect again.
fn voters_come_first(cluster: &Cluster, killed: Mark) -> Result<()> {
    let mut connected = 0;
    cluster.wait(killed, TEST_TIMEOUT, "the voters to be connected", |record| {
        connected += usize::from(record.event.kind == Kind::Connected);
        (connected == 3).then_some(())
    })?;
    let records = cluster.log().since(killed);
    let leaderships = records.iter().filter(|record| record.event.kind == Kind::Serving);
    ensure(leaderships.count() == 1, || {
        format!("expected one successor: {records:#?}")
    })
}

fn v4(ip: IpAddr) -> Result<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) => Ok(ip),
        IpAddr::V6(ip) => Err(Failure::new(format!("a cluster on {ip}, expected 127.x.x.x"))),
    }
}

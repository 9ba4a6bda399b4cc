//! A frozen leader with short failure-detection times on both sides, and what these cost in spurious
//! elections.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::requests;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::Fault;

use super::figure::{Column, Figure, rows};
use super::pauses::Pauses;
use super::system::System;
use crate::Bench;
use crate::peers::{Etcd, etcd_version};
use crate::rotation::Rotation;

const SILENCE_MS: &str = "50";

/// A longer wait would round etcd's failover time up.
const RETRY_TIMEOUT: Duration = Duration::from_millis(25);

/// A thawed voter mistakes its freeze for disk latency, and stretches its timeouts for 20 s.
const ROUND_PAUSE: Duration = Duration::from_secs(17);

/// Both systems get the same offered load, so neither starves the other of CPU.
const PUT_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let mut systems = [
        System::one_disk(bench, &["--silence-ms", SILENCE_MS])?,
        System::Etcd(Etcd::start(bench, true)?),
    ];
    let seconds = bench
        .soak_minutes
        .map_or(if bench.quick { 3 } else { 20 }, |minutes| 60 * minutes);
    let terms = [systems[0].term()?, systems[1].term()?];
    let end = Instant::now() + Duration::from_secs(seconds);
    let puts = std::thread::scope(|scope| {
        let addrs = systems.each_ref().map(|system| system.addr(0));
        let clients = addrs.map(|addr| scope.spawn(move || put_until(addr, end)));
        clients.map(|client| client.join().expect("no client panics"))
    });
    let mut columns: [Column; 2] = Default::default();
    for (at, column) in columns.iter_mut().enumerate() {
        let elections = systems[at].term()? - terms[at];
        column.push(Figure::plain(
            format!("spurious elections in {seconds} s"),
            elections.to_string(),
        ));
        column.push(Figure::plain(
            "acknowledged puts in that time".to_owned(),
            puts[at].to_string(),
        ));
    }
    let mut pauses = [(); 2].map(|()| Pauses::new(Fault::Freeze, RETRY_TIMEOUT));
    let mut rotation = Rotation::default();
    for round in 0..bench.rounds() {
        if round > 0 {
            std::thread::sleep(ROUND_PAUSE);
        }
        for at in rotation.next_order(systems.len()) {
            let measured = pauses[at].measure(&mut systems[at]);
            bench.report.optional("a frozen, tuned leader", measured);
        }
    }
    for (column, pauses) in columns.iter_mut().zip(&pauses) {
        column.extend(pauses.column());
    }
    let text = format!(
        "Two hosts without a fence and with `--silence-ms {SILENCE_MS}`, and three members of etcd {} with a\n\
         heartbeat of 10 ms and an election timeout of 100 ms. Both run at the same time. Times are in ms.",
        etcd_version()
    );
    bench.report.table(
        "Tuned failover",
        &text,
        &["", "ostrakon", "etcd"],
        &rows(&columns.each_ref()),
    );
    Ok(())
}

/// Returns the number of acknowledged puts.
fn put_until(addr: SocketAddr, end: Instant) -> u64 {
    let mut connection: Option<Client> = None;
    let mut acknowledged: u64 = 0;
    while Instant::now() < end {
        let began = Instant::now();
        connection = connection.or_else(|| Client::with_timeout(addr, Duration::from_secs(1)).ok());
        connection.take_if(|open| open.call(&requests::put("load", &"v".repeat(100))).is_err());
        acknowledged += u64::from(connection.is_some());
        std::thread::sleep(PUT_INTERVAL.saturating_sub(began.elapsed()));
    }
    acknowledged
}

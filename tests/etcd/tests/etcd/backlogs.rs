//! Streams whose requests pile up during a failover.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::messages::{Grant, KeepAlive, LeaseResponse, WatchOp, WatchRequest, WatchResponse};
use ostrakon_etcd_tests::requests::{put, watch};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::gateways::{Fault, Role};

use crate::reports::on;

const HOSTS: [Role; 3] = [Role::Voter, Role::Voter, Role::Gateway];

/// The encoded length of a keep-alive or a status request between gateway and leader.
const CONTROL_BYTES: u64 = 9;

/// How many such requests the gateway has sent, if it has sent nothing else.
fn store_requests(addr: SocketAddr) -> Result<u64> {
    let mut socket = TcpStream::connect(addr).during("connecting")?;
    let mut text = String::new();
    socket
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .during("asking for metrics")?;
    socket.read_to_string(&mut text).during("reading metrics")?;
    let line = text
        .lines()
        .find(|line| line.starts_with("etcd_network_peer_sent_bytes_total"))
        .unwrap();
    Ok(line.rsplit(' ').next().unwrap().parse::<u64>().unwrap() / CONTROL_BYTES)
}

#[test]
fn keepalive_backlog_is_coalesced_and_survives_failover() -> Result<()> {
    const LEASES: i64 = 100;
    // These ids take 15 bytes per keep-alive, so the backlog exceeds a stream's window of 1 MiB.
    const UNKNOWN_ID: i64 = 1 << 60;
    const KEEP_ALIVES: i64 = 72_000;
    on(&HOSTS, |gateways| {
        let client = Client::connect(gateways.addr(2))?;
        for id in UNKNOWN_ID + 1..=UNKNOWN_ID + LEASES {
            client.call(&Grant { id, ttl: 600 })?;
        }
        let mut stream = client.open("Lease/LeaseKeepAlive")?;
        let before = store_requests(gateways.addr(2))?;
        gateways.inject(gateways.leader()?, Fault::Freeze)?;
        let ids = || (0..KEEP_ALIVES).map(|number| UNKNOWN_ID + number % (LEASES + 1));
        ids().try_for_each(|id| stream.send(&KeepAlive { id }, false))?;
        client.call(&put("shares", "the connection"))?;
        for id in ids() {
            let response: LeaseResponse = stream.receive()?.unwrap();
            assert_eq!((response.id, response.ttl > 0), (id, id != UNKNOWN_ID));
        }
        let renewals = store_requests(gateways.addr(2))? - before;
        assert!(
            (LEASES..KEEP_ALIVES / 3).contains(&(renewals as i64)),
            "{renewals}"
        );
        Ok(())
    })
}

#[test]
fn pipelined_watch_creations_survive_failover_and_share_store_requests() -> Result<()> {
    const WATCHES: i64 = 20_000;
    on(&HOSTS, |gateways| {
        let client = Client::connect(gateways.addr(2))?;
        let mut stream = client.open("Watch/Watch")?;
        let before = store_requests(gateways.addr(2))?;
        gateways.inject(gateways.leader()?, Fault::Freeze)?;
        for id in 0..WATCHES {
            let op = Some(WatchOp::Create(watch(&id.to_string(), 0)));
            stream.send(&WatchRequest { op }, false)?;
        }
        for id in 0..WATCHES {
            let response: WatchResponse = stream.receive()?.unwrap();
            assert_eq!(
                (response.watch_id, response.created, response.canceled),
                (id, true, false)
            );
        }
        let requests = store_requests(gateways.addr(2))? - before;
        assert!((1..WATCHES / 10).contains(&(requests as i64)), "{requests}");
        client.call(&put("12345", ""))?;
        let response: WatchResponse = stream.receive()?.unwrap();
        assert_eq!((response.watch_id, response.events.len()), (12_345, 1));
        Ok(())
    })
}

//! The memory budgets for large requests and large reads.

use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http_body_util::BodyExt;
use hyper::Request;
use ostrakon_etcd_tests::messages::{Put, Range, RangeResponse};
use ostrakon_etcd_tests::requests::{get, put};
use ostrakon_harness::fixture::Fixture;
use prost::Message;
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::gateway::{Gateway, TEST_TIMEOUT, store};

const MIB: u64 = 1 << 20;
const SENT: &str = "etcd_network_peer_sent_bytes_total{To=\"leader\"}";

fn kv_request(method: &str) -> hyper::http::request::Builder {
    Request::post(format!("http://gateway/etcdserverpb.KV/{method}"))
        .header("content-type", "application/grpc")
}

fn framed(message: &impl Message) -> Bytes {
    [prefix(message.encoded_len()), message.encode_to_vec()]
        .concat()
        .into()
}

fn prefix(length: usize) -> Vec<u8> {
    [&[0][..], &(length as u32).to_be_bytes()].concat()
}

/// A connection whose requests announce 8 MiB each, and then send nothing.
struct Announcer(SendRequest<Bytes>, Vec<SendStream<Bytes>>);

impl Announcer {
    async fn connect(gateway: &Gateway) -> Self {
        let (calls, connection) = h2::client::handshake(TcpStream::connect(&gateway.addr).await.unwrap())
            .await
            .unwrap();
        tokio::spawn(connection);
        Self(calls, Vec::new())
    }

    async fn announce(&mut self) -> ResponseFuture {
        let mut calls = self.0.clone().ready().await.unwrap();
        let (response, mut body) = calls
            .send_request(kv_request("Put").body(()).unwrap(), false)
            .unwrap();
        body.send_data(prefix(8 * MIB as usize - 5).into(), false)
            .unwrap();
        self.1.push(body);
        response
    }
}

async fn error_message(response: ResponseFuture) -> String {
    let response = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap();
    response.headers()["grpc-message"]
        .to_str()
        .unwrap()
        .replace("%20", " ")
}

#[tokio::test]
async fn rejects_over_budget_request_early_and_drops_stalled_one() {
    let fixture = store("8M");
    let gateway = Gateway::standalone(
        &fixture,
        &["--no-leader-timeout=1h", "--max-request-bytes=10485760"],
    );
    let mut announcers: Vec<Announcer> = Vec::new();
    let mut stalled: Vec<ResponseFuture> = Vec::new();
    for _ in 0..3 {
        announcers.push(Announcer::connect(&gateway).await);
    }
    for number in 0..64 {
        stalled.push(announcers[number % 2].announce().await);
    }
    let observer = gateway.client().await;
    observer
        .wait_for_metric("ostrakon_etcd_request_bytes", |held| held == 512 * MIB)
        .await;
    let refusal = error_message(announcers[2].announce().await).await;
    assert_eq!(refusal, "etcdserver: too many requests");
    let (failure, _, _) = select_all(
        stalled
            .into_iter()
            .map(|response| Box::pin(error_message(response))),
    )
    .await;
    assert!(failure.contains("arriving too slowly"), "{failure}");
    assert!(!gateway.log().contains("was disconnected"), "{}", gateway.log());
}

#[tokio::test]
async fn concurrent_large_requests_to_leader_are_bounded() {
    const PUTS: u64 = 30;
    let fixture = store("64M");
    let voter = fixture.voter(&[]);
    let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout=1h"]);
    let client = gateway.client().await;
    client.put("a", "").await;
    voter.signal(Signal::KILL);
    let body = framed(&put("a", &"v".repeat(MIB as usize)));
    let sent_bytes = async {
        client
            .wait_for_metric("etcd_server_proposals_pending", |pending| pending == PUTS)
            .await;
        client.metric(SENT).await
    };
    let copied = tokio::select! {
        _ = join_all((0..PUTS).map(|_| client.send(kv_request("Put"), body.clone()))) => panic!("there is no leader"),
        bytes = sent_bytes => bytes,
    };
    assert!((20 * MIB..25 * MIB).contains(&copied), "{copied}");
}

/// Without a leader, each request that has a slot stays in it.
#[tokio::test]
async fn only_writes_that_return_no_keys_take_more_than_48_slots() {
    const PUTS: u64 = 300;
    for (prev_kv, slots) in [(false, 239), (true, 48)] {
        let fixture = store("8M");
        let voter = fixture.voter(&[]);
        let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout=1h"]);
        let client = gateway.client().await;
        let value = "v".repeat(8_000);
        client.put("a", "").await;
        voter.signal(Signal::KILL);

        let body = framed(&Put {
            prev_kv,
            ..put("a", &value)
        });
        let before = client.metric(SENT).await;
        let sent_bytes = async {
            client
                .wait_for_metric("etcd_server_proposals_pending", |pending| pending >= PUTS)
                .await;
            client.metric(SENT).await - before
        };
        let sent = tokio::select! {
            _ = join_all((0..PUTS).map(|_| client.send(kv_request("Put"), body.clone()))) => panic!("there is no leader"),
            bytes = sent_bytes => bytes / value.len() as u64,
        };
        // The gateway's own requests may hold a few slots.
        assert!((slots - 4..=slots + 1).contains(&sent), "{prev_kv}: {sent}");
    }
}

#[tokio::test]
async fn large_reads_are_queued_and_complete() {
    const READS: u64 = 8;
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &"format IMAGE --size 64M --quorum-count 1 --store --store-request-max 4M"
            .split(' ')
            .collect::<Vec<_>>(),
    );
    let gateway = Gateway::with_voter(&fixture, &["--max-request-bytes=4000000"]);
    let client = gateway.client().await;
    let value = "v".repeat(3 * MIB as usize);
    for (key, part) in ["a1", "a2", "a3", "a4", "a5", "a6"]
        .map(|key| (key, &value[..MIB as usize / 2]))
        .into_iter()
        .chain([("b", &*value)])
    {
        client.send(kv_request("Put"), framed(&put(key, part))).await;
    }
    // Many values, and a single one that is known to be large before it has arrived.
    for range in [
        Range {
            range_end: "b".into(),
            ..get("a")
        },
        Range {
            range_end: "c".into(),
            ..get("b")
        },
    ] {
        let read = async |_| {
            let response = client.send(kv_request("Range"), framed(&range)).await;
            let reply = RangeResponse::decode(&response.collect().await.unwrap().to_bytes()[5..]).unwrap();
            assert!(reply.kvs.iter().flat_map(|kv| &kv.value).eq(value.as_bytes()));
        };
        let before = client.metric(SENT).await;
        read(0).await;
        let after_one = client.metric(SENT).await;
        join_all((0..READS).map(read)).await;
        let requests = (client.metric(SENT).await - after_one) / (after_one - before);
        assert!((READS + 1..2 * READS).contains(&requests), "{requests}");
    }
    let response = client.send(kv_request("Range"), framed(&get("b"))).await;
    assert!(response.collect().await.unwrap().to_bytes().len() > value.len());
}

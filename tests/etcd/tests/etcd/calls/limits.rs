//! A client that exceeds a limit or stops reading does not affect other clients.

use std::io::{Read, Write};
use std::net::TcpStream;

use futures_util::future::join_all;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::client::{encoded, number, text};
use super::gateway::{Gateway, TEST_TIMEOUT, store};
use ostrakon_harness::wait::find;

const TOO_MANY: &str = "etcdserver: too many requests";

#[tokio::test]
async fn request_over_limit_is_rejected_while_others_complete() {
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "1h"]);
    let greedy = gateway.client().await;
    let other = gateway.client().await;
    let (revisions, _voter) = tokio::join!(join_all((0..2_000).map(|_| greedy.put("a", "1"))), async {
        other
            .wait_for_metric("ostrakon_etcd_requests", |open| open == 2_001)
            .await;
        let (status, refusal) = greedy.try_call("kv/put", json!({ "key": encoded("a") })).await;
        assert_eq!((status, &refusal["message"]), (429, &json!(TOO_MANY)));
        let (revision, voter) = tokio::join!(other.put("b", "1"), async {
            // A put that comes after the leader would find a part of the backlog done.
            other
                .wait_for_metric("ostrakon_etcd_requests", |open| open == 2_002)
                .await;
            fixture.voter(&[])
        });
        // 239 puts of the backlog already have a request slot.
        assert!(
            revision < 400,
            "the other client has waited behind the backlog: {revision}"
        );
        voter
    });
    assert_eq!(revisions.into_iter().max(), Some(2_002));
    assert_eq!(number(&other.read("a").await["version"]), 2_000);
}

#[tokio::test]
async fn streams_are_bounded_and_end_with_their_client() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let greedy = gateway.client().await;
    let other = gateway.client().await;
    let mut watches =
        join_all((0..2_000).map(|key| greedy.watch(json!({ "key": encoded(key.to_string()) })))).await;
    assert_eq!(greedy.try_call("watch", "{}").await.1["message"], TOO_MANY);
    let mut watch = other.watch(json!({ "key": encoded("7") })).await;
    greedy.put("7", "1").await;
    assert_eq!(watch.next().await, watches[7].next().await);
    drop(watches);
    other
        .wait_for_metric("etcd_debugging_mvcc_watcher_total", |watches| watches == 1)
        .await;
    other
        .wait_for_metric("ostrakon_etcd_streams", |streams| streams == 1)
        .await;
}

#[test]
fn connection_over_limit_is_closed() {
    let mut files = getrlimit(Resource::Nofile);
    if files.maximum.is_some_and(|files| files < 11_000) {
        return ostrakon_harness::skipped::note("10,000 connections", "`ulimit -Hn` is below 11000");
    }
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &[]);
    let connect = || TcpStream::connect(&gateway.addr).unwrap();
    let is_served = |mut socket: &TcpStream| {
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.write_all(b"GET /version HTTP/1.1\r\n\r\n").is_ok() && socket.read_exact(&mut [0]).is_ok()
    };
    let mut open = Vec::new();
    for _ in 0..100 {
        open.extend((0..100).map(|_| connect()));
        // The kernel's backlog must not overflow.
        assert!(is_served(open.last().unwrap()));
    }
    assert!(!is_served(&connect()));
    gateway.wait_for_log("refused a connection");
    open.pop();
    find("a place is free", || is_served(&connect()).then_some(()));
}

#[tokio::test]
async fn bytes_of_waiting_requests_are_bounded() {
    let fixture = store("64M");
    let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "1h"]);
    let greedy = gateway.client().await;
    let other = gateway.client().await;
    // A message of gRPC for the key `a`. An unknown field fills the rest of the body.
    let mut body = b"\0\0\x1f\xff\xfb\x0a\x01a\x7a\xf4\xff\x7f".to_vec();
    body.resize(2 << 20, 0);
    let body = bytes::Bytes::from(body);
    let range = || {
        let request = hyper::Request::post("http://gateway/etcdserverpb.KV/Range");
        greedy.send(request.header("content-type", "application/grpc"), body.clone())
    };
    tokio::select! {
        _ = futures_util::future::select_all((0..128).map(|_| Box::pin(range()))) => panic!("an early response"),
        () = async {
            other.wait_for_metric("ostrakon_etcd_request_bytes", |held| held == 256 << 20).await;
            assert_eq!(greedy.try_call("kv/range", "{}").await.1["message"], TOO_MANY);
            assert_eq!(other.try_call("kv/range", "{}").await.1["message"], "etcdserver: key is not provided");
        } => {}
    }
    other
        .wait_for_metric("ostrakon_etcd_request_bytes", |held| held == 0)
        .await;
}

fn revisions(line: &Value) -> Vec<i64> {
    let events = line["result"]["events"]
        .as_array()
        .unwrap_or_else(|| panic!("{line}"));
    events
        .iter()
        .map(|event| number(&event["kv"]["mod_revision"]))
        .collect()
}

#[tokio::test]
async fn response_counts_toward_budget_until_read() {
    let fixture = store("64M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let slow = gateway.client().await;
    let other = gateway.client().await;
    other.put("a", vec![b'v'; 600_000]).await;
    let unread = slow.post("kv/range", json!({ "key": encoded("a") })).await;
    assert!(other.metric("ostrakon_etcd_answer_bytes").await > 800_000);
    assert!(text(unread).await.1.len() > 800_000);
    other
        .wait_for_metric("ostrakon_etcd_answer_bytes", |held| held == 0)
        .await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn watch_over_limit_is_rejected_without_closing_stream() {
        let fixture = store("8M");
        let gateway = Gateway::with_voter(&fixture, &[]);
        let greedy = gateway.client().await;
        let other = gateway.client().await;
        let create = json!({ "create_request": { "key": encoded("a") } }).to_string();
        let fill = async || {
            let mut lines = greedy.stream("watch", create.repeat(200)).await;
            for _ in 0..200 {
                assert!(lines.next().await["result"]["canceled"].is_null());
            }
            lines
        };
        let mut streams = join_all((0..100).map(|_| fill())).await;
        let mut refused = greedy.stream("watch", create.repeat(2)).await;
        for _ in 0..2 {
            assert_eq!(refused.next().await["result"]["cancel_reason"], TOO_MANY);
        }
        let mut watch = other.watch(json!({ "key": encoded("a") })).await;
        streams.truncate(1);
        let revision = other.put("a", "1").await;
        assert_eq!(revisions(&watch.next().await), [revision]);
        assert_eq!(revisions(&streams[0].next().await), [revision]);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn stalled_watcher_uses_bounded_memory_and_misses_nothing() {
        const PUTS: i64 = 60;
        let fixture = store("256M");
        let gateway = Gateway::with_voter(&fixture, &[]);
        let slow = gateway.client().await;
        let other = gateway.client().await;
        let create = json!({ "key": encoded("big"), "range_end": encoded("bih"), "prev_kv": true });
        // More than the lanes for watches that are behind.
        let mut stalled = join_all((0..10).map(|_| slow.watch(create.clone()))).await;
        let mut live = other.watch(json!({ "key": encoded("small") })).await;
        for round in 0..PUTS {
            other.put(&format!("big{round}"), vec![b'v'; 100_000]).await;
        }
        let held = other.metric("ostrakon_etcd_answer_bytes").await;
        assert!((1..20 << 20).contains(&held), "{held}");
        let newest = other.put("small", "1").await;
        assert_eq!(revisions(&live.next().await), [newest]);
        let mut late = other
            .watch(json!({ "key": encoded("big0"), "start_revision": 1 }))
            .await;
        assert_eq!(revisions(&late.next().await), [2]);
        let mut received: Vec<i64> = Vec::new();
        while received.len() < PUTS as usize {
            received.extend(revisions(&stalled[0].next().await));
        }
        assert_eq!(received, (2..2 + PUTS).collect::<Vec<_>>());
    }
}

//! Streams under pressure: slow readers, refusals within a batch, and clean stops.

use std::time::Duration;

use ostrakon_etcd_tests::client::{Client as GrpcClient, Stream};
use ostrakon_etcd_tests::messages::{
    Cancel, KeepAlive, LeaseResponse, Progress, WatchOp, WatchRequest, WatchResponse,
};
use ostrakon_etcd_tests::requests::{get, put, watch};
use ostrakon_harness::failure::Result;
use ostrakon_harness::http;
use rustix::process::Signal;
use serde_json::json;

use super::client::{Client, encoded, number, text};
use super::gateway::{Gateway, TEST_TIMEOUT, store};
use super::users::{QUICK_HASHES, enable};

const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";

fn connect(gateway: &Gateway) -> Result<GrpcClient> {
    Ok(GrpcClient::with_window(gateway.addr.parse().unwrap(), 16 << 10)?)
}

fn send(stream: &mut Stream, op: WatchOp) -> Result<()> {
    Ok(stream.send(&WatchRequest { op: Some(op) }, false)?)
}

fn wait_for_metric(gateway: &Gateway, line: &str) {
    ostrakon_harness::wait::find(line, || {
        let (_, metrics) = http::get(gateway.addr.parse().unwrap(), "/metrics", TEST_TIMEOUT).ok()?;
        metrics.lines().any(|found| found == line).then_some(())
    });
}

#[test]
fn stalled_watch_stream_still_executes_requests_and_then_batches_revisions() -> Result<()> {
    const BUSY: i64 = 100;
    const PUTS: usize = 40;
    let fixture = store("16M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = connect(&gateway)?;
    let mut stream = client.open("Watch/Watch")?;
    (0..BUSY).try_for_each(|_| send(&mut stream, WatchOp::Create(watch("busy", 0))))?;
    (0..BUSY).try_for_each(|_| stream.receive::<WatchResponse>().map(drop))?;
    (0..PUTS).try_for_each(|_| client.call(&put("busy", &"v".repeat(2_000))).map(drop))?;
    send(&mut stream, WatchOp::Create(watch("quiet", 0)))?;
    (1..BUSY).try_for_each(|watch_id| send(&mut stream, WatchOp::Cancel(Cancel { watch_id })))?;
    client.flush();
    wait_for_metric(&gateway, &format!("{WATCHES} 2"));
    client.call(&put("quiet", ""))?;
    let mut kept: Vec<usize> = Vec::new();
    let mut unwanted: usize = 0;
    let mut has_quiet = false;
    while !has_quiet || kept.iter().sum::<usize>() < PUTS {
        let response: WatchResponse = stream.receive()?.unwrap();
        match response.watch_id {
            0 => kept.push(response.events.len()),
            BUSY => has_quiet = !response.events.is_empty(),
            _ => unwanted += response.events.len(),
        }
    }
    assert!(kept.len() < PUTS / 4 && unwanted < 300, "{kept:?} {unwanted}");
    Ok(())
}

#[test]
fn new_watch_on_stalled_stream_gets_only_its_backlog_in_one_response() -> Result<()> {
    const VALUE_BYTES: usize = 300_000;
    const OLD: usize = 5;
    const NEW: usize = 20;
    let fixture = store("64M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = connect(&gateway)?;
    let put_many = |key: &str, count: usize| {
        (0..count).try_for_each(|_| client.call(&put(key, &"v".repeat(VALUE_BYTES))).map(drop))
    };
    let mut stream = client.open("Watch/Watch")?;
    send(&mut stream, WatchOp::Create(watch("busy", 0)))?;
    stream.receive::<WatchResponse>()?;
    put_many("busy", 8)?;
    put_many("late", OLD)?;
    send(&mut stream, WatchOp::Create(watch("late", 1)))?;
    client.flush();
    wait_for_metric(&gateway, &format!("{WATCHES} 2"));
    put_many("late", NEW)?;
    let mut counts = Vec::new();
    while counts.iter().sum::<usize>() < OLD + NEW {
        let response: WatchResponse = stream.receive()?.unwrap();
        if response.watch_id == 1 && !response.events.is_empty() {
            counts.push(response.events.len());
        }
    }
    assert!(counts[0] <= OLD, "{counts:?}");
    assert!(
        counts[1..].iter().all(|count| count * VALUE_BYTES <= 1 << 20),
        "{counts:?}"
    );
    Ok(())
}

#[test]
fn waiting_streams_allocate_little_memory() -> Result<()> {
    const PAIRS: u64 = 300;
    let fixture = store("8M");
    let voter = fixture.voter(&[]);
    let gateway = Gateway::standalone(&fixture, &[]);
    let allocated_kib = || -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.process())).unwrap();
        status
            .split("VmData:")
            .nth(1)
            .unwrap()
            .split_whitespace()
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    let client = connect(&gateway)?;
    client.call(&get("a"))?;
    let before = allocated_kib();
    let mut streams: Vec<[Stream; 2]> = Vec::new();
    voter.freeze();
    for _ in 0..PAIRS {
        let mut pair = [client.open("Lease/LeaseKeepAlive")?, client.open("Watch/Watch")?];
        (1..=30).try_for_each(|id| pair[0].send(&KeepAlive { id }, false))?;
        send(&mut pair[1], WatchOp::Create(watch("a", 0)))?;
        streams.push(pair);
    }
    client.flush();
    wait_for_metric(&gateway, &format!("ostrakon_etcd_streams {}", 2 * PAIRS));
    let kib_per_stream = allocated_kib().saturating_sub(before) / (2 * PAIRS);
    assert!(kib_per_stream < 32, "{kib_per_stream}");
    voter.signal(Signal::CONT);
    for [keep_alives, _] in &mut streams {
        assert_eq!(keep_alives.receive::<LeaseResponse>()?.unwrap().id, 1);
    }
    Ok(())
}

async fn root_and_app(gateway: &Gateway) -> (Client, Client) {
    let nobody = gateway.client().await;
    enable(&nobody).await;
    (
        nobody.log_in("root", "secret").await,
        nobody.log_in("app", "word").await,
    )
}

#[tokio::test]
async fn refused_keepalive_is_answered_in_order_and_discards_rest_of_batch() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let (root, app) = root_and_app(&gateway).await;
    for id in [4, 3, 2, 1] {
        app.grant(id).await;
    }
    root.call("kv/put", json!({ "key": encoded("other"), "lease": 3 }))
        .await;
    let ttl = async || number(&root.call("lease/timetolive", json!({ "ID": 4 })).await["TTL"]);
    while ttl().await > 598 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let batch = [1, 2, 1, 3, 4, 1]
        .map(|id| json!({ "ID": id }).to_string())
        .concat();
    let mut lines = app.stream("lease/keepalive", batch).await;
    for id in [1, 2, 1] {
        assert_eq!(number(&lines.next().await["result"]["ID"]), id);
    }
    assert_eq!(
        lines.next().await["error"]["message"],
        "etcdserver: permission denied"
    );
    assert!(ttl().await <= 598);
}

#[test]
fn watch_progress_is_exact_and_not_starved_under_backpressure() -> Result<()> {
    const BUSY: usize = 200;
    let fixture = store("16M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = connect(&gateway)?;
    let mut stream = client.open("Watch/Watch")?;
    (0..BUSY).try_for_each(|_| send(&mut stream, WatchOp::Create(watch("busy", 0))))?;
    (0..BUSY).try_for_each(|_| stream.receive::<WatchResponse>().map(drop))?;
    let write = || {
        client
            .call(&put("busy", &"v".repeat(2_000)))
            .map(|put| put.header.revision)
    };
    // The first round stops here, before the first progress request.
    let first = write()?;
    let mut positions: [i64; BUSY] = [0; BUSY];
    let mut notifications: usize = 0;
    for index in 0..6 * BUSY {
        let response: WatchResponse = stream.receive()?.unwrap();
        if let Some(last) = response.events.last() {
            positions[response.watch_id as usize] = last.kv.mod_revision;
        } else {
            assert!(response.header.revision > first);
            assert_eq!(positions, [response.header.revision; BUSY]);
            notifications += 1;
        }
        if index % (BUSY / 2) == 0 {
            write()?;
            send(&mut stream, WatchOp::Progress(Progress {}))?;
        }
    }
    assert!(notifications >= 2, "{notifications}");
    Ok(())
}

#[tokio::test]
async fn head_over_http2_has_no_body() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    for (path, status) in [
        ("version", 200),
        ("metrics", 200),
        ("absent", 404),
        ("v3/watch", 405),
    ] {
        let response = client
            .send(hyper::Request::head(format!("http://gateway/{path}")), "")
            .await;
        assert_ne!(response.headers()["content-length"], "0");
        assert_eq!(text(response).await, (status, String::new()));
    }
}

#[test]
fn unresponsive_client_does_not_prevent_a_clean_stop() -> Result<()> {
    let fixture = store("8M");
    let mut gateway = Gateway::with_voter(&fixture, &[]);
    let client = connect(&gateway)?;
    client.call(&get("a"))?;
    gateway.command.signal(Signal::TERM);
    assert_eq!(gateway.command.wait_exit().code(), Some(0));
    gateway.wait_for_log("dropping the remaining connections (1)");
    Ok(())
}

/// These depend on the gateway's stall time and grace period.
mod timed {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn watch_creations_are_reauthorized_after_stall() {
        const CREATIONS: usize = 3_000;
        let fixture = store("8M");
        let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
        let (root, app) = root_and_app(&gateway).await;
        let create = json!({ "create_request": { "key": encoded("app/a") } });
        let mut lines = app.stream("watch", create.to_string().repeat(CREATIONS)).await;
        root.wait_for_metric(WATCHES, |open| open > 1_100).await;
        root.call("auth/user/revoke", json!({ "name": "app", "role": "own" }))
            .await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        let permitted = root.metric(WATCHES).await as usize;
        for index in 0..CREATIONS {
            assert_eq!(
                lines.next().await["result"]["canceled"] == true,
                index >= permitted,
                "{index} {permitted}"
            );
        }
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn clean_stop_serves_late_requests_on_new_and_idle_http1_connections() {
        let fixture = store("8M");
        let gateway = Gateway::with_voter(&fixture, &[]);
        connect(&gateway).unwrap().call(&get("a")).unwrap();
        let mut sockets = [(); 2].map(|()| TcpStream::connect(&gateway.addr).unwrap());
        sockets[0].write_all(b"HEAD /version HTTP/1.1\r\n\r\n").unwrap();
        sockets[0].read_exact(&mut [0]).unwrap();
        gateway.command.signal(Signal::TERM);
        gateway.wait_for_log("the gateway is stopping");
        for socket in &mut sockets {
            socket
                .write_all(b"POST /v3/lease/keepalive HTTP/1.1\r\ncontent-length: 8\r\n\r\n{\"ID\":7}")
                .unwrap();
        }
        for socket in sockets {
            let response = std::io::read_to_string(socket).unwrap();
            assert!(
                response.contains("connection: close") && response.contains(r#""ID":"7""#),
                "{response}"
            );
            assert!(!response.contains("error"), "{response}");
        }
    }
}

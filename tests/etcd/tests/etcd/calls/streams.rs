//! Streams under pressure: slow readers, refusals within a batch, and clean stops.

use std::time::Duration;

use ostrakon_etcd_tests::client::{Client as GrpcClient, Stream};
use ostrakon_etcd_tests::messages::{
    Cancel, KeepAlive, LeaseAnswer, Progress, WatchAnswer, WatchOp, WatchRequest,
};
use ostrakon_etcd_tests::requests::{get, put, watch};
use ostrakon_harness::bench::{Bench, Mount};
use ostrakon_harness::failure::Result;
use ostrakon_harness::http;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::client::{Client, Lines, encoded, number, text};
use super::front::{Front, PATIENCE, store};
use super::users::{QUICK_HASHES, enable};

const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";

fn connect(front: &Front) -> Result<GrpcClient> {
    Ok(GrpcClient::with_window(front.addr.parse().unwrap(), 16 << 10)?)
}

fn send(stream: &mut Stream, op: WatchOp) -> Result<()> {
    Ok(stream.send(&WatchRequest { op: Some(op) }, false)?)
}

fn wait_for_metric(front: &Front, line: &str) {
    ostrakon_harness::wait::find(line, || {
        let (_, metrics) = http::get(front.addr.parse().unwrap(), "/metrics", PATIENCE).ok()?;
        metrics.lines().any(|found| found == line).then_some(())
    });
}

#[test]
fn stalled_stream_executes_requests_and_then_merges_revisions() -> Result<()> {
    const BUSY: i64 = 100;
    const PUTS: usize = 40;
    let bench: Bench = store("16M");
    let front: Front = Front::with_voter(&bench, &[]);
    let client: GrpcClient = connect(&front)?;
    let mut stream: Stream = client.open("Watch/Watch")?;
    (0..BUSY).try_for_each(|_| send(&mut stream, WatchOp::Create(watch("busy", 0))))?;
    (0..BUSY).try_for_each(|_| stream.receive::<WatchAnswer>().map(drop))?;
    (0..PUTS).try_for_each(|_| client.call(&put("busy", &"v".repeat(2_000))).map(drop))?;
    send(&mut stream, WatchOp::Create(watch("quiet", 0)))?;
    (1..BUSY).try_for_each(|watch_id| send(&mut stream, WatchOp::Cancel(Cancel { watch_id })))?;
    client.flush();
    wait_for_metric(&front, &format!("{WATCHES} 2"));
    client.call(&put("quiet", ""))?;
    let (mut kept, mut unwanted, mut has_quiet): (Vec<usize>, usize, bool) = (Vec::new(), 0, false);
    while !has_quiet || kept.iter().sum::<usize>() < PUTS {
        let response: WatchAnswer = stream.receive()?.unwrap();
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
fn waiting_streams_allocate_little_memory() -> Result<()> {
    const PAIRS: u64 = 300;
    let bench: Bench = store("8M");
    let (voter, front): (Mount, Front) = (bench.voter(&[]), Front::alone(&bench, &[]));
    let allocated_kib = || -> u64 {
        let status: String = std::fs::read_to_string(format!("/proc/{}/status", front.process())).unwrap();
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
    let client: GrpcClient = connect(&front)?;
    client.call(&get("a"))?;
    let (before, mut streams): (u64, Vec<[Stream; 2]>) = (allocated_kib(), Vec::new());
    voter.freeze();
    for _ in 0..PAIRS {
        let mut pair: [Stream; 2] = [client.open("Lease/LeaseKeepAlive")?, client.open("Watch/Watch")?];
        (1..=30).try_for_each(|id| pair[0].send(&KeepAlive { id }, false))?;
        send(&mut pair[1], WatchOp::Create(watch("a", 0)))?;
        streams.push(pair);
    }
    client.flush();
    wait_for_metric(&front, &format!("ostrakon_etcd_streams {}", 2 * PAIRS));
    let kib_per_stream: u64 = allocated_kib().saturating_sub(before) / (2 * PAIRS);
    assert!(kib_per_stream < 32, "{kib_per_stream}");
    voter.signal(Signal::CONT);
    for [keep_alives, _] in &mut streams {
        assert_eq!(keep_alives.receive::<LeaseAnswer>()?.unwrap().id, 1);
    }
    Ok(())
}

async fn root_and_app(front: &Front) -> (Client, Client) {
    let nobody: Client = front.client().await;
    enable(&nobody).await;
    (
        nobody.log_in("root", "secret").await,
        nobody.log_in("app", "word").await,
    )
}

#[tokio::test]
async fn refused_keep_alive_follows_earlier_responses_and_renews_no_later_lease() {
    let bench: Bench = store("8M");
    let front: Front = Front::with_voter(&bench, &[QUICK_HASHES]);
    let (root, app): (Client, Client) = root_and_app(&front).await;
    for id in [4, 3, 2, 1] {
        app.grant(id).await;
    }
    root.call("kv/put", json!({ "key": encoded("other"), "lease": 3 }))
        .await;
    let ttl = async || number(&root.call("lease/timetolive", json!({ "ID": 4 })).await["TTL"]);
    while ttl().await > 598 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let batch: String = [1, 2, 1, 3, 4, 1]
        .map(|id| json!({ "ID": id }).to_string())
        .concat();
    let mut lines: Lines = app.stream("lease/keepalive", batch).await;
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
fn progress_stays_exact_and_is_not_starved_while_every_round_pauses() -> Result<()> {
    const BUSY: usize = 200;
    let bench: Bench = store("16M");
    let front: Front = Front::with_voter(&bench, &[]);
    let client: GrpcClient = connect(&front)?;
    let mut stream: Stream = client.open("Watch/Watch")?;
    (0..BUSY).try_for_each(|_| send(&mut stream, WatchOp::Create(watch("busy", 0))))?;
    (0..BUSY).try_for_each(|_| stream.receive::<WatchAnswer>().map(drop))?;
    let write = || {
        client
            .call(&put("busy", &"v".repeat(2_000)))
            .map(|put| put.header.revision)
    };
    // The first round stops here, before the first progress request.
    let first: i64 = write()?;
    let (mut positions, mut notifications): ([i64; BUSY], usize) = ([0; BUSY], 0);
    for index in 0..6 * BUSY {
        let response: WatchAnswer = stream.receive()?.unwrap();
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
    let bench: Bench = store("8M");
    let front: Front = Front::with_voter(&bench, &[]);
    let client: Client = front.client().await;
    for (path, status) in [
        ("version", 200),
        ("metrics", 200),
        ("absent", 404),
        ("v3/watch", 405),
    ] {
        let response = client
            .send(hyper::Request::head(format!("http://front/{path}")), "")
            .await;
        assert_ne!(response.headers()["content-length"], "0");
        assert_eq!(text(response).await, (status, String::new()));
    }
}

#[test]
fn unresponsive_client_does_not_prevent_a_clean_stop() -> Result<()> {
    let bench: Bench = store("8M");
    let mut front: Front = Front::with_voter(&bench, &[]);
    let client: GrpcClient = connect(&front)?;
    client.call(&get("a"))?;
    front.command.signal(Signal::TERM);
    assert_eq!(front.command.end().code(), Some(0));
    front.wait_for_log("dropping the remaining connections (1)");
    Ok(())
}

/// These depend on the gateway's stall time and grace period.
mod timed {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn creations_after_a_stall_are_authorized_again() {
        const CREATIONS: usize = 3_000;
        let bench: Bench = store("8M");
        let front: Front = Front::with_voter(&bench, &[QUICK_HASHES]);
        let (root, app): (Client, Client) = root_and_app(&front).await;
        let create: Value = json!({ "create_request": { "key": encoded("app/a") } });
        let mut lines: Lines = app.stream("watch", create.to_string().repeat(CREATIONS)).await;
        root.wait_for_metric(WATCHES, |open| open > 1_100).await;
        root.call("auth/user/revoke", json!({ "name": "app", "role": "own" }))
            .await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        let permitted: usize = root.metric(WATCHES).await as usize;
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
        let bench: Bench = store("8M");
        let front: Front = Front::with_voter(&bench, &[]);
        connect(&front).unwrap().call(&get("a")).unwrap();
        let mut sockets: [TcpStream; 2] = [(); 2].map(|()| TcpStream::connect(&front.addr).unwrap());
        sockets[0].write_all(b"HEAD /version HTTP/1.1\r\n\r\n").unwrap();
        sockets[0].read_exact(&mut [0]).unwrap();
        front.command.signal(Signal::TERM);
        front.wait_for_log("the gateway is stopping");
        for socket in &mut sockets {
            socket
                .write_all(b"POST /v3/lease/keepalive HTTP/1.1\r\ncontent-length: 8\r\n\r\n{\"ID\":7}")
                .unwrap();
        }
        for socket in sockets {
            let response: String = std::io::read_to_string(socket).unwrap();
            assert!(
                response.contains("connection: close") && response.contains(r#""ID":"7""#),
                "{response}"
            );
            assert!(!response.contains("error"), "{response}");
        }
    }
}

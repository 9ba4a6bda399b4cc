//! The command line, and how voter and gateway start and stop together.

use std::net::TcpListener;

use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::client::{encoded, number};
use super::gateway::{Gateway, store};
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::fixture::{Fixture, free_addr};
use ostrakon_harness::wait::find;

#[test]
fn rejects_invalid_or_insecure_options() {
    // This volume has no store. So nothing listens, even if a check is missing.
    let fixture = Fixture::formatted("1");
    let files = "--cert-file c --key-file k";
    for (arguments, words) in [
        ("http://0.0.0.0:1".to_owned(), "--allow-plain-http"),
        (
            "http://127.0.0.1:1,http://[::]:1".to_owned(),
            "--allow-plain-http",
        ),
        ("127.0.0.1:1".to_owned(), "http://"),
        ("http://db.example:1".to_owned(), "an IP address"),
        ("https://127.0.0.1:1".to_owned(), "needs --cert-file"),
        (format!("http://127.0.0.1:1 {files}"), "would have no effect"),
        (
            format!("https://127.0.0.1:1 {files} --client-cert-auth=true"),
            "needs --trusted-ca-file",
        ),
        (
            "http://127.0.0.1:1 --advertise-client-urls http://db.example:0".to_owned(),
            "by which clients reach",
        ),
        (
            "http://127.0.0.1:1 --no-leader-timeout 5".to_owned(),
            "expected a time",
        ),
        (
            format!(
                "http://127.0.0.1:1 --listen-metrics-urls https://127.0.0.1:2 {files} --client-cert-auth"
            ),
            "no client URL uses TLS",
        ),
        (
            "http://127.0.0.1:1 --auto-compaction-retention soon".to_owned(),
            "found \"soon\", expected a number of hours",
        ),
        (
            "http://127.0.0.1:1 --auto-compaction-mode daily".to_owned(),
            "expected periodic or revision",
        ),
        ("http://127.0.0.1:1 --fence lease".to_owned(), "only to voters"),
        (
            "http://127.0.0.1:1 --metrics-file m".to_owned(),
            "only to a voter",
        ),
        (
            "http://127.0.0.1:1 --auto-tls".to_owned(),
            "does not generate certificates",
        ),
        (
            "http://127.0.0.1:1 --client-crl-file c".to_owned(),
            "need --trusted-ca-file",
        ),
        (
            "http://127.0.0.1:1 --listen-metrics-urls http://localhost:1".to_owned(),
            "the same address",
        ),
        (
            "http://127.0.0.1:1 --listen-client-http-urls http://0.0.0.0:2".to_owned(),
            "--allow-plain-http",
        ),
    ] {
        let line = format!("etcd IMAGE --listen-client-urls {arguments}");
        let (_, error) = fixture.expect(2, &line.split(' ').collect::<Vec<_>>());
        assert!(error.contains(words), "{arguments}: {error}");
    }
    let (_, error) = fixture.expect(4, &["etcd", "IMAGE"]);
    assert!(
        error.contains("`ostrakon grow ") && error.contains(" --store`"),
        "{error}"
    );
}

#[test]
fn voter_that_is_rejected_starts_no_gateway() {
    let line = format!(
        "etcd IMAGE --listen-client-urls http://{} --server-addr {} --seat 1",
        free_addr(),
        free_addr()
    );
    let (_, error) = store("8M").expect(2, &line.split(' ').collect::<Vec<_>>());
    assert!(
        error.contains("--seat") && !error.contains("serving clients"),
        "{error}"
    );
}

#[test]
fn port_in_use_causes_no_election() {
    let fixture = store("8M");
    let taken = TcpListener::bind(free_addr()).unwrap();
    let line = format!(
        "etcd IMAGE --listen-client-urls http://{} --server-addr {} --fence lease",
        taken.local_addr().unwrap(),
        free_addr()
    );
    let (events, error) = fixture.expect(1, &line.split(' ').collect::<Vec<_>>());
    assert!(
        events.is_empty() && error.contains("Stop the program that is using this port"),
        "{events}{error}"
    );
}

#[tokio::test]
async fn crashed_gateway_restarts_without_election() {
    let fixture = store("8M");
    let mut gateway = Gateway::with_voter(&fixture, &[]);
    for round in 1..=2 {
        assert_eq!(gateway.client().await.put("a", "1").await, round as i64 + 1);
        kill_process(gateway.process(), Signal::KILL).unwrap();
        find("it serves again", || {
            (gateway.log().matches("serving clients").count() > round).then_some(())
        });
    }
    assert!(gateway.log().contains("killed by signal 9"));
    assert_eq!(
        gateway
            .command
            .events_so_far()
            .iter()
            .filter(|event| event["event"] == "elected")
            .count(),
        1
    );
}

#[tokio::test]
async fn signal_to_gateway_or_voter_stops_both() {
    let fixture = store("8M");
    for signals_gateway in [false, true] {
        let mut gateway = Gateway::with_voter(&fixture, &[]);
        let mut watch = gateway.client().await.watch(json!({ "key": encoded("a") })).await;
        kill_process(
            if signals_gateway {
                gateway.process()
            } else {
                gateway.command.pid()
            },
            Signal::TERM,
        )
        .unwrap();
        assert_eq!(
            watch.next().await["error"]["message"],
            "etcdserver: server stopped"
        );
        assert_eq!(gateway.command.wait_exit().code(), Some(0), "{}", gateway.log());
        assert!(!gateway.listens());
        assert_eq!(fixture.status()["clients"], json!([]));
    }
}

#[test]
fn gateway_exits_with_its_parent() {
    let fixture = store("8M");
    for gateway in [
        Gateway::with_voter(&fixture, &[]),
        Gateway::standalone(&fixture, &[]),
    ] {
        gateway.command.signal(Signal::KILL);
        find("the port is closed", || (!gateway.listens()).then_some(()));
    }
}

#[test]
fn gateway_logs_each_change_of_its_leader() {
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &[]);
    gateway.wait_for_log("waiting for a leader");
    let voter = fixture.voter(&[]);
    gateway.wait_for_log("the leader of term 1 is reachable");
    voter.signal(Signal::KILL);
    gateway.wait_for_log("lost the connection to the leader");
    assert_eq!(
        gateway.log().matches("Z etcd: ").count(),
        gateway.log().lines().count()
    );
}

#[tokio::test]
async fn no_thread_of_the_gateway_has_real_time_priority() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    gateway.client().await.put("a", "1").await;
    for thread in std::fs::read_dir(format!("/proc/{}/task", gateway.process())).unwrap() {
        let stat = std::fs::read_to_string(thread.unwrap().path().join("stat")).unwrap();
        // Field 40 is the real-time priority. The name is field 2.
        assert_eq!(
            stat.rsplit(") ").next().unwrap().split(' ').nth(37),
            Some("0"),
            "{stat}"
        );
    }
}

#[tokio::test]
async fn evicted_gateway_rejoins_without_losing_watch_events() {
    let fixture = store("8M");
    let mut voter = fixture.voter(&["--recovery-ms", "100"]);
    let gateway = Gateway::standalone(&fixture, &[]);
    let client = gateway.client().await;
    let mut watch = client.watch(json!({ "key": encoded("a") })).await;
    client.put("a", "before").await;
    let process = gateway.process();
    kill_process(process, Signal::STOP).unwrap();
    voter.wait("client_evicted");
    fixture.expect(0, &["kv", "put", "IMAGE", "a", "meanwhile"]);
    kill_process(process, Signal::CONT).unwrap();
    gateway.wait_for_log("has rejoined the cluster");
    client.put("a", "after").await;
    let mut received: Vec<i64> = Vec::new();
    while received.len() < 3 {
        let response = watch.next().await;
        let events = response["result"]["events"].as_array().unwrap();
        received.extend(events.iter().map(|event| number(&event["kv"]["mod_revision"])));
    }
    assert_eq!(received, [2, 3, 4]);
}

#[test]
fn voter_binary_links_no_gateway_crates() {
    let has = |program: &std::path::Path, name: &[u8]| {
        let grep = std::process::Command::new("grep")
            .args(["-qaF", std::str::from_utf8(name).unwrap()])
            .arg(program)
            .status();
        grep.unwrap().success()
    };
    // Panic messages contain the path of their crate.
    for name in [&b"/tokio-1."[..], b"/hyper-1.", b"/rustls-0."] {
        let voter = binary_under_test();
        assert!(has(&voter.with_file_name("ostrakon-etcd"), name) && !has(voter, name));
    }
}

/// A short `--no-leader-timeout` is also the deadline of each call.
mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn standalone_gateway_reports_missing_leader() {
        let fixture = store("8M");
        let mut gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "100ms"]);
        let client = gateway.client().await;
        gateway.wait_for_log("no leader has responded");
        assert_eq!(
            client.get("health").await,
            (
                503,
                json!({ "health": "false", "reason": "RAFT NO LEADER" }).to_string()
            )
        );
        assert_eq!(
            (client.get("readyz").await.0, client.get("livez").await.0),
            (503, 200)
        );
        assert!(client.get("readyz").await.1.contains("[-]serializable_read"));
        assert_eq!(
            client.call("maintenance/status", json!({})).await["errors"],
            json!(["etcdserver: no leader"])
        );
        assert_eq!(
            client.try_call("watch", "{}").await.1["message"],
            "etcdserver: no leader"
        );
        let range = json!({ "key": encoded("a") });
        assert_eq!(
            client.try_call("kv/range", &range).await.1["message"],
            "etcdserver: request timed out"
        );
        let patient = hyper::Request::post("http://gateway/v3/kv/put").header("grpc-timeout", "1M");
        let (response, _voter) = tokio::join!(client.send(patient, range.to_string()), async {
            client
                .wait_for_metric("ostrakon_etcd_requests", |open| open == 2)
                .await;
            fixture.voter(&[])
        });
        assert_eq!(
            (response.status().as_u16(), client.get("readyz").await),
            (200, (200, "ok\n".to_owned()))
        );
        gateway.command.signal(Signal::TERM);
        assert_eq!(gateway.command.wait_exit().code(), Some(0));
    }

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn gateway_pause_does_not_count_toward_no_leader_timeout() {
        let fixture = store("8M");
        let voter = fixture.voter(&[]);
        let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "5s"]);
        let client = gateway.client().await;
        gateway.wait_for_log("the leader of term");
        let mut watch = client.watch(json!({ "key": encoded("a") })).await;
        voter.signal(Signal::KILL);
        gateway.wait_for_log("lost the connection to the leader");
        kill_process(gateway.process(), Signal::STOP).unwrap();
        let pause = tokio::time::sleep(std::time::Duration::from_secs(5));
        let _next = fixture.voter(&[]);
        fixture.expect(0, &["kv", "put", "IMAGE", "a", "meanwhile"]);
        pause.await;
        kill_process(gateway.process(), Signal::CONT).unwrap();
        let line = watch.next().await;
        assert_eq!(
            line["result"]["events"][0]["kv"]["value"],
            encoded("meanwhile"),
            "{line}"
        );
    }
}

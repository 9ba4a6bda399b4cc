//! `kv import --from-etcd` from a real etcd, and the gateway during an import.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::skipped;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::client::{encoded, number};
use super::gateway::{Gateway, store};
use super::grpc::await_health;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::{find, until};

fn start_etcd(fixture: &Fixture, addr: &str) -> Node {
    let url = format!("http://{addr}");
    let peer = format!("http://{}", free_addr());
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir")
        .arg(fixture.image().with_file_name("etcd"))
        .stderr(Stdio::null());
    etcd.args([
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
        "--listen-peer-urls",
        &peer,
    ]);
    etcd.args([
        "--initial-advertise-peer-urls",
        &peer,
        "--initial-cluster",
        &format!("default={peer}"),
    ]);
    let etcd = Node::start(etcd);
    find("etcd listens", || TcpStream::connect(addr).ok());
    etcd
}

fn etcdctl(addr: &str, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script])
        .env("ETCDCTL_API", "3")
        .env("ETCDCTL_ENDPOINTS", addr)
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    output(&mut shell).unwrap()
}

#[tokio::test]
async fn import_copies_keys_leases_and_lock_order() {
    if !is_installed("etcd") || !is_installed("etcdctl") {
        return skipped::note("an import from etcd", "etcd or etcdctl is missing");
    }
    let fixture = store("16M");
    let addr = free_addr();
    let _etcd = start_etcd(&fixture, &addr);
    let etcdctl = |script: &str| etcdctl(&addr, script);
    // The lock has two members, whose names sort opposite to their age.
    etcdctl(
        r"{ echo; seq -f 'put key%g v' 100; echo; echo; } | etcdctl txn
          printf '\377\000' | etcdctl put bytes
          for name in z a; do etcdctl put lock/$name x --lease $(etcdctl lease grant 600 | cut -d' ' -f2); done",
    );
    let original: Value = etcdctl("etcdctl get '' --prefix -w json").parse().unwrap();
    let gateway = Gateway::with_voter(&fixture, &[]);
    let import = ["kv", "import", "IMAGE", "--from-etcd", &format!("http://{addr}")];
    assert!(fixture.expect(0, &import).0.starts_with("keys imported: 103;"));
    assert!(fixture.expect(3, &import).1.contains("the store is not empty"));

    let client = gateway.client().await;
    let copy = client
        .call("kv/range", json!({ "key": "AA==", "range_end": "AA==" }))
        .await;
    let old = original["kvs"].as_array().unwrap();
    let new = copy["kvs"].as_array().unwrap();
    assert_eq!(old.len(), new.len());
    for (old, new) in old.iter().zip(new) {
        assert_eq!(
            (&old["key"], &old["value"], old["lease"].as_i64().unwrap_or(0)),
            (&new["key"], &new["value"], number(&new["lease"]))
        );
        assert!(number(&new["mod_revision"]) > original["header"]["revision"].as_i64().unwrap());
    }
    let holder = client.read("lock/z").await;
    let waiter = client.read("lock/a").await;
    assert!(number(&holder["create_revision"]) < number(&waiter["create_revision"]));
    assert_eq!(
        client
            .call("lease/timetolive", json!({ "ID": holder["lease"] }))
            .await["grantedTTL"],
        "600"
    );
    let mut old_watch = client
        .watch(json!({ "key": encoded("bytes"), "start_revision": original["header"]["revision"] }))
        .await;
    assert!(number(&old_watch.next().await["result"]["compact_revision"]) > 0);
}

#[test]
fn import_copies_users_and_reports_writes_after_its_snapshot() {
    if !is_installed("etcd") || !is_installed("etcdctl") {
        return skipped::note("an import from etcd", "etcd or etcdctl is missing");
    }
    let fixture = store("16M");
    let addr = free_addr();
    let _etcd = start_etcd(&fixture, &addr);
    etcdctl(&addr, "etcdctl put town Delphi; etcdctl user add ann:word");
    let mut voter = fixture.voter(&[]);
    voter.wait("store_ready");

    let output = import_during(&fixture, &voter, &addr, "etcdctl put town Athens");

    assert_eq!(output.status.code(), Some(10), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("lacks 1 later revisions"));
    let gateway = Gateway::standalone(&fixture, &[]);
    assert_eq!(etcdctl(&gateway.addr, "etcdctl user list").trim(), "ann");
}

#[test]
fn end_of_a_lease_after_the_snapshot_is_no_write() {
    if !is_installed("etcd") || !is_installed("etcdctl") {
        return skipped::note("an import from etcd", "etcd or etcdctl is missing");
    }
    let source = Fixture::empty();
    let addr = free_addr();
    let _etcd = start_etcd(&source, &addr);

    // To etcd's keys, a revocation is the same as an expiry.
    for (write, code) in [
        ("", 0),
        ("etcdctl del town", 10),
        ("etcdctl put a b; etcdctl del a", 10),
    ] {
        let fixture = store("16M");
        let mut voter = fixture.voter(&[]);
        voter.wait("store_ready");
        let lease = etcdctl(&addr, "etcdctl lease grant 600 | cut -d' ' -f2");
        let lease = lease.trim();
        etcdctl(
            &addr,
            &format!("etcdctl put town Delphi; etcdctl put event x --lease {lease}"),
        );

        let script = format!("etcdctl lease revoke {lease}; {write}");
        let output = import_during(&fixture, &voter, &addr, &script);

        assert_eq!(output.status.code(), Some(code), "{write}: {output:?}");
    }
}

/// Imports from etcd, and runs the script between the snapshot and the first write.
fn import_during(fixture: &Fixture, voter: &Node, addr: &str, script: &str) -> Output {
    // The import joins the cluster only after it has read its snapshot, and then waits for the paused leader.
    voter.signal(Signal::STOP);
    let url = format!("http://{addr}");
    let mut command = fixture.command(&[
        "kv",
        "import",
        "IMAGE",
        "--from-etcd",
        &url,
        "--timeout-ms",
        "600000",
    ]);
    let running = command.stderr(Stdio::piped()).spawn().unwrap();
    until("the snapshot is read", || {
        has_thread(running.id(), "ostrakon-signal")
    });

    etcdctl(addr, script);
    voter.signal(Signal::CONT);
    running.wait_with_output().unwrap()
}

fn has_thread(process: u32, name: &str) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
    threads
        .any(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|found| found.trim() == name))
}

#[tokio::test]
async fn gateway_is_unavailable_while_an_import_is_unfinished() {
    let fixture = store("16M");
    let metrics = fixture.image().with_file_name("metrics");
    let options = ["--io-delay-ms", "50", "--metrics-file", metrics.to_str().unwrap()];
    let await_outage = |value: &str| {
        let is_shown = |line: &str| line.starts_with("ostrakon_outage{") && line.ends_with(value);
        until("the gauge", || {
            fs::read_to_string(&metrics).unwrap().lines().any(is_shown)
        });
    };
    let gateway = Gateway::with_voter(&fixture, &options);
    let client = gateway.client().await;
    let key = encoded("0");
    client.call("kv/range", json!({ "key": key })).await;
    let mut watch = client.watch(json!({ "key": key })).await;

    let file = fixture.image().with_file_name("keys");
    let keys = (0..20_000).map(|number| json!({ "key": number.to_string(), "value": "v" }));
    fs::write(&file, keys.collect::<Value>().to_string()).unwrap();
    let mut import = fixture.command(&["kv", "import", "IMAGE", file.to_str().unwrap()]);
    let mut import = import.spawn().unwrap();
    until("the first key", || {
        let export = fixture.command(&["kv", "export", "IMAGE", "--salvage"]).output();
        String::from_utf8_lossy(&export.unwrap().stdout).contains(r#""key":"0""#)
    });
    import.kill().and_then(|()| import.wait()).unwrap();

    for (path, request) in [
        ("kv/range", json!({ "key": key })),
        (
            "kv/range",
            json!({ "key": key, "range_end": "AA==", "serializable": true }),
        ),
        ("kv/put", json!({ "key": key })),
        ("lease/grant", json!({ "TTL": 60 })),
        ("maintenance/hash", json!({})),
        ("maintenance/snapshot", json!({})),
    ] {
        let (status, body) = client.try_call(path, request).await;
        assert!(
            status == 503 && body.to_string().contains("import has not finished"),
            "{path}: {body}"
        );
    }
    for path in ["health", "readyz"] {
        let (status, body) = client.get(path).await;
        assert!(
            status == 503 && body.contains("UNFINISHED IMPORT"),
            "{path}: {body}"
        );
    }
    for path in ["livez", "health?serializable=true"] {
        assert_eq!(client.get(path).await.0, 200, "{path}");
    }
    await_health(&client, false).await;
    assert_eq!(client.metric("etcd_server_has_leader").await, 1);
    let status = client.call("maintenance/status", json!({})).await;
    assert!(
        status["errors"].to_string().contains("import has not finished"),
        "{status}"
    );

    await_outage(" 1");
    let event = timeout(Duration::from_millis(200), watch.next()).await;
    assert!(event.is_err(), "{event:?}");

    fixture.expect(0, &["kv", "accept-import", "IMAGE"]);
    assert_eq!(watch.next().await["result"]["events"][0]["kv"]["key"], key);
    await_outage(" 0");
    assert_eq!(client.read("0").await["value"], encoded("v"));
    assert_eq!(client.get("health").await.0, 200);
    await_health(&client, true).await;
}

#[test]
fn import_from_unreachable_etcd_changes_nothing() {
    let fixture = store("8M");
    let url = format!("http://{}", free_addr());
    let (_, error) = fixture.expect(1, &["kv", "import", "IMAGE", "--from-etcd", &url]);
    assert!(
        error.contains("cannot connect") && error.contains("nothing was imported"),
        "{error}"
    );
    assert!(
        fixture
            .expect(
                2,
                &["kv", "import", "IMAGE", "--from-etcd", "https://127.0.0.1:1"]
            )
            .1
            .contains("--cacert")
    );
}

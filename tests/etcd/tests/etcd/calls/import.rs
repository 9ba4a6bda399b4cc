//! `kv import --from-etcd`, from a real etcd.

use std::net::TcpStream;
use std::process::{Command, Stdio};

use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::skipped;
use serde_json::{Value, json};

use super::client::{encoded, number};
use super::gateway::{Gateway, store};
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::find;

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

#[tokio::test]
async fn import_copies_keys_leases_and_lock_order() {
    if !is_installed("etcd") || !is_installed("etcdctl") {
        return skipped::note("an import from etcd", "etcd or etcdctl is missing");
    }
    let fixture = store("16M");
    let addr = free_addr();
    let _etcd = start_etcd(&fixture, &addr);
    let etcdctl = |script: &str| {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .env("ETCDCTL_API", "3")
            .env("ETCDCTL_ENDPOINTS", &addr)
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        output(&mut shell).unwrap()
    };
    // More keys than the first page has, and two members of a lock whose names sort opposite to their age.
    etcdctl(
        r"{ echo; seq -f 'put key%g v' 100; echo; echo; } | etcdctl txn
          printf '\377\000' | etcdctl put bytes
          for name in z a; do etcdctl put lock/$name x --lease $(etcdctl lease grant 600 | cut -d' ' -f2); done",
    );
    let original: Value = etcdctl("etcdctl get '' --prefix -w json").parse().unwrap();
    let gateway = Gateway::with_voter(&fixture, &[]);
    let import = ["kv", "import", "IMAGE", "--from-etcd", &format!("http://{addr}")];
    assert!(fixture.expect(0, &import).0.starts_with("keys imported: 103;"));
    etcdctl("etcdctl user add ann:word");
    let printed = fixture.expect(3, &import).1;
    assert!(
        printed.contains("the store is not empty") && printed.contains("has users"),
        "{printed}"
    );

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

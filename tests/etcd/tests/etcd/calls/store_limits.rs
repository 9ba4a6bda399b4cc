//! The limits of a volume, and the options that ask for them.

use std::net::SocketAddr;

use ostrakon_etcd_tests::client::Client as Grpc;
use ostrakon_etcd_tests::messages::{Op, Operand, Put, Range, Relation, Txn};
use ostrakon_etcd_tests::requests;
use ostrakon_harness::fixture::Fixture;
use prost::Message;
use serde_json::{Value, json};

use super::client::{Client, encoded, number};
use super::gateway::{Gateway, store};

const RAISED: [&str; 2] = ["--max-request-bytes=10485760", "--max-txn-ops=1024"];

/// An unoptimized gateway sends no ping while it works on a huge request. On a busy machine, that can outlast
/// the default time until its eviction.
const NO_EVICTION: &str = "--recovery-ms=60000";

fn store_with(options: &str) -> Fixture {
    let fixture = Fixture::empty();
    let line = format!("format IMAGE --quorum-count 1 --store {options}");
    fixture.expect(0, &line.split(' ').collect::<Vec<_>>());
    fixture
}

fn put(key: &str, value_bytes: usize) -> Value {
    json!({ "key": encoded(key), "value": "dnZ2".repeat(value_bytes / 3) })
}

fn puts(count: usize) -> Value {
    json!({ "success": (0..count).map(|key| json!({ "request_put": put(&key.to_string(), 0) })).collect::<Vec<_>>() })
}

async fn refusal(client: &Client, path: &str, body: Value) -> String {
    let (status, response) = client.try_call(path, body).await;
    assert_eq!(status, 400, "{response}");
    response["message"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn options_raise_limits_per_gateway() {
    let fixture = store_with("--size 144M --store-request-max 10M");
    let gateway = Gateway::with_voter(&fixture, &[&RAISED[..], &[NO_EVICTION]].concat());
    let plain = Gateway::standalone(&fixture, &[]);
    let client = gateway.client().await;
    let other = plain.client().await;
    // An unoptimized gateway would take seconds to parse so much JSON.
    let addr: SocketAddr = gateway.addr.parse().unwrap();
    let over_grpc = move || {
        let client = Grpc::connect(addr).unwrap();
        let large = requests::put("k", &"v".repeat((10 << 20) - 100));
        client.call(&large).unwrap();
        assert!(client.call(&requests::get("k")).unwrap().kvs[0].value == large.value);
    };
    tokio::task::spawn_blocking(over_grpc).await.unwrap();
    let padded = puts(1024).to_string() + &" ".repeat(3 << 20);
    assert_eq!(client.try_call("kv/txn", padded).await.0, 200);
    assert_eq!(number(&other.read("1023").await["mod_revision"]), 3);
    assert!(!gateway.log().contains("allows only"), "{}", gateway.log());

    assert_eq!(
        refusal(&other, "kv/put", put("k", 1_600_000)).await,
        "etcdserver: request is too large"
    );
    assert_eq!(
        refusal(&other, "kv/txn", puts(129)).await,
        "etcdserver: too many operations in txn request"
    );
    plain.wait_for_log("exceeded --max-request-bytes 1572864");
    plain.wait_for_log("exceeded --max-txn-ops 128");
}

#[test]
fn request_size_limit_matches_etcd() {
    const LIMIT: usize = 2 << 20;
    let fixture = store_with("--size 64M --store-request-max 2M");
    let options = ["--max-request-bytes=2097152", "--max-txn-ops=1024", NO_EVICTION];
    let gateway = Gateway::with_voter(&fixture, &options);
    let client = Grpc::connect(gateway.addr.parse().unwrap()).unwrap();
    let keys = || (0..1024).map(|number: u32| format!("{number:04}"));
    let full = requests::put_together(keys().map(|key| requests::put(&key, &"v".repeat(2032))));
    assert_eq!(full.encoded_len(), LIMIT - 1024);
    let revision = client.call(&full).unwrap().header.revision;

    // Each key has a compare, and a put that keeps its lease.
    let keep = |key: String| -> Put {
        Put {
            ignore_lease: true,
            ..requests::put(&key, "new")
        }
    };
    let update = Txn {
        compare: keys()
            .map(|key| requests::compare(&key, Relation::Less, Operand::Mod(revision + 1)))
            .collect(),
        ..requests::put_together(keys().map(keep))
    };
    assert!(client.call(&update).unwrap().succeeded);
    assert!(!client.call(&update).unwrap().succeeded);

    // The store would need a second operation to count each of these ranges.
    let page = |_| {
        Op::Range(Range {
            range_end: vec![b'z'; 4000].into(),
            limit: 1,
            ..requests::get("1020")
        })
    };
    let pages = Txn {
        success: requests::steps((0..500).map(page)),
        ..Txn::default()
    };
    assert_eq!(client.call(&pages).unwrap().steps.len(), 500);

    // etcd limits a read only by the size of a gRPC message.
    let long_value = Operand::Value(vec![b'a'; LIMIT + 400_000].into());
    let read = Txn {
        compare: vec![requests::compare("0000", Relation::Greater, long_value)],
        ..Txn::default()
    };
    let response = client.call(&read).unwrap();
    assert!(
        response.succeeded && !gateway.log().contains("allows only"),
        "{}",
        gateway.log()
    );
}

#[tokio::test]
async fn lower_store_limit_is_reported_by_check_and_log() {
    let fixture = store_with("--size 8M --store-request-max 16K");
    let gateway = Gateway::with_voter(&fixture, &RAISED);
    let checked = fixture
        .command(&[
            "check",
            "IMAGE",
            "--listen-client-urls",
            &format!("http://{}", gateway.addr),
        ])
        .args(RAISED)
        .output()
        .unwrap();
    let checked = String::from_utf8(checked.stdout).unwrap();
    for warning in [
        "is 10485760, but this store allows only 16384",
        "is 1024, but this store allows only 128",
    ] {
        gateway.wait_for_log(warning);
        assert!(checked.contains(warning), "{checked}");
    }
    let client = gateway.client().await;
    let long = "k".repeat(593);
    let too_large = "etcdserver: request is too large";
    for (path, body, text, advice) in [
        (
            "kv/put",
            put("k", 20_000),
            too_large,
            "at most 16384. To raise the limit, enlarge the device, and run `ostrakon grow --store-request-max 20K",
        ),
        (
            "kv/put",
            put(&long, 0),
            too_large,
            "at most 592. This store is for firmware",
        ),
        (
            "kv/txn",
            puts(129),
            "etcdserver: too many operations in txn request",
            "operations, expected at most 128. This store is for firmware",
        ),
    ] {
        assert_eq!(refusal(&client, path, body).await, text);
        gateway.wait_for_log(advice);
    }
    assert!(client.read(&long).await.is_null());
}

#[tokio::test]
async fn locks_and_permissions_distinguish_long_keys() {
    let fixture = store("16M");
    let gateway = Gateway::with_voter(&fixture, &["--bcrypt-cost=4"]);
    let client = gateway.client().await;
    let [ours, theirs] = ["a", "b"].map(|last| "k".repeat(4000) + last);
    for (name, lease) in [(&ours, 1), (&theirs, 2)] {
        client.grant(lease).await;
        let held = client
            .call("lock/lock", json!({ "name": encoded(name), "lease": lease }))
            .await;
        assert_eq!(held["key"], encoded(format!("{name}/{lease}")));
    }
    let permission = json!({ "permType": "READWRITE", "key": encoded(&ours), "range_end": encoded(&theirs) });
    for name in ["root", "ann"] {
        client
            .call("auth/user/add", json!({ "name": name, "password": "word" }))
            .await;
        client.call("auth/role/add", json!({ "name": name })).await;
        client
            .call("auth/user/grant", json!({ "user": name, "role": name }))
            .await;
    }
    client
        .call("auth/role/grant", json!({ "name": "ann", "perm": permission }))
        .await;
    client.call("auth/enable", json!({})).await;
    let ann = client.log_in("ann", "word").await;
    for (key, lease, status) in [(&ours, 1, 200), (&theirs, 2, 403)] {
        assert_eq!(ann.try_call("kv/put", put(key, 3)).await.0, status);
        assert_eq!(
            ann.try_call("lease/revoke", json!({ "ID": lease })).await.0,
            status
        );
    }
}

/// The watchdog restarts a gateway that is frozen for too long.
mod timed {
    use ostrakon_harness::fixture::Node;
    use ostrakon_harness::released::stored;
    use rustix::process::{Signal, kill_process};

    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn gateway_handles_long_keys_after_store_upgrade() {
        let fixture = Fixture::empty();
        let long = "k".repeat(700);
        std::fs::write(fixture.image(), stored("0.2.0/store.img").unwrap()).unwrap();
        let mut voter = fixture.voter(&["--recovery-ms", "500"]);
        let gateway = Gateway::standalone(&fixture, &[]);
        let client = gateway.client().await;
        let mut watch = client.watch(json!({ "key": encoded(&long) })).await;
        let process = gateway.process();
        kill_process(process, Signal::STOP).unwrap();
        voter.expect_clean_stop();
        // As on another host, which does not see the gateway's lock on the image.
        let elsewhere = Fixture::empty();
        std::fs::copy(fixture.image(), elsewhere.image()).unwrap();
        elsewhere.expect(0, &["upgrade", "IMAGE", "--store-for-linux"]);
        std::fs::write(fixture.image(), std::fs::read(elsewhere.image()).unwrap()).unwrap();
        kill_process(process, Signal::CONT).unwrap();
        let _voter: Node = fixture.voter(&[]);
        fixture.expect(0, &["kv", "put", "IMAGE", &long, "v"]);
        assert_eq!(watch.next().await["error"]["http_code"], 503);
        // The frozen gateway was evicted, and requests fail until it has reconnected.
        let reconnected = async {
            while client
                .try_call("kv/range", json!({ "key": encoded("k") }))
                .await
                .0
                == 503
            {}
        };
        tokio::time::timeout(ostrakon_harness::cluster::TEST_TIMEOUT, reconnected)
            .await
            .unwrap();
        assert_eq!(client.read(&long).await["value"], encoded("v"));
    }
}

//! A corrupt store fails the health checks.

use std::os::unix::fs::FileExt;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::client::{Client, encoded};
use super::gateway::{Gateway, store};
use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::wait::until;

const VALUE: &[u8] = b"the value that is damaged";

/// Puts `others` and then the key `z`, stops the voter, and corrupts each block with the value of `z`.
async fn corrupt_store(others: usize) -> Fixture {
    let fixture = store("8M");
    let mut gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    for key in 0..others {
        client.put(&format!("key{key}"), [b'v'; 300]).await;
    }
    client.put("z", VALUE).await;
    gateway.command.signal(Signal::TERM);
    gateway.command.wait_exit();
    replace_initial(&fixture, VALUE[0], b'T');
    fixture
}

/// Changes the first letter of each copy of `VALUE` in the image.
fn replace_initial(fixture: &Fixture, old: u8, new: u8) {
    let bytes = std::fs::read(fixture.image()).unwrap();
    let image = std::fs::File::options()
        .write(true)
        .open(fixture.image())
        .unwrap();
    for at in (0..bytes.len()).filter(|&at| bytes[at] == old && bytes[at + 1..].starts_with(&VALUE[1..])) {
        image.write_all_at(&[new], at as u64).unwrap();
    }
    image.sync_all().unwrap();
}

async fn alarm(client: &Client) -> Value {
    client.call("maintenance/alarm", json!({})).await["alarms"][0]["alarm"].clone()
}

#[tokio::test]
async fn store_whose_only_leaf_is_corrupt_has_alarm_until_its_repair() {
    let fixture = corrupt_store(0).await;
    let mut gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    assert_eq!(alarm(&client).await, "CORRUPT");
    assert!(client.get("health").await.1.contains("ALARM CORRUPT"));
    assert!(client.get("readyz").await.1.contains("[-]data_corruption"));
    let status = client.call("maintenance/status", json!({})).await;
    assert!(status["errors"].to_string().contains("CORRUPT"), "{status}");
    gateway.wait_for_log("ostrakon kv verify");
    gateway.command.signal(Signal::TERM);
    gateway.command.wait_exit();
    fixture.expect(10, &["kv", "repair", "IMAGE"]);
    let gateway = Gateway::with_voter(&fixture, &[]);
    assert!(alarm(&gateway.client().await).await.is_null());
}

#[tokio::test]
async fn corruption_raises_alarm_until_disarmed() {
    let fixture = corrupt_store(40).await;
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let (_, refusal) = client.try_call("kv/range", json!({ "key": encoded("z") })).await;
    assert_eq!(refusal["message"], "etcdserver: corrupt cluster");
    assert!(!client.read("key0").await.is_null());
    assert_eq!(alarm(&client).await, "CORRUPT");
    let disarm = json!({ "action": "DEACTIVATE", "alarm": "CORRUPT" });
    client.call("maintenance/alarm", disarm).await;
    assert!(alarm(&client).await.is_null());
}

/// The other replica repairs a block in the same way, while the leader keeps running.
#[tokio::test]
async fn alarm_probes_and_metric_recover_once_the_block_is_intact_again() {
    let fixture = corrupt_store(40).await;
    let metrics = fixture.image().with_file_name("voter.prom");
    let gateway = Gateway::with_voter(&fixture, &["--metrics-file", metrics.to_str().unwrap()]);
    let client = gateway.client().await;
    let await_gauge = |value: &str| {
        until("the voter's gauge", || {
            let text = std::fs::read_to_string(&metrics).unwrap();
            let mut lines = text.lines();
            lines.any(|line| line.starts_with("ostrakon_store_damaged{") && line.ends_with(value))
        });
    };

    fixture.expect(1, &["kv", "get", "IMAGE", "z"]);
    assert_eq!(alarm(&client).await, "CORRUPT");
    await_gauge(" 1");

    replace_initial(&fixture, b'T', VALUE[0]);
    until("the key", || {
        fixture.run(&["kv", "get", "IMAGE", "z"]).status.success()
    });
    for path in ["health", "readyz"] {
        assert_eq!(client.get(path).await.0, 200, "{path}");
    }
    await_gauge(" 0");
}

/// The leader records corruption found by its scrub in the same way.
#[tokio::test]
async fn corruption_found_by_other_client_raises_alarm() {
    let fixture = corrupt_store(40).await;
    let gateway = Gateway::with_voter(&fixture, &[]);
    fixture.expect(1, &["kv", "get", "IMAGE", "z"]);
    assert!(
        gateway
            .client()
            .await
            .get("health")
            .await
            .1
            .contains("ALARM CORRUPT")
    );
    gateway.wait_for_log("of the store is corrupt. Run `ostrakon kv verify");
}

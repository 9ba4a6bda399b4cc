//! What a stream of watches sends, and what it does when memory is short.

use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use ostrakon_harness::fixture::Fixture;
use serde_json::{Value, json};

use super::client::{Client, encoded, number};
use super::gateway::{Gateway, TEST_TIMEOUT, store};

const MIB: usize = 1 << 20;

/// A watch of the key `a` with previous values, in gRPC. JSON would take too long to encode.
struct Watcher(Incoming);

impl Watcher {
    async fn new(client: &Client) -> Self {
        const CREATE: &[u8] = b"\0\0\0\0\x07\x0a\x05\x0a\x01a\x30\x01";
        let request = hyper::Request::post("http://gateway/etcdserverpb.Watch/Watch")
            .header("content-type", "application/grpc");
        let mut watcher = Self(client.send(request, CREATE).await.into_body());
        watcher.next_length().await;
        watcher
    }

    /// Reads only the beginning of the next response.
    async fn next_length(&mut self) -> usize {
        let frame = tokio::time::timeout(TEST_TIMEOUT, self.0.frame()).await;
        let frame = frame.expect("a response comes").unwrap().unwrap();
        let data = frame.into_data().expect("the stream stays open");
        u32::from_be_bytes(data[1..5].try_into().unwrap()) as usize
    }

    async fn many(client: &Client, count: usize) -> Vec<Self> {
        join_all((0..count).map(|_| Self::new(client))).await
    }
}

#[tokio::test]
async fn large_event_reaches_all_watchers_within_memory_budget() {
    let fixture = store("64M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let other = gateway.client().await;
    other.put("a", vec![1; MIB]).await;
    let watchers = Watcher::many(&client, 300).await;
    other.put("a", vec![2; MIB]).await;
    other
        .wait_for_metric("ostrakon_etcd_answer_bytes", |held| held > 60 << 20)
        .await;
    let held = other.metric("ostrakon_etcd_answer_bytes").await;
    let read = |mut watcher: Watcher| async move { assert!(watcher.next_length().await > 2 * MIB) };
    join_all(watchers.into_iter().map(read)).await;
    assert!(held < 70 << 20, "{held}");
}

#[tokio::test]
async fn stalled_connections_are_closed_while_small_events_flow() {
    let fixture = store("64M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let other = gateway.client().await;
    other.put("a", vec![1; MIB]).await;
    let mut stalled = Vec::new();
    for _ in 0..3 {
        stalled.push(Watcher::many(&gateway.client().await, 32).await);
    }
    let mut small = other.watch(json!({ "key": encoded("b") })).await;
    other.put("a", vec![2; MIB]).await;
    other
        .wait_for_metric("ostrakon_etcd_answer_bytes", |held| held > 120 << 20)
        .await;
    let mut prompt = Watcher::new(&client).await;
    other.put("a", "").await;
    other.put("b", "").await;
    assert_eq!(keys(&small.next().await), [encoded("b")]);
    assert!(prompt.next_length().await > MIB);
    gateway.wait_for_log("was disconnected");
}

fn keys(line: &Value) -> Vec<&str> {
    let events = line["result"]["events"].as_array();
    let events = events.unwrap_or_else(|| panic!("{line}")).iter();
    events.map(|event| event["kv"]["key"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn large_revision_is_split_only_for_watch_that_asks_for_fragments() {
    let fixture = store("64M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    for key in ["a", "b", "c"] {
        client.put(key, vec![0; 400_000]).await;
    }
    let all = |fragment| json!({ "key": "AA==", "range_end": "AA==", "prev_kv": true, "fragment": fragment });
    let mut split = client.watch(all(true)).await;
    let mut whole = client.watch(all(false)).await;
    client
        .call("kv/deleterange", json!({ "key": "AA==", "range_end": "AA==" }))
        .await;
    let expected = ["a", "b", "c"].map(encoded);
    for (line, expected, goes_on) in [
        (split.next().await, &expected[..2], true),
        (split.next().await, &expected[2..], false),
        (whole.next().await, &expected[..], false),
    ] {
        assert_eq!(keys(&line), expected);
        assert_eq!(line["result"]["fragment"] == true, goes_on);
        assert_eq!(number(&line["result"]["header"]["revision"]), 5);
    }
}

#[tokio::test]
async fn progress_revision_never_precedes_watch_start() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let revision = client.put("a", "1").await;
    let create = |from: i64| json!({ "create_request": { "key": encoded("a"), "start_revision": from } });
    let progress = json!({ "progress_request": {} });
    for (from, has_progress) in [(0, true), (revision + 1, true), (revision + 2, false)] {
        let requests = format!("{}{progress}{}", create(from), create(0));
        let mut lines = client.stream("watch", requests).await;
        assert_eq!(lines.next().await["result"]["created"], true);
        let next = lines.next().await;
        assert_eq!(next["result"]["created"] != true, has_progress, "{from}: {next}");
    }
}

#[tokio::test]
async fn keepalive_bypasses_queue_but_new_watch_does_not() {
    const PUTS: u64 = 1500;
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "1h"]);
    let client = gateway.client().await;
    // Until the gateway has read its users, calls wait for that and not for a lane, in any order.
    let voter = fixture.voter(&[]);
    client.put("a", "0").await;
    voter.freeze();
    let revision_of_first = async |path, request: Value| {
        client
            .wait_for_metric("ostrakon_etcd_requests", |open| open > PUTS)
            .await;
        number(&client.stream(path, request).await.next().await["result"]["header"]["revision"])
    };
    let (_, created, kept, ()) = tokio::join!(
        join_all((0..PUTS).map(|_| client.put("a", "1"))),
        revision_of_first("watch", json!({ "create_request": { "key": encoded("b") } })),
        revision_of_first("lease/keepalive", json!({ "ID": 1 })),
        async {
            client
                .wait_for_metric("ostrakon_etcd_streams", |open| open == 2)
                .await;
            voter.signal(rustix::process::Signal::CONT);
        }
    );
    // A call that waits its turn gets a lane among the last 48 puts.
    assert!(kept < 1200 && created > 1400, "{kept} {created}");
}

#[tokio::test]
async fn only_the_compaction_revision_lacks_its_previous_value() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    for value in ["2", "3", "4"] {
        client.put("a", value).await;
    }
    client.call("kv/compaction", json!({ "revision": 3 })).await;
    let create = json!({ "key": encoded("a"), "start_revision": 3, "prev_kv": true });
    let line = client.watch(create).await.next().await;
    let events = &line["result"]["events"];
    assert_eq!(events[0]["kv"]["value"], encoded("3"));
    assert!(events[0]["prev_kv"].is_null(), "{line}");
    assert_eq!(events[1]["prev_kv"]["value"], encoded("3"));
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn range_delete_exceeding_history_capacity_reaches_up_to_date_watches() {
        let fixture = Fixture::empty();
        let format = "format IMAGE --size 32M --quorum-count 1 --store --store-history 4M";
        fixture.expect(0, &format.split(' ').collect::<Vec<_>>());
        let gateway = Gateway::with_voter(&fixture, &[]);
        let client = gateway.client().await;
        for key in 0..20 {
            client.put(&format!("d/{key}"), vec![b'v'; 400_000]).await;
        }
        let all =
            |prev_kv: bool| json!({ "key": encoded("d/"), "range_end": encoded("d0"), "prev_kv": prev_kv });
        let mut plain = client.watch(all(false)).await;
        let mut with_values = client.watch(all(true)).await;
        // This event keeps the second watch busy until the store has dropped the deletion.
        client.put("d/0", vec![b'w'; 400_000]).await;
        client.put("d/0", vec![b'x'; 400_000]).await;
        let deleted = client.call("kv/deleterange", all(false)).await;
        let before = json!({ "key": encoded("d/1"), "revision": number(&deleted["header"]["revision"]) - 1, "keys_only": true });
        while client.try_call("kv/range", &before).await.0 == 200 {
            client.put("other", "").await;
        }
        for (watch, value_length) in [(&mut plain, None), (&mut with_values, Some(533_336))] {
            // The deletion may share a response with a put.
            let mut events: Vec<Value> = Vec::new();
            while events.is_empty() {
                let line = watch.next().await;
                let all = line["result"]["events"]
                    .as_array()
                    .unwrap_or_else(|| panic!("{line}"));
                events.extend(all.iter().filter(|event| event["type"] == "DELETE").cloned());
            }
            assert_eq!(
                (
                    events.len(),
                    events[19]["prev_kv"]["value"].as_str().map(str::len)
                ),
                (20, value_length)
            );
        }
    }
}

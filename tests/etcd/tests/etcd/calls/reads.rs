//! Large reads do only the work that their responses need, as counted by the gateway's metrics.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::client::{Client, encoded, number};
use super::gateway::{Gateway, store};
use super::users::{QUICK_HASHES, enable};

const COUNTED: &str = "ostrakon_etcd_counted_keys_total";
const SCANS: &str = "ostrakon_etcd_history_scans_total";
const RECEIVED: &str = "etcd_network_peer_received_bytes_total{From=\"leader\"}";

fn key(index: usize) -> String {
    format!("app/{index:05}")
}

/// Returns the new revision.
async fn fill(client: &Client, keys: &BTreeSet<String>, lease: i64) -> i64 {
    let puts: Vec<_> = keys
        .iter()
        .map(|key| json!({ "request_put": { "key": encoded(key), "lease": lease } }))
        .collect();
    let mut revision = 0;
    for puts in puts.chunks(128) {
        revision = number(&client.call("kv/txn", json!({ "success": puts })).await["header"]["revision"]);
    }
    revision
}

/// A list as Kubernetes reads it. With the revision 0, each page reads the newest one.
struct List {
    start: String,
    revision: i64,
}

impl List {
    const PAGE: usize = 100;

    fn new() -> Self {
        Self {
            start: "app/".to_owned(),
            revision: 0,
        }
    }

    fn request(&self) -> Value {
        json!({ "key": encoded(&self.start), "range_end": encoded("app0"), "limit": Self::PAGE, "revision": self.revision })
    }

    /// Checks the next page against these keys, and returns the store's revision.
    async fn next(&mut self, client: &Client, keys: &BTreeSet<String>) -> i64 {
        let page = client.call("kv/range", self.request()).await;
        let rest: Vec<_> = keys.range(self.start.clone()..).collect();
        let shown = &rest[..rest.len().min(Self::PAGE)];
        assert_eq!(
            (number(&page["count"]), page["more"] == true),
            (rest.len() as i64, rest.len() > Self::PAGE)
        );
        assert!(
            page["kvs"]
                .as_array()
                .unwrap()
                .iter()
                .map(|kv| kv["key"].clone())
                .eq(shown.iter().map(encoded))
        );
        self.start = format!("{}\0", shown[shown.len() - 1]);
        number(&page["header"]["revision"])
    }
}

#[tokio::test]
async fn concurrent_paginated_lists_count_keys_once() {
    let fixture = store("32M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let mut keys: BTreeSet<_> = (0..3_000).map(key).collect();
    fill(&client, &keys, 0).await;
    let mut newest = List::new();
    let mut pinned = Vec::<(List, BTreeSet<String>)>::new();
    for round in 0..15 {
        if round < 3 {
            let mut list = List::new();
            list.revision = list.next(&client, &keys).await;
            pinned.push((list, keys.clone()));
        }
        for put in [
            key(3_000 + round),
            key(4_000 + round),
            key(round) + "+",
            key(2_999),
        ] {
            client.put(&put, "").await;
            keys.insert(put);
        }
        let deleted = keys.take(&key(200 * round + 150)).unwrap();
        client
            .call("kv/deleterange", json!({ "key": encoded(deleted) }))
            .await;
        newest.next(&client, &keys).await;
        for (list, keys) in &mut pinned {
            list.next(&client, keys).await;
        }
    }
    let counted = client.metric(COUNTED).await;
    assert!((3_000..6_000).contains(&counted), "{counted}");

    let (list, old_keys) = &mut pinned[0];
    for start in [2_950, 2_000, 50] {
        list.start = key(start);
        list.next(&client, old_keys).await;
    }
    client.put("other", "").await;
    let revision = client.put("other", "").await;
    client
        .call("kv/compaction", json!({ "revision": revision }))
        .await;
    newest.next(&client, &keys).await;
    let (_, refusal) = client.try_call("kv/range", list.request()).await;
    assert!(
        refusal["message"].as_str().unwrap().contains("compacted"),
        "{refusal}"
    );
}

#[tokio::test]
async fn resumed_watches_get_events_before_progress_notification() {
    const WATCHES: usize = 100;
    let fixture = store("32M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let keys: BTreeSet<_> = (0..WATCHES).map(key).collect();
    let from = client.put("begin", "").await;
    let revisions = [fill(&client, &keys, 0).await, fill(&client, &keys, 0).await];
    let create = |key: &String| {
        json!({ "create_request": { "key": encoded(key), "start_revision": from } }).to_string()
    };
    let requests =
        keys.iter().map(create).collect::<String>() + &json!({ "progress_request": {} }).to_string();
    let mut lines = client.stream("watch", requests).await;
    let mut seen = vec![Vec::<i64>::new(); WATCHES];
    loop {
        let response = &lines.next().await["result"];
        // The progress has no watch id, and follows all events.
        let Ok(id) = usize::try_from(number(&response["watch_id"])) else {
            break;
        };
        for event in response["events"].as_array().into_iter().flatten() {
            assert_eq!(event["kv"]["key"], encoded(key(id)));
            seen[id].push(number(&event["kv"]["mod_revision"]));
        }
    }
    assert_eq!(seen, [revisions; WATCHES]);
}

/// A stalled stream makes its watches arrive at the same moment, however slow the machine is.
#[tokio::test]
async fn watches_that_fall_behind_together_share_a_scan() {
    let fixture = store("128M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let keys: BTreeSet<_> = (0..100).map(key).collect();
    let create = |key: &String| json!({ "create_request": { "key": encoded(key) } }).to_string();
    let mut stalled = client
        .stream("watch", keys.iter().map(create).collect::<String>())
        .await;
    for _ in &keys {
        assert_eq!(stalled.next().await["result"]["created"], true);
    }
    let mut prompt = client.watch(json!({ "key": encoded("end") })).await;
    for _ in 0..2 {
        client.put(&key(0), vec![0; 300_000]).await;
    }
    let revision = fill(&client, &keys, 0).await;
    for _ in 0..3 {
        client.put("overflows the ring", vec![0; 1 << 20]).await;
    }
    client.put("end", "").await;
    prompt.next().await;
    let mut served = BTreeSet::<i64>::new();
    while served.len() < keys.len() {
        let response = &stalled.next().await["result"];
        let last = response["events"].as_array().unwrap().last().unwrap();
        if number(&last["kv"]["mod_revision"]) == revision {
            assert!(served.insert(number(&response["watch_id"])));
        }
    }
    let scans = client.metric(SCANS).await;
    assert!((1..10).contains(&scans), "{scans}");
}

#[tokio::test]
async fn lease_permission_check_finds_every_forbidden_key() {
    let fixture = store("32M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let client = gateway.client().await;
    client.grant(1).await;
    let (leased, others): (Vec<usize>, Vec<usize>) =
        (0..1_500).partition(|index| index % 3 > 0 && !(400..1_200).contains(index));
    let leased: BTreeSet<_> = leased.into_iter().map(key).collect();
    fill(&client, &leased, 1).await;
    fill(&client, &others.into_iter().map(key).collect(), 0).await;
    let listed = client
        .call("lease/timetolive", json!({ "ID": 1, "keys": true }))
        .await;
    assert_eq!(
        listed["keys"],
        json!(leased.iter().map(encoded).collect::<Vec<_>>())
    );

    enable(&client).await;
    let root = client.log_in("root", "secret").await;
    let app = client.log_in("app", "word").await;
    let put = |key: &str| json!({ "key": encoded(key), "lease": 1 });
    app.call("kv/put", put("drop")).await;
    let before = root.metric(RECEIVED).await;
    app.call("kv/put", put("app/new")).await;
    let received = root.metric(RECEIVED).await - before;
    assert!(received < (leased.len() * key(0).len() / 3) as u64, "{received}");
    for forbidden in ["app", "app0", "dro", "drop\0", "z"] {
        root.call("kv/put", put(forbidden)).await;
        assert_eq!(app.try_call("kv/put", put("app/new")).await.0, 403, "{forbidden}");
        root.put(forbidden, "").await;
        app.call("kv/put", put("app/new")).await;
    }
}

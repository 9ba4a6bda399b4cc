//! Locks, elections, and transactions that the gateway decides, under contention.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::client::{Client, encoded, number};
use super::gateway::{Gateway, store};

const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";

async fn lock(client: &Client, lease: i64) -> (u16, Value) {
    client
        .try_call("lock/lock", json!({ "name": encoded("job"), "lease": lease }))
        .await
}

async fn with_leases(gateway: &Gateway) -> Client {
    let client = gateway.client().await;
    join_all((1..=3).map(|id| client.grant(id))).await;
    client
}

#[tokio::test]
async fn cancelled_or_expired_waiter_gets_no_lock() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = with_leases(&gateway).await;
    assert_eq!(lock(&client, 1).await.1["key"], encoded("job/1"));
    let mut leaving = client
        .watch(json!({ "key": encoded("job/2"), "filters": ["NOPUT"] }))
        .await;
    tokio::select! {
        held = lock(&client, 2) => panic!("two holders: {held:?}"),
        () = client.wait_for_metric(WATCHES, |watches| watches == 2) => {}
    }
    assert_eq!(leaving.next().await["result"]["events"][0]["type"], "DELETE");
    let (refusal, ()) = tokio::join!(lock(&client, 3), async {
        client.wait_for_metric(WATCHES, |watches| watches == 2).await;
        client.call("lease/revoke", json!({ "ID": 3 })).await;
        client
            .call("lock/unlock", json!({ "key": encoded("job/1") }))
            .await;
    });
    assert_eq!(refusal.1["message"], "mutex: session is expired");
    assert_eq!(lock(&client, 2).await.0, 200);
}

#[tokio::test]
async fn timed_out_call_does_not_release_later_lock() {
    let fixture = store("8M");
    let voter = fixture.voter(&[]);
    let gateway = Gateway::standalone(&fixture, &[]);
    let client = with_leases(&gateway).await;
    voter.signal(rustix::process::Signal::STOP);
    let with_deadline = hyper::Request::post("http://gateway/v3/lock/lock").header("grpc-timeout", "100m");
    let request = json!({ "name": encoded("job"), "lease": 1 }).to_string();
    assert_eq!(client.send(with_deadline, request).await.status(), 504);
    let (held, ()) = tokio::join!(lock(&client, 1), async {
        // The call, its put, the put of the call before, and this read.
        client
            .wait_for_metric("ostrakon_etcd_requests", |open| open == 4)
            .await;
        voter.signal(rustix::process::Signal::CONT);
    });
    assert_eq!(held.0, 200, "{held:?}");
    client
        .wait_for_metric("ostrakon_etcd_requests", |open| open == 1)
        .await;
    assert!(!client.read("job/1").await.is_null());
}

#[tokio::test]
async fn timed_out_lock_calls_leave_no_orphan_key() {
    let fixture = store("8M");
    let voter = fixture.voter(&[]);
    let gateway = Gateway::standalone(&fixture, &[]);
    let client = with_leases(&gateway).await;
    for is_held in [false, true] {
        if is_held {
            assert_eq!(lock(&client, 1).await.0, 200);
        }
        voter.signal(rustix::process::Signal::STOP);
        for _ in 0..2 {
            let with_deadline =
                hyper::Request::post("http://gateway/v3/lock/lock").header("grpc-timeout", "100m");
            let request = json!({ "name": encoded("job"), "lease": 1 }).to_string();
            assert_eq!(client.send(with_deadline, request).await.status(), 504);
        }
        voter.signal(rustix::process::Signal::CONT);
        client
            .wait_for_metric("ostrakon_etcd_requests", |open| open == 1)
            .await;
        assert_eq!(!client.read("job/1").await.is_null(), is_held);
    }
}

#[tokio::test]
async fn shutdown_fails_waiter_and_deletes_its_key() {
    let fixture = store("8M");
    let _voter = fixture.voter(&[]);
    let mut gateway = Gateway::standalone(&fixture, &[]);
    let client = with_leases(&gateway).await;
    assert_eq!(lock(&client, 1).await.0, 200);
    let (refusal, ()) = tokio::join!(lock(&client, 2), async {
        client.wait_for_metric(WATCHES, |watches| watches == 1).await;
        gateway.command.signal(rustix::process::Signal::TERM);
    });
    assert_eq!(refusal.1["message"], "etcdserver: server stopped");
    gateway.command.wait_exit();
    let gateway = Gateway::standalone(&fixture, &[]);
    let client = gateway.client().await;
    assert!(!client.read("job/1").await.is_null() && client.read("job/2").await.is_null());
}

#[tokio::test]
async fn observer_sees_each_leader_and_deposed_one_cannot_proclaim() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = with_leases(&gateway).await;
    let campaign = |lease: i64, value: &str| {
        client.call(
            "election/campaign",
            json!({ "name": encoded("e"), "lease": lease, "value": encoded(value) }),
        )
    };
    let anna = json!({ "leader": campaign(1, "anna").await["leader"], "value": encoded("anne") });
    let mut observed = client
        .stream("election/observe", json!({ "name": encoded("e") }))
        .await;
    client.call("election/proclaim", anna.clone()).await;
    tokio::join!(campaign(2, "bert"), client.call("election/resign", anna.clone()));
    for value in ["anna", "anne", "bert"] {
        assert_eq!(observed.next().await["result"]["kv"]["value"], encoded(value));
    }
    assert_eq!(
        client.try_call("election/proclaim", anna).await.1["message"],
        "election: not leader"
    );
}

#[tokio::test]
async fn only_one_racing_nested_transaction_creates_key() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let exists = json!({ "key": encoded("a"), "result": "GREATER" });
    let nested = json!({ "compare": [exists], "failure": [{ "request_put": { "key": encoded("a") } }] });
    let racers = (0..40).map(|_| client.call("kv/txn", json!({ "success": [{ "request_txn": nested }] })));
    let responses = join_all(racers).await;
    assert_eq!(
        responses
            .iter()
            .filter(|response| response["responses"][0]["response_txn"]["succeeded"] != true)
            .count(),
        1
    );
    assert_eq!(number(&client.read("a").await["version"]), 1);
}

#[tokio::test]
async fn ignore_value_put_does_not_undo_concurrent_put() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    client.put("a", "first").await;
    for round in 0..20 {
        let keep = client.call("kv/put", json!({ "key": encoded("a"), "ignore_value": true }));
        tokio::join!(keep, client.put("a", round.to_string()));
        assert_eq!(client.read("a").await["value"], encoded(round.to_string()));
    }
}

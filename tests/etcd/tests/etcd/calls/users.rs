//! Users and roles: what the comparison with etcd 3.4 cannot show.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::client::{Client, encoded, number};
use super::gateway::{Gateway, store};

pub(crate) const QUICK_HASHES: &str = "--bcrypt-cost=4";
pub(super) const DENIED: &str = "etcdserver: permission denied";
pub(super) const INVALID: &str = "etcdserver: invalid auth token";
pub(super) const EMPTY_USER_NAME: &str = "etcdserver: user name is empty";

/// Switches authentication on. `app` may read and change the keys below `app/`, and only change `drop`.
pub(crate) async fn enable(client: &Client) {
    let own = json!({ "permType": "READWRITE", "key": encoded("app/"), "range_end": encoded("app0") });
    for (path, request) in [
        ("user/add", json!({ "name": "root", "password": "secret" })),
        ("user/grant", json!({ "user": "root", "role": "root" })),
        ("user/add", json!({ "name": "app", "password": "word" })),
        ("role/add", json!({ "name": "own" })),
        ("role/grant", json!({ "name": "own", "perm": own })),
        (
            "role/grant",
            json!({ "name": "own", "perm": { "permType": "WRITE", "key": encoded("drop") } }),
        ),
        ("user/grant", json!({ "user": "app", "role": "own" })),
        ("enable", json!({})),
    ] {
        client.call(&format!("auth/{path}"), request).await;
    }
}

/// The text of the error, or nothing.
pub(super) async fn refusal(client: &Client, path: &str, request: &Value) -> String {
    client.try_call(path, request).await.1["message"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

pub(super) fn key(name: &str) -> Value {
    json!({ "key": encoded(name) })
}

#[tokio::test]
async fn each_call_checks_permissions() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let nobody = gateway.client().await;
    enable(&nobody).await;
    let root = nobody.log_in("root", "secret").await;
    let app = nobody.log_in("app", "word").await;
    assert_eq!(root.put("other", "").await, 2, "users raise no revision");
    for (id, name) in [(1, "other"), (2, "app/a"), (3, "drop")] {
        app.grant(id).await;
        root.call("kv/put", json!({ "key": encoded(name), "lease": id }))
            .await;
    }
    let put = |request: Value| json!({ "failure": [{ "request_put": request }] });
    let lock = |name| json!({ "name": encoded(name), "lease": 2 });
    for (path, request, expected) in [
        ("kv/txn", put(key("drop")), ""),
        ("kv/txn", put(key("other")), DENIED),
        (
            "kv/txn",
            json!({ "failure": [{ "request_txn": put(key("other")) }] }),
            DENIED,
        ),
        (
            "kv/txn",
            put(json!({ "key": encoded("drop"), "prev_kv": true })),
            DENIED,
        ),
        (
            "kv/txn",
            put(json!({ "key": encoded("app/b"), "lease": 1 })),
            DENIED,
        ),
        ("kv/txn", json!({ "compare": [key("drop")] }), DENIED),
        (
            "kv/range",
            json!({ "key": encoded("app/"), "range_end": encoded("app1") }),
            DENIED,
        ),
        ("kv/compaction", json!({ "revision": 2 }), DENIED),
        ("lease/keepalive", json!({ "ID": 1 }), DENIED),
        ("lease/keepalive", json!({ "ID": 3 }), ""),
        ("lease/revoke", json!({ "ID": 1 }), DENIED),
        ("lease/timetolive", json!({ "ID": 1 }), ""),
        ("lease/timetolive", json!({ "ID": 2, "keys": true }), ""),
        ("lease/timetolive", json!({ "ID": 3, "keys": true }), DENIED),
        ("lease/leases", json!({}), DENIED),
        ("lock/lock", lock("app/lock"), ""),
        ("lock/lock", lock("other"), DENIED),
        ("election/observe", lock("other"), DENIED),
        ("maintenance/status", json!({}), ""),
        ("maintenance/alarm", json!({}), ""),
        ("maintenance/alarm", json!({ "action": "DEACTIVATE" }), DENIED),
        ("maintenance/hashkv", json!({}), DENIED),
        ("maintenance/snapshot", json!({}), DENIED),
        ("maintenance/defragment", json!({}), DENIED),
        ("maintenance/transfer-leadership", json!({}), DENIED),
        ("cluster/member/remove", json!({}), DENIED),
        ("auth/disable", json!({}), DENIED),
    ] {
        assert_eq!(refusal(&app, path, &request).await, expected, "{path} {request}");
        assert_eq!(
            refusal(&nobody, path, &request).await,
            EMPTY_USER_NAME,
            "{path} {request}"
        );
    }
    let refused = app
        .stream("watch", json!({ "create_request": key("other") }))
        .await
        .next()
        .await;
    assert_eq!(
        refused["result"]["cancel_reason"],
        format!("rpc error: code = PermissionDenied desc = {DENIED}")
    );
    let all = root
        .call("kv/range", json!({ "key": "AA==", "range_end": "AA==" }))
        .await;
    assert_eq!(number(&all["count"]), 4, "users are no keys");
    assert_eq!(nobody.get("health").await.0, 200);
}

#[tokio::test]
async fn auth_changes_apply_across_gateways_and_failover() {
    let fixture = store("8M");
    let first = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let second = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let here = first.client().await;
    let there = second.client().await;
    there.put("app/a", "").await;
    enable(&here).await;
    let own = key("app/a");
    assert_eq!(refusal(&there, "kv/put", &own).await, EMPTY_USER_NAME);
    let root = here.log_in("root", "secret").await;
    let app = there.with_token_of(&here.log_in("app", "word").await);
    for (path, expected) in [("auth/user/revoke", DENIED), ("auth/user/grant", "")] {
        root.call(path, json!({ "name": "app", "user": "app", "role": "own" }))
            .await;
        assert_eq!(refusal(&app, "kv/put", &own).await, expected);
    }
    first.command.signal(Signal::KILL);
    app.put("app/a", "").await;
    let root = there.with_token_of(&root);
    root.call("auth/user/changepw", json!({ "name": "app", "password": "word" }))
        .await;
    assert_eq!(app.try_call("kv/put", &own).await.0, 401);

    // The guide's procedure for regaining access.
    fixture.expect(0, &["kv", "disable-auth", "IMAGE"]);
    there
        .call("auth/user/changepw", json!({ "name": "app", "password": "new" }))
        .await;
    there.call("auth/enable", json!({})).await;
    assert_eq!(refusal(&root, "kv/put", &own).await, INVALID);
    there.log_in("app", "new").await.put("app/a", "").await;
}

#[tokio::test]
async fn slow_password_hash_does_not_block_other_clients() {
    let fixture = store("8M");
    // Such a hash takes hours.
    let gateway = Gateway::with_voter(&fixture, &["--bcrypt-cost=28"]);
    let client = gateway.client().await;
    tokio::select! {
        _ = client.post("auth/user/add", json!({ "name": "a", "password": "b" })) => panic!("an early response"),
        () = async {
            client.wait_for_metric("ostrakon_etcd_requests", |open| open == 2).await;
            for _ in 0..5 {
                client.put("a", "").await;
            }
        } => {}
    }
}

#[tokio::test]
async fn rejected_auth_changes_keep_existing_state() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let client = gateway.client().await;
    client.call("auth/role/add", json!({ "name": "a" })).await;
    for (path, request, words) in [
        (
            "auth/role/add",
            json!({ "name": "r".repeat(1 << 20) }),
            "more than the store's request limit",
        ),
        (
            "auth/user/add",
            json!({ "name": "u".repeat(5_000) }),
            "expected at most 4096",
        ),
        (
            "auth/user/add",
            json!({ "name": "u", "password": "p".repeat(73) }),
            "exceeds 72 bytes",
        ),
        (
            "auth/role/grant",
            json!({ "name": "a", "perm": { "key": "Yg==", "range_end": "YQ==" } }),
            "invalid auth management",
        ),
    ] {
        assert!(refusal(&client, path, &request).await.contains(words), "{words}");
    }
    assert_eq!(
        client.call("auth/role/list", json!({})).await["roles"],
        json!(["a"])
    );
}

#[tokio::test]
async fn format_2_store_works_and_suggests_upgrade_for_auth() {
    let fixture = store("8M");
    let packed = std::fs::File::open(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../released/stored/0.2.0/store.img.gz"
    ));
    let mut image = std::fs::File::create(fixture.image()).unwrap();
    std::io::copy(&mut flate2::read::GzDecoder::new(packed.unwrap()), &mut image).unwrap();
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    client.put("a", "").await;
    let status = client.call("maintenance/status", json!({})).await;
    let list = client.call("cluster/member/list", json!({})).await;
    assert_eq!(list["members"][0]["ID"], status["leader"]);
    assert!(
        refusal(&client, "auth/authenticate", &json!({}))
            .await
            .ends_with("is not enabled")
    );
    for path in [
        "auth/role/add",
        "auth/enable",
        "cluster/member/remove",
        "maintenance/transfer-leadership",
    ] {
        assert!(
            refusal(&client, path, &json!({ "name": "a" }))
                .await
                .contains("`ostrakon upgrade"),
            "{path}"
        );
    }
    assert!(!gateway.log().contains("member list"), "{}", gateway.log());
}

/// These tokens expire within seconds.
mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn token_expires_only_when_unused_on_all_gateways() {
        let fixture = store("8M");
        let options = [QUICK_HASHES, "--auth-token-ttl=4"];
        let first = Gateway::with_voter(&fixture, &options);
        let second = Gateway::standalone(&fixture, &options);
        let here = first.client().await;
        let there = second.client().await;
        enable(&here).await;
        let used = here.log_in("app", "word").await;
        let unused = here.log_in("app", "word").await;
        for _ in 0..21 {
            used.read("app/a").await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert_eq!(
            refusal(&there.with_token_of(&used), "kv/range", &key("app/a")).await,
            ""
        );
        assert_eq!(
            refusal(&there.with_token_of(&unused), "kv/range", &key("app/a")).await,
            INVALID
        );
    }

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn watch_outlives_its_expired_token() {
        let fixture = store("8M");
        let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES, "--auth-token-ttl=2"]);
        let client = gateway.client().await;
        enable(&client).await;
        let app = client.log_in("app", "word").await;
        let mut watch = app.watch(key("app/a")).await;

        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(refusal(&app, "kv/range", &key("app/a")).await, INVALID);

        let root = client.log_in("root", "secret").await;
        root.call("auth/role/add", json!({ "name": "unrelated" })).await;
        root.put("app/a", "").await;
        assert!(watch.next().await["result"]["events"].is_array());
    }

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn lock_waiter_keeps_token_and_is_dequeued_on_permission_loss() {
        let fixture = store("8M");
        let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES, "--auth-token-ttl=3"]);
        let client = gateway.client().await;
        enable(&client).await;
        let root = async || client.log_in("root", "secret").await;
        let queue = json!({ "key": encoded("app/l/"), "range_end": encoded("app/l0") });
        let members = async |count| {
            for _ in 0..500 {
                if number(&root().await.call("kv/range", queue.clone()).await["count"]) == count {
                    return tokio::time::sleep(Duration::from_millis(200)).await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            panic!("the queue does not get {count} members");
        };
        let lock = async |lease: i64| {
            let app = client.log_in("app", "word").await;
            app.grant(lease).await;
            refusal(
                &app,
                "lock/lock",
                &json!({ "name": encoded("app/l"), "lease": lease }),
            )
            .await
        };
        assert_eq!(lock(1).await, "");
        let (second, _) = tokio::join!(lock(2), async {
            members(2).await;
            tokio::time::sleep(Duration::from_secs(3)).await;
            root().await.call("lease/revoke", json!({ "ID": 1 })).await
        });
        let (third, _) = tokio::join!(lock(3), async {
            members(2).await;
            root()
                .await
                .call("auth/user/revoke", json!({ "name": "app", "role": "own" }))
                .await;
            root().await.call("lease/revoke", json!({ "ID": 2 })).await
        });
        assert_eq!([second, third], ["", DENIED]);
        members(0).await;
    }
}

#[tokio::test]
async fn rekey_revokes_tokens_and_keeps_users_leases_and_history() {
    let fixture = store("8M");
    let mut gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let nobody = gateway.client().await;
    enable(&nobody).await;
    let old = nobody.log_in("root", "secret").await;
    old.call("lease/grant", json!({ "ID": 7, "TTL": 3600 })).await;
    let revision = old.put("a", "first").await;
    old.call("kv/put", json!({ "key": encoded("a"), "lease": 7 }))
        .await;
    fixture.expect(3, &["rekey", "IMAGE"]);
    gateway.command.signal(Signal::TERM);
    assert!(gateway.command.wait_exit().success());
    fixture.expect(0, &["rekey", "IMAGE"]);

    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let nobody = gateway.client().await;
    let stale = nobody.with_token_of(&old);
    assert_eq!(refusal(&stale, "kv/range", &key("a")).await, INVALID);
    let root = nobody.log_in("root", "secret").await;
    assert_eq!(refusal(&stale, "kv/range", &key("a")).await, INVALID);
    let past = root
        .call("kv/range", json!({ "key": encoded("a"), "revision": revision }))
        .await;
    assert_eq!(past["kvs"][0]["value"], encoded("first"));
    let lease = root
        .call("lease/timetolive", json!({ "ID": 7, "keys": true }))
        .await;
    assert_eq!(lease["keys"], json!([encoded("a")]));
    assert_eq!(root.put("b", "").await, revision + 2);

    stale.try_call("lease/keepalive", json!({ "ID": 7 })).await;
    gateway.wait_for_log("Patroni up to 4.1.0");
}

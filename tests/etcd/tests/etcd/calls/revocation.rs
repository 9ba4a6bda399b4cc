//! Open watches, when their client loses its access.

use serde_json::{Value, json};

use super::client::{Lines, encoded};
use super::gateway::{Gateway, store};
use super::users::{DENIED, EMPTY_USER_NAME, INVALID, QUICK_HASHES, enable, key};

/// The very next response must be the cancellation, and then the stream must end with the same error.
pub(super) async fn assert_cancelled(watch: &mut Lines, reason: &str) {
    let response = watch.next().await;
    let found = response["result"]["cancel_reason"].as_str().unwrap_or_default();
    assert!(found.contains(reason), "{response}");
    assert_eq!(response["result"]["canceled"], true);

    let end = watch.next().await;
    assert!(
        end["error"]["message"].as_str().unwrap().contains(reason),
        "{end}"
    );
}

#[tokio::test]
async fn watcher_gets_nothing_that_another_gateway_writes_after_its_revocation() {
    let own = json!({ "role": "own", "key": encoded("app/"), "range_end": encoded("app0") });
    for (path, request, reason) in [
        ("user/delete", json!({ "name": "app" }), INVALID),
        (
            "user/changepw",
            json!({ "name": "app", "password": "new" }),
            INVALID,
        ),
        ("user/revoke", json!({ "name": "app", "role": "own" }), DENIED),
        ("role/revoke", own, DENIED),
        ("role/delete", json!({ "role": "own" }), DENIED),
    ] {
        let fixture = store("8M");
        let first = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
        let second = Gateway::standalone(&fixture, &[]);
        let here = first.client().await;
        enable(&here).await;
        let root = here.log_in("root", "secret").await;
        root.put("app/vote/1", "first").await;

        let there = second.client().await;
        let app = there.log_in("app", "word").await;
        let mut watch = app.watch(key("app/vote/1")).await;
        let mut allowed = there.with_token_of(&root).watch(key("app/vote/1")).await;
        let mut observer = app
            .stream("election/observe", json!({ "name": encoded("app/vote") }))
            .await;
        assert_eq!(observer.next().await["result"]["kv"]["value"], encoded("first"));

        root.call(&format!("auth/{path}"), request).await;
        root.put("app/vote/1", "secret").await;

        assert_cancelled(&mut watch, reason).await;
        assert_eq!(observer.next().await["error"]["message"], reason, "{path}");
        let event = &allowed.next().await["result"]["events"][0];
        assert_eq!(event["kv"]["value"], encoded("secret"), "{path}");
    }
}

#[tokio::test]
async fn idle_anonymous_watch_ends_when_authentication_is_enabled() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let client = gateway.client().await;
    let mut watch = client.watch(key("a")).await;

    enable(&client).await;

    assert_cancelled(&mut watch, EMPTY_USER_NAME).await;
}

#[tokio::test]
async fn stream_keeps_the_watches_that_are_still_permitted() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[QUICK_HASHES]);
    let client = gateway.client().await;
    enable(&client).await;
    let root = client.log_in("root", "secret").await;
    let permission = json!({ "permType": "READ", "key": encoded("more") });
    root.call("auth/role/grant", json!({ "name": "own", "perm": permission }))
        .await;

    let create = |name: &str, id: i64| -> Value {
        json!({ "create_request": { "key": encoded(name), "watch_id": id } })
    };
    let app = client.log_in("app", "word").await;
    let mut stream = app
        .stream("watch", format!("{}{}", create("more", 1), create("app/a", 2)))
        .await;
    for _ in 0..2 {
        assert_eq!(stream.next().await["result"]["created"], true);
    }

    root.call(
        "auth/role/revoke",
        json!({ "role": "own", "key": encoded("more") }),
    )
    .await;
    root.put("more", "").await;
    root.put("app/a", "").await;

    let cancelled = stream.next().await["result"].take();
    assert_eq!(
        (&cancelled["watch_id"], &cancelled["canceled"]),
        (&json!("1"), &json!(true))
    );
    assert_eq!(
        stream.next().await["result"]["events"][0]["kv"]["key"],
        encoded("app/a")
    );
}

//! The JSON gateway and the probes.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;

use super::client::{encoded, number};
use super::gateway::{Gateway, store};

#[tokio::test]
async fn bad_requests_get_an_error_that_names_the_cause() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let put = |key: &str, value: &str| json!({ "key": encoded(key), "value": encoded(value) }).to_string();
    for (path, body, status, words) in [
        (
            "kv/put",
            r#"{"key":"town!"}"#.to_owned(),
            400,
            "key: found \"town!\", expected a base64 string",
        ),
        (
            "kv/put",
            r#"{"key":"YQ==""#.to_owned(),
            400,
            "expected a JSON object",
        ),
        ("kv/range", "[]".to_owned(), 400, "expected an object"),
        ("kv/range", String::new(), 400, "etcdserver: key is not provided"),
        (
            "kv/range",
            r#"{"key":"YQ==","sort_order":"UP"}"#.to_owned(),
            400,
            "one of NONE, ASCEND, DESCEND",
        ),
        (
            "kv/put",
            put(&"k".repeat(4097), ""),
            400,
            "etcdserver: request is too large",
        ),
        (
            "kv/put",
            put("k", &"v".repeat(1 << 20)),
            400,
            "etcdserver: request is too large",
        ),
        ("kv/put", " ".repeat(4 << 20), 429, "larger than max"),
        (
            "lease/grant",
            r#"{"ID":"-9000000000000"}"#.to_owned(),
            400,
            "or 0 to have one assigned",
        ),
        ("watch", "{".to_owned(), 400, "expected a JSON object"),
        (
            "watch",
            format!("{{\"a\":\"{}", "a".repeat(1 << 16)),
            429,
            "larger than max",
        ),
        ("auth/user/add", "{}".to_owned(), 400, "user name is empty"),
        (
            "auth/authenticate",
            "{}".to_owned(),
            412,
            "etcdserver: authentication is not enabled",
        ),
        ("cluster/member/add", "{}".to_owned(), 501, "`ostrakon etcd`"),
    ] {
        let response = client.try_call(path, body).await;
        assert!(
            response.0 == status && response.1["message"].as_str().unwrap().contains(words),
            "{path}: {response:?}"
        );
    }
    gateway.wait_for_log("4097 bytes, expected at most 4096");
    assert_eq!(
        (client.get("v3/kv/range").await.0, client.get("v2/keys").await.0),
        (405, 404)
    );
    assert_eq!(client.put(&"k".repeat(4096), "").await, 2);
    assert!(client.read(&"k".repeat(4097)).await.is_null());
}

#[tokio::test]
async fn gateway_reports_members_status_and_version() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(
        &fixture,
        &[
            "--name",
            "a\"b",
            "--advertise-client-urls",
            "https://db.example:1",
        ],
    );
    let client = gateway.client().await;
    client.put("a", "1").await;
    let status = client.call("maintenance/status", json!({})).await;
    let list = client.call("cluster/member/list", json!({})).await;
    let peers = [format!(
        "http://{}",
        fixture.status()["server_addr"].as_str().unwrap()
    )];
    let member = json!({ "ID": status["leader"], "name": "a\"b", "peerURLs": peers, "clientURLs": ["https://db.example:1"] });
    assert_eq!(
        (&list["members"], number(&status["raftIndex"])),
        (&json!([member]), 2)
    );
    let puts = r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    assert_eq!(
        (
            client.metric(puts).await,
            client.metric("etcd_server_has_leader").await
        ),
        (1, 1)
    );
    assert_eq!(
        client.get("readyz/linearizable_read?verbose").await.1,
        "[+]linearizable_read ok\nok\n"
    );
    let mut socket = TcpStream::connect(&gateway.addr).unwrap();
    socket.write_all(b"GET /version HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(
        response.contains(&format!("{{\"etcdserver\":{},", status["version"])),
        "{response}"
    );
}

#[tokio::test]
async fn nospace_alarm_clears_when_space_is_freed() {
    let fixture = store("6M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let mut keys = 0..200;
    // There is still room for small values then.
    let refusal = loop {
        let put =
            json!({ "key": encoded(keys.next().unwrap().to_string()), "value": encoded("v".repeat(50_000)) });
        if let (429, refusal) = client.try_call("kv/put", put).await {
            break refusal;
        }
    };
    assert_eq!(refusal["message"], "etcdserver: mvcc: database space exceeded");
    gateway.wait_for_log("alarm NOSPACE: ");
    let other = Gateway::standalone(&fixture, &[]);
    for client in [&client, &other.client().await] {
        assert_eq!(
            client.call("maintenance/alarm", json!({})).await["alarms"][0]["alarm"],
            "NOSPACE"
        );
    }
    assert_eq!(
        (
            client.get("health").await.0,
            client.get("health?exclude=NOSPACE").await.0
        ),
        (503, 200)
    );
    client
        .call("kv/deleterange", json!({ "key": "AA==", "range_end": "AA==" }))
        .await;
    let deleted = client.call("kv/range", json!({ "key": "AA==" })).await;
    client
        .call(
            "kv/compaction",
            json!({ "revision": deleted["header"]["revision"] }),
        )
        .await;
    client.put("a", "v".repeat(50_010)).await;
    assert!(client.call("maintenance/alarm", json!({})).await["alarms"].is_null());
}

#[tokio::test]
async fn compaction_of_already_trimmed_revision_succeeds_only_once() {
    let fixture = store("8M");
    let first = Gateway::with_voter(&fixture, &[]);
    let second = Gateway::standalone(&fixture, &[]);
    let client = first.client().await;
    let other = second.client().await;
    client.put("a", "").await;
    let noted = client.put("a", "").await;
    let old = json!({ "key": encoded("a"), "revision": noted });
    for puts in 0.. {
        assert!(puts < 1_000, "the history does not end");
        client.put("a", "v".repeat(100_000)).await;
        if client.try_call("kv/range", &old).await.0 != 200 {
            break;
        }
    }
    for (client, revision, status) in [
        (&client, 1, 200),
        (&client, noted, 200),
        (&other, noted, 400),
        (&other, noted - 1, 400),
    ] {
        assert_eq!(
            client
                .try_call("kv/compaction", json!({ "revision": revision }))
                .await
                .0,
            status,
            "{revision}"
        );
    }
}

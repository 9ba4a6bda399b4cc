//! The options of etcd, from each of their sources.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::{UnixListener, UnixStream};

use ostrakon_harness::fixture::free_addr;
use serde_json::json;

use super::client::{Client, encoded};
use super::gateway::{Gateway, store};

/// Sends an HTTP/1 request with these extra lines, and returns the whole response.
pub(super) fn exchange(mut socket: impl Read + Write, method_and_path: &str, lines: &str) -> String {
    write!(socket, "{method_and_path} HTTP/1.0\r\n{lines}\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test]
async fn applies_environment_and_file_and_logs_ignored_options() {
    let fixture = store("8M");
    let file = fixture.image().with_file_name("etcd.yml").display().to_string();
    std::fs::write(
        &file,
        "\u{feff}name: from-file\r\ndata-dir: /var/lib/etcd\r\nmax-txn-ops: 1\r\n\
         watch-progress-notify-interval: 0\r\nadvertise-client-urls: http://0.0.0.0:1\r\n",
    )
    .unwrap();
    let _voter = fixture.voter(&[]);
    let variables = [
        ("ETCD_CONFIG_FILE", &file[..]),
        ("ETCD_MAX_REQUEST_BYTES", "100"),
        ("ETCD_NAEM", "a"),
    ];
    let gateway = Gateway::with_variables(&fixture, &["--snapshot-count", "5"], &variables);
    let client = gateway.client().await;
    assert_eq!(
        client.call("cluster/member/list", json!({})).await["members"][0]["name"],
        "from-file"
    );
    let get = json!({ "request_range": { "key": encoded("a") } });
    for (path, request, words) in [
        ("kv/txn", json!({ "success": [get, get] }), "too many operations"),
        ("kv/put", json!({ "key": encoded([b'k'; 101]) }), "too large"),
    ] {
        assert!(
            client.try_call(path, request).await.1["message"]
                .as_str()
                .unwrap()
                .contains(words),
            "{path}"
        );
    }
    for name in [
        "--snapshot-count",
        "data-dir (",
        "ETCD_NAEM",
        "ETCD_MAX_REQUEST_BYTES",
    ] {
        assert_eq!(
            gateway.log().matches(name).count(),
            1,
            "{name}: {}",
            gateway.log()
        );
    }
}

#[tokio::test]
async fn each_port_serves_only_its_endpoints() {
    let fixture = store("8M");
    let metrics = free_addr();
    let http = free_addr();
    let socket = fixture.image().with_file_name("etcd.sock");
    drop(UnixListener::bind(&socket).unwrap());
    let options = [
        &format!("--listen-metrics-urls=http://{metrics}"),
        &format!(
            "--listen-client-http-urls=http://{http},unix://{}",
            socket.display()
        ),
        "--host-whitelist=db.example",
        "--cors=https://page.example",
    ];
    let gateway = Gateway::with_voter(&fixture, &options);
    let host = "Host: db.example:1\r\n";
    let status = "POST /v3/maintenance/status";
    for (addr, request, lines, expected) in [
        (&metrics, "GET /metrics", "", "etcd_server_has_leader"),
        (&metrics, "GET /livez", "", " 200 "),
        (&metrics, status, host, " 404 "),
        (&gateway.addr, status, host, "only gRPC"),
        (&http, status, host, "dbSize"),
        (&http, status, "Host: other.example\r\n", " 421 "),
        (
            &http,
            "OPTIONS /v3/kv/put",
            &format!("{host}Origin: https://page.example\r\n"),
            "allow-origin: https://page",
        ),
        (
            &http,
            "OPTIONS /v3/kv/put",
            &format!("{host}Origin: https://other.example\r\n"),
            " 405 ",
        ),
    ] {
        let response = exchange(TcpStream::connect(addr).unwrap(), request, lines);
        assert!(response.contains(expected), "{request} {lines}: {response}");
    }
    assert!(exchange(UnixStream::connect(&socket).unwrap(), status, host).contains("dbSize"));
    let grpc = hyper::Request::post("http://gateway/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc");
    let response = Client::connect(&metrics).await.send(grpc, "").await;
    assert!(
        response.headers()["grpc-message"]
            .to_str()
            .unwrap()
            .contains("not%20serve%20gRPC")
    );
    let closed = Gateway::standalone(&fixture, &["--enable-grpc-gateway=false"]);
    assert!(exchange(TcpStream::connect(&closed.addr).unwrap(), status, "").contains(" 404 "));
}

#[test]
fn unix_socket_does_not_replace_regular_file() {
    let fixture = store("8M");
    let url = format!("unix://{}", fixture.image().display());
    let (_, error) = fixture.expect(1, &["etcd", "IMAGE", "--listen-client-urls", &url]);
    assert!(error.contains("is not a socket"), "{error}");
}

#[tokio::test]
async fn snapshot_spool_failure_is_not_retryable() {
    const FAILED_PRECONDITION: &str = "code\":9";
    let fixture = store("8M");
    let _voter = fixture.voter(&[]);
    let gateway = Gateway::with_variables(&fixture, &[], &[("TMPDIR", "/nonexistent")]);
    let (_, response) = gateway
        .client()
        .await
        .try_call("maintenance/snapshot", json!({}))
        .await;
    assert!(response.to_string().contains(FAILED_PRECONDITION), "{response}");
    gateway.wait_for_log("cannot spool the snapshot in /nonexistent");
}

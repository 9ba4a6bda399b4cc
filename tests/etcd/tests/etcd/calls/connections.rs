//! Clients with other HTTP/2 stacks, and the log lines for closed connections.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use ostrakon_harness::{processes, skipped};

use super::gateway::{Gateway, TEST_TIMEOUT, store};

/// Debian's package installs grpcio for this interpreter only.
const PYTHON: &str = "/usr/bin/python3";

/// Puts and gets a key through each target. Later calls refer to the header table of the first.
const C_CORE_CLIENT: &str = r#"
import grpc, sys
for target in sys.argv[1:]:
    channel = grpc.insecure_channel(target, options=[("grpc.enable_http_proxy", 0)])
    for value in (b"1", b"2", b"3"):
        channel.unary_unary("/etcdserverpb.KV/Put")(b"\n\x01k\x12\x01" + value, timeout=60)
        print(channel.unary_unary("/etcdserverpb.KV/Range")(b"\n\x01k", timeout=60)[-3:-2].decode(), end="")
"#;

#[test]
fn grpc_c_core_client_works_over_tcp_and_unix_socket() {
    if processes::run(PYTHON, &["-c", "import grpc"]).is_err() {
        return skipped::note(
            "gRPC's C core",
            "grpcio is not installed; the package python3-grpcio provides it",
        );
    }
    let fixture = store("8M");
    let socket = fixture.image().with_file_name("etcd.sock");
    let socket_url = format!("unix://{}", socket.display());
    let first = Gateway::with_voter(&fixture, &["--listen-client-urls", &socket_url]);
    let second = Gateway::standalone(&fixture, &[]);
    let both = format!("ipv4:{},{}", first.addr, second.addr);
    let values = processes::run(PYTHON, &["-c", C_CORE_CLIENT, &both, &socket_url]).unwrap();
    assert_eq!(values, "123123");
}

#[test]
fn each_connection_that_gateway_closes_is_logged_with_reason() {
    const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &[]);
    let send = |bytes: &[u8]| -> TcpStream {
        let mut socket = TcpStream::connect(&gateway.addr).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.write_all(bytes).unwrap();
        socket
    };
    for hangup in [&b""[..], b"GET /vers", b"GET /version HTTP/1.1\r\n\r\n", HTTP2] {
        let mut socket = send(hangup);
        socket.shutdown(Shutdown::Write).unwrap();
        socket.read_to_end(&mut Vec::new()).unwrap();
    }
    let violations = [
        (
            b"\x16\x03\x01 no HTTP\r\n\r\n".to_vec(),
            "HTTP/1: invalid HTTP method",
        ),
        (
            [HTTP2, b"\0\0\x02\x01\x04\0\0\0\x01\x41\x05"].concat(),
            "HTTP/2: it sent a header block that is not valid HPACK",
        ),
        // A DATA frame without a stream.
        (
            [HTTP2, b"\0\0\x01\0\0\0\0\0\x01x"].concat(),
            "HTTP/2: connection error detected",
        ),
    ];
    for (bytes, reason) in &violations {
        let socket = send(bytes);
        gateway.wait_for_log(&format!(
            "{} was disconnected: {reason}",
            socket.local_addr().unwrap()
        ));
    }
    assert_eq!(
        gateway.log().matches("was disconnected").count(),
        violations.len(),
        "{}",
        gateway.log()
    );
}

#[test]
fn http1_probe_that_half_closes_gets_its_response() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    for path in ["/metrics", "/health"] {
        let mut socket = TcpStream::connect(&gateway.addr).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        write!(socket, "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 "), "{path}: {response}");
    }
}

#[test]
fn refusal_reaches_http1_client_that_reads_only_after_sending() {
    const BODY_BYTES: usize = 24 << 20;
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let long_header = format!("x-padding: {}\r\n", "x".repeat(200_000));
    for (path, header, status) in [
        ("/v3/kv/put", "", "429"),
        ("/v3/unheard-of", "", "404"),
        ("/v3/kv/put", &*long_header, "431"),
    ] {
        let mut socket = TcpStream::connect(&gateway.addr).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: localhost\r\n{header}content-length: {BODY_BYTES}\r\n\r\n"
        );
        socket
            .write_all(&[head.as_bytes(), &vec![b' '; BODY_BYTES]].concat())
            .unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
        assert!(response.contains("connection: close"), "{response}");
    }
}

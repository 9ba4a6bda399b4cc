//! gRPC-only features: compression, the health service, `RangeStream`, and protocol errors.

use std::io::Write;

use bytes::{Buf, Bytes};
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use hyper::{HeaderMap, Request};
use ostrakon_etcd_tests::messages::{Put, Range, RangeResponse};
use prost::Message;

use super::client::Client;
use super::gateway::{Gateway, TEST_TIMEOUT, store};

fn frame(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    [
        &[is_compressed.into()][..],
        &(message.len() as u32).to_be_bytes(),
        message,
    ]
    .concat()
}

fn request(path: &str) -> hyper::http::request::Builder {
    Request::post(format!("http://gateway/{path}")).header("content-type", "application/grpc")
}

/// The code, the messages, and all headers and trailers.
async fn call(
    client: &Client,
    request: hyper::http::request::Builder,
    body: Vec<u8>,
) -> (u32, Vec<Bytes>, HeaderMap) {
    let (head, body) = client.send(request, body).await.into_parts();
    let mut fields = head.headers;
    let body = body.collect().await.unwrap();
    fields.extend(body.trailers().cloned().unwrap_or_default());
    let mut bytes = body.to_bytes();
    let mut messages = Vec::new();
    while bytes.try_get_u8().is_ok() {
        let length = bytes.get_u32() as usize;
        messages.push(bytes.split_to(length));
    }
    (
        fields["grpc-status"].to_str().unwrap().parse().unwrap(),
        messages,
        fields,
    )
}

/// Waits until `Health/Check` reports this state.
pub(super) async fn await_health(client: &Client, is_serving: bool) {
    let expected = if is_serving { "\x08\x01" } else { "\x08\x02" };
    let check = || call(client, request("grpc.health.v1.Health/Check"), frame(false, b""));
    let poll = async { while check().await.1 != [expected] {} };
    tokio::time::timeout(TEST_TIMEOUT, poll)
        .await
        .expect("the health check follows the store");
}

#[tokio::test]
async fn accepts_gzip_and_rejects_unsupported_encodings() {
    let fixture = store("8M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    let put = |bytes| {
        Put {
            key: "a".into(),
            value: vec![b'v'; bytes].into(),
            ..Put::default()
        }
        .encode_to_vec()
    };
    let gzip = |message: Vec<u8>| {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&message).unwrap();
        frame(true, &encoder.finish().unwrap())
    };
    let plain = frame(false, &put(1));
    let encoding = "grpc-encoding";
    for (header, body, code) in [
        ((encoding, "gzip"), gzip(put(3)), 0),
        ((encoding, "gzip"), gzip(put(3 << 20)), 8),
        ((encoding, "gzip"), frame(true, &put(1)), 13),
        ((encoding, "identity"), gzip(put(1)), 13),
        ((encoding, "snappy"), plain.clone(), 12),
        (("grpc-timeout", "soon"), plain.clone(), 13),
        (("te", "trailers"), frame(false, b"\xff"), 13),
        (("te", "trailers"), plain.repeat(2), 12),
        (("te", "trailers"), Vec::new(), 12),
    ] {
        let (found, _, fields) = call(
            &client,
            request("etcdserverpb.KV/Put").header(header.0, header.1),
            body,
        )
        .await;
        assert!(
            found == code && fields["grpc-accept-encoding"] == "gzip",
            "{header:?}: {fields:?}"
        );
    }
    assert_eq!(client.read("a").await["value"], "dnZ2");
    let of_the_web =
        Request::post("http://gateway/etcdserverpb.KV/Put").header("content-type", "application/grpc-web");
    assert_eq!(client.send(of_the_web, plain).await.status(), 415);
}

#[derive(Clone, PartialEq, Message)]
struct Chunk {
    #[prost(message, required, tag = "1")]
    range: RangeResponse,
}

#[tokio::test]
async fn range_stream_chunks_equal_range_response() {
    let fixture = store("32M");
    let gateway = Gateway::with_voter(&fixture, &[]);
    let client = gateway.client().await;
    for key in 0..8 {
        client.put(&format!("k{key}"), vec![b'v'; 400_000]).await;
    }
    let all = Range {
        key: "k".into(),
        range_end: "l".into(),
        ..Range::default()
    };
    let ask = async |method: &str, range: &Range| {
        call(
            &client,
            request(&format!("etcdserverpb.KV/{method}")),
            frame(false, &range.encode_to_vec()),
        )
        .await
    };
    for (range, chunks) in [
        (all.clone(), 3),
        (
            Range {
                limit: 3,
                ..all.clone()
            },
            1,
        ),
        (
            Range {
                limit: 4,
                ..all.clone()
            },
            2,
        ),
        (
            Range {
                limit: 8,
                ..all.clone()
            },
            3,
        ),
        (
            Range {
                limit: -1,
                revision: 7,
                ..all.clone()
            },
            3,
        ),
        (
            Range {
                keys_only: true,
                ..all.clone()
            },
            1,
        ),
        (
            Range {
                count_only: true,
                ..all.clone()
            },
            1,
        ),
        (
            Range {
                key: "k9".into(),
                ..all.clone()
            },
            1,
        ),
    ] {
        let (code, messages, _) = ask("RangeStream", &range).await;
        assert_eq!((code, messages.len()), (0, chunks), "{range:?}");
        let whole = RangeResponse::decode(&ask("Range", &range).await.1[0][..]).unwrap();
        assert!(
            Chunk::decode(&messages.concat()[..]).unwrap().range == whole,
            "{range:?}"
        );
    }
    for (range, code) in [
        (
            Range {
                sort_order: 2,
                ..all.clone()
            },
            12,
        ),
        (
            Range {
                min_mod_revision: 2,
                ..all.clone()
            },
            12,
        ),
        (
            Range {
                revision: 99,
                ..all.clone()
            },
            11,
        ),
    ] {
        assert_eq!(ask("RangeStream", &range).await.0, code, "{range:?}");
    }
}

/// These calls have deadlines of 50 and 100 ms.
mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn health_service_tracks_leader_availability() {
        let fixture = store("8M");
        let gateway = Gateway::standalone(&fixture, &["--no-leader-timeout", "100ms"]);
        let client = gateway.client().await;
        gateway.wait_for_log("no leader has responded");
        let all = frame(false, b"");
        let other = frame(false, b"\n\x01x");
        let check = || request("grpc.health.v1.Health/Check");
        let watch = || request("grpc.health.v1.Health/Watch");
        assert_eq!(call(&client, check(), other.clone()).await.0, 5);
        let (code, messages, _) = call(&client, watch().header("grpc-timeout", "50m"), other).await;
        assert_eq!((code, &messages[..]), (4, &[Bytes::from("\x08\x03")][..]));
        let mut changes = client.send(watch(), all.clone()).await.into_body();
        let mut next = async || changes.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(next().await, frame(false, b"\x08\x02"));
        let _voter = fixture.voter(&[]);
        assert_eq!(next().await, frame(false, b"\x08\x01"));
        assert_eq!(call(&client, check(), all).await.1, ["\x08\x01"]);
    }
}

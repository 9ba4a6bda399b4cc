//! The gRPC transport: message framing, gzip requests, size limits and status trailers. The handlers
//! decode the protobuf messages themselves.

use std::future::ready;
use std::pin::pin;

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::HeaderMap;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use ostrakon_cli::front::REQUEST_BYTES_MAX;
use ostrakon_offline::store::limit::Limit;
use tonic::codec::{BufferSettings, CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::body::{self, Request, RequestBody, Response};
use super::call::Call;
use super::routes::{self, Handler};
use crate::api::Caller;
use crate::error::{Error, Result};
use crate::limits::Claim;
use crate::wire::{GRPC_PREFIX_BYTES, Incoming};

const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// As in etcd, a message may exceed `--max-request-bytes` by this much before it is refused unread.
const MESSAGE_MARGIN_BYTES: usize = 512 << 10;

/// The size limit for a streaming RPC's requests, which contain at most two keys.
pub(super) const STREAMED_BYTES_MAX: usize = 16 << 10;

/// Leaves the decoding of a message to its handler.
pub(crate) struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(256, 0)
    }
}

/// The size limit for a unary request.
pub(super) fn message_bytes_max(caller: &Caller) -> usize {
    let asked = caller.gateway.settings.max_request_bytes;
    asked.clamp(REQUEST_BYTES_MAX, Limit::Request.ceiling()) + MESSAGE_MARGIN_BYTES
}

pub(super) fn is_grpc(request: &Request) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    let rest = kind.and_then(|kind| kind.as_bytes().strip_prefix(GRPC_CONTENT_TYPE.as_bytes()));
    rest.is_some_and(|rest| matches!(rest.strip_prefix(b"+proto").unwrap_or(rest), [] | [b';', ..]))
}

/// Advertises gzip for requests. Responses are never compressed, which every client must accept.
fn finish(result: Result<Response>) -> Response {
    let mut response = result.unwrap_or_else(|error| error.status().into_http());
    response
        .headers_mut()
        .insert("grpc-accept-encoding", HeaderValue::from_static("gzip"));
    response
}

/// Remaps tonic's code for an oversized message, which etcd clients would take for a compaction.
fn unreadable(status: Status, bytes_max: usize) -> Error {
    // The body's own quota error passes through tonic, and has the same code as an oversized message.
    if status.message() == Error::TooManyRequests.status().message() {
        return Error::TooManyRequests;
    }

    match status.code() {
        Code::OutOfRange | Code::ResourceExhausted => {
            // Only tonic's message tells the length. A compressed message has none, because tonic stops
            // decompressing at the limit, so one byte more is reported as a lower bound.
            let mut numbers = status
                .message()
                .split(' ')
                .filter_map(|word| word.parse::<usize>().ok());
            Error::MessageTooLarge {
                found: numbers.find(|&bytes| bytes > bytes_max).unwrap_or(bytes_max + 1),
                allowed: bytes_max,
            }
        }
        _ => Error::Transport(status),
    }
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    // Only custom metadata can be invalid, and the gateway sets none.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

fn ok_trailers() -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

fn compression(request: &Request) -> Result<Option<CompressionEncoding>> {
    match request.headers().get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"identity") => Ok(None),
        Some(b"gzip") => Ok(Some(CompressionEncoding::Gzip)),
        Some(_) => Err(Error::Unimplemented("requests can be compressed only with gzip")),
    }
}

pub(super) fn handle(call: Result<Call>, request: Request) -> BoxFuture<'static, Response> {
    let (call, compression) = match call.and_then(|call| Ok((call, compression(&request)?))) {
        Ok(both) => both,
        Err(error) => return Box::pin(ready(finish(Err(error)))),
    };

    let body = request.into_body();
    match call.route.handler {
        Handler::Unary(handler) => Box::pin(async move {
            let request = pin!(only_message(body, compression, &call.caller));
            let answer = call.unary(handler, request).await;
            finish(answer.map(|answer| {
                body::streamed(
                    GRPC_CONTENT_TYPE,
                    stream::iter([Frame::data(answer), ok_trailers()]),
                )
            }))
        }),
        Handler::Streaming(handler) => {
            Box::pin(ready(finish(begin_stream(call, handler, body, compression))))
        }
    }
}

/// The length of a body with one message, according to the prefix in its first bytes.
fn announced_bytes(start: &[u8], bytes_max: usize) -> Result<usize> {
    // The prefix is a compression flag of one byte, and then the length in four big-endian bytes.
    let length = |&[_, ref length @ ..]: &[u8; GRPC_PREFIX_BYTES]| u32::from_be_bytes(*length) as usize;
    match start.first_chunk().map_or(0, length) {
        found if found > bytes_max => Err(Error::MessageTooLarge {
            found,
            allowed: bytes_max,
        }),
        length => Ok(GRPC_PREFIX_BYTES + length),
    }
}

/// Reads a unary call's request. Also returns the quota claim for its bytes.
async fn only_message(
    body: RequestBody,
    compression: Option<CompressionEncoding>,
    caller: &Caller,
) -> Result<(Incoming, Claim)> {
    let bytes_max = message_bytes_max(caller);
    let announced = |start: &[u8]| announced_bytes(start, bytes_max);
    let (mut bytes, mut claim) = body
        .read(caller, GRPC_PREFIX_BYTES + bytes_max, announced)
        .await?;

    match bytes.split_first_chunk() {
        // Fast path: exactly one uncompressed message.
        Some((&[0, a, b, c, d], message)) if u32::from_be_bytes([a, b, c, d]) as usize == message.len() => {
            bytes.advance(GRPC_PREFIX_BYTES);
        }
        _ => bytes = Box::pin(unpack(bytes, compression, bytes_max)).await?,
    }

    // The claim covers the bytes that were received, but a decompressed message can be larger.
    claim.grow(bytes.len().saturating_sub(claim.amount()))?;
    Ok((Incoming::Protobuf(bytes), claim))
}

async fn unpack(body: Bytes, compression: Option<CompressionEncoding>, bytes_max: usize) -> Result<Bytes> {
    let mut messages = Streaming::new_request(Undecoded, Full::new(body), compression, Some(bytes_max));
    let unreadable = |status| unreadable(status, bytes_max);
    let first = messages.message().await.map_err(unreadable)?;
    match (first, messages.message().await.map_err(unreadable)?) {
        (Some(first), None) => Ok(first),
        _ => Err(Error::Unimplemented("this call takes exactly one request")),
    }
}

fn begin_stream(
    call: Call,
    handler: routes::Streaming,
    body: RequestBody,
    compression: Option<CompressionEncoding>,
) -> Result<Response> {
    let frames = body.into_chunks(&call.caller.account).map_ok(Frame::data);
    let body = StreamBody::new(frames.map_err(|error| error.status()));
    let requests = Streaming::new_request(Undecoded, body, compression, Some(STREAMED_BYTES_MAX));
    let requests = requests.map(|message| {
        message
            .map(Incoming::Protobuf)
            .map_err(|status| unreadable(status, STREAMED_BYTES_MAX))
    });

    let responses = call.stream(handler, requests.boxed())?;
    // An error becomes trailers, which end the stream. The OK trailers after them are then never sent.
    let frames =
        responses.map(|response| response.map_or_else(|error| trailers(&error.status()), Frame::data));
    Ok(body::streamed(
        GRPC_CONTENT_TYPE,
        frames.chain(stream::iter([ok_trailers()])),
    ))
}

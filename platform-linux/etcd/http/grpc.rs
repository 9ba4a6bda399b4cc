//! Calls in gRPC.

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use http_body_util::Full;
use hyper::HeaderMap;
use hyper::body::Frame;
use hyper::header::CONTENT_TYPE;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::body::{self, Request, Response};
use super::call::Call;
use super::routes::Handler;
use crate::error::{Error, Result};
use crate::wire::{GRPC_PREFIX_BYTES, Incoming};

const KIND: &str = "application/grpc";

/// etcd's default.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The requests of streams have two keys at most.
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

pub(super) fn is_grpc(request: &Request) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(KIND.as_bytes()))
}

pub(super) fn refusal(error: &Error) -> Response {
    error.status().into_http()
}

/// tonic's code for a long message is the one with which etcd reports a compaction.
fn unreadable(status: Status, bytes_max: usize) -> Error {
    match status.code() {
        Code::OutOfRange => Error::MessageTooLarge(bytes_max),
        _ => Error::Transport(status),
    }
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    // Only metadata can be invalid, and the front has none.
    let _ = status.add_header(&mut trailers);
    Frame::trailers(trailers)
}

pub(super) async fn answer(call: Call, request: Request) -> Result<Response> {
    if request
        .headers()
        .get("grpc-encoding")
        .is_some_and(|encoding| encoding != "identity")
    {
        return Err(Error::Unimplemented(
            "requests cannot be compressed. Switch that off in the client",
        ));
    }
    let done = || trailers(&Status::ok(""));
    match call.route.handler {
        Handler::Unary(handler) => {
            let read = async {
                let bytes_max = GRPC_PREFIX_BYTES + MESSAGE_BYTES_MAX;
                let (bytes, claim) = body::read(request.into_body(), bytes_max, &call.caller.account).await?;
                let mut messages =
                    Streaming::new_request(Undecoded, Full::new(bytes), None, Some(MESSAGE_BYTES_MAX));
                let first = messages
                    .message()
                    .await
                    .map_err(|status| unreadable(status, MESSAGE_BYTES_MAX))?;
                let first = first.ok_or_else(|| Error::Invalid("the call has no request".to_owned()))?;
                Ok((Incoming::Protobuf(first), claim))
            };
            let answer = call.unary(handler, read).await?;
            Ok(body::in_frames(KIND, stream::iter([Frame::data(answer), done()])))
        }
        Handler::Streaming(handler) => {
            let requests =
                Streaming::new_request(Undecoded, request.into_body(), None, Some(STREAMED_BYTES_MAX));
            let requests = requests.map(|message| {
                message
                    .map(Incoming::Protobuf)
                    .map_err(|status| unreadable(status, STREAMED_BYTES_MAX))
            });
            let responses = call.stream(handler, requests.boxed())?;
            // hyper ends the stream at its first trailers.
            let frames = responses
                .map(|response| response.map_or_else(|error| trailers(&error.status()), Frame::data));
            Ok(body::in_frames(KIND, frames.chain(stream::iter([done()]))))
        }
    }
}

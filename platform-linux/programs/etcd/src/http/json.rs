//! The JSON transport, compatible with etcd's grpc-gateway under `/v3/`. Streams are sequences of JSON
//! objects, and gRPC codes map to HTTP statuses.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::CONTENT_LENGTH;
use serde_json::{Value, json};
use tonic::Code;

use super::body::{self, JSON, Request, Response};
use super::call::Call;
use super::grpc::{STREAMED_BYTES_MAX, message_bytes_max};
use super::routes::Handler;
use crate::error::{Error, Result};
use crate::wire::Incoming;

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(super) fn error_response(error: &Error) -> Response {
    let status = error.status();
    let object =
        json!({ "error": status.message(), "code": status.code() as i32, "message": status.message() });
    body::full(http_status(status.code()), JSON, object.to_string())
}

/// An error in mid-stream has a different JSON format.
fn stream_error(error: &Error) -> Bytes {
    let status = error.status();
    let http = http_status(status.code());
    let object = json!({ "error": {
        "grpc_code": status.code() as i32,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason(),
    }});
    format!("{object}\n").into()
}

fn invalid_json(error: serde_json::Error) -> Error {
    Error::Invalid(format!("expected a JSON object: {error}"))
}

/// 0 if the client has not announced a length.
fn content_length(request: &Request) -> usize {
    let text = request
        .headers()
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(super) async fn handle(call: Call, request: Request) -> Result<Response> {
    match call.route.handler {
        Handler::Unary(handler) => {
            let read = async {
                // The gRPC size limit, with a margin for base64.
                let bytes_max = message_bytes_max(&call.caller) / 2 * 3;
                let length = content_length(&request);
                let (bytes, claim) = request
                    .into_body()
                    .read(&call.caller, bytes_max, |_| Ok(length))
                    .await?;
                let object = match bytes.trim_ascii() {
                    [] => json!({}),
                    text => serde_json::from_slice(text).map_err(invalid_json)?,
                };
                Ok((Incoming::Json(object), claim))
            };
            Ok(body::full(StatusCode::OK, JSON, call.unary(handler, read).await?))
        }
        Handler::Streaming(handler) => {
            let chunks = request.into_body().into_chunks(&call.caller.account);
            let mut responses = call.stream(handler, objects(chunks).boxed())?;

            // Wait for the first response, so that an early error can still set the HTTP status.
            let first = responses.next().await.transpose()?;
            let lines = stream::iter(first)
                .chain(responses.map(|line| line.unwrap_or_else(|error| stream_error(&error))));
            Ok(body::streamed(JSON, lines.map(Frame::data)))
        }
    }
}

/// Parses a body incrementally, and yields each JSON object as soon as it is complete.
fn objects(body: BoxStream<'static, Result<Bytes>>) -> impl Stream<Item = Result<Incoming>> {
    stream::try_unfold((body, BytesMut::new()), |(mut body, mut text)| async move {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
            let incomplete = match values.next() {
                Some(Ok(object)) => {
                    let parsed_bytes = values.byte_offset();
                    text.advance(parsed_bytes);
                    return Ok(Some((Incoming::Json(object), (body, text))));
                }
                Some(Err(error)) if !error.is_eof() => return Err(invalid_json(error)),
                _ if text.len() > 2 * STREAMED_BYTES_MAX => {
                    return Err(Error::MessageTooLarge {
                        found: text.len(),
                        allowed: 2 * STREAMED_BYTES_MAX,
                    });
                }
                Some(Err(error)) => Some(error),
                None => None,
            };

            if incomplete.is_none() {
                text.clear();
            }
            match body.next().await.transpose()? {
                Some(chunk) => text.extend_from_slice(&chunk),
                None => return incomplete.map_or(Ok(None), |error| Err(invalid_json(error))),
            }
        }
    })
}

//! HTTP body helpers for the gRPC and JSON transports: building complete or streamed responses, and
//! reading a request within its size limit.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::Status;

use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Resource};

pub(super) type Request = hyper::Request<Incoming>;
pub(super) type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn full(status: StatusCode, kind: &'static str, bytes: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(bytes.into()).boxed_unsync());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub(super) fn streamed(
    kind: &'static str,
    frames: impl Stream<Item = Frame<Bytes>> + Send + 'static,
) -> Response {
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(frames.map(Ok))));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub(super) fn transport_error(error: hyper::Error) -> Error {
    Error::Transport(Status::from_error(error.into()))
}

/// Reads a whole body, charging its bytes to the connection's quota as they arrive.
pub(super) async fn read(
    mut body: Incoming,
    bytes_max: usize,
    account: &Arc<Account>,
) -> Result<(Bytes, Claim)> {
    let (mut bytes, mut claim) = (Vec::new(), account.open(Resource::RequestBytes));
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame.map_err(transport_error)?.data_ref() {
            if bytes.len() + data.len() > bytes_max {
                return Err(Error::MessageTooLarge {
                    found: bytes.len() + data.len(),
                    allowed: bytes_max,
                });
            }
            claim.grow(data.len())?;
            bytes.extend_from_slice(data);
        }
    }
    Ok((bytes.into(), claim))
}

//! HTTP body helpers for the gRPC and JSON transports: building complete or streamed responses, and
//! reading a request within its size limit.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt};
use h2::RecvStream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use tonic::Status;

use super::http2::{self, BufferedBody};
use super::stall::stalled;
use crate::api::Caller;
use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Direction, Resource};

pub(super) type Request = hyper::Request<RequestBody>;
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

fn http1_error(error: hyper::Error) -> Error {
    Error::Transport(Status::from_error(error.into()))
}

/// The body of a request that has not been read yet.
pub(super) enum RequestBody {
    /// The flag is set once `read` has reached the end.
    Http1(Incoming, Arc<AtomicBool>),
    Http2(RecvStream),
}

impl RequestBody {
    /// The body of a streaming RPC. The client is throttled while the chunks are not read.
    pub(super) fn into_chunks(self, account: &Arc<Account>) -> BoxStream<'static, Result<Bytes>> {
        match self {
            Self::Http1(body, _) => body.into_data_stream().map_err(http1_error).boxed(),
            Self::Http2(body) => BufferedBody::new(body, Arc::clone(account)).boxed(),
        }
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        match self {
            Self::Http1(body, is_read) => {
                let frame = body.frame().await.transpose().map_err(http1_error)?;
                let chunk = frame.and_then(|frame| frame.into_data().ok());
                is_read.store(chunk.is_none(), Ordering::Relaxed);
                Ok(chunk)
            }
            Self::Http2(body) => {
                let chunk = body.data().await.transpose().map_err(http2::transport_error)?;
                // This fails only if the stream has ended.
                let _ = body
                    .flow_control()
                    .release_capacity(chunk.as_ref().map_or(0, Bytes::len));
                Ok(chunk)
            }
        }
    }

    /// Reads a whole body, and charges it to the connection's quota. `announced` derives its length from
    /// its first bytes, so that a request is refused before it is transferred.
    pub(super) async fn read(
        mut self,
        caller: &Caller,
        bytes_max: usize,
        announced: impl Fn(&[u8]) -> Result<usize>,
    ) -> Result<(Bytes, Claim)> {
        let too_slow = || {
            Error::Unavailable(
                "the gateway is low on memory, and the request is arriving too slowly".to_owned(),
            )
        };
        tokio::select! {
            biased;
            read = self.collect(&caller.account, bytes_max, announced) => read,
            // Boxed, to keep every call's future small.
            () = async { Box::pin(stalled(&caller.account, Direction::FromClient)).await } => Err(too_slow()),
        }
    }

    async fn collect(
        &mut self,
        account: &Arc<Account>,
        bytes_max: usize,
        announced: impl Fn(&[u8]) -> Result<usize>,
    ) -> Result<(Bytes, Claim)> {
        let mut bytes: Vec<u8> = Vec::new();
        let mut claim = account.open(Resource::RequestBytes);
        while let Some(chunk) = self.next_chunk().await? {
            let found = bytes.len() + chunk.len();
            let expected = announced(if bytes.is_empty() { &chunk } else { &bytes })?;
            if found > bytes_max {
                return Err(Error::MessageTooLarge {
                    found,
                    allowed: bytes_max,
                });
            }

            let length = expected.clamp(found, bytes_max);
            claim.grow(length.saturating_sub(claim.amount()))?;
            bytes.reserve(length - bytes.len());
            bytes.extend_from_slice(&chunk);
        }
        Ok((bytes.into(), claim))
    }
}

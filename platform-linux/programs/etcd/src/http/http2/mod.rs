//! Serves an HTTP/2 connection with h2, and runs each request in its own task.
//!
//! hyper's HTTP/2 server is unsuitable: it reopens a stream's window as soon as a frame is read, so the
//! gateway could either buffer small frames or throttle their sender, but not both (see `inbound`).

mod authority;
mod hpack;
mod inbound;

use std::future::poll_fn;
use std::pin::pin;

use authority::AnyAuthority;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Body;
use hyper::header::CONTENT_LENGTH;
pub(super) use inbound::BufferedBody;
use tonic::Status;

use super::HEADER_BYTES_MAX;
use super::body::{Request, RequestBody, Response};
use super::corked::Corked;
use crate::error::Error;
use crate::limits::STREAM_BYTES_PER_CONNECTION;

/// The first bytes from an HTTP/2 client.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Above the per-connection quotas, so that a client gets an error instead of queueing silently.
const STREAMS_MAX: u32 = 8192;

/// How far a client may send ahead on one stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The quota ends a stream before this window closes, so busy streams never block other calls.
const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_BYTES_PER_CONNECTION as u32;

/// h2's limit on the bookkeeping for unread small frames. It need only cover one poll of the connection,
/// because each stream's task then takes its frames.
const UNREAD_FRAME_BYTES_MAX: usize = 128 << 20;

/// The header of a frame that acknowledges a ping, and the length of that frame.
const PING_ACK: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];
const PING_BYTES: usize = PING_ACK.len() + 8;

/// A gRPC client follows each response with a ping, to estimate the bandwidth. A separate acknowledgement
/// would delay the next request by a system call, and wake the client in vain.
fn is_lone_ping_ack(output: &[u8]) -> bool {
    output.len() == PING_BYTES && output.starts_with(&PING_ACK)
}

fn builder(streams_max: u32) -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(streams_max.min(STREAMS_MAX))
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .header_table_size(hpack::TABLE_BYTES)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(UNREAD_FRAME_BYTES_MAX)
        // Do not mistake a client that cancels all its calls for a rapid reset attack.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize);
    builder
}

pub(super) fn transport_error(error: h2::Error) -> Error {
    Error::Transport(Status::from_error(error.into()))
}

/// Serves requests until the connection ends. Once `stopping` resolves, it sends GOAWAY and a ping, and
/// accepts only the requests that precede the ping's acknowledgement (RFC 9113, section 6.8).
pub(super) async fn serve(
    stream: Corked,
    streams_max: u32,
    handle: impl Fn(Request) -> BoxFuture<'static, Response>,
    stopping: impl Future<Output = ()>,
) -> Result<(), h2::Error> {
    let filtered = AnyAuthority::new(stream.clone());
    let mut connection = builder(streams_max).handshake(filtered).await?;
    let mut stopping = pin!(stopping);
    let mut is_stopping = false;

    loop {
        tokio::select! {
            biased;
            accepted = connection.accept() => {
                let Some(accepted) = accepted else { return Ok(()) };
                let (request, reply): (hyper::Request<RecvStream>, SendResponse<Bytes>) = accepted?;
                stream.expect_response(is_lone_ping_ack);
                let is_head = request.method() == Method::HEAD;
                tokio::spawn(respond(handle(request.map(RequestBody::Http2)), reply, is_head));
            }
            () = &mut stopping, if !is_stopping => {
                is_stopping = true;
                connection.graceful_shutdown();
            }
        }
    }
}

/// Sends a response, or drops its handler if the client cancels.
///
/// h2 queues the frames without a limit. That is safe, because each message stays charged to its quota
/// until it is sent, and a stream's `Outbox` waits for that.
async fn respond(
    handler: BoxFuture<'static, Response>,
    mut reply: SendResponse<Bytes>,
    is_head: bool,
) -> Result<(), h2::Error> {
    let (mut head, mut body) = tokio::select! {
        biased;
        response = handler => response.into_parts(),
        reset = poll_fn(|context| reply.poll_reset(context)) => return reset.map(drop),
    };

    let mut has_ended = body.is_end_stream();
    if let Some(length) = body.size_hint().exact()
        && !has_ended
    {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    has_ended |= is_head;
    let mut stream = reply.send_response(hyper::Response::from_parts(head, ()), has_ended)?;

    while !has_ended {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => match frame {
                Some(Ok(frame)) => frame,
                None => return stream.send_data(Bytes::new(), true),
            },
            reset = poll_fn(|context| stream.poll_reset(context)) => return reset.map(drop),
        };

        has_ended = body.is_end_stream();
        match frame.into_data() {
            Ok(data) => stream.send_data(data, has_ended)?,
            Err(frame) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                return stream.send_trailers(trailers);
            }
        }
    }
    Ok(())
}

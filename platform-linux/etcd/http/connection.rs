//! Serves one accepted client connection: the TLS handshake, then HTTP/1 or HTTP/2 with hyper. When
//! memory is short, it disconnects a client that holds buffers without making progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Server;
use super::authority::AnyAuthority;
use super::corked::Corked;
use super::metered::Metered;
use super::port::Terms;
use crate::api::{Caller, Origin};
use crate::log::Seldom;

const HANDSHAKE_TIME: Duration = Duration::from_secs(10);

/// An HTTP/1 connection is closed after this long without a request.
const IDLE_TIME: Duration = Duration::from_secs(3600);

/// Above the per-connection quotas, so that a client gets an error instead of queueing silently.
const HTTP2_STREAMS_MAX: u32 = 8192;
const HEADER_BYTES_MAX: usize = 64 << 10;

/// When memory is short, a connection that holds much of it is closed if it transfers less than this over
/// `STALL_CHECKS` checks. Counting checks instead of time tolerates a pause of this host.
const MOVED_BYTES_MIN: usize = 64 << 10;
const HOARD_LOOKS: u32 = 5;

/// Also limits how often shortage notifications wake each connection.
const HOARD_LOOK_INTERVAL: Duration = Duration::from_secs(1);

static HOARDS: Seldom = Seldom::new();

pub(super) async fn serve(
    server: Arc<Server>,
    socket: Box<dyn Transport>,
    peer: Origin,
    terms: Terms,
) -> Option<()> {
    let (stream, common_name): (Box<dyn Transport>, _) = match &terms.tls {
        None => (socket, None),
        Some(tls) => {
            let (stream, name) = tokio::time::timeout(HANDSHAKE_TIME, tls.accept(socket, peer))
                .await
                .ok()??;
            (Box::new(stream), name)
        }
    };
    let caller = Caller::new(Arc::clone(&server.front), peer, common_name);
    let asked_streams = server
        .front
        .settings
        .max_concurrent_streams
        .filter(|&streams| streams > 0);
    let stream = Metered(stream, Arc::clone(&caller.account));
    let cork = Corked::new(Box::new(stream), Arc::clone(&caller.account));
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIME)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .max_concurrent_streams(asked_streams.unwrap_or(u32::MAX).min(HTTP2_STREAMS_MAX))
        .max_header_list_size(HEADER_BYTES_MAX as u32);
    // Do not mistake a client that cancels all its calls for a rapid reset attack.
    builder
        .http2()
        .max_pending_accept_reset_streams(HTTP2_STREAMS_MAX as usize)
        .auto_date_header(false);
    let service = service_fn(|request| {
        Arc::clone(&server)
            .answer(caller.clone(), terms.offer, terms.tls.is_some(), request)
            .map(Ok::<_, Infallible>)
    });
    let mut connection =
        std::pin::pin!(builder.serve_connection(TokioIo::new(AnyAuthority::new(cork.clone())), service));
    tokio::select! {
        biased;
        ended = cork.around(connection.as_mut()) => return ended,
        () = hoards(&caller) => {
            HOARDS.log(format_args!("{peer} was disconnected: memory is short, and this client reads or sends nothing"));
            return None;
        }
        () = server.front.stopping() => connection.as_mut().graceful_shutdown(),
    }
    cork.around(connection).await
}

/// Any client socket, with or without TLS. As a trait object, it avoids compiling the HTTP stack twice.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Resolves when this connection is stalled while holding memory that others need.
async fn hoards(caller: &Caller) {
    let account = &caller.account;
    loop {
        caller.front.ledger.shortage.notified().await;
        let (held, turnover) = (account.held_bytes(), account.turnover_bytes());
        let is_stuck = || {
            account.holds_much()
                && account.held_bytes() >= held
                && account.turnover_bytes().wrapping_sub(turnover) < MOVED_BYTES_MIN
                // Without a leader, the requests of a client wait through no fault of its own.
                && caller.store().link.has_leader()
        };
        for look in 1.. {
            tokio::time::sleep(HOARD_LOOK_INTERVAL).await;
            if !is_stuck() {
                break;
            } else if look >= HOARD_LOOKS {
                return;
            }
        }
    }
}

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
use super::port::PortConfig;
use crate::api::{Caller, Origin};
use crate::log::RateLimitedLog;

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP/1 connection is closed after this long without a request.
const IDLE_TIME: Duration = Duration::from_secs(3600);

/// Above the per-connection quotas, so that a client gets an error instead of queueing silently.
const HTTP2_STREAMS_MAX: u32 = 8192;
const HEADER_BYTES_MAX: usize = 64 << 10;

/// When memory is short, a connection that holds much of it is closed if it transfers less than this over
/// `STALL_CHECKS` checks. Counting checks instead of time tolerates a pause of this host.
const MOVED_BYTES_MIN: usize = 64 << 10;
const STALL_CHECKS: u32 = 5;

/// Also limits how often shortage notifications wake each connection.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

static HOARDS: RateLimitedLog = RateLimitedLog::new();

pub(super) async fn serve(
    server: Arc<Server>,
    socket: Box<dyn Transport>,
    peer: Origin,
    config: PortConfig,
) -> Option<()> {
    let (stream, common_name): (Box<dyn Transport>, _) = match &config.tls {
        None => (socket, None),
        Some(tls) => {
            let (stream, name) = tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(socket, peer))
                .await
                .ok()??;
            (Box::new(stream), name)
        }
    };
    let caller = Caller::new(Arc::clone(&server.gateway), peer, common_name);
    let asked_streams = server
        .gateway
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
            .handle(caller.clone(), config.apis, config.tls.is_some(), request)
            .map(Ok::<_, Infallible>)
    });
    let mut connection =
        std::pin::pin!(builder.serve_connection(TokioIo::new(AnyAuthority::new(cork.clone())), service));
    tokio::select! {
        biased;
        ended = cork.drive(connection.as_mut()) => return ended,
        () = hoards_memory(&caller) => {
            HOARDS.log(format_args!("{peer} was disconnected: memory is short, and this client reads or sends nothing"));
            return None;
        }
        () = server.gateway.stopping() => connection.as_mut().graceful_shutdown(),
    }
    cork.drive(connection).await
}

/// Any client socket, with or without TLS. As a trait object, it avoids compiling the HTTP stack twice.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Resolves when this connection is stalled while holding memory that others need.
async fn hoards_memory(caller: &Caller) {
    let account = &caller.account;
    loop {
        caller.gateway.ledger.shortage.notified().await;
        let (held, turnover) = (account.held_bytes(), account.turnover_bytes());
        let is_stuck = || {
            account.holds_much()
                && account.held_bytes() >= held
                && account.turnover_bytes().wrapping_sub(turnover) < MOVED_BYTES_MIN
                // Without a leader, the requests of a client wait through no fault of its own.
                && caller.store().link.has_leader()
        };
        for check in 1.. {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
            if !is_stuck() {
                break;
            } else if check >= STALL_CHECKS {
                return;
            }
        }
    }
}

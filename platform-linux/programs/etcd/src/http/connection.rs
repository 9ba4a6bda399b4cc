//! Serves one accepted client connection: the TLS handshake, then HTTP/1 or HTTP/2. If the gateway closes
//! it, the log says why.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::{self, Display};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use super::body::{Request, RequestBody, Response};
use super::corked::Corked;
use super::linger::linger;
use super::port::PortConfig;
use super::stall::stalled;
use super::{HEADER_BYTES_MAX, Server, http2};
use crate::api::admission::Admission;
use crate::api::{Caller, Gateway, Origin};
use crate::limits::Direction;
use crate::log::RateLimitedLog;
use crate::tls::ClientCertificate;

const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP/1 connection is closed after this long without a request.
const IDLE_TIME: Duration = Duration::from_secs(3600);

/// Any client socket, with or without TLS. As a trait object, it avoids compiling the HTTP stack twice.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

/// Why a connection has ended abnormally.
enum Failure {
    TlsTimeout,
    Revoked,
    DoesNotRead,
    Socket(io::Error),
    Http1(hyper::Error),
    Http2(h2::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Socket(error)
    }
}

fn is_hangup(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(
        error.kind(),
        BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof
    )
}

impl Failure {
    fn is_closed_by_client(&self) -> bool {
        match self {
            Self::TlsTimeout | Self::Revoked | Self::DoesNotRead => false,
            Self::Socket(error) => is_hangup(error),
            Self::Http1(error) => {
                error.is_incomplete_message()
                    || error
                        .source()
                        .and_then(<dyn Error>::downcast_ref)
                        .is_some_and(is_hangup)
            }
            Self::Http2(error) => error.is_remote() || error.get_io().is_some_and(is_hangup),
        }
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TlsTimeout => write!(f, "its TLS handshake took more than {TLS_HANDSHAKE_TIMEOUT:?}"),
            Self::Revoked => f.write_str("its certificate is now revoked in --client-crl-file"),
            Self::DoesNotRead => {
                f.write_str("the gateway is low on memory, and this client does not read its responses")
            }
            Self::Socket(error) => write!(f, "{error}"),
            Self::Http1(error) if error.is_timeout() => write!(f, "it sent no request for {IDLE_TIME:?}"),
            Self::Http1(error) => match error.source() {
                Some(cause) => write!(f, "HTTP/1: {error}: {cause}"),
                None => write!(f, "HTTP/1: {error}"),
            },
            Self::Http2(error) => write!(f, "HTTP/2: {error}"),
        }
    }
}

fn log_disconnect(peer: Origin, reason: impl Display) {
    static DISCONNECTS: RateLimitedLog = RateLimitedLog::for_connections();
    DISCONNECTS.log(format_args!("the client at {peer} was disconnected: {reason}"));
}

/// A connection that a listener has just accepted.
pub(super) struct Accepted {
    pub(super) socket: Box<dyn Transport>,
    pub(super) origin: Origin,
    pub(super) admission: Admission,
}

pub(super) async fn serve(server: Arc<Server>, client: Accepted, config: PortConfig) {
    let Accepted {
        socket,
        origin: peer,
        admission,
    } = client;
    let grace_ended = || server.gateway.grace_ended();
    let (stream, certificate): (Box<dyn Transport>, Option<ClientCertificate>) = match &config.tls {
        None => (socket, None),
        Some(tls) => match tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(socket, peer)).await {
            Ok(Ok((stream, certificate))) => (Box::new(stream), certificate),
            // The acceptor logs its own refusals. The client has an alert to read.
            Ok(Err(socket)) => return linger(socket, grace_ended).await,
            Err(_) => return log_disconnect(peer, Failure::TlsTimeout),
        },
    };

    let common_name = certificate
        .as_ref()
        .and_then(|certificate| certificate.common_name.clone());
    let caller = Caller::new(Arc::clone(&server.gateway), peer, admission, common_name);
    let cork = Corked::new(stream, Arc::clone(&caller.account));
    let ended = tokio::select! {
        biased;
        Some(()) = OptionFuture::from(certificate.map(ClientCertificate::revoked)) => Err(Failure::Revoked),
        ended = run(&server, &cork, caller, &config) => ended,
    };

    // An arm that returns closes the socket at once. The others go on to `linger`, which discards further
    // input for a while, because a reset would destroy the responses that the client has not read yet.
    match ended {
        Ok(Ending::Unused) => return,
        Ok(Ending::Served) => {}
        Err(failure) if failure.is_closed_by_client() => return,
        // Its unsent responses hold the memory that others need.
        Err(failure @ Failure::DoesNotRead) => return log_disconnect(peer, failure),
        Err(failure @ Failure::Revoked) => return log_disconnect(peer, failure),
        Err(failure) => log_disconnect(peer, failure),
    }
    linger(cork, grace_ended).await;
}

/// How a connection has ended normally.
enum Ending {
    /// The gateway has stopped before the first request.
    Unused,
    Served,
}

async fn run(
    server: &Arc<Server>,
    cork: &Corked,
    caller: Caller,
    config: &PortConfig,
) -> Result<Ending, Failure> {
    let handle = |request: Request| -> BoxFuture<'static, Response> {
        Arc::clone(server).handle(caller.clone(), config.apis, config.tls.is_some(), request)
    };
    let gateway = &server.gateway;

    let is_http2 = tokio::select! {
        matches = cork.starts_with(http2::PREFACE) => matches?,
        () = gateway.grace_ended() => return Ok(Ending::Unused),
    };

    let connection: BoxFuture<'_, Result<(), Failure>> = if is_http2 {
        let asked_streams = server.gateway.settings.max_concurrent_streams;
        let streams_max = asked_streams.filter(|&streams| streams > 0).unwrap_or(u32::MAX);
        Box::pin(
            http2::serve(cork.clone(), streams_max, handle, gateway.stopping())
                .map(|end| end.map_err(Failure::Http2)),
        )
    } else {
        Box::pin(
            serve_http1(cork.clone(), caller.origin, handle, gateway).map(|end| end.map_err(Failure::Http1)),
        )
    };

    tokio::select! {
        biased;
        ended = cork.drive(connection) => ended?,
        // This resolves only if the gateway is short of memory, and this client's unread responses hold much.
        () = stalled(&caller.account, Direction::ToClient) => return Err(Failure::DoesNotRead),
    }
    Ok(Ending::Served)
}

/// HTTP/1 can announce a shutdown only in a response. So an idle connection waits briefly for a request.
async fn serve_http1(
    stream: Corked,
    peer: Origin,
    handle: impl Fn(Request) -> BoxFuture<'static, Response>,
    gateway: &Gateway,
) -> hyper::Result<()> {
    let input = stream.clone();
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let input = input.clone();
        // As in etcd, a probe that half-closes gets its response, while a watch or lock ends with its client.
        // So hide the end of the input only during a read-only request without a body, such as a GET.
        input.defer_eof(request.method().is_safe() && request.body().is_end_stream());
        // The body sets this flag once the handler has read it to its end.
        let is_read = Arc::new(AtomicBool::new(request.body().is_end_stream()));
        let request = request.map(|body| RequestBody::Http1(body, Arc::clone(&is_read)));

        handle(request).map(move |mut response: Response| {
            input.defer_eof(false);
            // The rest of the request is in the way of the next one, so the client must reconnect.
            let status = response.status();
            let is_cut_short = !status.is_success() && !is_read.load(Ordering::Relaxed);
            if is_cut_short {
                log_disconnect(peer, format_args!("its request was refused early, with {status}"));
            }
            if is_cut_short || gateway.is_stopping() {
                response
                    .headers_mut()
                    .insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<Response, Infallible>(response)
        })
    });

    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIME)
        .max_buf_size(HEADER_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended,
        () = gateway.grace_ended() => connection.as_mut().graceful_shutdown(),
    }
    connection.await
}

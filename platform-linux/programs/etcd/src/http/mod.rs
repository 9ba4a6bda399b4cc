//! The gateway's server: gRPC, JSON and health probes, over HTTP/1 or HTTP/2.
//!
//! `port` accepts a connection, and `connection` serves it. This file dispatches each request: `routes`
//! finds its handler in `api`, `grpc` or `json` does the framing, and `call` enforces quotas and
//! deadlines. Other paths go to `probes`.

mod body;
mod browsers;
mod call;
mod call_stats;
mod connection;
mod corked;
mod grpc;
mod http2;
mod json;
mod linger;
mod metrics;
mod port;
mod probes;
mod routes;
mod stall;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use connection::Transport;
use futures_util::future::BoxFuture;
pub(crate) use grpc::Undecoded;
use hyper::{Method, StatusCode};
use ostrakon_cli::front::log;
pub(crate) use port::Port;
use tokio::sync::Semaphore;

use crate::api::{Caller, Gateway};
use crate::error::{Error, Result};
use crate::limits::{self, Resource};
use crate::wire::Wire;
use body::{Request, Response, TEXT};
use call::Call;
use call_stats::CallStats;
use routes::Unrouted;

/// The limit on the headers of a request.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// How long connections and their requests may take to finish at shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(3);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Which APIs a listener serves. All serve the probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServedApis {
    All,
    Grpc,
    Json,
    Probes,
}

pub(crate) struct Server {
    gateway: Arc<Gateway>,
    call_stats: CallStats,
    connections: Arc<Semaphore>,
    connections_max: usize,
    /// The users who are served on loopback while authentication is off.
    local_uids: BTreeSet<u32>,
}

impl Server {
    pub(crate) fn new(gateway: Arc<Gateway>, local_uids: BTreeSet<u32>) -> Arc<Self> {
        let connections_max = limits::connections_max();
        Arc::new(Self {
            gateway,
            call_stats: CallStats::default(),
            connections: Arc::new(Semaphore::new(connections_max)),
            connections_max,
            local_uids,
        })
    }

    fn open_connections(&self) -> usize {
        self.connections_max - self.connections.available_permits()
    }

    /// Graceful shutdown: closes the listeners, ends watches and lock waits, and waits for each connection
    /// to close. Until then, a request may still be on its way.
    pub(crate) async fn stop(&self) {
        match self.open_connections() {
            0 => {}
            open => log(format_args!(
                "closing all client connections ({open}), because the gateway is stopping"
            )),
        }

        self.gateway.begin_stop();
        let drained = async {
            loop {
                // The first pause lets the listeners empty their accept queues.
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
                // The cleanup after a lock wait is a request that outlives its connection.
                if self.open_connections() + self.gateway.ledger.used(Resource::Requests) == 0 {
                    break;
                }
            }
        };
        if tokio::time::timeout(DRAIN_TIME, drained).await.is_err() {
            log(format_args!(
                "the shutdown timeout of {DRAIN_TIME:?} has expired: dropping the remaining connections ({}) \
                 and requests ({})",
                self.open_connections(),
                self.gateway.ledger.used(Resource::Requests)
            ));
        }
    }

    /// Not an `async fn`, so that a gRPC call gets its own small future, which is moved several times
    /// before it runs.
    fn handle(
        self: Arc<Self>,
        caller: Caller,
        apis: ServedApis,
        has_tls: bool,
        request: Request,
    ) -> BoxFuture<'static, Response> {
        if !grpc::is_grpc(&request) {
            return Box::pin(self.handle_non_grpc(caller, apis, has_tls, request));
        }

        let call = if !matches!(apis, ServedApis::All | ServedApis::Grpc) {
            Err(Error::Unimplemented(
                "this port does not serve gRPC. Use one of --listen-client-urls",
            ))
        } else {
            match routes::find(Wire::Grpc, request.uri().path()) {
                Ok(_) if request.method() != Method::POST => return Box::pin(ready(wrong_method())),
                Ok(route) => browsers::refuse_web_page(&request, &caller)
                    .and_then(|()| Call::new(self, caller, route, Wire::Grpc, request.headers())),
                Err(Unrouted::Unsupported(remedy)) => Err(Error::Unimplemented(remedy)),
                Err(Unrouted::Unknown) => Err(Error::Unimplemented("unknown etcd v3 method")),
            }
        };
        grpc::handle(call, request)
    }

    async fn handle_non_grpc(
        self: Arc<Self>,
        caller: Caller,
        apis: ServedApis,
        has_tls: bool,
        request: Request,
    ) -> Response {
        let settings = &self.gateway.settings;
        // The Host check stops DNS rebinding, by which a web page could reach a port without TLS.
        if apis != ServedApis::Probes
            && !has_tls
            && !browsers::has_allowed_host(&request, &settings.host_whitelist)
        {
            return plain(
                StatusCode::MISDIRECTED_REQUEST,
                "the Host header is not in --host-whitelist",
            );
        }

        let origin = browsers::allowed_origin(&request, &settings.cors);
        // An OPTIONS request from an allowed origin is a CORS preflight, which needs only the headers below.
        let mut response = if request.method() == Method::OPTIONS && origin.is_some() {
            body::full(StatusCode::OK, TEXT, "")
        } else {
            self.route_http(caller, apis, request)
                .await
                .unwrap_or_else(|error| json::error_response(&error))
        };
        if let Some(origin) = origin {
            browsers::add_cors_headers(origin, &mut response);
        }
        response
    }

    async fn route_http(
        self: Arc<Self>,
        caller: Caller,
        apis: ServedApis,
        request: Request,
    ) -> Result<Response> {
        let path = request.uri().path();
        // `lacking` is the reason why this port does not serve the JSON API, or `None` if it does.
        let lacking = match apis {
            ServedApis::Grpc => Some("this port serves only gRPC. Use one of --listen-client-http-urls"),
            ServedApis::Probes => {
                Some("this port serves only /metrics, /health, /readyz, /livez and /version")
            }
            _ => (!self.gateway.settings.enable_grpc_gateway).then_some("--enable-grpc-gateway is false"),
        };

        match routes::find(Wire::Json, path) {
            Ok(_) if lacking.is_none() && request.method() != Method::POST => Ok(wrong_method()),
            Ok(route) if lacking.is_none() => {
                browsers::refuse_web_page(&request, &caller)?;
                let call = Call::new(self, caller, route, Wire::Json, request.headers())?;
                json::handle(call, request).await
            }
            Err(Unrouted::Unsupported(remedy)) if lacking.is_none() => Err(Error::Unimplemented(remedy)),
            // This is a gRPC path, but the request would not be here if it had gRPC's content type.
            _ if routes::find(Wire::Grpc, path).is_ok() => Ok(plain(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "expected the content-type application/grpc",
            )),
            _ => {
                let _claim = caller.account.claim(Resource::Requests, 1)?;
                let why = lacking.unwrap_or("this port serves the etcd v3 API under /v3/");
                let probed = probes::handle(&self, &caller, request.uri()).await;
                Ok(probed.unwrap_or_else(|| plain(StatusCode::NOT_FOUND, why)))
            }
        }
    }
}

fn wrong_method() -> Response {
    plain(StatusCode::METHOD_NOT_ALLOWED, "use POST")
}

fn plain(status: StatusCode, why: &str) -> Response {
    body::full(
        status,
        TEXT,
        format!("{}: {why}\n", status.canonical_reason().unwrap_or_default()),
    )
}

//! The gateway's server: gRPC, JSON and health probes, over HTTP/1 or HTTP/2.
//!
//! `port` accepts a connection, and `connection` serves it. This file dispatches each request: `routes`
//! finds its handler in `api`, `grpc` or `json` does the framing, and `call` enforces quotas and
//! deadlines. Other paths go to `probes`.

mod authority;
mod body;
mod browsers;
mod call;
mod connection;
mod corked;
mod gateway;
mod grpc;
mod metered;
mod metrics;
mod port;
mod probes;
mod routes;
mod tally;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use connection::Transport;
use futures_util::future::BoxFuture;
pub(crate) use grpc::Undecoded;
use hyper::{Method, StatusCode};
pub(crate) use port::Port;
use tokio::sync::Semaphore;

use crate::api::{Caller, Front};
use crate::error::{Error, Result};
use crate::limits::{CONNECTIONS_MAX, Resource};
use crate::wire::Wire;
use body::{Request, Response, TEXT};
use call::Call;
use routes::Unrouted;
use tally::Tally;

/// How long requests in flight may take to finish at shutdown.
const DRAIN_TIME: Duration = Duration::from_secs(3);
const DRAIN_LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Which APIs a listener serves. All serve the probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Offer {
    All,
    Grpc,
    Json,
    Probes,
}

pub(crate) struct Server {
    front: Arc<Front>,
    tally: Tally,
    connections: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(front: Arc<Front>) -> Arc<Self> {
        Arc::new(Self {
            front,
            tally: Tally::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        })
    }

    /// Graceful shutdown: closes the listeners, ends streams and lock waits, and drains requests in flight.
    pub(crate) async fn stop(&self) {
        self.front.begin_stop();
        let drained = async {
            // The last pause lets the connections send their last bytes.
            let mut is_busy = true;
            while is_busy {
                let ledger = &self.front.ledger;
                is_busy = ledger.used(Resource::Requests) + ledger.used(Resource::AnswerBytes) > 0;
                tokio::time::sleep(DRAIN_LOOK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIME, drained).await;
    }

    /// Not an `async fn`, so that a gRPC call gets its own small future, which is moved several times
    /// before it runs.
    fn answer(
        self: Arc<Self>,
        caller: Caller,
        offer: Offer,
        has_tls: bool,
        request: Request,
    ) -> BoxFuture<'static, Response> {
        if !grpc::is_grpc(&request) {
            return Box::pin(self.answer_other(caller, offer, has_tls, request));
        }
        let call = match routes::find(Wire::Grpc, request.uri().path()) {
            _ if !matches!(offer, Offer::All | Offer::Grpc) => Err(Error::Unimplemented(
                "this port has no gRPC. Use one of --listen-client-urls",
            )),
            Ok(_) if request.method() != Method::POST => return Box::pin(ready(wrong_method())),
            Ok(route) => Call::new(self, caller, route, Wire::Grpc, request.headers()),
            Err(Unrouted::LeftOut(remedy)) => Err(Error::Unimplemented(remedy)),
            Err(Unrouted::Unknown) => Err(Error::Unimplemented("etcd v3 has no such call")),
        };
        grpc::answer(call, request)
    }

    async fn answer_other(
        self: Arc<Self>,
        caller: Caller,
        offer: Offer,
        has_tls: bool,
        request: Request,
    ) -> Response {
        let settings = &self.front.settings;
        if offer != Offer::Probes
            && !has_tls
            && !browsers::has_allowed_host(&request, &settings.host_whitelist)
        {
            return plain(
                StatusCode::MISDIRECTED_REQUEST,
                "the header Host has no name of --host-whitelist",
            );
        }
        let origin = browsers::allowed_origin(&request, &settings.cors);
        let mut response = match request.method() == Method::OPTIONS && origin.is_some() {
            true => body::whole(StatusCode::OK, TEXT, ""),
            false => self
                .answer_http(caller, offer, request)
                .await
                .unwrap_or_else(|error| gateway::refusal(&error)),
        };
        if let Some(origin) = origin {
            browsers::admit(origin, &mut response);
        }
        response
    }

    async fn answer_http(
        self: Arc<Self>,
        caller: Caller,
        offer: Offer,
        request: Request,
    ) -> Result<Response> {
        let path = request.uri().path();
        let lacking = match offer {
            Offer::Grpc => Some("this port has only gRPC. Use one of --listen-client-http-urls"),
            Offer::Probes => Some("this port has only /metrics, /health, /readyz, /livez and /version"),
            _ => (!self.front.settings.enable_grpc_gateway).then_some("--enable-grpc-gateway is false"),
        };
        match routes::find(Wire::Json, path) {
            Ok(_) if lacking.is_none() && request.method() != Method::POST => Ok(wrong_method()),
            Ok(route) if lacking.is_none() => {
                let call = Call::new(self, caller, route, Wire::Json, request.headers())?;
                gateway::answer(call, request).await
            }
            Err(Unrouted::LeftOut(remedy)) if lacking.is_none() => Err(Error::Unimplemented(remedy)),
            _ if routes::find(Wire::Grpc, path).is_ok() => Ok(plain(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "expected the content-type application/grpc",
            )),
            _ => {
                let _place = caller.account.claim(Resource::Requests, 1)?;
                let why = lacking.unwrap_or("this port speaks etcd v3, below /v3/");
                let probed = probes::answer(&self, &caller, request.uri()).await;
                Ok(probed.unwrap_or_else(|| plain(StatusCode::NOT_FOUND, why)))
            }
        }
    }
}

fn wrong_method() -> Response {
    plain(StatusCode::METHOD_NOT_ALLOWED, "use POST")
}

fn plain(status: StatusCode, why: &str) -> Response {
    body::whole(
        status,
        TEXT,
        format!("{}: {why}\n", status.canonical_reason().unwrap_or_default()),
    )
}

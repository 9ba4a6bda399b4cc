//! The port of the front: gRPC, JSON and the probes, over HTTP/1 or HTTP/2.
//!
//! - `connection`, `authority`, `metered`: listen, and serve each connection.
//! - `routes`, `call`: which call a path means, and its limits.
//! - `grpc`, `gateway`, `body`: the two forms of a call.
//! - `probes`, `metrics`: the other paths.

mod authority;
mod body;
mod call;
mod connection;
mod gateway;
mod grpc;
mod metered;
mod metrics;
mod probes;
mod routes;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use connection::{Port, Transport};
pub(crate) use grpc::Undecoded;
use hyper::{Method, StatusCode};
use tokio::sync::Semaphore;

use crate::api::{Caller, Front};
use crate::error::Error;
use crate::limits::{CONNECTIONS_MAX, Resource};
use crate::wire::Wire;
use body::{Request, Response, TEXT};
use call::{Call, Patience};
use metrics::Metrics;
use routes::Unrouted;

/// Open requests get this long at a stop.
const DRAIN_TIME: Duration = Duration::from_secs(3);
const DRAIN_LOOK_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Server {
    front: Arc<Front>,
    metrics: Metrics,
    connections: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(front: Arc<Front>) -> Arc<Self> {
        Arc::new(Self {
            front,
            metrics: Metrics::default(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        })
    }

    /// Closes the ports, ends the streams and the waits for locks, and waits for the open requests.
    pub(crate) async fn stop(&self) {
        self.front.begin_stop();
        let drained = async {
            // The last pause lets the connections send their last bytes.
            let mut is_busy = true;
            while is_busy {
                is_busy = self.front.ledger.used(Resource::Requests) > 0;
                tokio::time::sleep(DRAIN_LOOK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIME, drained).await;
    }

    async fn answer(self: Arc<Self>, caller: Caller, request: Request) -> Response {
        let wire = if grpc::is_grpc(&request) {
            Wire::Grpc
        } else {
            Wire::Json
        };
        let answered = match (routes::find(wire, request.uri().path()), wire) {
            (Err(Unrouted::LeftOut(remedy)), _) => Err(Error::Unimplemented(remedy)),
            (Err(Unrouted::Unknown), Wire::Grpc) => Err(Error::Unimplemented("etcd v3 has no such call")),
            (Err(Unrouted::Unknown), Wire::Json) => match caller.account.claim(Resource::Requests, 1) {
                Ok(_place) => Ok(probes::answer(&self, &caller, request.uri())
                    .await
                    .unwrap_or_else(not_found)),
                Err(error) => Err(error),
            },
            (Ok(_), _) if request.method() != Method::POST => Ok(body::whole(
                StatusCode::METHOD_NOT_ALLOWED,
                TEXT,
                "Method Not Allowed: use POST\n",
            )),
            (Ok(route), _) => {
                let call = Call {
                    server: self,
                    caller,
                    route,
                    wire,
                    patience: Patience::of(request.headers()),
                };
                match wire {
                    Wire::Grpc => grpc::answer(call, request).await,
                    Wire::Json => gateway::answer(call, request).await,
                }
            }
        };
        answered.unwrap_or_else(|error| match wire {
            Wire::Grpc => grpc::refusal(&error),
            Wire::Json => gateway::refusal(&error),
        })
    }
}

fn not_found() -> Response {
    body::whole(
        StatusCode::NOT_FOUND,
        TEXT,
        "Not Found: this port speaks etcd v3, below /v3/\n",
    )
}

//! The standard `grpc.health.v1.Health` service. As in etcd, only the empty service name is known.

use std::time::Duration;

use super::Caller;
use crate::error::{Error, Result};
use crate::proto::{HealthRequest, HealthResponse, Serving};
use crate::wire::{self, Inbound, Outbox};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stays `SERVING` until `--no-leader-timeout`: a failover only delays requests, so clients should stay.
fn serving(caller: &Caller, request: &HealthRequest) -> Serving {
    match (request.service.is_empty(), caller.store().link.is_leaderless()) {
        (false, _) => Serving::UnknownService,
        (true, false) => Serving::Yes,
        (true, true) => Serving::No,
    }
}

pub(crate) async fn check(caller: &Caller, request: HealthRequest) -> Result<HealthResponse> {
    match serving(caller, &request) {
        Serving::UnknownService => Err(Error::UnknownService),
        status => Ok(HealthResponse {
            status: status.into(),
        }),
    }
}

pub(crate) async fn watch(caller: &Caller, requests: Inbound, outbox: &Outbox) -> Result<()> {
    let request = wire::single_request(requests).await?;
    let mut last_sent = None;
    loop {
        let status = serving(caller, &request);
        if last_sent.replace(status) != Some(status) {
            outbox
                .send(HealthResponse {
                    status: status.into(),
                })
                .await?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

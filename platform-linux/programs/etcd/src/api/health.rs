//! The standard `grpc.health.v1.Health` service. As in etcd, only the empty service name is known.

use std::sync::Arc;
use std::time::Duration;

use super::Caller;
use crate::error::{Error, Result};
use crate::proto::{HealthRequest, HealthResponse, Serving};
use crate::wire::{self, Inbound, Outbox};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stays `SERVING` until `--no-leader-timeout`: a failover only delays requests, so clients should stay.
async fn serving(caller: &Caller, request: &HealthRequest) -> Serving {
    if !request.service.is_empty() {
        Serving::UnknownService
    } else if caller.store().link.is_leaderless() || has_unfinished_import(caller).await {
        Serving::No
    } else {
        Serving::Yes
    }
}

/// A check must not wait out a failover. So a slow read goes on in the background, for the next check.
async fn has_unfinished_import(caller: &Caller) -> bool {
    let gateway = Arc::clone(&caller.gateway);
    let refresh = tokio::spawn(async move { gateway.registry.refresh().await });
    let _ = tokio::time::timeout(POLL_INTERVAL, refresh).await;

    caller.gateway.registry.has_unfinished_import()
}

pub(crate) async fn check(caller: &Caller, request: HealthRequest) -> Result<HealthResponse> {
    match serving(caller, &request).await {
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
        let status = serving(caller, &request).await;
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

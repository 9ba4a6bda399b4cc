//! Runs one RPC, for both gRPC and JSON: extracts the auth token, charges the connection's quotas,
//! enforces the deadline, and records metrics.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use hyper::HeaderMap;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::Server;
use super::call_stats::CallRecorder;
use super::routes::{Route, Streaming, Unary};
use crate::api::Caller;
use crate::api::admission::log_refusal;
use crate::error::{Error, Result};
use crate::limits::{Claim, Resource};
use crate::meters::Traffic;
use crate::wire::{Inbound, Incoming, Outbox, Wire, with_guard};

const TOKEN_HEADERS: [&str; 3] = ["token", "grpc-metadata-token", "authorization"];

pub(super) struct Call {
    pub(super) caller: Caller,
    pub(super) route: &'static Route,
    wire: Wire,
    timeout: ClientTimeout,
    recorder: CallRecorder,
}

/// When a call gives up, from its `grpc-timeout` header and etcd's `hasleader` metadata.
#[derive(Clone, Copy, Debug)]
struct ClientTimeout {
    deadline: Option<Duration>,
    needs_leader: bool,
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

impl ClientTimeout {
    fn of(headers: &HeaderMap) -> Result<Self> {
        let malformed = || {
            Error::Malformed(
                "grpc-timeout: invalid header value, expected digits and a unit, such as 5S".to_owned(),
            )
        };
        let deadline = text(headers, "grpc-timeout").map(|time| parse_timeout(time).ok_or_else(malformed));
        Ok(Self {
            deadline: deadline.transpose()?,
            needs_leader: text(headers, "hasleader").or_else(|| text(headers, "grpc-metadata-hasleader"))
                == Some("true"),
        })
    }
}

/// Up to eight digits, and a unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

impl Call {
    pub(super) fn new(
        server: Arc<Server>,
        mut caller: Caller,
        route: &'static Route,
        wire: Wire,
        headers: &HeaderMap,
    ) -> Result<Self> {
        let token = TOKEN_HEADERS.iter().find_map(|name| text(headers, name));
        caller.credentials.token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).into());
        Ok(Self {
            timeout: ClientTimeout::of(headers)?,
            recorder: CallRecorder::begin(server, route),
            caller,
            route,
            wire,
        })
    }

    /// Reserves one request or stream in the connection's quota, until the returned claim is dropped.
    fn admit(&self, resource: Resource) -> Result<Claim> {
        if self.timeout.needs_leader && self.caller.store().link.is_leaderless() {
            return Err(Error::NoLeader);
        }
        self.caller.account.claim(resource, 1)
    }

    /// `request` resolves to the request, and the quota claim for its bytes.
    pub(super) async fn unary(
        &self,
        handler: Unary,
        request: impl Future<Output = Result<(Incoming, Claim)>>,
    ) -> Result<Bytes> {
        let respond = async {
            let claim = self.admit(Resource::Requests)?;
            let work = async {
                let (request, memory) = request.await?;
                self.recorder.traffic().received_bytes.add(memory.amount());
                handler(&self.caller, request, self.wire).await
            };
            let bytes = tokio::select! {
                biased;
                bytes = work => bytes?,
                error = self.timed_out() => return Err(error),
            };

            // The response already exists, so it is charged even beyond the quota. The returned bytes own
            // both claims, so the call counts against the quota until its response is sent.
            let mut memory = self.caller.account.open(Resource::ResponseBytes);
            memory.overdraw(bytes.len());
            self.recorder.traffic().sent_bytes.add(bytes.len());
            Ok(with_guard(bytes, (claim, memory.into_unsent())))
        };

        let result = respond.await.inspect_err(log_refusal);
        self.recorder.end(result.as_ref().err());
        result
    }

    /// Resolves when the call times out. A call waits through failovers until its deadline or, without
    /// one, until there has been no leader for `--no-leader-timeout`. Either way its outcome is unknown.
    async fn timed_out(&self) -> Error {
        let time = self
            .timeout
            .deadline
            .unwrap_or(self.caller.gateway.settings.no_leader_timeout);
        tokio::time::sleep(time).await;
        if self.timeout.deadline.is_some() {
            return Error::DeadlineExceeded;
        }

        Box::pin(self.caller.store().link.leaderless()).await;
        Error::TimedOut
    }

    /// Runs the handler in its own task, so that it frees its request slot even if the client stops reading.
    pub(super) fn stream(mut self, handler: Streaming, requests: Inbound) -> Result<Responses> {
        // End a JSON stream when no leader is reachable, even if its client has not asked for that. Patroni
        // trusts its cache for as long as its watch is open.
        self.timeout.needs_leader |= self.wire == Wire::Json;

        let claim = self
            .admit(Resource::Streams)
            .inspect_err(|error| self.recorder.end(Some(error)))?;

        let (queue, responses) = mpsc::unbounded_channel();
        let traffic = Arc::clone(self.recorder.traffic());
        let counting = Arc::clone(&traffic);
        let requests = requests.inspect(move |request| {
            if let Ok(Incoming::Protobuf(bytes)) = request {
                counting.received_bytes.add(bytes.len());
            }
        });

        let task = tokio::spawn(async move {
            let outbox = Outbox::new(self.wire, Arc::clone(&self.caller.account), queue.clone());
            let ended = tokio::select! {
                biased;
                ended = handler(&self.caller, requests.boxed(), &outbox) => ended,
                () = self.caller.store().link.leaderless(), if self.timeout.needs_leader => Err(Error::NoLeader),
                error = self.timed_out(), if self.timeout.deadline.is_some() => Err(error),
            };
            let ended = ended.inspect_err(log_refusal);
            self.recorder.end(ended.as_ref().err());
            // The client may be gone.
            let _ = ended.map_err(|error| queue.send(Err(error)));
        });

        Ok(Responses {
            responses,
            task: task.abort_handle(),
            traffic,
            _claim: claim,
        })
    }
}

/// The responses of a stream. An error is the last item.
pub(super) struct Responses {
    responses: mpsc::UnboundedReceiver<Result<Bytes>>,
    task: AbortHandle,
    traffic: Arc<Traffic>,
    _claim: Claim,
}

impl Stream for Responses {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let response = self.responses.poll_recv(context);
        if let Poll::Ready(Some(Ok(bytes))) = &response {
            self.traffic.sent_bytes.add(bytes.len());
        }
        response
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_header_requires_unit() {
        assert_eq!(parse_timeout("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(
            parse_timeout("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        assert_eq!(["", "5", "S", "-1S", "1ü"].map(parse_timeout), [None; 5]);
    }
}

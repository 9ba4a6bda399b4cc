//! Runs one call within its limits and its time, whichever way it has come.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use hyper::HeaderMap;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::Server;
use super::routes::{Route, Streaming, Unary};
use crate::api::Caller;
use crate::error::{Error, Result};
use crate::limits::{Claim, Resource};
use crate::wire::{Inbound, Incoming, Outbox, Wire, holding};

pub(super) struct Call {
    pub(super) server: Arc<Server>,
    pub(super) caller: Caller,
    pub(super) route: &'static Route,
    pub(super) wire: Wire,
    pub(super) patience: Patience,
}

/// How long a client wants to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    deadline: Option<Duration>,
    needs_leader: bool,
}

impl Patience {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        Self {
            deadline: text("grpc-timeout").and_then(parse_timeout),
            needs_leader: text("hasleader").or_else(|| text("grpc-metadata-hasleader")) == Some("true"),
        }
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
    fn admit(&self, resource: Resource) -> Result<Claim> {
        if self.patience.needs_leader && self.caller.store().link.is_leaderless() {
            return Err(Error::NoLeader);
        }
        self.caller.account.claim(resource, 1)
    }

    /// `request` gives the request, and the claim of its bytes.
    pub(super) async fn unary(
        &self,
        handler: Unary,
        request: impl Future<Output = Result<(Incoming, Claim)>>,
    ) -> Result<Bytes> {
        let answered = async {
            let place = self.admit(Resource::Requests)?;
            let work = async {
                let (request, _memory) = request.await?;
                handler(&self.caller, request, self.wire).await
            };
            let bytes = tokio::select! {
                biased;
                bytes = work => bytes?,
                error = self.end_of_patience() => return Err(error),
            };
            let mut memory = self.caller.account.open(Resource::AnswerBytes);
            memory.overdraw(bytes.len());
            Ok(holding(bytes, (place, memory)))
        };
        let answer = answered.await;
        self.server.metrics.count(self.route, answer.as_ref().err());
        answer
    }

    /// A request waits through a fail-over until its deadline. Without one, it ends when the leader
    /// has stayed away for too long. Its outcome is unknown in both cases.
    async fn end_of_patience(&self) -> Error {
        let time = self
            .patience
            .deadline
            .unwrap_or(self.caller.front.settings.no_leader_timeout);
        tokio::time::sleep(time).await;
        if self.patience.deadline.is_some() {
            return Error::DeadlineExceeded;
        }
        self.caller.store().link.leaderless().await;
        Error::TimedOut
    }

    /// The handler gets a task of its own. So it frees its lane even if the client reads nothing.
    pub(super) fn stream(mut self, handler: Streaming, requests: Inbound) -> Result<Responses> {
        // Patroni would trust its cache for as long as its watch is open.
        self.patience.needs_leader |= self.wire == Wire::Json;
        let place = self
            .admit(Resource::Streams)
            .inspect_err(|error| self.server.metrics.count(self.route, Some(error)))?;
        let (queue, responses) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let outbox = Outbox::new(self.wire, Arc::clone(&self.caller.account), queue.clone());
            let ended = tokio::select! {
                biased;
                ended = handler(&self.caller, requests, &outbox) => ended,
                () = self.caller.store().link.leaderless(), if self.patience.needs_leader => Err(Error::NoLeader),
                () = self.server.front.stopping() => Err(Error::Stopped),
            };
            self.server.metrics.count(self.route, ended.as_ref().err());
            // The client may be gone.
            let _ = ended.map_err(|error| queue.send(Err(error)));
        });
        Ok(Responses {
            responses,
            task: task.abort_handle(),
            _place: place,
        })
    }
}

/// The responses of a stream. An error is the last item.
pub(super) struct Responses {
    responses: mpsc::UnboundedReceiver<Result<Bytes>>,
    task: AbortHandle,
    _place: Claim,
}

impl Stream for Responses {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.responses.poll_recv(context)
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
    fn a_deadline_has_a_unit() {
        assert_eq!(parse_timeout("1500m"), Some(Duration::from_millis(1500)));
        assert_eq!(
            parse_timeout("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        assert_eq!(["", "5", "S", "-1S", "1ü"].map(parse_timeout), [None; 5]);
    }
}

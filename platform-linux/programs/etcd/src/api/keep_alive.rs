//! etcd's `LeaseKeepAlive` stream.
//!
//! Queued keep-alives are renewed concurrently, and those of one lease share a renewal, because etcd's Go
//! client repeats them twice a second during a failover. The result is that of handling them in order: a
//! refusal follows the responses to all earlier keep-alives, and no later lease is renewed.
//!
//! Keep-alives have reserved request slots (`Lanes::Urgent`), so that they do not queue behind other requests.
//!
//! Each stream may have one renewal in flight, and all streams share 256 more.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use ostrakon_host::kv::{self, Control};
use tokio::sync::Semaphore;

use super::Caller;
use super::access::{self, AuthContext};
use super::lease::{TTL_MIN_SECONDS, demand_keys, granted_seconds};
use super::pipeline::{Pipeline, STALL_TIME};
use crate::auth::Right;
use crate::error::{AuthError, Error, Result};
use crate::limits::Resource;
use crate::log::RateLimitedLog;
use crate::proto::{LeaseName, LeaseResponse};
use crate::store::{Lanes, lease_id};
use crate::wire::{Inbound, Outbox};

/// How many waiting keep-alives of one stream are read together.
const BACKLOG_MAX: usize = 65_536;

/// A backlog is renewed and answered in parts of this many keep-alives.
const RESPONSES_AT_ONCE: usize = 512;

/// A part that takes this long has probably waited for a failover.
const LEADER_STALL_TIME: Duration = Duration::from_millis(500);

/// How many store requests one stream sends concurrently, so that they can share a log write.
const REQUESTS_AT_ONCE: usize = 64;

/// Each store request needs a few KiB while it waits. So all streams share these, beyond their first.
static FURTHER_REQUESTS: Semaphore = Semaphore::const_new(4 * REQUESTS_AT_ONCE);

/// At shutdown, the stream ends after the requests that have arrived. So a single keep-alive still succeeds.
pub(crate) async fn serve(caller: &Caller, requests: Inbound, outbox: &Outbox) -> Result<()> {
    let mut requests = Pipeline::new(requests, &caller.account);
    let mut has_responded = false;
    loop {
        let backlog = tokio::select! {
            biased;
            backlog = requests.next(BACKLOG_MAX) => backlog?,
            () = caller.gateway.stopping(), if has_responded => return Err(Error::Stopped),
            () = caller.gateway.grace_ended() => return Err(Error::Stopped),
        };
        let Some(backlog) = backlog else { return Ok(()) };

        let is_last = caller.gateway.is_stopping();
        let mut rest: &[LeaseName] = &backlog.messages;
        while !rest.is_empty() {
            // Boxed, so that an idle stream stays small.
            Box::pin(respond(caller, &mut rest, outbox)).await?;
        }
        has_responded = true;

        if is_last {
            // A client that has closed its side gets a clean end. Any other is told of the shutdown.
            return match requests.next::<LeaseName>(1).now_or_never() {
                Some(Ok(None)) => Ok(()),
                _ => Err(Error::Stopped),
            };
        }
    }
}

/// Responds to keep-alives, and removes them from `rest`. Returns early if its renewals can no longer be
/// shared, because the client or the leader has stalled, or memory is short.
async fn respond(caller: &Caller, rest: &mut &[LeaseName], outbox: &Outbox) -> Result<()> {
    let mut renewals: HashMap<i64, Renewal> = HashMap::new();
    let mut memory = caller.account.open(Resource::StreamBytes);
    let mut revision: Option<u64> = None;
    let mut stalled = Duration::ZERO;

    while let Some(first) = rest.first() {
        let part = &rest[..rest.len().min(RESPONSES_AT_ONCE)];
        let began = Instant::now();
        let due = take_due(part, &mut renewals);
        // Renew only if the first keep-alive needs it. Otherwise earlier renewals are answered first, so
        // that a refusal cannot overtake them.
        // Complete these renewals first, so that a slow reader holds no request slot.
        if due.first() == Some(&first.id) {
            let renewed = renew_prefix(caller, &due).await?;
            renewals.extend(renewed.into_iter().map(|renewal| (renewal.id, renewal)));
        }

        for lease in part {
            // This lease is the first in the next part, which renews it or returns its refusal.
            let Some(renewal) = renewals.get(&lease.id) else {
                break;
            };
            // A shared renewal must not report a later revision, at which its lease may be gone.
            revision = revision.or((renewal.ttl > 0).then_some(renewal.revision));
            let revision = revision.unwrap_or(renewal.revision);
            stalled += outbox.send_timed(renewal.response(caller, revision)).await?;
            *rest = &rest[1..];
            if stalled >= STALL_TIME {
                return Ok(());
            }
        }

        let bytes = renewals.capacity() * size_of::<(i64, Renewal)>();
        if began.elapsed() >= LEADER_STALL_TIME || memory.grow(bytes.saturating_sub(memory.amount())).is_err()
        {
            break;
        }
    }
    Ok(())
}

/// The distinct leases that need a renewal, in order. Drops their outdated ones.
fn take_due(part: &[LeaseName], renewals: &mut HashMap<i64, Renewal>) -> Vec<i64> {
    let mut seen: HashSet<i64> = HashSet::new();
    let mut due: Vec<i64> = part.iter().map(|lease| lease.id).collect();
    due.retain(|id| renewals.get(id).is_none_or(Renewal::is_outdated) && seen.insert(*id));
    for id in &due {
        renewals.remove(id);
    }
    due
}

/// Renews the leases before the first one that is refused. Fails if there are none.
async fn renew_prefix(caller: &Caller, ids: &[i64]) -> Result<Vec<Renewal>> {
    let renewed = access::permitted(caller, |context| async move {
        let context = &context;
        let check =
            |id: i64| demand_keys(context, Lanes::Urgent, lease_id::in_store(id), Right::Write).boxed();
        let permitted = if context.rights().is_unlimited() {
            ids.len()
        } else {
            until_failure(ids, check).await?.len()
        };
        until_failure(&ids[..permitted], |id| renew(context, id).boxed()).await
    })
    .await;

    if let Err(Error::Auth(cause)) = renewed {
        log_refused_keep_alive(caller, ids[0], cause);
    }
    renewed
}

/// Runs `work` concurrently. Returns the results before the first failure, or that failure if there are none.
fn until_failure<'a, T: Send + 'a>(
    ids: &'a [i64],
    work: impl Fn(i64) -> BoxFuture<'a, Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<Vec<T>>> {
    let admitted = stream::iter(0..ids.len()).then(move |index: usize| async move {
        let permit = match index {
            0 => None,
            _ => FURTHER_REQUESTS.acquire().await.ok(),
        };
        (ids[index], permit)
    });
    let mut running = admitted
        .map(move |(id, permit)| work(id).inspect(move |_| drop(permit)))
        .buffered(REQUESTS_AT_ONCE)
        .boxed();

    Box::pin(async move {
        let mut results: Vec<T> = Vec::new();
        while let Some(result) = running.next().await {
            match result {
                Err(_) if !results.is_empty() => break,
                result => results.push(result?),
            }
        }
        Ok(results)
    })
}

struct Renewal {
    id: i64,
    revision: u64,
    /// 0 if the lease does not exist.
    ttl: i64,
    renewed_at: Instant,
}

impl Renewal {
    fn seconds_left(&self) -> i64 {
        self.ttl - self.renewed_at.elapsed().as_secs() as i64
    }

    /// Whether the lease may have expired since.
    fn is_outdated(&self) -> bool {
        self.ttl > 0 && self.seconds_left() <= 0
    }

    /// Clients count the TTL from the response, so a late one reports only what is left.
    fn response(&self, caller: &Caller, revision: u64) -> LeaseResponse {
        LeaseResponse {
            header: caller.header(revision),
            id: self.id,
            // A live lease never reports 0, which would mean expired. A missing one has a `ttl` of 0.
            ttl: self.seconds_left().max(self.ttl.min(TTL_MIN_SECONDS)),
        }
    }
}

async fn renew(context: &AuthContext, id: i64) -> Result<Renewal> {
    let caller = &context.caller;
    let request = Control::KeepAlive(lease_id::in_store(id));
    let (revision, ttl) = match caller
        .store()
        .control(caller.requester(), Lanes::Urgent, request)
        .await
    {
        Ok(reply) => (
            reply.revision,
            granted_seconds(reply.leases.first().ok_or(kv::Error::BadAnswer)?),
        ),
        Err(Error::LeaseNotFound) => (caller.store().known_revision(), 0),
        Err(error) => return Err(error),
    };

    Ok(Renewal {
        id,
        revision,
        ttl,
        renewed_at: Instant::now(),
    })
}

/// The client's own log may show only that it has lost its lease.
fn log_refused_keep_alive(caller: &Caller, id: i64, cause: AuthError) {
    static REFUSED: RateLimitedLog = RateLimitedLog::new();
    const LOG_IN: &str = "The client must log in again. Patroni up to 4.1.0 does not, and demotes its primary: use 4.1.6 or later";
    let (why, remedy) = match cause {
        AuthError::InvalidToken => (
            "its auth token has expired, or was revoked by a password change or a rekey",
            LOG_IN,
        ),
        AuthError::UserEmpty => ("authentication is enabled, and it has no auth token", LOG_IN),
        _ => (
            "permission denied",
            "Grant its user write permission on each key of the lease",
        ),
    };

    REFUSED.log(format_args!(
        "refused a keep-alive for lease {id:x} from {}: {why}. {remedy}",
        caller.origin
    ));
}

//! etcd's `Lease` service, mapped to the store's leases.
//!
//! Renewing or revoking a lease requires write permission on all its keys. Keep-alives have reserved
//! request slots (`Lanes::Urgent`), so that they do not queue behind other requests.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::TryReadyChunksError;
use futures_util::{StreamExt, TryStreamExt, stream};
use ostrakon_linux::entropy;
use ostrakon_linux::kv::{self, Control, Extension, Lease, LeaseId};

use super::Caller;
use super::access::{self, AuthContext};
use crate::auth::Right;
use crate::error::{AuthError, Error, Result};
use crate::limits::{Claim, Resource};
use crate::log::RateLimitedLog;
use crate::proto::{
    Done, Empty, GrantRequest, LeaseName, LeaseResponse, LeasesResponse, TimeToLiveRequest,
    TimeToLiveResponse,
};
use crate::store::{Lanes, Reply, lease_id};
use crate::wire::{Inbound, Outbox};

const TTL_MIN_SECONDS: i64 = 1;
const TTL_MAX_SECONDS: i64 = 9_000_000_000;

/// How many keep-alives of one stream are sent concurrently, so that they can share a log write.
const RENEWALS_AT_ONCE: usize = 64;

/// How many waiting keep-alives of one stream are read together. Those of the same lease share a renewal,
/// because etcd's Go client repeats them twice a second during a failover.
const BACKLOG_MAX: usize = 65_536;

/// A backlog is renewed and answered in parts of this many keep-alives.
const RESPONSES_AT_ONCE: usize = 1024;

/// How many leases have their permissions checked concurrently when listing.
const CHECKS_AT_ONCE: usize = 16;

/// The store would assign small ids, which could collide with client-chosen ones. So each gateway counts
/// up from a random id between 2^61 and 2^62.
pub(super) fn first_id() -> u64 {
    u64::from_ne_bytes(entropy::bytes()) >> 3 | 1 << 61
}

fn seconds(time_ms: u64) -> i64 {
    (time_ms / 1000) as i64
}

/// A lease granted outside the gateway may be shorter than a second, but a TTL of 0 would mean expired.
fn granted_seconds(lease: &Lease) -> i64 {
    seconds(lease.time_ms).max(TTL_MIN_SECONDS)
}

pub(crate) async fn grant(caller: &Caller, request: GrantRequest) -> Result<LeaseResponse> {
    if request.ttl > TTL_MAX_SECONDS {
        return Err(Error::TtlTooLarge);
    }
    let ttl = request.ttl.max(TTL_MIN_SECONDS);
    loop {
        let id = match request.id {
            0 => LeaseId(caller.gateway.next_lease.fetch_add(1, Ordering::Relaxed)),
            id => lease_id::chosen(id)?,
        };
        let grant = Extension::Grant {
            id,
            time_ms: ttl as u64 * 1000,
        };
        let reply = access::permitted(caller, move |context| async move {
            context.rights().demand_authenticated()?;
            caller
                .store()
                .extension(context.caller.requester(), Lanes::Ordinary, grant)
                .await
        })
        .await?;
        if reply.succeeded {
            return Ok(LeaseResponse {
                header: caller.header(reply.revision),
                id: lease_id::in_etcd(id),
                ttl,
            });
        } else if request.id != 0 {
            return Err(Error::LeaseExists);
        }
    }
}

/// Requires an authenticated client with this permission on every key of the lease.
pub(super) async fn demand_keys(
    context: &AuthContext,
    lanes: Lanes,
    lease: LeaseId,
    right: Right,
) -> Result<()> {
    context.rights().demand_authenticated()?;
    if context.rights().is_unlimited() {
        return Ok(());
    }
    let mut attached = context
        .caller
        .store()
        .keys_of(context.caller.requester(), lanes, lease);
    loop {
        let keys = match Box::pin(attached.next()).await {
            Ok(None) | Err(Error::LeaseNotFound) => return Ok(()),
            keys => keys?,
        };
        for key in keys.iter().flatten() {
            match context.rights().demand_from(right, key)? {
                Some(forbidden) => attached.skip_to(forbidden),
                None => return Ok(()),
            }
        }
    }
}

/// Revokes or renews a lease, which needs write permission on all its keys.
async fn as_writer(caller: &Caller, lanes: Lanes, id: i64, control: fn(LeaseId) -> Control) -> Result<Reply> {
    let id = lease_id::in_store(id);
    access::permitted(caller, move |context| async move {
        demand_keys(&context, lanes, id, Right::Write).await?;
        caller
            .store()
            .control(context.caller.requester(), lanes, control(id))
            .await
    })
    .await
}

pub(crate) async fn revoke(caller: &Caller, request: LeaseName) -> Result<Done> {
    Ok(caller.done(
        as_writer(caller, Lanes::Ordinary, request.id, Control::Revoke)
            .await?
            .revision,
    ))
}

pub(crate) async fn keep_alive(caller: &Caller, requests: Inbound, outbox: &Outbox) -> Result<()> {
    let ids = requests.map(|request| Ok(request?.decode::<LeaseName>()?.id));
    let mut backlogs = ids.try_ready_chunks(BACKLOG_MAX);
    while let Some(backlog) = backlogs.next().await {
        match backlog {
            Ok(ids) => renew_all(caller, &ids, outbox).await?,
            Err(TryReadyChunksError(ids, error)) => {
                return renew_all(caller, &ids, outbox).await.and(Err(error));
            }
        }
    }
    Ok(())
}

/// Renews each lease once, and responds to each keep-alive in order. All of them have arrived already, so
/// one renewal serves them all.
async fn renew_all(caller: &Caller, ids: &[i64], outbox: &Outbox) -> Result<()> {
    let mut memory: Claim = caller.account.open(Resource::StreamBytes);
    memory.overdraw(size_of_val(ids));
    let mut renewals: HashMap<i64, Renewal> = HashMap::new();
    for part in ids.chunks(RESPONSES_AT_ONCE) {
        let due: HashSet<i64> = part
            .iter()
            .copied()
            .filter(|id| renewals.get(id).is_none_or(Renewal::is_outdated))
            .collect();
        // Complete these renewals first, so that a slow reader holds no request slot.
        let mut renewing = stream::iter(due)
            .map(|id| renew(caller, id))
            .buffer_unordered(RENEWALS_AT_ONCE);
        while let Some(renewal) = renewing.try_next().await? {
            renewals.insert(renewal.id, renewal);
        }
        for id in part {
            outbox.send(renewals[id].response(caller)).await?;
        }
    }
    Ok(())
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

    /// Whether the lease may have expired since, while the client did not read.
    fn is_outdated(&self) -> bool {
        self.ttl > 0 && self.seconds_left() <= 0
    }

    /// Clients count the TTL from the response, so a late one reports only what is left.
    fn response(&self, caller: &Caller) -> LeaseResponse {
        LeaseResponse {
            header: caller.header(self.revision),
            id: self.id,
            ttl: self.seconds_left().max(self.ttl.min(TTL_MIN_SECONDS)),
        }
    }
}

async fn renew(caller: &Caller, id: i64) -> Result<Renewal> {
    let (revision, ttl) = match as_writer(caller, Lanes::Urgent, id, Control::KeepAlive).await {
        Ok(reply) => (
            reply.revision,
            granted_seconds(reply.leases.first().ok_or(kv::Error::BadAnswer)?),
        ),
        Err(Error::LeaseNotFound) => (caller.store().known_revision(), 0),
        Err(Error::Auth(cause)) => {
            log_refused_keep_alive(caller, id, cause);
            return Err(cause.into());
        }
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

/// The store's revision, and the lease if it exists.
async fn find(caller: &Caller, id: LeaseId) -> Result<(u64, Option<Lease>)> {
    let from_there = Control::Leases(LeaseId(id.0.saturating_sub(1)));
    let reply = caller
        .store()
        .control(caller.requester(), Lanes::Ordinary, from_there)
        .await?;
    Ok((
        reply.revision,
        reply.leases.into_iter().find(|lease| lease.id == id),
    ))
}

/// Fails unless the lease exists.
pub(super) async fn demand_exists(caller: &Caller, id: LeaseId) -> Result<()> {
    find(caller, id).await?.1.map(drop).ok_or(Error::LeaseNotFound)
}

pub(crate) async fn time_to_live(caller: &Caller, request: TimeToLiveRequest) -> Result<TimeToLiveResponse> {
    access::permitted(caller, |context| describe(context, &request)).await
}

async fn describe(context: AuthContext, request: &TimeToLiveRequest) -> Result<TimeToLiveResponse> {
    context.rights().demand_authenticated()?;
    let caller = &context.caller;
    let (revision, found) = find(caller, lease_id::in_store(request.id)).await?;
    let ended = TimeToLiveResponse {
        header: caller.header(revision),
        id: request.id,
        ttl: -1,
        ..TimeToLiveResponse::default()
    };
    let Some(lease) = found else { return Ok(ended) };
    let mut keys = Vec::<Bytes>::new();
    let mut memory = caller.account.open(Resource::ResponseBytes);
    let mut attached = request.keys.then(|| {
        caller
            .store()
            .keys_of(caller.requester(), Lanes::Ordinary, lease.id)
    });
    while let Some(attached) = &mut attached {
        let next = match attached.next().await {
            Err(Error::LeaseNotFound) => return Ok(ended),
            next => next?,
        };
        let Some(next) = next else { break };
        for key in next {
            context.rights().demand(&Right::Read.on(&key, &Bytes::new()))?;
            memory.grow(size_of::<Bytes>() + key.len())?;
            keys.push(key);
        }
    }
    Ok(TimeToLiveResponse {
        ttl: seconds(lease.left_ms),
        granted_ttl: granted_seconds(&lease),
        keys,
        ..ended
    })
}

pub(crate) async fn leases(caller: &Caller, _: Empty) -> Result<LeasesResponse> {
    access::permitted(caller, list).await
}

/// Sorted by expiry, as in etcd.
async fn list(context: AuthContext) -> Result<LeasesResponse> {
    context.rights().demand_authenticated()?;
    let caller = &context.caller;
    let (mut all, mut memory) = (Vec::<Lease>::new(), caller.account.open(Resource::ResponseBytes));
    let revision = loop {
        let next = Control::Leases(all.last().map_or(LeaseId::NONE, |last| last.id));
        let reply = caller
            .store()
            .control(caller.requester(), Lanes::Ordinary, next)
            .await?;
        memory.grow(size_of_val(&reply.leases[..]))?;
        all.extend(&reply.leases);
        if !reply.has_more() {
            break reply.revision;
        }
    };
    for leases in all.chunks(CHECKS_AT_ONCE) {
        try_join_all(
            leases
                .iter()
                .map(|lease| demand_keys(&context, Lanes::Ordinary, lease.id, Right::Read)),
        )
        .await?;
    }
    all.sort_by_key(|lease| lease.left_ms);
    let leases = Vec::from_iter(all.iter().map(|lease| LeaseName {
        id: lease_id::in_etcd(lease.id),
    }));
    Ok(LeasesResponse {
        header: caller.header(revision),
        leases,
    })
}

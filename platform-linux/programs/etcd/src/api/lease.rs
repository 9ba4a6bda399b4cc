//! etcd's `Lease` service, mapped to the store's leases.
//!
//! Renewing or revoking a lease requires write permission on all its keys. `keep_alive` has the renewals.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::try_join_all;
use ostrakon_host::kv::{Control, Extension, Lease, LeaseId};
use ostrakon_linux_shim::entropy;

use super::Caller;
use super::access::{self, AuthContext};
use crate::auth::Right;
use crate::error::{Error, Result};
use crate::limits::Resource;
use crate::proto::{
    Done, Empty, GrantRequest, LeaseName, LeaseResponse, LeasesResponse, TimeToLiveRequest,
    TimeToLiveResponse,
};
use crate::store::{Lanes, lease_id};

pub(super) const TTL_MIN_SECONDS: i64 = 1;
const TTL_MAX_SECONDS: i64 = 9_000_000_000;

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
pub(super) fn granted_seconds(lease: &Lease) -> i64 {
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
                .extension(context.caller.requester(), Lanes::ShortWrite, grant)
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
            // Only an id that the client has chosen is an error. The loop retries with the next own one.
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
        .keys_of(context.caller.requester(), lanes, lease)
        .skipping();
    loop {
        let keys = match Box::pin(attached.next()).await {
            Ok(None) | Err(Error::LeaseNotFound) => return Ok(()),
            Ok(Some(keys)) => keys,
            Err(error) => return Err(error),
        };
        for key in &keys {
            match context.rights().demand_from(right, key)? {
                Some(forbidden) => attached.skip_to(forbidden),
                None => return Ok(()),
            }
        }
    }
}

pub(crate) async fn revoke(caller: &Caller, request: LeaseName) -> Result<Done> {
    let id = lease_id::in_store(request.id);
    let reply = access::permitted(caller, move |context| async move {
        demand_keys(&context, Lanes::Ordinary, id, Right::Write).await?;
        caller
            .store()
            .control(context.caller.requester(), Lanes::ShortWrite, Control::Revoke(id))
            .await
    })
    .await?;
    Ok(caller.done(reply.revision))
}

/// The store's revision, and the lease if it exists.
async fn find(caller: &Caller, id: LeaseId) -> Result<(u64, Option<Lease>)> {
    // The store has no lookup of one lease, so list those above the previous id.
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
        // etcd reports a missing lease with this TTL, and not with an error.
        ttl: -1,
        ..TimeToLiveResponse::default()
    };
    let Some(lease) = found else { return Ok(ended) };

    let mut keys = Vec::<Bytes>::new();
    let mut memory = caller.account.open(Resource::ResponseBytes);
    if request.keys {
        let mut attached = caller
            .store()
            .keys_of(caller.requester(), Lanes::Ordinary, lease.id);
        loop {
            let next = match attached.next().await {
                Err(Error::LeaseNotFound) => return Ok(ended),
                next => next?,
            };
            let Some(next) = next else { break };

            if !context.rights().is_unlimited() {
                for key in &next {
                    context.rights().demand(&Right::Read.on(key, &Bytes::new()))?;
                }
            }
            memory.grow(next.iter().map(|key| size_of::<Bytes>() + key.len()).sum())?;
            keys.extend(next);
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
    let mut all = Vec::<Lease>::new();
    let mut memory = caller.account.open(Resource::ResponseBytes);
    let revision = loop {
        let above = all.last().map_or(LeaseId::NONE, |last| last.id);
        let reply = caller.store().leases_above(caller.requester(), above).await?;
        memory.grow(size_of_val(&reply.leases[..]))?;
        all.extend(&reply.leases);
        if !reply.has_more() {
            break reply.revision;
        }
    };

    let to_check = if context.rights().is_unlimited() {
        &[]
    } else {
        &all[..]
    };
    for leases in to_check.chunks(CHECKS_AT_ONCE) {
        try_join_all(
            leases
                .iter()
                .map(|lease| demand_keys(&context, Lanes::Ordinary, lease.id, Right::Read)),
        )
        .await?;
    }

    all.sort_by_key(|lease| lease.left_ms);
    let leases: Vec<_> = all
        .iter()
        .map(|lease| LeaseName {
            id: lease_id::in_etcd(lease.id),
        })
        .collect();
    Ok(LeasesResponse {
        header: caller.header(revision),
        leases,
    })
}

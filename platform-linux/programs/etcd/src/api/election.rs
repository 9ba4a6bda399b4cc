//! etcd's `Election` service, built on the wait queue in `queue.rs`. "Leader" here is the client at the
//! head of that queue, and is unrelated to ostrakon's own leader.

use std::pin::pin;

use futures_util::StreamExt;

use super::queue::{self, Queue};
use super::standing::Standing;
use super::{Caller, access, kv};
use crate::error::{Error, Result};
use crate::proto::{
    AsLeader, CampaignResponse, Compare, CompareTarget, Done, Event, JoinRequest, KeyValue, LeaderKey,
    LeaderRequest, LeaderResponse, PutRequest, RequestOp, TxnResponse,
};
use crate::store::Span;
use crate::wire::{Inbound, Outbox};

pub(crate) async fn campaign(caller: &Caller, request: JoinRequest) -> Result<CampaignResponse> {
    let name = request.name.clone();
    let head = queue::join(caller, request).await?.ok_or(Error::NotElected)?;
    let leader = LeaderKey {
        name,
        key: head.key,
        rev: head.created,
        lease: head.lease,
    };
    Ok(CampaignResponse {
        header: caller.header(head.revision),
        leader: Some(leader),
    })
}

/// Applies `op` only if the leader's key still has the creation revision from its campaign.
async fn as_leader(caller: &Caller, leader: LeaderKey, op: RequestOp) -> Result<TxnResponse> {
    let target = CompareTarget::Create.into();
    let is_same = Compare {
        target,
        create_revision: leader.rev,
        key: leader.key,
        ..Compare::default()
    };
    kv::txn(caller, queue::only_if(is_same, op)).await
}

pub(crate) async fn proclaim(caller: &Caller, request: AsLeader) -> Result<Done> {
    let leader = request.leader.ok_or(Error::NoLeaderKey)?;
    let put = PutRequest {
        key: leader.key.clone(),
        value: request.value,
        lease: leader.lease,
        ..PutRequest::default()
    };
    // Keep the key's lease if the request names none. Otherwise this leader would never expire.
    let put = PutRequest {
        ignore_lease: leader.lease == 0,
        ..put
    };

    let response = as_leader(caller, leader, put.into()).await?;
    response
        .succeeded
        .then_some(Done {
            header: response.header,
        })
        .ok_or(Error::NotElected)
}

pub(crate) async fn resign(caller: &Caller, request: AsLeader) -> Result<Done> {
    let leader = request.leader.ok_or(Error::NoLeaderKey)?;
    let deletion = queue::deletion(leader.key.clone());
    Ok(Done {
        header: as_leader(caller, leader, deletion.into()).await?.header,
    })
}

pub(crate) async fn leader(caller: &Caller, request: LeaderRequest) -> Result<LeaderResponse> {
    let (revision, first) = Queue::named(&request.name).first(caller).await?;
    Ok(LeaderResponse {
        header: caller.header(revision),
        kv: Some(first.ok_or(Error::NoElectedLeader)?),
    })
}

/// Reports each new leader, and each of its proclamations.
pub(crate) async fn observe(caller: &Caller, mut requests: Inbound, outbox: &Outbox) -> Result<()> {
    let request: LeaderRequest = match requests.next().await {
        Some(request) => request?.decode()?,
        None => return Ok(()),
    };

    let queue = Queue::named(&request.name);
    let need = queue.read_permission();
    let mut standing = Standing::new(caller);
    let (mut revision, mut leader) = queue.first(caller).await?;
    let mut last_sent: Option<KeyValue> = None;

    loop {
        if leader.is_some() && last_sent != leader {
            last_sent.clone_from(&leader);
            outbox
                .send(LeaderResponse {
                    header: caller.header(revision),
                    kv: leader.clone(),
                })
                .await?;
        }

        let span = leader.map_or_else(|| queue.span(caller), |leader| Span::One(leader.key));
        let change = caller.subscribe().until(&span, revision, Some::<Event>);
        let mut change = pin!(access::keeping_token(caller, change));
        let change = loop {
            tokio::select! {
                change = &mut change => break change,
                () = standing.changed() => standing.demand(&need)?,
            }
        };

        (revision, leader) = match change {
            Ok(event) if !event.is_deletion() => {
                standing.catch_up(event.revision()).await?;
                standing.demand(&need)?;
                (event.revision(), Some(event.kv))
            }
            Ok(_) | Err(Error::Compacted(_)) => queue.first(caller).await?,
            Err(error) => return Err(error),
        };
    }
}

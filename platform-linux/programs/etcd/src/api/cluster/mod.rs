//! etcd's `Cluster` service, and `MoveLeader`.
//!
//! The members that clients see are the gateways. Each registers itself in a list in the store's
//! metadata. The list is for client discovery, and has no effect on the election.
//!
//! A voter's member id is a hash of the volume and its address. The superblock holds the leader's address,
//! so all gateways report the same leader.

mod record;

use std::time::Duration;

use ostrakon_cli::front::{log, warn};
use prost::Message;
pub(crate) use record::Record;
pub(super) use record::Records;
use record::id_of_voter;

use super::maintenance::HEALTH_TIMEOUT;
use super::{Caller, access};
use crate::error::{Error, Result};
use crate::proto::{Done, Empty, MemberName, MembersResponse, MoveLeaderRequest};
use crate::store::Slot;

/// The list must fit into a request of the smallest store.
const MEMBERS_MAX: usize = 128;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

fn with_this_gateway(caller: &Caller, records: &Records) -> Records {
    // Only a default name may get a suffix to make it unique, not one that the operator has chosen.
    records.with(&caller.gateway.member, caller.gateway.settings.name.is_none())
}

/// Background task: keeps this gateway registered, and refreshes its metadata cache, so that even an idle
/// gateway learns of members and alarms.
pub(crate) async fn keep_registered(caller: &Caller) {
    let mut last_warning = String::new();
    loop {
        match register(caller).await {
            // A stuck store has its own alarm.
            Ok(()) | Err(Error::OldFormat | Error::Corrupt) => {}
            Err(Error::Outdated) => continue,
            Err(error) => {
                let why = error.status().message().to_owned();
                // Warn only when the reason changes. `replace` stores the new one, and returns the old.
                if std::mem::replace(&mut last_warning, why) != last_warning {
                    warn(format_args!(
                        "cannot add this gateway to the member list: {last_warning}"
                    ));
                }
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

async fn register(caller: &Caller) -> Result<()> {
    let registry = caller.gateway.registry.fresh().await?;
    let next = with_this_gateway(caller, &registry.members);
    if next.all.len() > MEMBERS_MAX {
        return Err(Error::Invalid(format!(
            "the member list already has {MEMBERS_MAX} members. Remove some with `etcdctl member remove`"
        )));
    } else if next != registry.members {
        caller
            .store()
            .set_private(
                caller.stamped(&registry).requester(),
                Slot::Members,
                &next.encode_to_vec(),
            )
            .await?;
        // Cache the new list, so that it can be served without a leader.
        caller.gateway.registry.fresh().await?;
    }
    Ok(())
}

fn response(caller: &Caller, records: &Records) -> MembersResponse {
    let members = records
        .all
        .iter()
        .map(|record| record.to_member(&caller.gateway.member, caller.origin));
    MembersResponse {
        header: caller.header(0),
        members: members.collect(),
    }
}

/// Needs no authentication, because older clients call it before they log in.
pub(crate) async fn list(caller: &Caller, _: Empty) -> Result<MembersResponse> {
    let gateway = &caller.gateway;
    let registry = access::fresh_or_cached(caller).await;
    access::demand_admitted(caller, registry.as_deref())?;

    let records = match registry {
        Some(registry) => with_this_gateway(caller, &registry.members),
        // A client would take a partial list as complete, and forget the other gateways.
        None if gateway.may_have_members => return Err(gateway.registry.why_unread()),
        None => with_this_gateway(caller, &Records::default()),
    };
    Ok(response(caller, &records))
}

/// A removed gateway that is still running registers again, because clients need it for failover.
pub(crate) async fn remove(caller: &Caller, MemberName { id }: MemberName) -> Result<MembersResponse> {
    loop {
        let context = access::fresh_context(caller).await?;
        context.rights().demand_root()?;

        let mut records = context.registry.members.clone();
        records.all.retain(|record| record.id != id);
        // A store whose format has no member list is not reported as lacking this member.
        if context.registry.stamp.has_values() && records == context.registry.members {
            return Err(Error::MemberNotFound);
        }

        match caller
            .store()
            .set_private(
                context.caller.requester(),
                Slot::Members,
                &records.encode_to_vec(),
            )
            .await
        {
            Err(Error::Outdated) => continue,
            saved => saved?,
        }

        log(format_args!("member {id:x} was removed from the member list"));
        return Ok(response(caller, &records));
    }
}

/// The leader's member id. It is not in the member list if that voter runs no gateway.
pub(crate) async fn leader(caller: &Caller) -> Option<u64> {
    let addr = tokio::time::timeout(HEALTH_TIMEOUT, caller.store().link.leader_addr())
        .await
        .ok()??;
    Some(id_of_voter(caller.gateway.cluster_id, addr))
}

/// Transfers leadership, then waits briefly for this gateway to connect to the new leader.
pub(crate) async fn move_leader(caller: &Caller, request: MoveLeaderRequest) -> Result<Done> {
    let context = access::fresh_context(caller).await?;
    context.rights().demand_root()?;

    if !context.registry.stamp.has_values() {
        return Err(Error::Unimplemented(
            "store format 2 has no member list. Run `ostrakon move`, or see `ostrakon upgrade`",
        ));
    } else if leader(caller).await != Some(caller.gateway.member.id) {
        return Err(Error::NotLeader);
    } else if request.target_id != caller.gateway.member.id {
        let target = context
            .registry
            .members
            .all
            .iter()
            .find(|record| record.id == request.target_id);
        let addr = target.and_then(Record::voter).ok_or(Error::BadTransferee)?;

        let guard = std::sync::Arc::clone(&caller.gateway.move_leader_lock)
            .lock_owned()
            .await;
        let device = caller.store().link.device.clone();
        // The task owns the lock, so that it is held until the handover ends, even if this call is
        // cancelled. The tuple drops it only after `hand_over` has returned.
        let moved = tokio::task::spawn_blocking(move || {
            (ostrakon_placement::roster::hand_over(&device, addr), guard).0
        });
        moved.await.or(Err(Error::Stopped))?.map_err(Error::Unavailable)?;

        let reached = async {
            while leader(caller).await != Some(request.target_id) {
                tokio::time::sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(HEALTH_TIMEOUT, reached).await;
    }

    Ok(caller.done(caller.store().known_revision()))
}

//! etcd's `Maintenance` service: status, alarms, defragmentation and hashes. The HTTP probes and metrics
//! share its store health check.

use std::time::Duration;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_host::kv::{Keys, Op, Part, Range, Request};

use super::{CLUSTER_VERSION, Caller, VERSION, access, cluster};
use crate::error::{Error, Result};
use crate::proto::{
    Alarm, AlarmAction, AlarmRequest, AlarmResponse, AlarmType, AtRevision, Done, Empty, HashResponse,
    StatusResponse,
};
use crate::store::Lanes;

/// How long a status call or health check waits for the leader.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// A condition that makes the store unhealthy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreProblem {
    NoLeader,
    UnfinishedImport,
    Alarm(AlarmType),
}

impl StoreProblem {
    /// Its entry in the `errors` of a status response.
    fn status_text(self, member_id: u64) -> String {
        match self {
            Self::NoLeader => Error::NoLeader.status().message().to_owned(),
            Self::UnfinishedImport => Error::UnfinishedImport.status().message().to_owned(),
            Self::Alarm(alarm) => format!("memberID:{member_id} alarm:{} ", AlarmType::NAMES[alarm as usize]),
        }
    }
}

async fn alarms_now(caller: &Caller) -> Result<Vec<AlarmType>> {
    match caller.store().probe(&caller.account).await {
        // A probe that finds corruption has still reached the leader, so report the alarms, not an error.
        Ok(()) | Err(Error::Corrupt) => Ok(caller.store().link.alarms.raised()),
        Err(error) => Err(error),
    }
}

/// Probes the leader, with a short timeout. The most severe problem comes first.
pub(crate) async fn store_problems(caller: &Caller) -> Vec<StoreProblem> {
    if caller.store().link.is_leaderless() {
        return vec![StoreProblem::NoLeader];
    }
    match tokio::time::timeout(HEALTH_TIMEOUT, alarms_now(caller)).await {
        Ok(Ok(alarms)) => alarms.into_iter().map(StoreProblem::Alarm).collect(),
        Ok(Err(Error::UnfinishedImport)) => vec![StoreProblem::UnfinishedImport],
        Ok(Err(_)) | Err(_) => vec![StoreProblem::NoLeader],
    }
}

pub(crate) async fn status(caller: &Caller, _: Empty) -> Result<StatusResponse> {
    // The registry is the metadata that all gateways share: the users and the member list.
    let (problems, registry) = tokio::join!(store_problems(caller), access::fresh_or_cached(caller));
    access::demand_name_if_known(caller, registry.clone())?;

    let store = caller.store();
    let member_id = caller.gateway.member.id;
    // 0 means that there is no leader.
    let leader = if problems.contains(&StoreProblem::NoLeader) {
        0
    } else if problems.contains(&StoreProblem::UnfinishedImport) {
        cluster::leader(caller).await.unwrap_or(0)
    } else {
        match registry {
            Some(registry) if registry.stamp.has_values() => cluster::leader(caller).await.unwrap_or(0),
            // Without a stored member list, this gateway is the only member that clients know.
            _ => member_id,
        }
    };

    let unknown = (0, caller.gateway.capacity_bytes);
    let (used, quota) = store
        .known_usage()
        .map_or(unknown, |usage| (usage.used_bytes, usage.used_bytes_max));
    // etcdctl divides by the size. Even a new store has a page and a revision.
    let used = used.max(BLOCK_BYTES as u64);
    let revision = store.known_revision().max(1);

    Ok(StatusResponse {
        header: caller.header(revision),
        version: VERSION.to_owned(),
        storage_version: CLUSTER_VERSION.to_owned(),
        db_size: used as i64,
        db_size_in_use: used as i64,
        db_size_quota: quota as i64,
        leader,
        raft_index: revision,
        raft_applied_index: revision,
        raft_term: store.link.term(),
        errors: problems
            .into_iter()
            .map(|problem| problem.status_text(member_id))
            .collect(),
        downgrade_info: Some(Empty {}),
    })
}

pub(crate) async fn alarm(caller: &Caller, request: AlarmRequest) -> Result<AlarmResponse> {
    if request.action == i32::from(AlarmAction::Get) {
        access::demand_name_if_known(caller, access::fresh_or_cached(caller).await)?
    } else {
        access::demand_root(caller).await?
    }

    let found = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => alarms_now(caller).await?,
        Ok(AlarmAction::Deactivate) => {
            if let Ok(alarm) = AlarmType::try_from(request.alarm)
                && caller.store().link.alarms.disarm(alarm)
            {
                vec![alarm]
            } else {
                Vec::new()
            }
        }
        _ => {
            return Err(Error::Unimplemented(
                "alarms cannot be activated manually. To prevent writes, stop the clients",
            ));
        }
    };

    // A request for the type `None` selects every alarm.
    let is_asked = |&alarm: &AlarmType| [AlarmType::None.into(), i32::from(alarm)].contains(&request.alarm);
    let alarms = found.into_iter().filter(is_asked).map(|alarm| Alarm {
        member_id: caller.gateway.member.id,
        alarm: alarm.into(),
    });
    Ok(AlarmResponse {
        header: caller.header(caller.store().known_revision()),
        alarms: alarms.into_iter().collect(),
    })
}

/// A no-op, because the store reuses freed pages.
pub(crate) async fn defragment(caller: &Caller, _: Empty) -> Result<Done> {
    Ok(caller.done(caller.store().known_revision()))
}

/// A checksum of all keys at one revision. It is equal on all gateways, but differs from etcd's.
pub(crate) async fn hash(caller: &Caller, request: AtRevision) -> Result<HashResponse> {
    let store = caller.store();
    let revision = request.revision.try_into().unwrap_or(0);
    let (newest, usage) = store.usage(&caller.account).await?;

    let all = [Op::Range(Range {
        revision,
        ..Range::of(Keys::From(b""))
    })];
    let mut in_flight = store
        .begin(&caller.account, Lanes::Ordinary, |store| {
            store.send(&Request::of(&all))
        })
        .await;

    let mut hash = 0;
    let mut newest = newest;
    while let Some(part) = in_flight.next().await {
        match part? {
            Part::Outcome { revision, .. } => newest = revision,
            Part::Entry(_, entry) => {
                let numbers = [
                    entry.key.len() as u64,
                    entry.created,
                    entry.modified,
                    entry.version,
                    entry.lease.0,
                ];
                let numbers = numbers.map(u64::to_le_bytes);
                hash = [numbers.as_flattened(), &entry.key, &entry.value]
                    .into_iter()
                    .fold(hash, crc32c::crc32c_append);
            }
            _ => {}
        }
    }

    // A store that was never compacted starts at revision 1. etcd reports that state as -1.
    let compact_revision = if usage.oldest > 1 { usage.oldest as i64 } else { -1 };
    Ok(HashResponse {
        header: caller.header(newest),
        hash,
        compact_revision,
    })
}

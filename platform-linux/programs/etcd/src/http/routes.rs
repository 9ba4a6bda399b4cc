//! The routing table: maps each RPC's gRPC and JSON paths to its handler in `api`, and lists the
//! unsupported RPCs.

use futures_util::future::BoxFuture;

use crate::api::{
    Caller, access, auth, cluster, election, health, keep_alive, kv, lease, lock, maintenance, snapshot,
    watch,
};
use crate::error::{Error, Result};
use crate::wire::{Encoded, Inbound, Incoming, Outbox, Wire};

pub(super) type Unary = for<'a> fn(&'a Caller, Incoming, Wire) -> BoxFuture<'a, Result<Encoded>>;
pub(super) type Streaming = for<'a> fn(&'a Caller, Inbound, &'a Outbox) -> BoxFuture<'a, Result<()>>;

#[derive(Clone, Copy)]
pub(super) enum Handler {
    Unary(Unary),
    Streaming(Streaming),
}

pub(super) struct Route {
    pub(super) grpc: &'static str,
    /// The JSON paths, without the `/v3` prefix.
    json: &'static [&'static str],
    pub(super) handler: Handler,
}

impl Route {
    fn has_path(&self, wire: Wire, path: &str) -> bool {
        match wire {
            Wire::Grpc => self.grpc == path,
            Wire::Json => self.json.contains(&path),
        }
    }

    /// The RPC type, for the `grpc_type` metric label.
    pub(super) fn kind(&self) -> &'static str {
        match (self.handler, self.grpc) {
            (Handler::Unary(_), _) => "unary",
            (_, "/etcdserverpb.Watch/Watch" | "/etcdserverpb.Lease/LeaseKeepAlive") => "bidi_stream",
            _ => "server_stream",
        }
    }

    /// Whether latency is meaningful. Streams and lock waits may last indefinitely.
    pub(super) fn has_latency_metric(&self) -> bool {
        self.kind() == "unary"
            && !["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"].contains(&self.grpc)
    }
}

/// With `root:`, only root may make the call. Otherwise any permission check is up to the handler.
/// With `encoded:`, the handler does its own decoding and encoding.
macro_rules! unary {
    (encoded: $call:path) => {
        Handler::Unary(|caller, request, wire| Box::pin($call(caller, request, wire)))
    };
    (root: $call:path) => {
        Handler::Unary(|caller, request, wire| {
            Box::pin(async move {
                let request = request.decode()?;
                access::demand_root(caller).await?;
                Ok(wire.encode(&$call(caller, request).await?))
            })
        })
    };
    ($call:path) => {
        Handler::Unary(|caller, request, wire| {
            Box::pin(async move { Ok(wire.encode(&$call(caller, request.decode()?).await?)) })
        })
    };
}

/// A shutdown ends an `endless:` stream at once, and lets the others finish.
macro_rules! streaming {
    (endless: $call:path) => {
        Handler::Streaming(|caller, requests, outbox| {
            Box::pin(async move {
                tokio::select! {
                    biased;
                    () = caller.gateway.stopping() => Err(Error::Stopped),
                    ended = $call(caller, requests, outbox) => ended,
                }
            })
        })
    };
    (root: $call:path) => {
        Handler::Streaming(|caller, requests, outbox| {
            Box::pin(async move {
                access::demand_root(caller).await?;
                $call(caller, requests, outbox).await
            })
        })
    };
    ($call:path) => {
        Handler::Streaming(|caller, requests, outbox| Box::pin($call(caller, requests, outbox)))
    };
}

// Each row has the gRPC path, any number of JSON paths, and the handler.
macro_rules! routes {
    ($($grpc:literal $($json:literal)* => $handler:expr,)*) => {
        &[$(Route { grpc: $grpc, json: &[$($json),*], handler: $handler },)*]
    };
}

pub(super) const ROUTES: &[Route] = routes! {
    "/etcdserverpb.KV/Range" "/kv/range" => unary!(encoded: kv::encoded_range),
    "/etcdserverpb.KV/RangeStream" => streaming!(kv::range_stream),
    "/etcdserverpb.KV/Put" "/kv/put" => unary!(kv::put),
    "/etcdserverpb.KV/Txn" "/kv/txn" => unary!(encoded: kv::encoded_txn),
    "/etcdserverpb.KV/DeleteRange" "/kv/deleterange" => unary!(kv::delete),
    "/etcdserverpb.KV/Compact" "/kv/compaction" => unary!(root: kv::compact),
    "/etcdserverpb.Watch/Watch" "/watch" => streaming!(endless: watch::watch),
    "/etcdserverpb.Lease/LeaseGrant" "/lease/grant" => unary!(lease::grant),
    "/etcdserverpb.Lease/LeaseRevoke" "/lease/revoke" "/kv/lease/revoke" => unary!(lease::revoke),
    "/etcdserverpb.Lease/LeaseKeepAlive" "/lease/keepalive" => streaming!(keep_alive::serve),
    "/etcdserverpb.Lease/LeaseTimeToLive" "/lease/timetolive" "/kv/lease/timetolive"
        => unary!(lease::time_to_live),
    "/etcdserverpb.Lease/LeaseLeases" "/lease/leases" "/kv/lease/leases" => unary!(lease::leases),
    "/v3lockpb.Lock/Lock" "/lock/lock" => unary!(lock::lock),
    "/v3lockpb.Lock/Unlock" "/lock/unlock" => unary!(lock::unlock),
    "/v3electionpb.Election/Campaign" "/election/campaign" => unary!(election::campaign),
    "/v3electionpb.Election/Proclaim" "/election/proclaim" => unary!(election::proclaim),
    "/v3electionpb.Election/Leader" "/election/leader" => unary!(election::leader),
    "/v3electionpb.Election/Observe" "/election/observe" => streaming!(endless: election::observe),
    "/v3electionpb.Election/Resign" "/election/resign" => unary!(election::resign),
    "/etcdserverpb.Cluster/MemberList" "/cluster/member/list" => unary!(cluster::list),
    "/etcdserverpb.Cluster/MemberRemove" "/cluster/member/remove" => unary!(cluster::remove),
    "/etcdserverpb.Maintenance/MoveLeader" "/maintenance/transfer-leadership" => unary!(cluster::move_leader),
    "/etcdserverpb.Maintenance/Status" "/maintenance/status" => unary!(maintenance::status),
    "/etcdserverpb.Maintenance/Alarm" "/maintenance/alarm" => unary!(maintenance::alarm),
    "/etcdserverpb.Maintenance/Snapshot" "/maintenance/snapshot" => streaming!(root: snapshot::save),
    "/etcdserverpb.Maintenance/Defragment" "/maintenance/defragment" => unary!(root: maintenance::defragment),
    "/etcdserverpb.Maintenance/Hash" "/maintenance/hash" => unary!(root: maintenance::hash),
    "/etcdserverpb.Maintenance/HashKV" "/maintenance/hashkv" => unary!(root: maintenance::hash),
    "/etcdserverpb.Auth/AuthEnable" "/auth/enable" => unary!(auth::enable),
    "/etcdserverpb.Auth/AuthDisable" "/auth/disable" => unary!(auth::disable),
    "/etcdserverpb.Auth/AuthStatus" "/auth/status" => unary!(auth::status),
    "/etcdserverpb.Auth/Authenticate" "/auth/authenticate" => unary!(auth::authenticate),
    "/etcdserverpb.Auth/UserAdd" "/auth/user/add" => unary!(auth::add_user),
    "/etcdserverpb.Auth/UserGet" "/auth/user/get" => unary!(auth::user),
    "/etcdserverpb.Auth/UserList" "/auth/user/list" => unary!(auth::users),
    "/etcdserverpb.Auth/UserDelete" "/auth/user/delete" => unary!(auth::delete_user),
    "/etcdserverpb.Auth/UserChangePassword" "/auth/user/changepw" => unary!(auth::change_password),
    "/etcdserverpb.Auth/UserGrantRole" "/auth/user/grant" => unary!(auth::grant_role),
    "/etcdserverpb.Auth/UserRevokeRole" "/auth/user/revoke" => unary!(auth::revoke_role),
    "/etcdserverpb.Auth/RoleAdd" "/auth/role/add" => unary!(auth::add_role),
    "/etcdserverpb.Auth/RoleGet" "/auth/role/get" => unary!(auth::role),
    "/etcdserverpb.Auth/RoleList" "/auth/role/list" => unary!(auth::roles),
    "/etcdserverpb.Auth/RoleDelete" "/auth/role/delete" => unary!(auth::delete_role),
    "/etcdserverpb.Auth/RoleGrantPermission" "/auth/role/grant" => unary!(auth::grant_permission),
    "/etcdserverpb.Auth/RoleRevokePermission" "/auth/role/revoke" => unary!(auth::revoke_permission),
    "/grpc.health.v1.Health/Check" => unary!(health::check),
    "/grpc.health.v1.Health/Watch" => streaming!(endless: health::watch),
};

/// Unsupported RPCs: the gRPC and JSON path prefixes, and what to do instead.
const UNSUPPORTED: &[(&str, &str, &str)] = &[
    (
        "/etcdserverpb.Cluster/",
        "/cluster/member/",
        "gateways add themselves to the member list. To add one, start `ostrakon etcd` on a host with access \
         to the device",
    ),
    (
        "/etcdserverpb.Maintenance/Downgrade",
        "/maintenance/downgrade",
        "etcd's downgrade API does not apply to ostrakon. See docs/upgrading.md",
    ),
];

pub(super) enum Unrouted {
    Unsupported(&'static str),
    Unknown,
}

pub(super) fn find(wire: Wire, path: &str) -> Result<&'static Route, Unrouted> {
    let path = match wire {
        Wire::Grpc => path,
        Wire::Json => {
            // "/v3" must come last, because it is a prefix of the other two.
            let suffix = ["/v3beta", "/v3alpha", "/v3"]
                .into_iter()
                .find_map(|version| path.strip_prefix(version));
            suffix.ok_or(Unrouted::Unknown)?
        }
    };

    let found = ROUTES.iter().find(|route| route.has_path(wire, path));
    found.ok_or_else(|| {
        let left_out = UNSUPPORTED
            .iter()
            .find(|(grpc, json, _)| path.starts_with(if wire == Wire::Grpc { grpc } else { json }));
        left_out.map_or(Unrouted::Unknown, |&(_, _, remedy)| Unrouted::Unsupported(remedy))
    })
}

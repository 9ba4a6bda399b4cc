//! The etcd v3 RPC handlers, one module per service, and the state that they share. `http` routes calls
//! to them, and they are independent of the transport.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod keep_alive;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
mod pipeline;
mod queue;
mod refused_users;
mod registry;
pub(crate) mod snapshot;
mod standing;
mod waiter;
pub(crate) mod watch;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use access::Credentials;
use admission::Admission;
use ostrakon_cli::front::{Settings, Target};
use registry::{Registry, RegistryCache};

use crate::auth::token::TokenUses;
use crate::limits::{Account, Ledger};
use crate::proto::{Done, Header};
use crate::store::{Link, MetadataStamp, Requester, Store};
use crate::watch::{Feed, Subscription};

/// The etcd version that the gateway reports. Clients select features by it.
pub(crate) const VERSION: &str = "3.5.33";
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";

/// At shutdown, how long the gateway waits for a client's bytes that may be on their way.
pub(crate) const GRACE_TIME: Duration = Duration::from_millis(500);

/// The state that all connections share.
pub(crate) struct Gateway {
    pub(crate) settings: Settings,
    pub(crate) store: Arc<Store>,
    pub(crate) ledger: Arc<Ledger>,
    /// The stream of the store's changes, which all watches of this gateway share.
    feed: Arc<Feed>,
    cluster_id: u64,
    pub(crate) member: cluster::Record,
    /// Whether the store could already have held a member list when this gateway started.
    may_have_members: bool,
    capacity_bytes: u64,
    /// The cached users, member list and token state, which the gateways share through the store.
    registry: RegistryCache,
    token_uses: TokenUses,
    /// Serializes changes to users and roles.
    auth_change_lock: tokio::sync::Mutex<()>,
    /// Serializes leadership transfers, each of which needs a thread and its own cluster connection.
    move_leader_lock: Arc<tokio::sync::Mutex<()>>,
    next_lease: AtomicU64,
    /// Compactions below this revision are rejected as repeats. A new etcd accepts one compaction each at
    /// 0 and 1, but a new store is already compacted at 1, so the gateway tracks these two itself.
    compacted_below: AtomicU64,
    waiters: waiter::Waiters,
    is_stopping: tokio::sync::watch::Sender<bool>,
}

/// The context of a client connection. Each call gets a clone, with its own token.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) gateway: Arc<Gateway>,
    /// The connection's quotas. The gateway's `ledger` holds the totals of all connections.
    pub(crate) account: Arc<Account>,
    pub(crate) credentials: Credentials,
    pub(crate) origin: Origin,
    /// Whether this connection is served while authentication is off.
    admission: Admission,
    /// If set, store requests fail unless this version of the users and other metadata is still current.
    stamp: Option<MetadataStamp>,
}

/// Where a connection comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Unix,
    Tcp {
        peer: SocketAddr,
        /// The local address that the client connected to.
        reached: IpAddr,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix => f.write_str("a Unix socket"),
            Self::Tcp { peer, .. } => peer.fmt(f),
        }
    }
}

impl Gateway {
    pub(crate) fn new(settings: Settings, target: &Target, link: Link) -> Self {
        let store = Arc::new(Store::new(link));
        let ledger = Arc::<Ledger>::default();
        Self {
            feed: Feed::new(Arc::clone(&store), Account::new(Arc::clone(&ledger))),
            cluster_id: target.number,
            member: cluster::Record::of_this_gateway(&settings, target),
            may_have_members: target.term > 0 && target.layout.has_private_values(),
            capacity_bytes: target.layout.capacity_bytes(),
            registry: RegistryCache::new(Arc::clone(&store), Account::new(Arc::clone(&ledger))),
            token_uses: TokenUses::new(u64::from(settings.auth_token_ttl) * 1000),
            auth_change_lock: tokio::sync::Mutex::default(),
            move_leader_lock: Arc::default(),
            next_lease: AtomicU64::new(lease::first_id()),
            compacted_below: AtomicU64::new(0),
            waiters: waiter::Waiters::default(),
            is_stopping: tokio::sync::watch::Sender::new(false),
            settings,
            store,
            ledger,
        }
    }

    /// Whether the gateway has seen that authentication is off.
    pub(crate) fn is_auth_off(&self) -> tokio::sync::watch::Receiver<bool> {
        self.registry.is_auth_off.subscribe()
    }

    /// Whether the last call has found an unfinished import. If so, this checks again in the background.
    pub(crate) fn awaits_import(self: &Arc<Self>) -> bool {
        let is_unfinished = self.registry.has_unfinished_import();
        if is_unfinished {
            let gateway = Arc::clone(self);
            tokio::spawn(async move { gateway.registry.refresh().await });
        }
        is_unfinished
    }

    pub(crate) fn begin_stop(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Resolves once it has waited for `GRACE_TIME` during a shutdown.
    pub(crate) async fn grace_ended(&self) {
        self.stopping().await;
        tokio::time::sleep(GRACE_TIME).await;
    }

    /// Resolves once shutdown has begun.
    pub(crate) async fn stopping(&self) {
        let _ = self
            .is_stopping
            .subscribe()
            .wait_for(|&is_stopping| is_stopping)
            .await;
    }
}

impl Caller {
    /// `common_name` must come from a verified client certificate.
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        origin: Origin,
        admission: Admission,
        common_name: Option<String>,
    ) -> Self {
        let common_name =
            common_name.filter(|name| !name.is_empty() && gateway.settings.has_certificate_users());
        Self {
            account: Account::new(Arc::clone(&gateway.ledger)),
            credentials: Credentials {
                token: None,
                common_name: common_name.map(Arc::from),
            },
            stamp: None,
            gateway,
            origin,
            admission,
        }
    }

    /// The gateway itself, for its background tasks.
    pub(crate) fn internal(gateway: Arc<Gateway>) -> Self {
        Self::new(gateway, Origin::Unix, Admission::GRANTED, None)
    }

    /// The store's maximum key length.
    fn key_bytes(&self) -> usize {
        self.store().link.layout().key_bytes()
    }

    /// A caller whose store requests succeed only while `registry` is the current metadata.
    fn stamped(&self, registry: &Registry) -> Self {
        Self {
            stamp: Some(registry.stamp),
            ..self.clone()
        }
    }

    fn requester(&self) -> Requester<'_> {
        Requester {
            account: &self.account,
            stamp: self.stamp,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.gateway.store
    }

    fn subscribe(&self) -> Subscription {
        Subscription::new(Arc::clone(&self.gateway.feed), Arc::clone(&self.account))
    }

    fn header(&self, revision: u64) -> Option<Header> {
        Some(Header {
            cluster_id: self.gateway.cluster_id,
            member_id: self.gateway.member.id,
            revision: revision as i64,
            raft_term: self.store().link.term(),
        })
    }

    fn done(&self, revision: u64) -> Done {
        Done {
            header: self.header(revision),
        }
    }
}

fn revision_of(header: Option<&Header>) -> u64 {
    header.map_or(0, |header| header.revision as u64)
}

//! The gateway's cache of the shared metadata: users, cluster members and token state.
//!
//! The store keeps these as *private values*, outside the key space, under one version (the *stamp*).
//! Refreshing an unchanged cache only reads that version.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use prost::Message;
use tokio::sync::watch;

use super::cluster::Records;
use crate::auth::Users;
use crate::auth::token::SharedTokens;
use crate::error::{Error, Result};
use crate::limits::Account;
use crate::store::{MetadataStamp, PrivateValues, Store};

/// One decoded version of the metadata.
pub(super) struct Registry {
    pub(super) stamp: MetadataStamp,
    /// Whether authentication is enabled, which the store records as its guard flag.
    pub(super) is_enabled: bool,
    users: Option<Users>,
    pub(super) members: Records,
    pub(super) tokens: SharedTokens,
    /// A revision that the store had reached while this version was current.
    current_at: AtomicU64,
}

impl Registry {
    /// Corrupt members and tokens are treated as empty, because the gateways can recreate them.
    fn decode(private: PrivateValues) -> Self {
        Self {
            stamp: private.stamp,
            is_enabled: private.is_guarded,
            users: private.users.and_then(Users::decode),
            members: private
                .members
                .and_then(|bytes| Records::decode(bytes).ok())
                .unwrap_or_default(),
            tokens: private
                .tokens
                .and_then(|bytes| SharedTokens::decode(bytes).ok())
                .unwrap_or_default(),
            current_at: AtomicU64::new(0),
        }
    }

    /// Records the revision in the response to a request with this version's stamp.
    pub(super) fn note_current_at(&self, revision: u64) {
        self.current_at.fetch_max(revision, Ordering::Relaxed);
    }

    pub(super) fn users(&self) -> Result<&Users> {
        self.users.as_ref().ok_or(Error::Corrupt)
    }
}

pub(super) struct RegistryCache {
    store: Arc<Store>,
    account: Arc<Account>,
    last: watch::Sender<Option<Arc<Registry>>>,
    pub(super) is_auth_off: watch::Sender<bool>,
    /// Whether the last completed read found an unfinished import.
    has_unfinished_import: AtomicBool,
    /// Lets all health checks share one request in `refresh`.
    refreshing: tokio::sync::Mutex<()>,
    /// Lets all watch streams share one request in `current_through`.
    confirming: tokio::sync::Mutex<()>,
    /// After a change, all requests in flight find the cache stale. This lets only one reload it.
    reading: tokio::sync::Mutex<()>,
    /// Set once the cache has been filled.
    first_read: tokio::sync::OnceCell<()>,
}

impl RegistryCache {
    pub(super) fn new(store: Arc<Store>, account: Arc<Account>) -> Self {
        Self {
            store,
            account,
            last: watch::Sender::new(None),
            is_auth_off: watch::Sender::new(false),
            has_unfinished_import: AtomicBool::new(false),
            refreshing: tokio::sync::Mutex::default(),
            confirming: tokio::sync::Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            first_read: tokio::sync::OnceCell::new(),
        }
    }

    /// The cached metadata, however stale.
    pub(super) fn last(&self) -> Option<Arc<Registry>> {
        self.last.borrow().clone()
    }

    pub(super) fn has_unfinished_import(&self) -> bool {
        self.has_unfinished_import.load(Ordering::Relaxed)
    }

    /// The error for a call that needs the metadata while the cache is empty.
    pub(super) fn why_unread(&self) -> Error {
        if self.has_unfinished_import() {
            Error::UnfinishedImport
        } else {
            Error::NoLeader
        }
    }

    /// Reads the current version, unless another refresh is under way.
    pub(super) async fn refresh(&self) {
        if let Ok(_refreshing) = self.refreshing.try_lock() {
            let _ = self.fresh().await;
        }
    }

    /// Notifies of each new version in the cache.
    pub(super) fn changes(&self) -> watch::Receiver<Option<Arc<Registry>>> {
        self.last.subscribe()
    }

    /// Returns metadata that includes every change made before `revision` was written.
    ///
    /// This costs a store request, unless a response has already shown that the cached version was current at
    /// that revision. `reached` returns the newest revision that the store is known to have.
    pub(super) async fn current_through(
        &self,
        revision: u64,
        reached: impl Fn() -> u64,
    ) -> Result<Arc<Registry>> {
        let confirmed = || {
            self.last()
                .filter(|last| last.current_at.load(Ordering::Relaxed) >= revision)
        };
        if let Some(registry) = confirmed() {
            return Ok(registry);
        }

        let _confirming = self.confirming.lock().await;
        if let Some(registry) = confirmed() {
            return Ok(registry);
        }

        // Take the revision before the read, so that the result includes every change made up to it.
        let reached = reached();
        let registry = self.fresh().await?;
        registry.note_current_at(reached);
        Ok(registry)
    }

    /// Like `last`, but fills an empty cache. All callers share one read, because a backlog of reads
    /// would delay other clients and their keep-alives.
    pub(super) async fn cached_or_load(&self) -> Result<Arc<Registry>> {
        loop {
            if let Some(last) = self.last() {
                return Ok(last);
            }
            let read = || async { self.fresh().await.map(drop) };
            Box::pin(self.first_read.get_or_try_init(read)).await?;
        }
    }

    /// A version that was current at some point during this call.
    pub(super) async fn fresh(&self) -> Result<Arc<Registry>> {
        loop {
            // Boxed, to keep every RPC's future small.
            match Box::pin(self.read()).await {
                // A read is safe to retry, even on a new connection.
                Err(Error::Outdated | Error::ConnectionLost) => {}
                read => return read,
            }
        }
    }

    async fn read(&self) -> Result<Arc<Registry>> {
        let (stamp, is_guarded) = self.store.stamp(&self.account).await?;
        let _reading = self.reading.lock().await;
        // Reload unreadable users even at the same version, because the error may be transient.
        if let Some(last) = self
            .last()
            .filter(|last| last.stamp == stamp && last.users.is_some())
        {
            return Ok(last);
        }

        let values = self.store.private(&self.account, stamp, is_guarded).await;
        if matches!(values, Ok(_) | Err(Error::UnfinishedImport)) {
            self.has_unfinished_import
                .store(values.is_err(), Ordering::Relaxed);
        }

        let registry = Arc::new(Registry::decode(values?));
        self.last.send_replace(Some(Arc::clone(&registry)));
        // Notify the receivers only if the flag changes.
        self.is_auth_off
            .send_if_modified(|is_off| std::mem::replace(is_off, !is_guarded) != *is_off);
        Ok(registry)
    }
}

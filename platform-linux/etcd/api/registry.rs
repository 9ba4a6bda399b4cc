//! The front's copy of the private values: users, members and the key of tokens.

use std::sync::{Arc, Mutex, PoisonError};

use prost::Message;

use super::cluster::Records;
use crate::auth::Users;
use crate::auth::token::Shared;
use crate::error::{Error, Result};
use crate::limits::Account;
use crate::store::{Private, Stamp, Store};

/// One state of the private values.
pub(super) struct Registry {
    pub(super) stamp: Stamp,
    /// Authentication is on while the store is guarded.
    pub(super) is_enabled: bool,
    users: Option<Users>,
    pub(super) members: Records,
    pub(super) tokens: Shared,
}

impl Registry {
    /// The fronts can make members and tokens anew if they are damaged.
    fn decode(private: Private) -> Self {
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
                .and_then(|bytes| Shared::decode(bytes).ok())
                .unwrap_or_default(),
        }
    }

    pub(super) fn users(&self) -> Result<&Users> {
        self.users.as_ref().ok_or(Error::Corrupt)
    }
}

pub(super) struct Cache {
    store: Arc<Store>,
    account: Arc<Account>,
    last: Mutex<Option<Arc<Registry>>>,
    /// After a change, all open requests find their copy outdated. Only one of them reads.
    reading: tokio::sync::Mutex<()>,
    /// Set when there is a copy.
    first_read: tokio::sync::OnceCell<()>,
}

impl Cache {
    pub(super) fn new(store: Arc<Store>, account: Arc<Account>) -> Self {
        Self {
            store,
            account,
            last: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            first_read: tokio::sync::OnceCell::new(),
        }
    }

    /// The copy, however old.
    pub(super) fn last(&self) -> Option<Arc<Registry>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The same, but waits for the first copy. All callers share one read, because a backlog of reads
    /// would stand before other clients and their keep-alives.
    pub(super) async fn any(&self) -> Result<Arc<Registry>> {
        loop {
            if let Some(last) = self.last() {
                return Ok(last);
            }
            let read = || async { self.fresh().await.map(drop) };
            Box::pin(self.first_read.get_or_try_init(read)).await?;
        }
    }

    /// A state that the store has had since this call began.
    pub(super) async fn fresh(&self) -> Result<Arc<Registry>> {
        loop {
            // In a box, because each call would have room for it.
            match Box::pin(self.read()).await {
                // Nothing was changed, so it can be repeated with the next mount.
                Err(Error::Outdated | Error::ConnectionLost) => {}
                read => return read,
            }
        }
    }

    async fn read(&self) -> Result<Arc<Registry>> {
        let (stamp, is_guarded) = self.store.stamp(&self.account).await?;
        let _reading = self.reading.lock().await;
        // A read error may pass.
        if let Some(last) = self
            .last()
            .filter(|last| last.stamp == stamp && last.users.is_some())
        {
            return Ok(last);
        }
        let registry = Arc::new(Registry::decode(
            self.store.private(&self.account, stamp, is_guarded).await?,
        ));
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&registry));
        Ok(registry)
    }
}

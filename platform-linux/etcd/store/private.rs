//! Reads and writes the store's *private values*: metadata outside the key space, in which the gateways
//! keep users, members and token state.
//!
//! One version covers all of them. The store's *guard* flag records that authentication is enabled.

use std::sync::Arc;

use bytes::Bytes;
use ostrakon_linux::kv::{Extension, LeaseId, TOKENS_SLOT, USERS_SLOT};

use super::{Asker, Lanes, Store};
use crate::error::{Error, Result};
use crate::limits::Account;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Slot {
    Users = USERS_SLOT,
    Members = 1,
    Tokens = TOKENS_SLOT,
}

/// A version of the private values. A request with a stamp is executed only while that version is current.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Stamp {
    /// Identifies the connection, because the store may be upgraded or replaced between two connections.
    pub(super) mount: LeaseId,
    /// `None` in a store of format 2.
    pub(super) version: Option<u64>,
}

impl Stamp {
    pub(crate) const fn has_values(self) -> bool {
        self.version.is_some()
    }
}

/// A consistent snapshot of the private values. A corrupt value is `None`.
pub(crate) struct Private {
    pub(crate) stamp: Stamp,
    pub(crate) is_guarded: bool,
    pub(crate) users: Option<Bytes>,
    pub(crate) members: Option<Bytes>,
    pub(crate) tokens: Option<Bytes>,
}

impl Store {
    /// The current stamp, and whether the store is guarded.
    pub(crate) async fn stamp(&self, account: &Arc<Account>) -> Result<(Stamp, bool)> {
        let mount = self.link.connection().await.own_lease();
        let asker = Asker {
            account,
            stamp: Some(Stamp { mount, version: None }),
        };
        let status = self.status(asker).await?;
        let version = status.and_then(|status| status.private_version);
        Ok((
            Stamp { mount, version },
            status.is_some_and(|status| status.is_guarded),
        ))
    }

    /// Reads all values at `stamp`. Fails with `Outdated` if they have changed.
    pub(crate) async fn private(
        &self,
        account: &Arc<Account>,
        stamp: Stamp,
        is_guarded: bool,
    ) -> Result<Private> {
        let asker = Asker {
            account,
            stamp: Some(stamp),
        };
        let (users, members, tokens) = tokio::try_join!(
            self.value(asker, Slot::Users),
            self.value(asker, Slot::Members),
            self.value(asker, Slot::Tokens)
        )?;
        Ok(Private {
            stamp,
            is_guarded,
            users,
            members,
            tokens,
        })
    }

    async fn value(&self, asker: Asker<'_>, slot: Slot) -> Result<Option<Bytes>> {
        if !asker.stamp.is_some_and(Stamp::has_values) {
            return Ok(Some(Bytes::new()));
        }
        match self
            .extension(asker, Lanes::Urgent, Extension::GetPrivate { slot: slot as u8 })
            .await
        {
            Err(Error::Corrupt) => Ok(None),
            reply => Ok(Some(
                reply?
                    .loose
                    .pop()
                    .map_or_else(Bytes::new, |entry| entry.value.into()),
            )),
        }
    }

    pub(crate) async fn set_private(&self, asker: Asker<'_>, slot: Slot, value: &[u8]) -> Result<()> {
        self.change_private(
            asker,
            Extension::SetPrivate {
                slot: slot as u8,
                value,
            },
        )
        .await
    }

    pub(crate) async fn set_guard(&self, asker: Asker<'_>, is_guarded: bool) -> Result<()> {
        self.change_private(asker, Extension::Guard(is_guarded)).await
    }

    async fn change_private(&self, asker: Asker<'_>, change: Extension<'_>) -> Result<()> {
        if !asker.stamp.is_some_and(Stamp::has_values) {
            return Err(Error::OldFormat);
        }
        self.extension(asker, Lanes::Ordinary, change).await.map(drop)
    }
}

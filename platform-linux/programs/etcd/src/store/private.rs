//! Reads and writes the store's *private values*: metadata outside the key space, in which the gateways
//! keep users, members and token state.
//!
//! One version covers all of them. The store's *guard* flag records that authentication is enabled.
//!
//! They also hold the mark of an unfinished import. Every call needs current private values, so refusing to
//! read them keeps all clients from a partial store.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use ostrakon_host::kv::{Extension, IMPORT_SLOT, LeaseId, TOKENS_SLOT, USERS_SLOT};

use super::{Lanes, Requester, Store};
use crate::error::{Error, Result};
use crate::limits::Account;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Slot {
    Users = USERS_SLOT,
    Members = 1,
    Tokens = TOKENS_SLOT,
    Import = IMPORT_SLOT,
}

/// A version of the private values. A request with a stamp is executed only while that version is current.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct MetadataStamp {
    /// Identifies the connection, because the store may be upgraded or replaced between two connections.
    pub(super) mount: LeaseId,
    /// `None` in a store of format 2.
    pub(super) version: Option<u64>,
}

impl MetadataStamp {
    /// Whether the store's format supports private values.
    pub(crate) const fn has_values(self) -> bool {
        self.version.is_some()
    }
}

/// A consistent snapshot of the private values. A corrupt value is `None`.
pub(crate) struct PrivateValues {
    pub(crate) stamp: MetadataStamp,
    pub(crate) is_guarded: bool,
    pub(crate) users: Option<Bytes>,
    pub(crate) members: Option<Bytes>,
    pub(crate) tokens: Option<Bytes>,
}

impl Store {
    /// The current stamp, and whether authentication is enabled.
    pub(crate) async fn stamp(&self, account: &Arc<Account>) -> Result<(MetadataStamp, bool)> {
        let mount = self.link.connection().await.own_lease();
        // This stamp has no version. It only ensures that the status comes from the connection `mount`.
        let requester = Requester {
            account,
            stamp: Some(MetadataStamp { mount, version: None }),
        };
        let status = self.status(requester).await?;
        let version = status.private_version;
        Ok((MetadataStamp { mount, version }, status.is_guarded))
    }

    /// Reads all values at `stamp`. Fails with `Outdated` if they have changed, and with
    /// `UnfinishedImport` during an import.
    pub(crate) async fn private(
        &self,
        account: &Arc<Account>,
        stamp: MetadataStamp,
        is_guarded: bool,
    ) -> Result<PrivateValues> {
        let requester = Requester {
            account,
            stamp: Some(stamp),
        };
        let ((), users, members, tokens) = tokio::try_join!(
            self.require_finished_import(requester),
            self.value(requester, Slot::Users),
            self.value(requester, Slot::Members),
            self.value(requester, Slot::Tokens)
        )?;
        Ok(PrivateValues {
            stamp,
            is_guarded,
            users,
            members,
            tokens,
        })
    }

    /// Queries the leader's status, and fails during an import.
    pub(super) async fn check_status(&self, account: &Arc<Account>) -> Result<()> {
        loop {
            let checked = async {
                let stamp = Some(self.stamp(account).await?.0);
                self.require_finished_import(Requester { account, stamp }).await
            };
            match checked.await {
                // The values or the connection have changed between the two requests, so try again.
                Err(Error::Outdated) => {}
                checked => return checked,
            }
        }
    }

    async fn require_finished_import(&self, requester: Requester<'_>) -> Result<()> {
        // The mark cannot change without the stamp, so a health check usually needs no second round trip.
        let known = || self.without_import.lock().unwrap_or_else(PoisonError::into_inner);
        if *known() == requester.stamp {
            return Ok(());
        }

        match self.value(requester, Slot::Import).await? {
            Some(mark) if mark.is_empty() => *known() = requester.stamp,
            Some(_) => return Err(Error::UnfinishedImport),
            None => {}
        }
        Ok(())
    }

    async fn value(&self, requester: Requester<'_>, slot: Slot) -> Result<Option<Bytes>> {
        // An old format has no private values. They count as empty, because `None` would mean corrupt.
        if !requester.stamp.is_some_and(MetadataStamp::has_values) {
            return Ok(Some(Bytes::new()));
        }

        match self
            .extension(
                requester,
                Lanes::Urgent,
                Extension::GetPrivate { slot: slot as u8 },
            )
            .await
        {
            Err(Error::Corrupt) => Ok(None),
            reply => Ok(Some(
                reply?
                    .pending_entries
                    .pop()
                    .map_or_else(Bytes::new, |entry| entry.value.into()),
            )),
        }
    }

    pub(crate) async fn set_private(&self, requester: Requester<'_>, slot: Slot, value: &[u8]) -> Result<()> {
        self.change_private(
            requester,
            Extension::SetPrivate {
                slot: slot as u8,
                value,
            },
        )
        .await
    }

    pub(crate) async fn set_guard(&self, requester: Requester<'_>, is_guarded: bool) -> Result<()> {
        self.change_private(requester, Extension::Guard(is_guarded)).await
    }

    async fn change_private(&self, requester: Requester<'_>, change: Extension<'_>) -> Result<()> {
        if !requester.stamp.is_some_and(MetadataStamp::has_values) {
            return Err(Error::OldFormat);
        }
        self.extension(requester, Lanes::Ordinary, change).await.map(drop)
    }
}

//! Removes a client's key from a lock or election queue (`queue.rs`) when the client stops waiting.
//!
//! Clients retry calls that time out, so several calls may share a key, even on different gateways. The
//! key is deleted when its last call here ends, unless any of them may have acquired the lock.
//!
//! The key therefore stays if:
//!
//! - a call has acquired the lock;
//! - an untracked call has put the key, and the gateway has not seen it waiting since; or
//! - the key is put again before the deletion arrives. A delayed deletion could otherwise release a later
//!   call's lock.
//!
//! Shutdown fails each waiting call with `server stopped`, and waits for the deletions.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::queue::{deletion, only_if};
use super::{Caller, kv, revision_of};
use crate::error::{Error, Result};
use crate::limits::Resource;
use crate::proto::{Compare, CompareTarget, PutRequest};

/// The queue keys for which this gateway has calls in progress.
#[derive(Default)]
pub(super) struct Waiters(Mutex<HashMap<Bytes, KeyWaiters>>);

#[derive(Default)]
struct KeyWaiters {
    /// A deletion in flight counts as a call.
    calls: usize,
    key: KnownKey,
}

/// What the calls have learned about a key since its creation.
#[derive(Default)]
struct KnownKey {
    created: i64,
    modified: i64,
    version: i64,
    /// The puts by these calls. Any other put may belong to a call that has acquired the lock.
    own_puts: i64,
    /// The number of other puts when the key was last seen behind another one. The calls that made them had
    /// not acquired the lock by then, so these puts do not prevent a deletion.
    harmless_puts: i64,
    /// A call saw the key at the head of the queue, so its client may hold the lock.
    was_first: bool,
    /// The value of `modified` when a deletion was last sent. Each version of the key gets only one attempt.
    abandoned: i64,
}

impl KnownKey {
    const fn other_puts(&self) -> i64 {
        self.version - self.own_puts
    }

    const fn should_delete(&self) -> bool {
        // Every put raises the key's version, so `other_puts` reveals retries through other gateways.
        !self.was_first && self.other_puts() <= self.harmless_puts && self.abandoned < self.modified
    }
}

impl Waiters {
    fn all(&self) -> MutexGuard<'_, HashMap<Bytes, KeyWaiters>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One lock or campaign call. Dropping the last one for a key triggers the cleanup.
pub(super) struct Waiter {
    caller: Caller,
    pub(super) key: Bytes,
    /// The key's creation revision. 0 until the put is acknowledged.
    pub(super) created: i64,
}

impl Waiter {
    /// Puts the key, even if it exists. Its new revision makes an earlier call's in-flight deletion fail,
    /// which could otherwise release the lock that this call acquires.
    pub(super) async fn enqueue(caller: &Caller, put: PutRequest) -> Result<Self> {
        let claim = caller.account.claim(Resource::Requests, 1)?;
        caller
            .gateway
            .waiters
            .all()
            .entry(put.key.clone())
            .or_default()
            .calls += 1;
        let mut waiter = Self {
            caller: caller.clone(),
            key: put.key.clone(),
            created: 0,
        };

        // A separate task records the outcome even if the call is cancelled.
        let taken = tokio::spawn(async move {
            let _claim = claim;
            let response = kv::put(&waiter.caller, put).await?;
            let modified = revision_of(response.header.as_ref()) as i64;
            let (created, version) = response.prev_kv.map_or((modified, 1), |earlier| {
                (earlier.create_revision, earlier.version + 1)
            });

            waiter.created = created;
            waiter.note(|key| {
                key.own_puts += 1;
                key.modified = key.modified.max(modified);
                key.version = key.version.max(version);
            });
            Ok(waiter)
        });
        taken.await.unwrap_or(Err(Error::Stopped))
    }

    pub(super) fn note_waiting(&self) {
        self.note(|key| key.harmless_puts = key.other_puts());
    }

    pub(super) fn note_first(&self) {
        self.note(|key| key.was_first = true);
    }

    /// Does nothing if the key was deleted and created again since the put of this call.
    fn note(&self, change: impl FnOnce(&mut KnownKey)) {
        let mut waiters = self.caller.gateway.waiters.all();
        let key = &mut waiters.get_mut(&self.key).expect("an open call has a member").key;
        if key.created < self.created {
            *key = KnownKey {
                created: self.created,
                ..KnownKey::default()
            };
        }

        if key.created == self.created {
            change(key);
        }
    }

    /// Deletes the key unless it was put again. If that fails, the key expires with its lease. Skips
    /// authorization: the client may have lost its permissions, and must still not get the lock.
    fn abandon(&self, modified: i64) {
        let is_unchanged = Compare {
            target: CompareTarget::Mod.into(),
            mod_revision: modified,
            key: self.key.clone(),
            ..Compare::default()
        };
        let leave = only_if(is_unchanged, deletion(self.key.clone()).into());

        // The deletion counts as a request, so that a shutdown waits for it. It may exceed the quota.
        let mut claim = self.caller.account.open(Resource::Requests);
        claim.overdraw(1);
        // This waiter inherits the count in `calls`. Dropping it repeats the check, for puts made meanwhile.
        let cleanup = Self {
            caller: self.caller.clone(),
            key: self.key.clone(),
            created: self.created,
        };
        tokio::spawn(async move {
            let _ = kv::internal_txn(&cleanup.caller, leave).await;
            drop((cleanup, claim));
        });
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut waiters = self.caller.gateway.waiters.all();
        let entry = waiters.get_mut(&self.key).expect("an open call has a member");
        if entry.calls > 1 {
            entry.calls -= 1;
        } else if entry.key.should_delete() {
            let modified = entry.key.modified;
            entry.key.abandoned = modified;
            // Unlock first: during shutdown, the runtime drops the new task at once, which re-enters here.
            drop(waiters);
            self.abandon(modified);
        } else {
            waiters.remove(&self.key);
        }
    }
}

//! Checks a long-lived reader, such as a watch, again whenever users, roles or authentication change.
//!
//! Events do not come with a stamped request. So before they are sent, the gateway makes sure that its users
//! are at least as new as those events, and a revoked client gets nothing that was written afterwards.
//!
//! The response to any transaction through this gateway shows whether its users are current. Otherwise all
//! streams share one status request, which delays the events by a round trip to the leader.

use std::sync::Arc;

use tokio::sync::watch;

use super::Caller;
use super::access::AuthContext;
use super::registry::Registry;
use crate::auth::RequiredPermission;
use crate::error::Result;

pub(super) struct Standing<'a> {
    caller: &'a Caller,
    changes: watch::Receiver<Option<Arc<Registry>>>,
    is_due: bool,
}

impl<'a> Standing<'a> {
    /// Must precede the reader's first permission check.
    pub(super) fn new(caller: &'a Caller) -> Self {
        Self {
            caller,
            changes: caller.gateway.registry.changes(),
            is_due: false,
        }
    }

    /// Resolves when `recheck` has work.
    pub(super) async fn changed(&mut self) {
        let _ = self.changes.changed().await;
        self.is_due = true;
    }

    /// Learns of all changes that preceded `revision`, which the feed has received.
    pub(super) async fn catch_up(&self, revision: u64) -> Result<()> {
        let gateway = &self.caller.gateway;
        let reached = || gateway.feed.horizon().max(revision);
        gateway
            .registry
            .current_through(revision, reached)
            .await
            .map(drop)
    }

    /// The client's rights, if they may have changed since the last call. An error denies it everything.
    pub(super) fn recheck(&mut self) -> Option<Result<AuthContext>> {
        let last = self.changes.borrow_and_update();
        if !std::mem::take(&mut self.is_due) && !last.has_changed() {
            return None;
        }
        Some(AuthContext::of_watcher(self.caller, last.clone()?))
    }

    /// Fails if a change has taken this permission away.
    pub(super) fn demand(&mut self, need: &RequiredPermission) -> Result<()> {
        match self.recheck() {
            Some(context) => Ok(context?.rights().demand(need)?),
            None => Ok(()),
        }
    }
}

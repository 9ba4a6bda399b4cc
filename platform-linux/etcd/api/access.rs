//! Decides whether a call is permitted.
//!
//! The front decides by its copy of the users, and stamps the request with that copy. The store
//! refuses the request if the users have changed since, and the front then decides again. So a
//! change on one front holds at once on all, and an ordinary request costs no further one.

use std::sync::Arc;
use std::time::Duration;

use ostrakon_linux::clock::unix_ms;

use super::Caller;
use super::maintenance::HEALTH_TIME;
use super::registry::Registry;
use crate::auth::{Rights, Who};
use crate::error::{AuthError, Error, Result};

/// What a client has shown.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) token: Option<Arc<str>>,
    pub(super) common_name: Option<Arc<str>>,
}

/// A client, and one state of the users.
pub(super) struct Pass {
    /// Its requests have the stamp of that state.
    pub(super) caller: Caller,
    pub(super) registry: Arc<Registry>,
    /// `None` while authentication is off.
    who: Option<Who>,
}

impl Pass {
    pub(super) fn new(caller: &Caller, registry: Arc<Registry>) -> Result<Self> {
        let who = registry
            .is_enabled
            .then(|| identify(caller, &registry))
            .transpose()?;
        Ok(Self {
            caller: caller.stamped(&registry),
            registry,
            who,
        })
    }

    pub(super) fn rights(&self) -> Rights<'_> {
        match self.who {
            Some(who) => Rights::Of(self.registry.users().expect("they have told who it is"), who),
            None => Rights::All,
        }
    }
}

/// A token counts before a certificate.
fn identify(caller: &Caller, registry: &Registry) -> Result<Who> {
    let (users, shown) = (registry.users()?, &caller.credentials);
    let Some(token) = &shown.token else {
        return Ok(users.who(shown.common_name.as_deref().map(str::as_bytes)));
    };
    let user = caller
        .front
        .token_uses
        .admit(token, &registry.tokens, &users.directory, unix_ms());
    Ok(users.who(Some(&user.ok_or(AuthError::InvalidToken)?.name)))
}

/// Runs work that checks its rights, and then sends a request with the stamp. The work is repeated
/// if it has had an old copy of the users.
pub(super) async fn permitted<T, F>(caller: &Caller, work: impl Fn(Pass) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let cache = &caller.front.registry;
    let mut registry = cache.any().await?;
    loop {
        let refusal = match Pass::new(caller, Arc::clone(&registry)) {
            Err(refusal) => refusal,
            Ok(pass) => match work(pass).await {
                Err(refusal @ (Error::Outdated | Error::Auth(_))) => refusal,
                done => return done,
            },
        };
        let fresh = cache.fresh().await?;
        if Arc::ptr_eq(&fresh, &registry) && !matches!(refusal, Error::Outdated)
            || fresh.is_enabled && fresh.users().is_err()
        {
            return Err(if fresh.users().is_err() {
                Error::Corrupt
            } else {
                refusal
            });
        }
        registry = fresh;
    }
}

/// Waits for an event. The client's token counts as in use meanwhile, because the call needs it again.
pub(super) async fn keeping_token<T>(caller: &Caller, wait: impl Future<Output = T>) -> T {
    let interval = Duration::from_secs(caller.front.settings.auth_token_ttl.into()) / 4;
    let mut wait = std::pin::pin!(wait);
    loop {
        match tokio::time::timeout(interval, &mut wait).await {
            Ok(done) => return done,
            Err(_) => drop(
                caller
                    .front
                    .registry
                    .last()
                    .map(|registry| Pass::new(caller, registry)),
            ),
        }
    }
}

/// For a call that sends no request with a stamp.
pub(super) async fn fresh_pass(caller: &Caller) -> Result<Pass> {
    Pass::new(caller, caller.front.registry.fresh().await?)
}

pub(crate) async fn demand_root(caller: &Caller) -> Result<()> {
    Ok(fresh_pass(caller).await?.rights().demand_root()?)
}

/// For a call that must answer without a leader, or from a stuck store.
pub(super) async fn recent(caller: &Caller) -> Option<Arc<Registry>> {
    let (cache, link) = (&caller.front.registry, &caller.store().link);
    if link.is_leaderless() || !link.has_leader() && cache.last().is_some() {
        return cache.last();
    }
    let fresh = tokio::time::timeout(HEALTH_TIME, cache.fresh()).await;
    fresh.ok().and_then(Result::ok).or_else(|| cache.last())
}

/// For a call that tells only of the store's health. It passes while the users cannot be read.
pub(super) fn demand_name_if_known(caller: &Caller, registry: Option<Arc<Registry>>) -> Result<()> {
    match registry.filter(|registry| registry.users().is_ok()) {
        Some(registry) => Ok(Pass::new(caller, registry)?.rights().demand_name()?),
        None => Ok(()),
    }
}

//! Authenticates and authorizes calls, optimistically.
//!
//! The gateway checks a call against its cached users (the `Registry`), and *stamps* the store request
//! with that cache's version. The store rejects a stale stamp, and the gateway then refreshes and checks
//! again. So a permission change takes effect on all gateways at once, without an extra round trip per
//! request. While authentication is off, the connection's `Admission` decides instead.

use std::sync::Arc;
use std::time::Duration;

use ostrakon_linux_shim::clock::unix_ms;

use super::Caller;
use super::maintenance::HEALTH_TIMEOUT;
use super::registry::Registry;
use crate::auth::{Identity, Rights};
use crate::error::{AuthError, Error, Result};

/// The auth token and certificate name that a client has presented.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) token: Option<Arc<str>>,
    pub(super) common_name: Option<Arc<str>>,
}

/// A client's identity, resolved against one version of the users.
pub(super) struct AuthContext {
    /// Its requests are stamped with that version.
    pub(super) caller: Caller,
    pub(super) registry: Arc<Registry>,
    /// `None` while authentication is off.
    identity: Option<Identity>,
}

/// Whether a token that was unused for its TTL still counts.
#[derive(Clone, Copy)]
enum Expiry {
    Enforced,
    Ignored,
}

impl AuthContext {
    pub(super) fn new(caller: &Caller, registry: Arc<Registry>) -> Result<Self> {
        Self::with(caller, registry, Expiry::Enforced)
    }

    /// For a watch, which outlives its token's TTL, but not its revocation.
    pub(super) fn of_watcher(caller: &Caller, registry: Arc<Registry>) -> Result<Self> {
        Self::with(caller, registry, Expiry::Ignored)
    }

    fn with(caller: &Caller, registry: Arc<Registry>, expiry: Expiry) -> Result<Self> {
        demand_admitted(caller, Some(&registry))?;
        let identity = if registry.is_enabled {
            Some(identify(caller, &registry, expiry)?)
        } else {
            None
        };
        Ok(Self {
            caller: caller.stamped(&registry),
            registry,
            identity,
        })
    }

    pub(super) fn rights(&self) -> Rights<'_> {
        match self.identity {
            Some(identity) => Rights::Of(self.registry.users().expect("they have told who it is"), identity),
            None => Rights::All,
        }
    }
}

/// Requires an admitted connection while authentication is off.
///
/// Without a `registry`, it is unknown whether authentication is on, so any other connection is refused.
pub(super) fn demand_admitted(caller: &Caller, registry: Option<&Registry>) -> Result<()> {
    match registry {
        _ if caller.admission.is_granted() => Ok(()),
        Some(registry) if registry.is_enabled => Ok(()),
        Some(_) => caller.admission.demand(),
        None => Err(caller.gateway.registry.why_unread()),
    }
}

/// A token takes precedence over a client certificate.
fn identify(caller: &Caller, registry: &Registry, expiry: Expiry) -> Result<Identity> {
    let users = registry.users()?;
    let credentials = &caller.credentials;
    let Some(token) = &credentials.token else {
        return Ok(users.identity(credentials.common_name.as_deref().map(str::as_bytes)));
    };

    let tokens = &registry.tokens;
    let user = match expiry {
        Expiry::Enforced => caller
            .gateway
            .token_uses
            .admit(token, tokens, &users.directory, unix_ms()),
        Expiry::Ignored => tokens.verify(token, &users.directory).map(|login| login.user),
    };
    Ok(users.identity(Some(&user.ok_or(AuthError::InvalidToken)?.name)))
}

/// Runs `work`, which must check permissions and then send a stamped request. Retries if the cached users
/// were stale. A denial is returned only after a refresh has confirmed the cache.
pub(super) async fn permitted<T, F>(caller: &Caller, work: impl Fn(AuthContext) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let cache = &caller.gateway.registry;
    let mut registry = cache.cached_or_load().await?;
    loop {
        let refusal = match AuthContext::new(caller, Arc::clone(&registry)) {
            Err(refusal) => refusal,
            Ok(context) => match work(context).await {
                Err(refusal @ (Error::Outdated | Error::Auth(_))) => refusal,
                done => return done,
            },
        };

        // The refusal is final if the cache was current: the refresh then returns the same `Arc`. A stale
        // stamp is always retried. Unreadable users would refuse every retry, so they end the loop too.
        let fresh = cache.fresh().await?;
        if (Arc::ptr_eq(&fresh, &registry) && !matches!(refusal, Error::Outdated))
            || (fresh.is_enabled && fresh.users().is_err())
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

/// Keeps the client's token from expiring during a long wait, because the call needs it afterwards.
pub(super) async fn keeping_token<T>(caller: &Caller, wait: impl Future<Output = T>) -> T {
    let interval = Duration::from_secs(caller.gateway.settings.auth_token_ttl.into()) / 4;
    let mut wait = std::pin::pin!(wait);
    loop {
        match tokio::time::timeout(interval, &mut wait).await {
            Ok(done) => return done,
            Err(_) => {
                if let Some(registry) = caller.gateway.registry.last() {
                    // Authenticating counts as a use of the token.
                    drop(AuthContext::new(caller, registry));
                }
            }
        }
    }
}

/// Authenticates against freshly read users, for calls that cannot rely on a stamped request.
pub(super) async fn fresh_context(caller: &Caller) -> Result<AuthContext> {
    AuthContext::new(caller, caller.gateway.registry.fresh().await?)
}

pub(crate) async fn demand_root(caller: &Caller) -> Result<()> {
    Ok(fresh_context(caller).await?.rights().demand_root()?)
}

/// Fresh metadata if available in time, or else the cache. For calls that must respond without a leader,
/// or from a stuck store.
pub(super) async fn fresh_or_cached(caller: &Caller) -> Option<Arc<Registry>> {
    let cache = &caller.gateway.registry;
    let link = &caller.store().link;
    if link.is_leaderless() || (!link.has_leader() && cache.last().is_some()) {
        return cache.last();
    }

    let fresh = tokio::time::timeout(HEALTH_TIMEOUT, cache.fresh()).await;
    fresh.ok().and_then(Result::ok).or_else(|| cache.last())
}

/// Requires authentication unless the users are unreadable. For calls that only report the store's health.
pub(super) fn demand_name_if_known(caller: &Caller, registry: Option<Arc<Registry>>) -> Result<()> {
    demand_admitted(caller, registry.as_deref())?;
    match registry.filter(|registry| registry.users().is_ok()) {
        Some(registry) => Ok(AuthContext::new(caller, registry)?
            .rights()
            .demand_authenticated()?),
        None => Ok(()),
    }
}

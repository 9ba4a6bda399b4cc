//! etcd's `Auth` service: logins, and the management of users and roles.
//!
//! All users and roles are one metadata value in the store. A change rewrites it, conditional on the
//! version that was read, and is retried after a conflict (`Error::Outdated`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ostrakon_cli::front::log;
use ostrakon_linux_shim::clock::unix_ms;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::store::limit::Limit;
use prost::Message;

use super::Caller;
use super::access::{self, AuthContext};
use crate::auth::token::SharedTokens;
use crate::auth::{Change, ROOT, password};
use crate::error::{AuthError, Error, Result};
use crate::log::RateLimitedLog;
use crate::proto::{
    AuthStatusResponse, Directory, Done, Empty, GrantPermission, GrantRole, Header, Login, LoginResponse,
    Named, NewPassword, NewUser, Permission, PermissionType, PermissionsResponse, RevokePermission,
    RevokeRole, RoleName, RolesResponse, User, UsersResponse,
};
use crate::store::{NO_END, Slot};

/// The user name is part of each token, and so must fit in a request header.
const NAME_BYTES_MAX: usize = 4096;

/// The log shows this much of the name in a failed login.
const LOGGED_NAME_CHARS_MAX: usize = 64;

/// How often per token TTL the gateway checks for token uses to publish.
const SHARES_PER_TTL: u32 = 8;

static WRONG_LOGIN: RateLimitedLog = RateLimitedLog::new();

/// A response header with the newest revision that this gateway knows.
fn header(caller: &Caller) -> Option<Header> {
    caller.header(caller.store().known_revision())
}

fn texts<'a>(names: impl Iterator<Item = &'a Bytes>) -> Vec<String> {
    names
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}

/// Stores `directory`. Fails with `Error::Outdated` if the metadata has changed since `context` was read.
async fn save(context: &AuthContext, directory: &Directory) -> Result<()> {
    let bytes = directory.encode_to_vec();
    match context
        .caller
        .store()
        .set_private(context.caller.requester(), Slot::Users, &bytes)
        .await
    {
        Err(Error::OverLimit(Limit::Request)) => Err(Error::Invalid(format!(
            "users and roles would take {} bytes, more than the store's request limit. Remove some, or see \
             `ostrakon grow`",
            bytes.len()
        ))),
        saved => saved,
    }
}

/// Requires root, and runs `work` on fresh metadata. Retries after a concurrent change.
async fn as_root<F>(caller: &Caller, work: impl Fn(AuthContext) -> F) -> Result<Done>
where
    F: Future<Output = Result<()>>,
{
    // Concurrent changes on one gateway would only force each other to retry.
    let _guard = caller.gateway.auth_change_lock.lock().await;
    loop {
        let context = access::fresh_context(caller).await?;
        context.rights().demand_root()?;
        match work(context).await {
            Err(Error::Outdated) => {}
            done => break done?,
        }
    }

    // This gateway's watches learn of the change at once. After a failure, the next refresh tells them.
    let _ = caller.gateway.registry.fresh().await;
    Ok(Done {
        header: header(caller),
    })
}

/// Applies a change to the users and roles. It writes nothing if they would stay the same.
async fn change(caller: &Caller, change: Change) -> Result<Done> {
    let change = &change;
    let work = move |context: AuthContext| async move {
        match context
            .registry
            .users()?
            .directory
            .with_change(change, context.registry.is_enabled)?
        {
            Some(next) => save(&context, &next).await,
            None => Ok(()),
        }
    };
    as_root(caller, work).await
}

/// Without a root user, nobody could manage users or disable authentication again.
fn demand_root_user(directory: &Directory) -> Result<()> {
    let root = directory.user(ROOT).or(Err(AuthError::NoRootUser))?;
    if !root.has_role(ROOT) {
        return Err(AuthError::NoRootRole.into());
    }
    Ok(())
}

pub(crate) async fn enable(caller: &Caller, _: Empty) -> Result<Done> {
    // `as_root` repeats `work`, and this flag carries over between the attempts.
    let has_new_key = &AtomicBool::new(false);
    let work = move |context: AuthContext| async move {
        let registry = &context.registry;
        let store = context.caller.store();
        let requester = context.caller.requester();
        if registry.is_enabled {
            return Ok(());
        } else if !registry.stamp.has_values() {
            // The store's format is too old for *private values*, which hold the gateway's metadata.
            return Err(Error::OldFormat);
        }
        demand_root_user(&registry.users()?.directory)?;

        // Replace the signing key first, so that tokens from an earlier enabled period stay invalid. That
        // changes the metadata version, hence the retry.
        if !has_new_key.load(Ordering::Relaxed) {
            store
                .set_private(requester, Slot::Tokens, &SharedTokens::fresh().encode_to_vec())
                .await?;
            has_new_key.store(true, Ordering::Relaxed);
            return Err(Error::Outdated);
        }

        // The store's *guard* flag is what switches authentication on, for all gateways.
        store.set_guard(requester, true).await?;
        log("authentication is enabled");
        Ok(())
    };
    as_root(caller, work).await
}

pub(crate) async fn disable(caller: &Caller, _: Empty) -> Result<Done> {
    let work = |context: AuthContext| async move {
        if context.registry.is_enabled {
            context
                .caller
                .store()
                .set_guard(context.caller.requester(), false)
                .await?;
            log("authentication is disabled");

            // Best effort: only etcd's auth revision remains to be incremented, and nothing depends on it.
            // The client itself may no longer be admitted.
            let itself = Caller::internal(Arc::clone(&caller.gateway));
            if let Ok(context) = access::fresh_context(&itself).await {
                let _ = save(
                    &context,
                    &context.registry.users()?.directory.with_next_revision(),
                )
                .await;
            }
        }
        Ok(())
    };
    as_root(caller, work).await
}

pub(crate) async fn status(caller: &Caller, _: Empty) -> Result<AuthStatusResponse> {
    let registry = access::fresh_context(caller).await?.registry;
    let auth_revision = registry.users()?.directory.auth_revision();
    Ok(AuthStatusResponse {
        header: header(caller),
        enabled: registry.is_enabled,
        auth_revision,
    })
}

/// The token is bound to the password hash that was checked, so a concurrent password change invalidates it.
pub(crate) async fn authenticate(caller: &Caller, login: Login) -> Result<LoginResponse> {
    let mut registry = caller.gateway.registry.fresh().await?;
    access::demand_admitted(caller, Some(&registry))?;
    if !registry.is_enabled {
        return Err(AuthError::NotEnabled.into());
    }

    let user = match registry.users()?.directory.user(login.name.as_bytes()) {
        Ok(user) if !user.has_password() => return Err(AuthError::NoPassword.into()),
        Ok(user) => {
            let matches = password::matches(login.password, user.password.clone()).await?;
            matches.then(|| user.clone())
        }
        Err(_) => None,
    };
    let Some(user) = user else {
        let name = printable(login.name.chars().take(LOGGED_NAME_CHARS_MAX).collect::<String>());
        WRONG_LOGIN.log(format_args!(
            "authentication failed for user \"{name}\" from {}",
            caller.origin
        ));
        return Err(AuthError::Failed.into());
    };

    loop {
        if let Some(token) = registry.tokens.issue(&user, unix_ms()) {
            return Ok(LoginResponse {
                header: header(caller),
                token,
            });
        }

        // There is no signing key yet, as when an import has enabled authentication.
        let stamped = caller.stamped(&registry);
        let tokens = SharedTokens::fresh().encode_to_vec();
        match caller
            .store()
            .set_private(stamped.requester(), Slot::Tokens, &tokens)
            .await
        {
            // After a conflict, another gateway may have stored a key. Either way, read it and try again.
            Ok(()) | Err(Error::Outdated) => registry = caller.gateway.registry.fresh().await?,
            Err(error) => return Err(error),
        }
    }
}

/// Background task: publishes recent token uses, so that other gateways do not expire those tokens.
pub(crate) async fn publish_token_uses(caller: &Caller) {
    let gateway = &caller.gateway;
    loop {
        tokio::time::sleep(Duration::from_secs(gateway.settings.auth_token_ttl.into()) / SHARES_PER_TTL)
            .await;
        let Some(registry) = gateway.registry.last() else {
            continue;
        };

        if let Some(next) = gateway.token_uses.share(&registry.tokens, unix_ms()) {
            // After a failure, the next round tries again.
            let _ = gateway
                .store
                .set_private(
                    caller.stamped(&registry).requester(),
                    Slot::Tokens,
                    &next.encode_to_vec(),
                )
                .await;
            let _ = gateway.registry.fresh().await;
        }
    }
}

/// Checks for root first, so that other clients cannot load the bcrypt threads this way.
async fn hash(caller: &Caller, password: String) -> Result<Bytes> {
    access::demand_root(caller).await?;
    password::hash(password, caller.gateway.settings.bcrypt_cost).await
}

pub(crate) async fn add_user(caller: &Caller, request: NewUser) -> Result<Done> {
    if request.name.len() > NAME_BYTES_MAX {
        let length = request.name.len();
        return Err(Error::Invalid(format!(
            "the name has {length} bytes, expected at most {NAME_BYTES_MAX}"
        )));
    }

    let mut user = User {
        name: request.name.into(),
        options: Some(request.options.unwrap_or_default()),
        ..User::default()
    };
    if user.has_password() {
        user.password = hash(caller, request.password).await?;
    }

    change(caller, Change::AddUser(user)).await
}

pub(crate) async fn change_password(caller: &Caller, request: NewPassword) -> Result<Done> {
    // Without a password, the client supplies its hash.
    let hash = if request.password.is_empty() {
        BASE64_STANDARD
            .decode(request.hashed_password)
            .or(Err(AuthError::NoPassword))?
            .into()
    } else {
        hash(caller, request.password).await?
    };
    change(
        caller,
        Change::SetPassword {
            user: request.name.into(),
            hash,
        },
    )
    .await
}

pub(crate) async fn delete_user(caller: &Caller, request: Named) -> Result<Done> {
    change(caller, Change::DeleteUser(request.name.into())).await
}

pub(crate) async fn grant_role(caller: &Caller, request: GrantRole) -> Result<Done> {
    change(
        caller,
        Change::GrantRole {
            user: request.user.into(),
            role: request.role.into(),
        },
    )
    .await
}

pub(crate) async fn revoke_role(caller: &Caller, request: RevokeRole) -> Result<Done> {
    change(
        caller,
        Change::RevokeRole {
            user: request.name.into(),
            role: request.role.into(),
        },
    )
    .await
}

pub(crate) async fn add_role(caller: &Caller, request: Named) -> Result<Done> {
    change(caller, Change::AddRole(request.name.into())).await
}

pub(crate) async fn delete_role(caller: &Caller, request: RoleName) -> Result<Done> {
    change(caller, Change::DeleteRole(request.role.into())).await
}

pub(crate) async fn grant_permission(caller: &Caller, request: GrantPermission) -> Result<Done> {
    let permission = request.perm.ok_or(AuthError::PermissionNotGiven)?;
    change(
        caller,
        Change::GrantPermission {
            role: request.name.into(),
            permission,
        },
    )
    .await
}

pub(crate) async fn revoke_permission(caller: &Caller, request: RevokePermission) -> Result<Done> {
    let RevokePermission { role, key, range_end } = request;
    change(
        caller,
        Change::RevokePermission {
            role: role.into(),
            key,
            range_end,
        },
    )
    .await
}

/// Admits root, and any user for whom `is_concerned` is true.
async fn root_or_user(caller: &Caller, is_concerned: impl FnOnce(&User) -> bool) -> Result<AuthContext> {
    let context = access::fresh_context(caller).await?;
    if !context.rights().user().is_some_and(is_concerned) {
        context.rights().demand_root()?;
    }
    Ok(context)
}

pub(crate) async fn user(caller: &Caller, request: Named) -> Result<RolesResponse> {
    let context = root_or_user(caller, |user| user.name == request.name).await?;
    let user = context
        .registry
        .users()?
        .directory
        .user(request.name.as_bytes())?;
    Ok(RolesResponse {
        header: header(caller),
        roles: texts(user.roles.iter()),
    })
}

pub(crate) async fn role(caller: &Caller, request: RoleName) -> Result<PermissionsResponse> {
    let name = request.role.as_bytes();
    let context = root_or_user(caller, |user| user.has_role(name)).await?;
    let role = context.registry.users()?.directory.role(name)?;

    // The root role may do anything, whatever permissions are stored for it.
    let all = Permission {
        perm_type: PermissionType::ReadWrite.into(),
        key: Bytes::new(),
        range_end: NO_END.into(),
    };
    let perm = if name == ROOT {
        vec![all]
    } else {
        role.permissions.clone()
    };
    Ok(PermissionsResponse {
        header: header(caller),
        perm,
    })
}

pub(crate) async fn users(caller: &Caller, _: Empty) -> Result<UsersResponse> {
    let context = root_or_user(caller, |_| false).await?;
    let directory = &context.registry.users()?.directory;
    let users = texts(directory.users.iter().map(|user| &user.name));
    Ok(UsersResponse {
        header: header(caller),
        users,
    })
}

pub(crate) async fn roles(caller: &Caller, _: Empty) -> Result<RolesResponse> {
    let context = root_or_user(caller, |_| false).await?;
    let directory = &context.registry.users()?.directory;
    let roles = texts(directory.roles.iter().map(|role| &role.name));
    Ok(RolesResponse {
        header: header(caller),
        roles,
    })
}

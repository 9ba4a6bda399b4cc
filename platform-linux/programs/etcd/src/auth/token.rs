//! Signed auth tokens, which every gateway can verify.
//!
//! A token holds a random id, the login time and the user name. Its HMAC also covers the password hash,
//! so a password change revokes it. As in etcd, a token expires when it is unused for its TTL, so the
//! gateways share last-use times through the store.
//!
//! A gateway writes token use to the store when any token's stored time lags by a quarter of its lifetime.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use bytes::{Buf, Bytes};
use ostrakon_linux_shim::entropy;
use prost::Message;
use ring::hmac;

use crate::proto::{Directory, User};

/// The store keeps this many recent uses, about 40 KB. Other uses extend a token only on their own gateway.
const SHARED_USES_MAX: usize = 2_000;

const KEY_BYTES: usize = 32;

/// The token metadata in the store: the signing key, and last-use times.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SharedTokens {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    /// The last use of each token id, in Unix milliseconds.
    #[prost(btree_map = "fixed64, uint64", tag = "2")]
    uses: BTreeMap<u64, u64>,
}

/// The HMAC input. The hash and the name both vary in length, so the hash has a length prefix.
fn signed(body: &[u8], user: &User) -> Vec<u8> {
    [
        &(user.password.len() as u64).to_be_bytes(),
        &user.password[..],
        body,
    ]
    .concat()
}

impl SharedTokens {
    /// A new signing key, which invalidates all earlier tokens.
    pub(crate) fn fresh() -> Self {
        Self {
            key: entropy::bytes::<KEY_BYTES>().to_vec().into(),
            uses: BTreeMap::new(),
        }
    }

    fn key(&self) -> Option<hmac::Key> {
        (self.key.len() == KEY_BYTES).then(|| hmac::Key::new(hmac::HMAC_SHA256, &self.key))
    }

    /// `None` if there is no key yet.
    pub(crate) fn issue(&self, user: &User, now_ms: u64) -> Option<String> {
        let body = [&entropy::bytes::<8>()[..], &now_ms.to_be_bytes(), &user.name].concat();
        let signature = hmac::sign(&self.key()?, &signed(&body, user));
        Some(format!("{}.{}", BASE64.encode(&body), BASE64.encode(signature)))
    }

    /// Checks the signature, but not the expiry.
    pub(crate) fn verify<'a>(&self, token: &str, directory: &'a Directory) -> Option<Login<'a>> {
        let (body, signature) = token.split_once('.')?;
        let body = BASE64.decode(body).ok()?;
        let signature = BASE64.decode(signature).ok()?;

        let mut rest = &body[..];
        let id = rest.try_get_u64().ok()?;
        let issued_ms = rest.try_get_u64().ok()?;
        let user = directory.user(rest).ok()?;

        hmac::verify(&self.key()?, &signed(&body, user), &signature).ok()?;
        Some(Login { user, id, issued_ms })
    }
}

/// The content of a token.
pub(crate) struct Login<'a> {
    pub(crate) user: &'a User,
    id: u64,
    issued_ms: u64,
}

#[derive(Clone, Copy)]
struct Use {
    /// The last use that the other gateways know of.
    shared_ms: u64,
    last_ms: u64,
}

/// The last-use times of the tokens that this gateway has seen.
pub(crate) struct TokenUses {
    by_id: Mutex<BTreeMap<u64, Use>>,
    ttl_ms: u64,
}

impl TokenUses {
    pub(crate) fn new(ttl_ms: u64) -> Self {
        Self {
            by_id: Mutex::default(),
            ttl_ms,
        }
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<u64, Use>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Validates a token, records this use, and returns its user.
    pub(crate) fn admit<'a>(
        &self,
        token: &str,
        shared: &SharedTokens,
        directory: &'a Directory,
        now_ms: u64,
    ) -> Option<&'a User> {
        let Login { user, id, issued_ms } = shared.verify(token, directory)?;
        // The login counts as the first use. Later ones are known from the store, or only to this gateway.
        let shared_ms = shared
            .uses
            .get(&id)
            .map_or(issued_ms, |&used_ms| used_ms.max(issued_ms));

        let mut by_id = self.by_id();
        let last_ms = by_id.get(&id).map_or(shared_ms, |own| own.last_ms.max(shared_ms));
        if now_ms.saturating_sub(last_ms) > self.ttl_ms {
            return None;
        }

        by_id.insert(
            id,
            Use {
                shared_ms,
                last_ms: now_ms,
            },
        );
        Some(user)
    }

    /// Forgets expired tokens. Returns new metadata to store, if any token's shared last-use time lags by
    /// a quarter of the TTL.
    pub(crate) fn share(&self, shared: &SharedTokens, now_ms: u64) -> Option<SharedTokens> {
        let is_valid = |used_ms: u64| now_ms.saturating_sub(used_ms) <= self.ttl_ms;
        let mut by_id = self.by_id();
        by_id.retain(|_, own| is_valid(own.last_ms));

        // The lag is how far this gateway's last use of a token is ahead of what the other gateways know.
        let lag_ms = |id, own: &Use| {
            own.last_ms
                .saturating_sub(own.shared_ms.max(*shared.uses.get(id).unwrap_or(&0)))
        };
        // A new version makes every gateway reload the metadata, so small lags are not worth a write.
        if by_id.iter().all(|(id, own)| lag_ms(id, own) < self.ttl_ms / 4) {
            return None;
        }

        let mut uses = shared.uses.clone();
        uses.extend(
            by_id
                .iter()
                .filter(|(id, own)| lag_ms(id, own) > 0)
                .map(|(&id, own)| (id, own.last_ms)),
        );

        let mut uses: Vec<_> = uses
            .into_iter()
            .filter(|&(_, used_ms)| is_valid(used_ms))
            .collect();
        uses.sort_by_key(|&(_, used_ms)| std::cmp::Reverse(used_ms));
        uses.truncate(SHARED_USES_MAX);
        Some(SharedTokens {
            key: shared.key.clone(),
            uses: uses.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(password: &'static str) -> Directory {
        let user = |name: &'static str| User {
            name: name.into(),
            password: password.into(),
            ..User::default()
        };
        Directory {
            users: vec![user("app"), user("root")],
            ..Directory::default()
        }
    }

    #[test]
    fn rejects_tampered_or_foreign_token() {
        let shared = SharedTokens::fresh();
        let users = directory("hash");
        let uses = TokenUses::new(100);
        let [app, root] = [0, 1].map(|index| shared.issue(&users.users[index], 0).unwrap());
        assert_eq!(uses.admit(&app, &shared, &users, 1), Some(&users.users[0]));
        let mixed = format!(
            "{}.{}",
            root.split('.').next().unwrap(),
            app.split('.').nth(1).unwrap()
        );
        for token in [&mixed, &app[..app.len() - 3], "", ".", "AA.AA"] {
            assert_eq!(uses.admit(token, &shared, &users, 1), None, "{token}");
        }
        assert_eq!(uses.admit(&app, &shared, &directory("other hash"), 1), None);
        assert_eq!(uses.admit(&app, &SharedTokens::fresh(), &users, 1), None);
        assert_eq!(SharedTokens::default().issue(&users.users[0], 0), None);
    }

    #[test]
    fn token_use_extends_expiry_across_gateways() {
        let mut shared = SharedTokens::fresh();
        let users = directory("hash");
        let [used, unused] = [0, 1].map(|index| shared.issue(&users.users[index], 0).unwrap());
        let first = TokenUses::new(100);
        let mut writes = 0;
        for now_ms in (10..=500).step_by(10) {
            assert!(first.admit(&used, &shared, &users, now_ms).is_some());
            if let Some(next) = first.share(&shared, now_ms) {
                (shared, writes) = (next, writes + 1);
            }
        }
        let holds = |token, now_ms| {
            TokenUses::new(100)
                .admit(token, &shared, &users, now_ms)
                .is_some()
        };
        assert_eq!(
            [holds(&used, 570), holds(&used, 601), holds(&unused, 101)],
            [true, false, false]
        );
        assert_eq!(
            (writes, first.share(&shared, 601), first.by_id().len()),
            (16, None, 0)
        );
    }
}

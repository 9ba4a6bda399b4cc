//! Backs up and restores the etcd gateway's users and roles.
//! They are kept in one of the store's *private values*: numbered slots outside the key space.

use ostrakon_offline::archive::Users;

use super::{Connection, Error, Failure, TOKENS_SLOT, USERS_SLOT};

/// Reads both fields from the leader, and retries if they change meanwhile. A store format without
/// private values has no users.
///
/// # Errors
/// If a request fails.
pub fn read_users(store: &Connection) -> Result<Users, Error> {
    loop {
        let status = match store.status() {
            Ok(status) if status.private_version.is_some() => status,
            Ok(_) | Err(Error::Store(Failure::Malformed)) => return Ok(Users::default()),
            Err(error) => return Err(error),
        };

        let directory = store.private(USERS_SLOT)?;
        if store.status()?.private_version == status.private_version {
            return Ok(Users {
                directory,
                is_enforced: status.is_guarded,
            });
        }
    }
}

/// Writes the users before the flag, so that root can log in as soon as authentication is enabled.
pub fn write_users(store: &Connection, users: &Users) -> Result<(), Error> {
    // Invalidate all earlier tokens. The gateway creates a new token key at the next login.
    store.set_private(TOKENS_SLOT, &[])?;
    store.set_private(USERS_SLOT, &users.directory)?;
    store.set_guard(users.is_enforced)
}

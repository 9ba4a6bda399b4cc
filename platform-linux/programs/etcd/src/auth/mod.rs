//! etcd's role-based access control, as logic for `api` to call. Nothing here accesses the store.
//!
//! - `directory`: all users and roles, and etcd's rules for changing them.
//! - `rights`: permission checks.
//! - `password`, `token`: authentication.

mod directory;
pub(crate) mod password;
mod rights;
pub(crate) mod token;

pub(crate) use directory::{Change, ROOT};
pub(crate) use rights::{Identity, RequiredPermission, Right, Rights, Users};

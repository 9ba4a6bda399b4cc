//! The user directory: all users and roles, each sorted by name, and etcd's rules for changing them. A
//! change produces a new directory, which `api/auth.rs` writes to the store.

use bytes::Bytes;

use crate::error::AuthError::{self, *};
use crate::proto::{Directory, Permission, Role, User};
use crate::store::NO_END;

/// The name of the root user and of the root role. That role has all permissions, and need not exist.
pub(crate) const ROOT: &[u8] = b"root";

#[derive(Debug)]
pub(crate) enum Change {
    AddUser(User),
    DeleteUser(Bytes),
    SetPassword {
        user: Bytes,
        hash: Bytes,
    },
    GrantRole {
        user: Bytes,
        role: Bytes,
    },
    RevokeRole {
        user: Bytes,
        role: Bytes,
    },
    AddRole(Bytes),
    DeleteRole(Bytes),
    GrantPermission {
        role: Bytes,
        permission: Permission,
    },
    RevokePermission {
        role: Bytes,
        key: Bytes,
        range_end: Bytes,
    },
}

impl User {
    pub(crate) fn has_role(&self, name: &[u8]) -> bool {
        self.roles.iter().any(|role| role == name)
    }

    pub(crate) fn has_password(&self) -> bool {
        self.options.as_ref().is_none_or(|options| !options.no_password)
    }
}

impl Directory {
    /// Imported lists may be unsorted.
    pub(super) fn sort(&mut self) {
        self.users.sort_by(|one, other| one.name.cmp(&other.name));
        self.roles.sort_by(|one, other| one.name.cmp(&other.name));
    }

    pub(super) fn user_index(&self, name: &[u8]) -> Result<usize, usize> {
        self.users.binary_search_by(|user| user.name[..].cmp(name))
    }

    fn role_index(&self, name: &[u8]) -> Result<usize, usize> {
        self.roles.binary_search_by(|role| role.name[..].cmp(name))
    }

    pub(crate) fn user(&self, name: &[u8]) -> Result<&User, AuthError> {
        Ok(&self.users[self.user_index(name).or(Err(UserNotFound))?])
    }

    pub(crate) fn role(&self, name: &[u8]) -> Result<&Role, AuthError> {
        Ok(&self.roles[self.role_index(name).or(Err(RoleNotFound))?])
    }

    fn user_mut(&mut self, name: &[u8]) -> Result<&mut User, AuthError> {
        let index = self.user_index(name).or(Err(UserNotFound))?;
        Ok(&mut self.users[index])
    }

    fn permissions_mut(&mut self, role: &[u8]) -> Result<&mut Vec<Permission>, AuthError> {
        let index = self.role_index(role).or(Err(RoleNotFound))?;
        Ok(&mut self.roles[index].permissions)
    }

    /// The number that each change of users or roles increments. It is 1 for a directory that never changed.
    pub(crate) fn auth_revision(&self) -> u64 {
        self.revision.max(1)
    }

    pub(crate) fn with_next_revision(&self) -> Self {
        Self {
            revision: self.auth_revision().saturating_add(1),
            ..self.clone()
        }
    }

    /// Returns the changed directory, or `None` for a no-op. While authentication is on, changes that
    /// would lock out root are rejected.
    pub(crate) fn with_change(&self, change: &Change, is_enabled: bool) -> Result<Option<Self>, AuthError> {
        let mut next = self.with_next_revision();
        match change {
            // The arms with a guard reject special cases, so each must precede the general arm of its change.
            Change::DeleteUser(name) | Change::DeleteRole(name) if is_enabled && name == ROOT => {
                return Err(InvalidChange);
            }
            Change::RevokeRole { user, role } if is_enabled && user == ROOT && role == ROOT => {
                return Err(InvalidChange);
            }
            Change::AddUser(user) if user.name.is_empty() => return Err(UserEmpty),
            // For a new name, the binary search returns the position to insert at as its `Err`.
            Change::AddUser(user) => next
                .users
                .insert(self.user_index(&user.name).err().ok_or(UserExists)?, user.clone()),
            Change::DeleteUser(name) => drop(next.users.remove(self.user_index(name).or(Err(UserNotFound))?)),
            Change::SetPassword { user, hash } => {
                let user = next.user_mut(user)?;
                user.password = if user.has_password() {
                    hash.clone()
                } else {
                    Bytes::new()
                };
            }
            Change::GrantRole { user, role } => {
                let user = next.user_mut(user)?;
                if role != ROOT {
                    self.role(role)?;
                }
                if user.has_role(role) {
                    return Ok(None);
                }

                user.roles.push(role.clone());
                user.roles.sort();
            }
            Change::RevokeRole { user, role } => {
                remove(&mut next.user_mut(user)?.roles, |own| own == role).ok_or(RoleNotGranted)?
            }
            Change::AddRole(name) if name.is_empty() => return Err(RoleEmpty),
            Change::AddRole(name) => {
                let role = Role {
                    name: name.clone(),
                    permissions: Vec::new(),
                };
                next.roles
                    .insert(self.role_index(name).err().ok_or(RoleExists)?, role);
            }
            Change::DeleteRole(name) => {
                remove(&mut next.roles, |role| role.name == name).ok_or(RoleNotFound)?;
                for user in next.users.iter_mut() {
                    user.roles.retain(|role| role != name);
                }
            }
            Change::GrantPermission { role, permission } => next.permit(role, permission)?,
            Change::RevokePermission { role, key, range_end } => {
                let is_match = |own: &Permission| own.key == key && own.range_end == range_end;
                remove(next.permissions_mut(role)?, is_match).ok_or(PermissionNotGranted)?;
            }
        }

        Ok(Some(next))
    }

    /// Replaces any permission for the same key range. etcd checks only the first of several ranges with
    /// the same start key, and otherwise leaves the old permission in force.
    fn permit(&mut self, role: &[u8], new: &Permission) -> Result<(), AuthError> {
        // An empty `range_end` means a single key, and `NO_END` means every key from `key` on.
        if new.key.is_empty()
            || (!new.range_end.is_empty() && new.range_end != NO_END && new.range_end <= new.key)
        {
            return Err(InvalidChange);
        }

        let all = self.permissions_mut(role)?;
        let is_same = |own: &Permission| own.key == new.key && own.range_end == new.range_end;
        let index = all
            .iter()
            .position(is_same)
            .unwrap_or_else(|| all.partition_point(|own| own.key <= new.key));
        all.retain(|own| !is_same(own));
        all.insert(index, new.clone());
        Ok(())
    }
}

/// Removes all matching items. `None` if there were none.
fn remove<T>(items: &mut Vec<T>, is_match: impl Fn(&T) -> bool) -> Option<()> {
    let count = items.len();
    items.retain(|item| !is_match(item));
    (items.len() < count).then_some(())
}

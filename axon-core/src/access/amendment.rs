//! Changes of single details of users and roles, as etcd's API makes them.
//!
//! Each amendment reads and changes a user or a role in one step, so concurrent ones never
//! overwrite each other.
//!
//! Adding the first user leaves permissions off, because etcd's tools create `root` before its
//! role. [`Edit::SetUser`] switches them on instead: whoever uses Axon's own API must not end up
//! with an open cluster.

use super::{Access, AppliedEdit, Edit, Item, PasswordChange, Permission};
use crate::error::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A change of one detail of users and roles. Fails with a [`Rejection`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amendment {
    /// Creates a user without roles. The first user does not enable permissions:
    /// [`Enforce`](Self::Enforce) does.
    AddUser {
        /// The user's name.
        name: String,
        /// The hash of the password, if there is one.
        password: Option<String>,
    },
    /// Removes a user, unless that is the last one and permissions are enforced.
    RemoveUser(String),
    /// Replaces the password of an existing user, and revokes the user's login tokens.
    SetPassword {
        /// The user's name.
        user: String,
        /// The hash of the password.
        password: String,
    },
    /// Creates a role.
    AddRole {
        /// The role's name.
        name: String,
        /// Its permissions.
        permissions: Vec<Permission>,
    },
    /// Gives a user a role.
    GrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Takes a role from a user who has it.
    RevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Replaces some permissions of a role. Fails if it neither removes nor adds any.
    ReplacePermissions {
        /// The role's name.
        role: String,
        /// The permissions to remove, if the role has them.
        old: Vec<Permission>,
        /// The permissions to add.
        new: Vec<Permission>,
    },
    /// Enables or disables permissions. Users and roles stay.
    Enforce(bool),
}

impl Access {
    pub(super) fn amend(
        &mut self,
        amendment: Amendment,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        match amendment {
            Amendment::AddUser { name, .. } if self.users.contains_key(&name) => {
                Err(Rejection::UserExists)
            }
            Amendment::AddUser { name, password } => {
                if self.users.is_empty() {
                    self.disabled = true;
                }
                let mut items =
                    self.amend_user(name, PasswordChange::Replace(password), None, at)?;
                items.push(Item::Disabled);
                Ok(items)
            }
            Amendment::RemoveUser(name) if self.is_enforced() && self.is_only_user(&name) => {
                Err(Rejection::NoAdminLeft)
            }
            Amendment::RemoveUser(name) => self.apply(Edit::RemoveUser(name), at),
            Amendment::SetPassword { user, password } => {
                let roles = self.roles_of(&user)?;
                self.amend_user(user, PasswordChange::Replace(Some(password)), Some(roles), at)
            }
            Amendment::AddRole { name, .. } if self.roles.contains_key(&name) => {
                Err(Rejection::RoleExists)
            }
            Amendment::AddRole { name, permissions } => self.amend_role(name, permissions, at),
            Amendment::GrantRole { user, role } => {
                let mut roles = self.roles_of(&user)?;
                if !self.roles.contains_key(&role) {
                    return Err(Rejection::RoleNotFound);
                }
                roles.insert(role);
                self.amend_user(user, PasswordChange::Keep, Some(roles), at)
            }
            Amendment::RevokeRole { user, role } => {
                let mut roles = self.roles_of(&user)?;
                if !roles.remove(&role) {
                    return Err(Rejection::RoleNotGranted);
                }
                self.amend_user(user, PasswordChange::Keep, Some(roles), at)
            }
            Amendment::ReplacePermissions { role, old, new } => {
                self.replace_permissions(role, &old, new, at)
            }
            Amendment::Enforce(true) if self.users.is_empty() => Err(Rejection::NoAdminLeft),
            Amendment::Enforce(enforced) => {
                self.disabled = !enforced;
                Ok(vec![Item::Disabled])
            }
        }
    }

    fn replace_permissions(
        &mut self,
        role: String,
        old: &[Permission],
        new: Vec<Permission>,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        let before = self.roles.get(&role).ok_or(Rejection::RoleNotFound)?.permissions();
        let removes_any = before.iter().any(|permission| old.contains(permission));
        if !removes_any && new.is_empty() {
            return Err(Rejection::PermissionNotGranted);
        }

        let kept = before.iter().filter(|permission| !old.contains(permission));
        let permissions = kept.cloned().chain(new).collect();
        self.amend_role(role, permissions, at)
    }

    fn is_only_user(&self, name: &str) -> bool {
        self.users.len() == 1 && self.users.contains_key(name)
    }

    fn roles_of(&self, user: &str) -> Result<BTreeSet<String>, Rejection> {
        Ok(self.users.get(user).ok_or(Rejection::UserNotFound)?.roles.clone())
    }

    /// Stores a user, within the limits of [`Edit::SetUser`].
    fn amend_user(
        &mut self,
        name: String,
        password: PasswordChange,
        roles: Option<BTreeSet<String>>,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        // The edit is only checked. Applying it would switch permissions on.
        let edit =
            Edit::SetUser { name: name.clone(), password: password.clone(), roles: roles.clone() };
        edit.check()?;
        self.set_user(name, password, roles, at)
    }

    /// Stores a role, within the limits of [`Edit::SetRole`].
    fn amend_role(
        &mut self,
        name: String,
        permissions: Vec<Permission>,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        let edit = Edit::SetRole { name, permissions };
        edit.check()?;
        self.apply(edit, at)
    }
}

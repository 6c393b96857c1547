//! The users and roles that a migration brings from another store.

use super::{Access, AppliedEdit, Edit, Item, PasswordChange, Permission, Role, check_counts};
use crate::error::Rejection;
use crate::error::abridge::abridged;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The users and roles of another store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    /// The users by name.
    pub users: BTreeMap<String, Account>,
    /// The permissions of the roles by name.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

/// A user of another store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The hash of the password; `None` if the user cannot sign in with one.
    pub password: Option<String>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
}

impl Accounts {
    /// Describes each user and each role that a cluster cannot have.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();

        for (name, Account { password, roles }) in &self.users {
            let password = PasswordChange::Replace(password.clone());
            let edit = Edit::SetUser { name: name.clone(), password, roles: Some(roles.clone()) };
            if let Err(reason) = edit.check() {
                problems.push(format!("user {:?}: {reason}", abridged(name)));
            }

            if let Some(role) = roles.iter().find(|role| !self.roles.contains_key(*role)) {
                let role = abridged(role);
                problems.push(format!("user {:?}: role {role:?} does not exist", abridged(name)));
            }
        }

        for (name, permissions) in &self.roles {
            let edit = Edit::SetRole { name: name.clone(), permissions: permissions.clone() };
            if let Err(reason) = edit.check() {
                problems.push(format!("role {:?}: {reason}", abridged(name)));
            }
        }

        if let Err(reason) = check_counts(self.users.len(), self.roles.len()) {
            problems.push(reason.to_string());
        }
        problems
    }
}

impl Access {
    /// Adds `accounts` in place of the users and roles of the same names, whose login tokens are
    /// revoked. If there is a user among them, permissions are enforced from then on. Returns the
    /// items that may have changed.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    pub(crate) fn import(
        &mut self,
        accounts: Accounts,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        let had_users = !self.users.is_empty();
        let mut items = vec![Item::Disabled];
        if !accounts.users.is_empty() {
            self.disabled = false;
        }

        for (name, permissions) in accounts.roles {
            self.roles.insert(name.clone(), Role::new(permissions));
            items.push(Item::Role(name));
        }

        for (name, Account { password, roles }) in accounts.users {
            let password = PasswordChange::Replace(password);
            items.extend(self.set_user(name, password, Some(roles), at)?);
        }

        self.check_changed(had_users)?;
        Ok(items)
    }
}

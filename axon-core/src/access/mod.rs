//! Role-based access control: users, roles and tokens.
//!
//! This is plain data, replicated like the store, and the function that decides:
//! [`Access::allows`]. `axon-server` authenticates its clients and enforces the decisions. A
//! process that embeds a replica may do everything.
//!
//! * Without a user there is nothing to check. While permissions are
//!   [enforced](Access::is_enforced), at least one user is an administrator with a password.
//!   Only [`Amendment::Enforce`] ends that.
//! * Passwords and tokens are stored as hashes, which the caller computes.
//! * An [`Edit`] is checked against its [`Author`] when it is applied, and a write against its
//!   [`Authorization`].
//! * A node rejects an expired token by its own wall clock. Only the replicated clock
//!   (`machine/clock.rs`) removes a token, and none begins before the wall clock in the log, so a
//!   wrong clock harms no other node.

mod accounts;
mod amendment;
mod author;
mod dot_segments;
mod invitations;
mod map;
mod needed;
mod permission;
mod precondition;
mod role;
mod token_table;
mod tokens;

pub use accounts::{Account, Accounts};
pub use amendment::Amendment;
pub use author::{Author, Authorization};
pub use invitations::{
    INVITATION_LIFETIME, INVITATIONS_MAX, InvitationId, InvitationRecord, OpenInvitation,
};
pub use map::PersistentMap;
pub use permission::Permission;
pub use precondition::{Fingerprint, Precondition};
pub use role::Role;
pub use token_table::TokenTable;
pub use tokens::{NewToken, Token, TokenDigest};

use crate::error::{Limit, Rejection};
use crate::types::{KeyRange, LogIndex};
use role::{PermissionSet, covers};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The longest name of a user, a role or a token, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The longest host in an invitation, in bytes.
const HOST_BYTES_MAX: usize = 255;
/// The most users.
pub const USERS_MAX: usize = 10_000;
/// The most roles.
pub const ROLES_MAX: usize = 1_000;
/// The most tokens, including login tokens. A further one evicts the least recently used login
/// token of the user who has most.
pub const TOKENS_MAX: usize = 20_000;
/// The most roles of a user.
pub const ROLES_OF_USER_MAX: usize = 32;
/// The most permissions of a role.
pub const PERMISSIONS_MAX: usize = 4096;
/// The most bytes in the keys of a role's permissions.
pub const PERMISSION_BYTES_MAX: usize = 512 << 10;
/// The most named tokens of a user, without previous ones.
pub const TOKENS_OF_USER_MAX: usize = 64;
/// The most login tokens of a user; a further one evicts the least recently used. Each client of
/// etcd has a login token of its own.
pub const LOGIN_TOKENS_OF_USER_MAX: usize = 1_000;
/// How long a login token stays valid after its last recorded use, in seconds.
pub const LOGIN_TOKEN_SECONDS: u64 = 12 * 3600;
/// How long the previous token of a name stays valid once there is a new one, in seconds.
pub const ROTATION_SECONDS: u64 = 3600;

/// A person or a program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(unnameable_types, reason = "a service reaches it only through a hidden variant")]
pub struct User {
    /// The hash of the password; `None` if the user cannot sign in with one.
    pub password: Option<String>,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// The log entry that created the user, or last revoked one of the user's login tokens on
    /// purpose: by signing out, or with a new password. A login token that is gone while this stays
    /// the same has only aged.
    pub signed_out: LogIndex,
}

/// When an edit is applied.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AppliedEdit {
    pub(crate) index: LogIndex,
    /// Cluster time.
    pub(crate) millis: u64,
    /// The wall clock in the log, which follows the majority of the members, in seconds since 1970.
    pub(crate) wall_seconds: u64,
}

/// All users, roles and tokens. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// The users by name.
    pub users: PersistentMap<String, User>,
    /// The roles by name.
    pub roles: PersistentMap<String, Role>,
    /// The tokens by their hash. Some may be expired.
    pub tokens: TokenTable,
    /// The invitations of the last day.
    pub invitations: PersistentMap<InvitationId, InvitationRecord>,
    /// Permissions are not enforced, even if there are users: see [`Amendment`].
    pub disabled: bool,
}

/// How an edit changes a password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PasswordChange {
    /// It stays.
    Keep,
    /// The new hash, or `None` for no password. Revokes the user's login tokens.
    Replace(Option<String>),
}

/// A change of users, roles and tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Creates or changes a user. Permissions are enforced from then on.
    SetUser {
        /// The user's name.
        name: String,
        /// The password.
        password: PasswordChange,
        /// The names of all roles; `None` if they stay.
        roles: Option<BTreeSet<String>>,
    },
    /// Removes a user with all tokens.
    RemoveUser(String),
    /// Creates or replaces a role.
    SetRole {
        /// The role's name.
        name: String,
        /// All its permissions.
        permissions: Vec<Permission>,
    },
    /// Removes a role, also from its users.
    RemoveRole(String),
    /// Adds a token, and removes those that have expired. The previous token of the same name stays
    /// valid for [`ROTATION_SECONDS`].
    AddToken(NewToken),
    /// Removes the tokens of a user with this name.
    RemoveToken {
        /// The user.
        user: String,
        /// The name of the tokens.
        name: String,
    },
    /// Removes one token.
    Revoke(TokenDigest),
    /// Records that a token was used. A login token is then valid for another
    /// [`LOGIN_TOKEN_SECONDS`].
    RecordUse {
        /// Its hash.
        digest: TokenDigest,
        /// When.
        at: u64,
    },
    /// Changes one detail.
    Amend(Amendment),
    /// Lists an invitation.
    Invite(InvitationId, OpenInvitation),
    /// Uses or revokes an invitation, listed or not. It is rejected the second time.
    CloseInvitation(InvitationId),
    /// Stores another hash of a user's password. The user's login tokens stay.
    Rehash {
        /// The user's name.
        user: String,
        /// The new hash.
        password: String,
    },
    /// Applies an edit only if it creates something, or only if it changes what exists. Otherwise
    /// it fails with a [`Rejection`], such as `UserExists` or `UserNotFound`.
    Only {
        /// What must hold.
        precondition: Precondition,
        /// An edit that sets or removes a user or a role, or an `AddToken` with a name.
        #[serde(deserialize_with = "crate::runtime::codec::nested")]
        edit: Box<Edit>,
    },
}

/// Identifies a part of [`Access`] that is stored in a row of its own. An edit returns the items
/// that it may have changed, so that only their rows are written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    User(String),
    Role(String),
    Token(TokenDigest),
    Invitation(InvitationId),
    /// The flag [`Access::disabled`].
    Disabled,
}

impl Access {
    /// Reports whether clients need permissions: there are users, and enforcement is not disabled.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        !self.users.is_empty() && !self.disabled
    }

    /// Reports whether the roles of `user` together grant the permission `needed`.
    #[must_use]
    pub fn allows(&self, user: &str, needed: &Permission) -> bool {
        self.first_missing(user, std::slice::from_ref(needed)).is_none()
    }

    /// Returns the first of the permissions `needed` that the roles of `user` do not grant.
    #[must_use]
    pub fn first_missing<'a>(
        &self,
        user: &str,
        needed: &'a [Permission],
    ) -> Option<&'a Permission> {
        let roles: Vec<&Role> = self.granted_roles(user).collect();
        needed.iter().find(|needed| !covers(&roles, needed))
    }

    /// Returns the permissions of a user, role by role.
    pub fn permissions(&self, user: &str) -> impl Iterator<Item = &Permission> {
        self.granted_roles(user).flat_map(Role::permissions)
    }

    /// Returns those permissions of `user` that cover a part of `needed`.
    #[must_use]
    pub fn permissions_for(&self, user: &str, needed: &[Permission]) -> Vec<Permission> {
        let needed = PermissionSet::of(needed);
        self.permissions(user).filter(|granted| needed.overlaps(granted)).cloned().collect()
    }

    /// Returns the ranges of keys that `user` may read, in order and without overlaps.
    #[must_use]
    pub fn readable_ranges(&self, user: &str) -> Vec<KeyRange> {
        let granted: Vec<_> = self.permissions(user).cloned().collect();
        PermissionSet::of(&granted).into_read_ranges()
    }

    fn granted_roles(&self, user: &str) -> impl Iterator<Item = &Role> {
        let names = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        names.filter_map(|name| self.roles.get(name))
    }

    /// Applies an edit. Returns the items that may have changed.
    ///
    /// # Errors
    /// Why it is rejected. Then `self` may be changed in part: apply it to a copy.
    pub(crate) fn apply(&mut self, edit: Edit, at: AppliedEdit) -> Result<Vec<Item>, Rejection> {
        let had_users = !self.users.is_empty();
        let items = match edit {
            Edit::SetUser { name, password, roles } => {
                self.disabled = false;
                let mut items = self.set_user(name, password, roles, at)?;
                items.push(Item::Disabled);
                items
            }
            Edit::Amend(amendment) => self.amend(amendment, at)?,
            Edit::RemoveUser(name) => self.remove_user(name)?,
            Edit::SetRole { name, permissions } => {
                self.roles.insert(name.clone(), Role::new(permissions));
                vec![Item::Role(name)]
            }
            Edit::RemoveRole(name) => self.remove_role(name)?,
            Edit::AddToken(token) => self.add_token(token, at)?,
            Edit::RemoveToken { user, name } => self.remove_named_tokens(&user, &name)?,
            Edit::Revoke(digest) => self.revoke(digest, at),
            Edit::Invite(id, open) => self.record_invitation(id, Some(open), at)?,
            Edit::CloseInvitation(id) => self.record_invitation(id, None, at)?,
            Edit::RecordUse { digest, at: now } => self.record_use(digest, now, at),
            Edit::Rehash { user, password } => {
                self.users.get_mut(&user).ok_or(Rejection::UserNotFound)?.password = Some(password);
                vec![Item::User(user)]
            }
            Edit::Only { precondition, edit } => {
                self.check_precondition(precondition, &edit)?;
                self.apply(*edit, at)?
            }
        };

        // The check may visit every user, and most edits change only a token.
        if !items.iter().all(|item| matches!(item, Item::Token(_))) {
            self.check_changed(had_users)?;
        }
        Ok(items)
    }

    /// Checks `precondition` against the user, role or token that `edit` changes.
    fn check_precondition(&self, precondition: Precondition, edit: &Edit) -> Result<(), Rejection> {
        match edit {
            Edit::SetUser { name, .. } | Edit::RemoveUser(name) => {
                let current = self.users.get(name).map(Fingerprint::of_user);
                precondition.check(current, Rejection::UserExists, Rejection::UserNotFound)
            }
            Edit::SetRole { name, .. } | Edit::RemoveRole(name) => {
                let current = self.roles.get(name).map(Role::permissions).map(Fingerprint::of_role);
                precondition.check(current, Rejection::RoleExists, Rejection::RoleNotFound)
            }
            Edit::AddToken(NewToken { user, name: name @ Some(_), .. }) => {
                let exists = self.tokens.of(user, name.as_deref()).next().is_some();

                // Nobody reads a token to edit it, so its name stands for its content.
                let current = exists.then(|| Fingerprint::of(name));
                precondition.check(current, Rejection::TokenExists, Rejection::TokenNotFound)
            }
            _ => Err(Rejection::PreconditionUnsupported),
        }
    }

    /// Checks what must hold after any change: the limits, and that somebody can manage the users.
    /// `had_users` only chooses the rejection.
    fn check_changed(&self, had_users: bool) -> Result<(), Rejection> {
        check_counts(self.users.len(), self.roles.len())?;

        if !self.is_enforced() || self.has_administrator() {
            return Ok(());
        }

        if had_users {
            return Err(Rejection::NoAdminLeft);
        }
        Err(Rejection::FirstUserNotAdmin)
    }

    fn has_administrator(&self) -> bool {
        let can_administer = |(name, user): (&String, &User)| {
            user.password.is_some() && self.allows(name, &Permission::Admin)
        };
        self.users.iter().any(can_administer)
    }

    /// Enforces permissions after damage may have cost users. If no administrator is left, it adds
    /// one as whom nobody can act: no password matches, and no certificate has the random name.
    pub(crate) fn enforce_after_loss(&mut self, random: u128) {
        self.disabled = false;
        if self.has_administrator() {
            return;
        }

        let name = format!("recovered-{random:032x}");
        let roles = BTreeSet::from([name.clone()]);
        self.roles.insert(name.clone(), Role::new(vec![Permission::Admin]));
        self.users.insert(name, User { password: Some("!".into()), roles, ..User::default() });
    }

    /// Creates or changes a user. A new password revokes the user's login tokens.
    fn set_user(
        &mut self,
        name: String,
        password: PasswordChange,
        roles: Option<BTreeSet<String>>,
        at: AppliedEdit,
    ) -> Result<Vec<Item>, Rejection> {
        let mut items = Vec::new();
        if let PasswordChange::Replace(_) = &password {
            items = self.remove_tokens(self.tokens.of(&name, None).collect());
        }
        if let Some(unknown) = roles.iter().flatten().find(|role| !self.roles.contains_key(*role)) {
            // The rejection is stored, and nothing has checked the length of this name.
            let role = unknown.chars().take(NAME_BYTES_MAX).collect();
            return Err(Rejection::UnknownRole { role });
        }

        let new = || User { signed_out: at.index, ..User::default() };
        let mut user = self.users.get(&name).cloned().unwrap_or_else(new);
        if let PasswordChange::Replace(password) = password {
            user.password = password;
            user.signed_out = at.index;
        }
        if let Some(roles) = roles {
            user.roles = roles;
        }

        self.users.insert(name.clone(), user);
        items.push(Item::User(name));
        Ok(items)
    }

    fn remove_user(&mut self, name: String) -> Result<Vec<Item>, Rejection> {
        let named = self.tokens.named(&name).map(|(_, digest)| digest);
        let mut items = self.remove_tokens(self.tokens.of(&name, None).chain(named).collect());
        self.users.remove(&name).ok_or(Rejection::UserNotFound)?;
        items.push(Item::User(name));
        Ok(items)
    }

    fn remove_role(&mut self, role: String) -> Result<Vec<Item>, Rejection> {
        self.roles.remove(&role).ok_or(Rejection::RoleNotFound)?;

        let mut items = Vec::new();
        for name in self.users.keys_where(|user| user.roles.contains(&role)) {
            self.users.get_mut(&name).expect("it was just found").roles.remove(&role);
            items.push(Item::User(name));
        }
        items.push(Item::Role(role));
        Ok(items)
    }
}

impl Edit {
    /// Returns the edit, restricted to `precondition`.
    #[must_use]
    pub fn only(self, precondition: Precondition) -> Self {
        Self::Only { precondition, edit: Box::new(self) }
    }

    /// Returns the change itself, without a precondition.
    pub(crate) fn change(&self) -> &Self {
        match self {
            Self::Only { edit, .. } => edit.change(),
            edit => edit,
        }
    }

    /// Reports whether it may take access away from a client. Sign-ins and other routine edits do
    /// not count, although a new token may displace an old one.
    pub(crate) fn may_revoke(&self) -> bool {
        !matches!(
            self.change(),
            Self::AddToken(_)
                | Self::RecordUse { .. }
                | Self::Rehash { .. }
                | Self::Invite(..)
                | Self::CloseInvitation(_)
        )
    }

    /// Checks names and sizes.
    ///
    /// # Errors
    /// Why it is rejected.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        match self.change() {
            Self::SetUser { name, password, roles } => {
                check_name(Limit::UserName, name)?;
                if let PasswordChange::Replace(Some(hash)) = password {
                    check_hash(hash)?;
                }
                Limit::RolesPerUser
                    .check(roles.as_ref().map_or(0, BTreeSet::len), ROLES_OF_USER_MAX)
            }
            Self::Rehash { password, .. } => check_hash(password),
            Self::SetRole { name, permissions } => {
                check_name(Limit::RoleName, name)?;
                Limit::PermissionsPerRole.check(permissions.len(), PERMISSIONS_MAX)?;

                let key_bytes: usize = permissions.iter().map(Permission::key_bytes).sum();
                Limit::PermissionBytes.check(key_bytes, PERMISSION_BYTES_MAX)
            }
            Self::AddToken(NewToken { name: Some(name), .. }) => check_name(Limit::TokenName, name),
            Self::Invite(_, OpenInvitation { host: Some(host), .. }) => {
                Limit::HostBytes.check(host.len(), HOST_BYTES_MAX)
            }
            _ => Ok(()),
        }
    }
}

/// Checks the numbers of users and roles.
fn check_counts(users: usize, roles: usize) -> Result<(), Rejection> {
    Limit::Users.check(users, USERS_MAX)?;
    Limit::Roles.check(roles, ROLES_MAX)
}

fn check_hash(hash: &str) -> Result<(), Rejection> {
    const BYTES_MAX: usize = 256;

    Limit::PasswordHashBytes.check(hash.len(), BYTES_MAX)
}

/// Checks the name of a user, a role or a token.
pub(crate) fn check_name(what: Limit, name: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Rejection::InvalidName { what, limit: NAME_BYTES_MAX })
}

#[cfg(test)]
mod tests;

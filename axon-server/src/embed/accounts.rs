//! Users, roles and tokens, for the code of a service.

use crate::auth::passwords::Passwords;
use crate::auth::tokens::{self, DAY_SECONDS, TOKEN_DAYS_MAX};
use crate::service::Options;
use axon_core::access::{self, Access, Edit, PasswordChange, Precondition};
use axon_core::{Cluster, Error, KeyRange};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Manages the users, roles and tokens with which clients call the API. Cheap to clone.
///
/// It needs no credentials, because a process with a replica may do everything. Its changes are not
/// in the audit log. Its methods must be called in a tokio runtime.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), axon_core::Error> {
/// # let cluster = axon_core::Cluster::builder().in_memory().init().start().await?;
/// # let password = "correct horse battery";
/// use axon_core::KeyRange;
/// use axon_server::{Accounts, Permission};
/// use std::time::Duration;
///
/// let accounts = Accounts::new(&cluster);
/// accounts.set_role("admins", [Permission::ADMIN]).await?;
/// accounts.set_user("admin", ["admins"], Some(password)).await?;
///
/// let jobs = KeyRange::prefix("jobs/");
/// accounts.set_role("workers", [Permission::read(jobs.clone()), Permission::write(jobs)]).await?;
/// accounts.set_user("worker", ["workers"], None).await?;
///
/// let token = accounts.create_token("worker", "host-1", Duration::from_hours(24)).await?;
/// # assert!(!token.secret().is_empty());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Accounts {
    cluster: Cluster,
    passwords: Arc<Passwords>,
}

/// What a role allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permission(access::Permission);

impl Permission {
    /// To manage users, roles and tokens.
    pub const ADMIN: Self = Self(access::Permission::Admin);
    /// To change the members and the settings, and all that [`MONITOR`](Self::MONITOR) allows.
    pub const OPERATOR: Self = Self(access::Permission::Operator);
    /// To see the status, the members, events and metrics.
    pub const MONITOR: Self = Self(access::Permission::Monitor);

    /// To read `keys`: their values, their history and their changes.
    #[must_use]
    pub fn read(keys: KeyRange) -> Self {
        Self(access::Permission::Read(keys))
    }

    /// To change `keys`. It does not include reading them.
    #[must_use]
    pub fn write(keys: KeyRange) -> Self {
        Self(access::Permission::Write(keys))
    }

    fn has_no_keys(&self) -> bool {
        use access::Permission::{Read, Write};
        matches!(&self.0, Read(keys) | Write(keys) if keys.is_empty())
    }
}

/// A user. Returned by [`Accounts::users`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    /// Whether the user can sign in with a password.
    pub has_password: bool,
    /// When the latest token of each name expires, or has expired.
    pub tokens: BTreeMap<String, SystemTime>,
}

/// A new token. The cluster keeps only its hash, so it cannot be shown again.
#[derive(Clone)]
pub struct Token {
    secret: String,
    expires: SystemTime,
}

impl Token {
    /// Returns what a client passes to `Connect::token`, or sends after `Authorization: Bearer`.
    #[must_use]
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// Returns when it stops working.
    #[must_use]
    pub fn expires(&self) -> SystemTime {
        self.expires
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("expires", &self.expires).finish_non_exhaustive()
    }
}

impl Accounts {
    /// Returns the accounts of the cluster that `replica` belongs to.
    #[must_use]
    pub fn new(replica: &Cluster) -> Self {
        Self { cluster: replica.clone(), passwords: Arc::default() }
    }

    /// Creates or replaces a role.
    ///
    /// Not cancel safe, like all changes here: if the future is dropped, it may still be applied.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] for a range without keys; [`Error::Rejected`] for an invalid name,
    /// beyond a limit, or if no administrator would be left; those of a write.
    pub async fn set_role(
        &self,
        name: &str,
        permissions: impl IntoIterator<Item = Permission>,
    ) -> Result<(), Error> {
        let permissions: Vec<Permission> = permissions.into_iter().collect();
        if permissions.iter().any(Permission::has_no_keys) {
            let reason = "a permission's range has no keys: its start must come before its end";
            return Err(Error::invalid_request(reason));
        }

        let permissions = permissions.into_iter().map(|permission| permission.0).collect();
        self.cluster.edit_access(Edit::SetRole { name: name.into(), permissions }).await
    }

    /// Removes a role, also from its users. Not cancel safe.
    ///
    /// # Errors
    /// [`Error::Rejected`] if it does not exist, or no administrator would be left; those of a write.
    pub async fn remove_role(&self, name: &str) -> Result<(), Error> {
        self.cluster.edit_access(Edit::RemoveRole(name.into())).await
    }

    /// Creates or changes a user, who then has exactly these `roles` and this `password`. Without a
    /// password, the user needs a token. From the first user on, every client needs credentials, so
    /// the first one must have a password and a role with [`Permission::ADMIN`].
    ///
    /// A service can call this at each start: only another password signs the user out. Not cancel
    /// safe.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] for a password below 8 characters, or in a cluster without a secret;
    /// [`Error::Rejected`] for an invalid name or an unknown role, or if there would be no
    /// administrator; those of a write.
    pub async fn set_user(
        &self,
        name: &str,
        roles: impl IntoIterator<Item = impl Into<String>>,
        password: Option<&str>,
    ) -> Result<(), Error> {
        let roles = Some(roles.into_iter().map(Into::into).collect());
        let password = match password {
            Some(password) => self.password_change(name, password).await?,
            None => PasswordChange::Replace(None),
        };
        self.cluster.edit_access(Edit::SetUser { name: name.into(), password, roles }).await
    }

    /// Returns the change after which `user` has `password`.
    async fn password_change(&self, user: &str, password: &str) -> Result<PasswordChange, Error> {
        let stored = self.latest().await?.users.get(user).and_then(|user| user.password.clone());
        if let Some(hash) = stored
            && self.passwords.matches(password.into(), hash).await
        {
            return Ok(PasswordChange::Keep);
        }

        let length_min = Options::default().password_length_min.get();
        let hash = self.passwords.hash(password.into(), length_min).await;
        Ok(PasswordChange::Replace(Some(hash.map_err(Error::invalid_request)?)))
    }

    /// Removes a user with all tokens. Not cancel safe.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the user does not exist, or is the last administrator; those of a write.
    pub async fn remove_user(&self, name: &str) -> Result<(), Error> {
        self.cluster.edit_access(Edit::RemoveUser(name.into())).await
    }

    /// Creates the token `name` of `user`, which works for `lifetime`: from a second to ten years. A
    /// user can have 64 tokens.
    ///
    /// Not cancel safe. If the outcome is unknown, revoke the name and create it again.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] for another `lifetime`; [`Error::Rejected`] if the user does not
    /// exist, or has a token with this name; those of a write.
    pub async fn create_token(
        &self,
        user: &str,
        name: &str,
        lifetime: Duration,
    ) -> Result<Token, Error> {
        self.add_token(user, name, lifetime, Precondition::Absent).await
    }

    /// Replaces the token `name` of `user`. The previous one works for up to another hour. Not cancel
    /// safe.
    ///
    /// # Errors
    /// As [`create_token`](Self::create_token), but the token must exist.
    pub async fn rotate_token(
        &self,
        user: &str,
        name: &str,
        lifetime: Duration,
    ) -> Result<Token, Error> {
        self.add_token(user, name, lifetime, Precondition::Present).await
    }

    async fn add_token(
        &self,
        user: &str,
        name: &str,
        lifetime: Duration,
        precondition: Precondition,
    ) -> Result<Token, Error> {
        let seconds = lifetime.as_secs();
        if !(1..=TOKEN_DAYS_MAX * DAY_SECONDS).contains(&seconds) {
            let reason = format!("a token's lifetime must be from 1 s to {TOKEN_DAYS_MAX} days");
            return Err(Error::invalid_request(reason));
        }

        let (stored, secret) = tokens::generate(user.into(), Some(name.into()), seconds);
        self.cluster.edit_access(Edit::AddToken(stored.clone()).only(precondition)).await?;
        Ok(Token { secret, expires: time(tokens::expiry(&self.cluster, &stored)) })
    }

    /// Revokes the token `name` of `user`, and the one that it has replaced. Not cancel safe.
    ///
    /// # Errors
    /// [`Error::Rejected`] if there is no such token; those of a write.
    pub async fn revoke_token(&self, user: &str, name: &str) -> Result<(), Error> {
        self.cluster.edit_access(Edit::RemoveToken { user: user.into(), name: name.into() }).await
    }

    /// Returns the permissions of each role. Cancel safe.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn roles(&self) -> Result<BTreeMap<String, Vec<Permission>>, Error> {
        let access = self.latest().await?;
        let roles = access.roles.iter().map(|(name, role)| {
            (name.clone(), role.permissions().iter().cloned().map(Permission).collect())
        });
        Ok(roles.collect())
    }

    /// Returns the users by name. Cancel safe.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn users(&self) -> Result<BTreeMap<String, User>, Error> {
        let access = self.latest().await?;

        let mut users = BTreeMap::new();
        for (name, user) in access.users.iter() {
            let has_password = user.password.is_some();
            let user = User { roles: user.roles.clone(), has_password, tokens: BTreeMap::new() };
            users.insert(name.clone(), user);
        }

        for (_, token) in access.tokens.iter() {
            if let (Some(user), Some(name)) = (users.get_mut(&token.user), &token.name) {
                let latest = user.tokens.entry(name.clone()).or_insert(UNIX_EPOCH);
                *latest = time(token.expires).max(*latest);
            }
        }
        Ok(users)
    }

    /// Returns the users, roles and tokens with every change that was acknowledged before.
    async fn latest(&self) -> Result<Arc<Access>, Error> {
        self.cluster.read_barrier().await?;
        self.cluster.access()
    }
}

fn time(unix_seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(unix_seconds)
}

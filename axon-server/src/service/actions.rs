//! What several APIs do under the same rules: use a lease, sign in, and change users.

use super::Call;
use crate::auth::caller::unix_seconds;
use crate::auth::guard::{Token, random_digits, unauthorized};
use crate::auth::passwords;
use crate::net::Client;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Author, Edit, NewToken, Permission, reason};
use axon_core::migration::Step;
use axon_core::settings::Change;
use axon_core::{Error, KeyRange, LeaseId, Txn};
use bytes::Bytes;
use std::sync::Arc;

/// How long a user stays signed in.
const SESSION_SECONDS: u64 = 12 * 3600;

impl Call {
    /// Checks that the caller may keep `lease` alive. Knowing the id is not enough: it is no secret.
    pub(crate) async fn authorize_lease(self: &Arc<Self>, lease: LeaseId) -> Result<(), Problem> {
        let Some(user) = self.caller.name() else { return Ok(()) };
        self.cluster.authorize_lease(user, lease, self.permission_check()).await
    }

    /// Checks that the caller may write all keys of `lease`, which a revocation deletes.
    pub(crate) async fn authorize_revoke(self: &Arc<Self>, lease: LeaseId) -> Result<(), Problem> {
        if self.caller.name().is_none() {
            return Ok(());
        }
        self.cluster.authorize_revoke(lease, self.permission_check()).await
    }

    /// Returns a function that checks one permission of the caller. It does not catch up before it
    /// refuses, as [`authorize`](Self::authorize) does: core has just done so.
    fn permission_check(self: &Arc<Self>) -> impl Fn(Permission) -> Result<(), Problem> + use<> {
        let call = self.clone();
        move |needed| call.check_permissions(&[needed]).map_err(|problem| call.refuse(problem))
    }

    /// Checks that the caller has `permission` for each of `keys`.
    pub(crate) async fn authorize_keys(
        &self,
        permission: fn(KeyRange) -> Permission,
        keys: &[Bytes],
    ) -> Result<(), Problem> {
        let needed: Vec<_> = keys.iter().map(|key| permission(KeyRange::key(key))).collect();
        self.authorize(&needed).await
    }

    /// Reserves memory for the values that `txn` may return, and `more_bytes`.
    pub(crate) async fn reserve_for(&self, txn: &Txn, more_bytes: usize) -> Result<(), Problem> {
        match self.cluster.returned_bytes_max(txn) + more_bytes {
            0 => Ok(()),
            bytes => self.reserve(bytes).await,
        }
    }

    /// Changes settings and quotas in the name of the caller.
    pub(crate) async fn change_settings(&self, changes: Vec<Change>) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.change_settings_as(authorization, changes).await;
        result.map_err(|error| self.refuse(error.into()))
    }

    /// Applies a step of a migration in the name of the caller.
    pub(crate) async fn migrate(&self, step: Step) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.migrate(authorization, step).await;
        result.map_err(|error| self.refuse(error.into()))
    }

    /// Changes users, roles or tokens in the name of the caller.
    pub(crate) async fn edit_access(&self, edit: Edit) -> Result<(), Problem> {
        self.edit_access_as(self.caller.author(), edit).await
    }

    /// The message of a rejected edit is its [`reason`].
    async fn edit_access_as(&self, author: Author, edit: Edit) -> Result<(), Problem> {
        self.cluster.edit_access_as(author, edit).await.map_err(|error| {
            let Error::Refused { reason } = error else { return error.into() };
            let code = match &*reason {
                reason::NO_USER | reason::NO_ROLE | reason::NO_TOKEN => Code::NotFound,
                reason::NOT_AUTHORIZED | reason::SELF_RENEWAL => Code::Forbidden,
                reason::INVITATION_USED => Code::Conflict,
                _ => Code::BadRequest,
            };
            self.refuse(Problem::new(code, reason))
        })
    }

    /// Creates a token of `user` that is valid for `seconds`, and returns its text.
    pub(crate) async fn create_token(
        &self,
        author: Author,
        user: String,
        name: Option<String>,
        seconds: u64,
    ) -> Result<wire::access::NewToken, Problem> {
        let token = format!("axon_{}", random_digits());
        let digest = Token::digest(token.as_bytes()).expect("it is short enough");
        let created = unix_seconds();
        let edit = Edit::AddToken(NewToken { digest, user, name, created, seconds });
        self.edit_access_as(author, edit).await?;
        Ok(wire::access::NewToken { token, expires: (created + seconds) * 1000 })
    }

    /// Begins a session for a user who has a password.
    pub(crate) async fn sign_in(
        &self,
        user: String,
        password: String,
    ) -> Result<wire::access::NewToken, Problem> {
        // A user who was just created on another node can sign in here.
        self.latest_snapshot().await?;

        let mut hash = self.verify_password(&user, &password).await?;
        if passwords::is_imported(&hash) {
            hash = Box::pin(self.rehash(&user, password, hash)).await?;
        }

        self.acts_on(&user);
        // If there are too many connections, the next request is told.
        let _ = self.connection.admit(&Client::User((*user).into()));

        let author = Author::Password { name: user.clone(), hash };
        self.create_token(author, user, None, SESSION_SECONDS).await
    }

    /// Returns the stored hash of the password of `user`, if that is `password`.
    async fn verify_password(&self, user: &str, password: &str) -> Result<String, Problem> {
        let turn = self.passwords.turn(self.address, user).await?;
        // After its wait it is the oldest stranger, and would be the next one to lose its connection.
        self.connection.renew();

        let known = self.cluster.access()?.users.get(user).map(|user| user.password.clone());
        // An unknown name is not logged: it may be a password.
        let name = known.is_some().then_some(user);

        let matched = turn.verify(password.into(), known.flatten()).await;
        matched.ok_or_else(|| self.refuse_as(name, unauthorized("invalid user name or password")))
    }

    /// Replaces the `imported` hash that `password` has matched. Returns the one that is stored now.
    async fn rehash(
        &self,
        user: &str,
        password: String,
        imported: String,
    ) -> Result<String, Problem> {
        // etcd has no limits for passwords. One that is too long keeps its hash.
        let Ok(hash) = self.passwords.hash(password.clone(), 0).await else { return Ok(imported) };

        let author = Author::Password { name: user.into(), hash: imported };
        let edit = Edit::Rehash { user: user.into(), password: hash.clone() };
        match self.cluster.edit_access_as(author, edit).await {
            Ok(()) => Ok(hash),
            // All clients sign in at once after a migration, and another one was faster.
            Err(Error::Refused { .. }) => {
                self.latest_snapshot().await?;
                self.verify_password(user, &password).await
            }
            Err(error) => Err(error.into()),
        }
    }
}

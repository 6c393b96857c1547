//! The actions that several APIs share: signing in, and changing users, settings or a migration in
//! the name of the caller.

use super::Call;
use crate::auth::guard::unauthorized;
use crate::auth::{passwords, tokens};
use crate::net::ClientId;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Amendment, Author, Edit, LOGIN_TOKEN_SECONDS, NewToken, Precondition};
use axon_core::migration::Step;
use axon_core::settings::Change;
use axon_core::{Error, Rejection};
use axum::http::StatusCode;

impl Call {
    /// Changes settings and quotas in the name of the caller.
    pub(crate) async fn change_settings(&self, changes: Vec<Change>) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.change_settings_as(authorization, changes).await;

        if let Err(Error::Config(invalid)) = result {
            let problem = Problem::from(Error::invalid_request(invalid.to_string()));
            return Err(problem.detail("setting", invalid.setting).detail("rule", invalid.reason));
        }
        if let Err(error @ Error::Rejected(Rejection::LimitsExceedCommand)) = result {
            let rule = error.to_string();
            return Err(Problem::from(error)
                .detail("setting", "value_bytes_max")
                .detail("rule", rule));
        }
        result.map_err(|error| self.audit_refusal(error.into()))
    }

    /// Applies a step of a migration in the name of the caller.
    pub(crate) async fn migrate(&self, step: Step) -> Result<(), Problem> {
        // Each role and each user gets its own entry in the audit log, which truncates long lists.
        let mut imported = Vec::new();
        if let Step::Finish { accounts, .. } = &step {
            imported.extend(accounts.roles.keys().map(|name| ("put_role", name.clone())));
            imported.extend(accounts.users.keys().map(|name| ("put_user", name.clone())));
        }

        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.migrate(authorization, step).await;
        result.map_err(|error| self.audit_refusal(error.into()))?;

        for (action, name) in imported {
            self.audit.record(self.audit_entry(), action, &name, StatusCode::OK.as_u16());
        }
        Ok(())
    }

    /// Changes users, roles or tokens in the name of the caller.
    pub(crate) async fn edit_access(&self, edit: Edit) -> Result<(), Problem> {
        self.edit_access_as(self.caller.author(), edit).await
    }

    /// Applies `edit` in the name of `author`.
    async fn edit_access_as(&self, author: Author, edit: Edit) -> Result<(), Problem> {
        let result = self.cluster.edit_access_as(author, edit).await;
        result.map_err(|error| self.audit_refusal(error.into()))
    }

    /// Creates or replaces the token `name` of `user`, which is valid for `seconds`.
    pub(crate) async fn create_token(
        &self,
        user: String,
        name: String,
        seconds: u64,
        precondition: Precondition,
    ) -> Result<wire::access::NewToken, Problem> {
        let (stored, text) = tokens::generate(user, Some(name), seconds);
        self.edit_access(Edit::AddToken(stored.clone()).only(precondition)).await?;
        Ok(self.issued(&stored, text))
    }

    /// Issues a login token for `user`, if its password still has this `hash`.
    async fn issue_login_token(
        &self,
        user: String,
        hash: String,
    ) -> Result<wire::access::NewToken, Problem> {
        let author = Author::Password { name: user.clone(), hash };
        let (stored, text) = tokens::generate(user, None, LOGIN_TOKEN_SECONDS);
        self.edit_access_as(author, Edit::AddToken(stored.clone())).await?;
        Ok(self.issued(&stored, text))
    }

    /// Returns what the client gets for the token with this `text`, which was just `added`.
    fn issued(&self, added: &NewToken, text: String) -> wire::access::NewToken {
        wire::access::NewToken { token: text, expires: tokens::expiry(&self.cluster, added) * 1000 }
    }

    /// Issues a login token for a user who has a password.
    pub(crate) async fn sign_in(
        &self,
        user: String,
        password: String,
    ) -> Result<wire::access::NewToken, Problem> {
        // Catch up, so that a user who was just created on another node can sign in here.
        self.read_barrier().await?;

        let mut hash = self.verify_password(&user, &password, invalid_credentials).await?;
        if passwords::should_rehash(&password, &hash) {
            hash = Box::pin(self.rehash(&user, password, hash)).await?;
        }

        self.set_audit_object(&user);

        // From now on the connection counts as one of the user, not of an unauthenticated client.
        // If there are too many connections, the client learns that from its next request.
        let _ = self.connection.admit(&ClientId::User((*user).into()));

        self.issue_login_token(user, hash).await
    }

    /// Replaces the `current` password of `user` by a `new` one. That revokes all login tokens of
    /// the user, so this returns a new one.
    pub(crate) async fn change_password(
        &self,
        user: String,
        current: &str,
        new: String,
    ) -> Result<wire::access::NewToken, Problem> {
        self.set_audit_object(&user);
        self.read_barrier().await?;

        // Not 401, which would tell the client that its login token is invalid.
        let wrong = || Problem::new(Code::Forbidden, "the current password is wrong");
        let current_hash = self.verify_password(&user, current, wrong).await?;
        let new_hash = self.hash_password(new).await?;

        let author = Author::Password { name: user.clone(), hash: current_hash };
        let change = Amendment::SetPassword { user: user.clone(), password: new_hash.clone() };
        self.edit_access_as(author, Edit::Amend(change)).await?;

        // The password has changed by now, so an error must not say that nothing was applied.
        self.issue_login_token(user, new_hash).await.map_err(|_| {
            let error = "the password was changed, but no login token was issued: sign in again";
            Problem::new(Code::ResultLost, error).outcome_unknown()
        })
    }

    /// Checks the length of a new password, and returns its hash.
    pub(crate) async fn hash_password(&self, password: String) -> Result<String, Problem> {
        let length_min = self.options.password_length_min.get();
        self.passwords.hash(password, length_min).await.map_err(Problem::bad_request)
    }

    /// Returns the stored hash of the password of `user`, if `password` matches it. Otherwise fails
    /// with `mismatch`.
    async fn verify_password(
        &self,
        user: &str,
        password: &str,
        mismatch: fn() -> Problem,
    ) -> Result<String, Problem> {
        // Verifying a password is expensive, so attempts queue for it.
        let permit = self.passwords.acquire(self.address, user).await?;

        // After the wait, this may be the oldest unauthenticated connection, which is evicted
        // first. Make it the newest one.
        self.connection.renew();

        // `None` for an unknown user, and `Some(None)` for one without a password.
        let known = self.cluster.access()?.users.get(user).map(|user| user.password.clone());
        // An unknown name is not logged: it may be a password.
        let name = known.is_some().then_some(user);

        let hash = known.flatten();
        if hash.as_deref().is_some_and(passwords::is_too_costly) {
            tracing::warn!(user, "the password hash is too costly to verify; set a new password");
        }

        let matched = permit.verify(password.into(), hash).await;
        matched.ok_or_else(|| self.audit_refusal_as(name, mismatch()))
    }

    /// Replaces the hash that was `imported` from etcd, and that `password` has matched, by one of
    /// Axon's own. Returns the hash that is stored now.
    async fn rehash(
        &self,
        user: &str,
        password: String,
        imported: String,
    ) -> Result<String, Problem> {
        // etcd has no minimum length for passwords.
        let characters_min = 0;
        let Ok(hash) = self.passwords.hash(password.clone(), characters_min).await else {
            return Ok(imported);
        };

        let author = Author::Password { name: user.into(), hash: imported };
        let edit = Edit::Rehash { user: user.into(), password: hash.clone() };
        match self.cluster.edit_access_as(author, edit).await {
            Ok(()) => Ok(hash),
            // All clients sign in at once after a migration, and another one was faster.
            Err(Error::Rejected(Rejection::NotAuthorized)) => {
                self.read_barrier().await?;
                self.verify_password(user, &password, invalid_credentials).await
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn invalid_credentials() -> Problem {
    unauthorized("invalid user name or password")
}

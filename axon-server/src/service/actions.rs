//! The actions that several APIs share: signing in, and changing users, settings or a migration in
//! the name of the caller.
//!
//! Until it has signed in, a caller is a *stranger*. The connections of strangers have a small
//! budget of their own, and are closed to make room for new ones.

use super::Call;
use crate::auth::caller::unix_seconds;
use crate::auth::guard::{Token, random_digits, unauthorized};
use crate::auth::passwords;
use crate::net::Client;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::Error;
use axon_core::access::{Author, Edit, NewToken, reason};
use axon_core::migration::Step;
use axon_core::settings::Change;

/// How long a user stays signed in.
const SESSION_SECONDS: u64 = 12 * 3600;

impl Call {
    /// Changes settings and quotas in the name of the caller.
    pub(crate) async fn change_settings(&self, changes: Vec<Change>) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.change_settings_as(authorization, changes).await;
        result.map_err(|error| self.audit_refusal(error.into()))
    }

    /// Applies a step of a migration in the name of the caller.
    pub(crate) async fn migrate(&self, step: Step) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.migrate(authorization, step).await;
        result.map_err(|error| self.audit_refusal(error.into()))
    }

    /// Changes users, roles or tokens in the name of the caller.
    pub(crate) async fn edit_access(&self, edit: Edit) -> Result<(), Problem> {
        self.edit_access_as(self.caller.author(), edit).await
    }

    /// Applies `edit` in the name of `author`. If core refuses it, the message of the problem is
    /// the [`reason`].
    async fn edit_access_as(&self, author: Author, edit: Edit) -> Result<(), Problem> {
        let reason = match self.cluster.edit_access_as(author, edit).await {
            Ok(()) => return Ok(()),
            Err(Error::Refused { reason }) => reason,
            Err(error) => return Err(error.into()),
        };

        let code = match &*reason {
            reason::NO_USER | reason::NO_ROLE | reason::NO_TOKEN => Code::NotFound,
            reason::NOT_AUTHORIZED | reason::SELF_RENEWAL => Code::Forbidden,
            reason::INVITATION_USED => Code::Conflict,
            _ => Code::BadRequest,
        };
        Err(self.audit_refusal(Problem::new(code, reason)))
    }

    /// Creates a token of `user` that is valid for `seconds`, and returns its text. A token
    /// without a `name` is a session.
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
        // Catch up, so that a user who was just created on another node can sign in here.
        self.read_barrier().await?;

        let mut hash = self.verify_password(&user, &password).await?;
        if passwords::is_imported(&hash) {
            hash = Box::pin(self.rehash(&user, password, hash)).await?;
        }

        self.set_audit_object(&user);

        // From now on the connection counts as one of the user, not of a stranger. If there are too
        // many connections, the client learns that from its next request.
        let _ = self.connection.admit(&Client::User((*user).into()));

        let author = Author::Password { name: user.clone(), hash };
        self.create_token(author, user, None, SESSION_SECONDS).await
    }

    /// Returns the stored hash of the password of `user`, if `password` matches it.
    async fn verify_password(&self, user: &str, password: &str) -> Result<String, Problem> {
        // Verifying a password is expensive, so attempts queue for it.
        let turn = self.passwords.turn(self.address, user).await?;

        // After the wait, this may be the oldest connection of a stranger, which is evicted first.
        // Make it the newest one.
        self.connection.renew();

        // `None` for an unknown user, and `Some(None)` for one without a password.
        let known = self.cluster.access()?.users.get(user).map(|user| user.password.clone());
        // An unknown name is not logged: it may be a password.
        let name = known.is_some().then_some(user);

        let matched = turn.verify(password.into(), known.flatten()).await;
        matched.ok_or_else(|| {
            self.audit_refusal_as(name, unauthorized("invalid user name or password"))
        })
    }

    /// Replaces the hash that was `imported` from etcd, and that `password` has matched, by one of
    /// Axon's own. Returns the hash that is stored now.
    async fn rehash(
        &self,
        user: &str,
        password: String,
        imported: String,
    ) -> Result<String, Problem> {
        // etcd has no limits for passwords. One that is too long keeps its hash.
        let characters_min = 0;
        let Ok(hash) = self.passwords.hash(password.clone(), characters_min).await else {
            return Ok(imported);
        };

        let author = Author::Password { name: user.into(), hash: imported };
        let edit = Edit::Rehash { user: user.into(), password: hash.clone() };
        match self.cluster.edit_access_as(author, edit).await {
            Ok(()) => Ok(hash),
            // All clients sign in at once after a migration, and another one was faster.
            Err(Error::Refused { .. }) => {
                self.read_barrier().await?;
                self.verify_password(user, &password).await
            }
            Err(error) => Err(error.into()),
        }
    }
}

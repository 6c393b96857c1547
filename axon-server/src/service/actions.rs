//! What several APIs do under the same rules: use a lease, sign in, and change users.

use super::Call;
use crate::auth::caller::unix_seconds;
use crate::auth::guard::{Token, random_digits, unauthorized};
use crate::net::Client;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::access::{Author, Edit, NewToken, Permission, reason};
use axon_core::limits::LEASE_LIMIT_MAX;
use axon_core::limits::RETURNED_BYTES_MAX;
use axon_core::settings::Change;
use axon_core::{Error, KeyLease, KeyRange, LeaseId, Op, ReadConsistency, Txn};
use bytes::Bytes;
use std::collections::BTreeSet;

/// How long a user stays signed in.
const SESSION_SECONDS: u64 = 12 * 3600;

impl Call {
    /// Checks that the caller may keep `lease` alive, and attach keys to it: as its owner, or because it may
    /// [revoke](Self::authorize_revoke) it. Its id is no secret.
    pub(crate) async fn authorize_lease(&self, lease: LeaseId) -> Result<(), Problem> {
        // The local read spares the owner a round trip to the leader.
        if self.caller.name().is_none()
            || self.owns(ReadConsistency::Local, lease).await == Ok(true)
        {
            return Ok(());
        }
        Box::pin(async {
            if self.owns(ReadConsistency::Linearizable, lease).await?
                || self.authorize_attached(lease).await?
            {
                return Ok(());
            }
            self.authorize_write(KeyRange::all()).await
        })
        .await
    }

    /// Checks that the caller may write all keys of `lease`. A lease without keys can be revoked only by its owner, or
    /// with write access to the whole store.
    pub(crate) async fn authorize_revoke(&self, lease: LeaseId) -> Result<(), Problem> {
        if self.caller.name().is_none()
            || self.authorize_attached(lease).await?
            || self.owns(ReadConsistency::Linearizable, lease).await?
        {
            return Ok(());
        }
        self.authorize_write(KeyRange::all()).await
    }

    /// Checks that the caller may write the keys attached to `lease`. Returns whether there are any.
    async fn authorize_attached(&self, lease: LeaseId) -> Result<bool, Problem> {
        let leases = self.store.leases();
        let mut keys = leases.keys(lease, None, LEASE_LIMIT_MAX).await?;
        let has_keys = !keys.is_empty();
        while let Some(last) = keys.last().cloned() {
            self.authorize_keys(Permission::Write, &keys).await?;
            keys = leases.keys(lease, Some(&last), LEASE_LIMIT_MAX).await?;
        }
        Ok(has_keys)
    }

    async fn owns(&self, consistency: ReadConsistency, lease: LeaseId) -> Result<bool, Error> {
        let snapshot = self.cluster.snapshot(consistency).await?;
        let owner = self.cluster.lookup(move || snapshot.lease_owner(lease)).await?;
        Ok(owner.is_some_and(|owner| self.caller.is(&owner)))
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

    /// Like [`authorize_lease`](Self::authorize_lease). For whoever may use every lease, one that does not exist matters only
    /// once the put is applied.
    pub(crate) async fn authorize_lease_of_put(&self, lease: LeaseId) -> Result<(), Problem> {
        if self.caller.check(&self.cluster, &[Permission::Write(KeyRange::all())]).is_ok() {
            return Ok(());
        }
        self.authorize_lease(lease).await
    }

    /// Checks the leases of `ops`, whichever branches are chosen.
    pub(crate) async fn authorize_leases(&self, ops: &[Op]) -> Result<(), Problem> {
        let mut leases = BTreeSet::new();
        collect_leases(ops, &mut leases);

        for lease in leases {
            self.authorize_lease_of_put(lease).await?;
        }
        Ok(())
    }

    /// Returns the result of checking the leases of the request's write. If one has ended, the log
    /// decides instead: the write may repeat one that was applied.
    pub(crate) fn defer_missing_lease(&self, checked: Result<(), Problem>) -> Result<(), Problem> {
        if let Some(lease) = missing_lease(checked)? {
            self.caller.record_missing_lease(lease);
        }
        Ok(())
    }

    /// Returns the bytes of the values that `txn` may return.
    pub(crate) fn returned_bytes(&self, txn: &Txn) -> usize {
        let value_bytes = self.cluster.highest_limits().value_bytes_max;
        count_gets(txn).saturating_mul(value_bytes).min(RETURNED_BYTES_MAX)
    }

    /// Checks the leases of a transaction, and reserves memory for the values that it may return and `more_bytes`.
    pub(crate) async fn prepare_txn(&self, txn: &Txn, more_bytes: usize) -> Result<(), Problem> {
        self.defer_missing_lease(self.authorize_txn_leases(txn).await)?;

        match self.returned_bytes(txn) + more_bytes {
            0 => Ok(()),
            bytes => self.reserve(bytes).await,
        }
    }

    /// Checks the leases of both branches of `txn`.
    pub(crate) async fn authorize_txn_leases(&self, txn: &Txn) -> Result<(), Problem> {
        self.authorize_leases(&txn.then).await?;
        self.authorize_leases(&txn.or_else).await
    }

    /// Changes settings and quotas in the name of the caller.
    pub(crate) async fn change_settings(&self, changes: Vec<Change>) -> Result<(), Problem> {
        let authorization = self.caller.authorization(&self.cluster, self.caller.used());
        let result = self.cluster.change_settings_as(authorization, changes).await;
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
        let known = self.cluster.access()?.users.get(&user).map(|user| user.password.clone());
        // An unknown name is not logged: it may be a password.
        let name = known.is_some().then_some(&*user);
        let turn = self.passwords.turn(self.address, &user).await?;
        // After its wait it is the oldest stranger, and would be the next one to lose its connection.
        self.connection.renew();
        let Some(hash) = turn.verify(password, known.flatten()).await else {
            return Err(self.refuse_as(name, unauthorized("invalid user name or password")));
        };
        self.acts_on(&user);
        // If there are too many connections, the next request is told.
        let _ = self.connection.admit(&Client::User((*user).into()));
        let author = Author::Password { name: user.clone(), hash };
        self.create_token(author, user, None, SESSION_SECONDS).await
    }
}

/// Returns the lease for whose absence a check has failed.
///
/// # Errors
/// Any other problem of the check.
pub(crate) fn missing_lease(checked: Result<(), Problem>) -> Result<Option<LeaseId>, Problem> {
    let Err(problem) = checked else { return Ok(None) };
    match problem.cause() {
        Some(Error::LeaseNotFound { lease }) => Ok(Some(*lease)),
        _ => Err(problem),
    }
}

/// Adds the leases to which `ops` may attach keys to `leases`.
fn collect_leases(ops: &[Op], leases: &mut BTreeSet<LeaseId>) {
    for op in ops {
        match op {
            Op::PutLeased { lease: KeyLease::Attached(lease), .. } => {
                leases.insert(*lease);
            }
            Op::Txn(inner) => {
                collect_leases(&inner.then, leases);
                collect_leases(&inner.or_else, leases);
            }
            _ => {}
        }
    }
}

/// Returns how many values `txn` may return.
fn count_gets(txn: &Txn) -> usize {
    let of_op = |op: &Op| match op {
        Op::Get { .. } => 1,
        Op::Txn(inner) => count_gets(inner),
        _ => 0,
    };
    let of_branch = |ops: &[Op]| ops.iter().map(of_op).sum::<usize>();
    of_branch(&txn.then).max(of_branch(&txn.or_else))
}

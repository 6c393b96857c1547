//! The users, roles and tokens of the cluster.

use super::Cluster;
use crate::access::{Access, Amendment, Author, Authorization, Edit};
use crate::admission::Tenant;
use crate::error::Error;
use crate::local::Execution;
use crate::machine::commands::{EditAccess, Outcome};
use crate::replica::end::without_secret;
use crate::store::Store;
use std::sync::Arc;

impl Cluster {
    /// Returns the users, roles and tokens as this replica has applied them, which may be a moment
    /// ago.
    ///
    /// For the current ones, take a linearizable [`snapshot`](crate::Store::snapshot) first.
    ///
    /// # Errors
    /// [`Error::NotReady`] while the replica is joining: an empty state does not mean that there
    /// are no users. Also after a crash, until a leader settles a revocation at the end of the log.
    pub fn access(&self) -> Result<Arc<Access>, Error> {
        match self.inner.running() {
            Ok(replica) if replica.context.raft.knows_access() => {
                Ok(replica.context.state.access())
            }
            // A cluster without a secret has no users.
            Ok(_) | Err(Error::NotReady { .. }) if self.inner.config.admits_any_peer() => {
                Ok(Arc::default())
            }
            Ok(replica) if replica.context.raft.has_joined() => {
                let reason = "the last change to users is unconfirmed: start the other voters, or \
                              use the node's own token";
                Err(Error::not_ready(reason))
            }
            Ok(_) => Err(Error::catching_up()),
            Err(error) => Err(error),
        }
    }

    /// Reports whether [`access`](Self::access) is at most 2 s old: the replica follows a leader
    /// that closely, or its cluster cannot have users. Cheap enough for each request.
    #[must_use]
    pub fn is_access_current(&self) -> bool {
        self.inner.config.admits_any_peer()
            || self.inner.running().is_ok_and(|replica| replica.context.raft.is_caught_up())
    }

    /// Waits until the users, roles and tokens differ from `known`, and returns them. Cancel safe.
    ///
    /// # Errors
    /// The cause if the replica has stopped, and [`Error::NotReady`] while it is joining.
    pub fn access_after(
        &self,
        known: &Arc<Access>,
    ) -> impl Future<Output = Result<Arc<Access>, Error>> + use<> {
        let updates = self.inner.running().map(|replica| replica.context.state.access_updates());

        // A weak reference, so that a long wait does not keep an old version in memory.
        let known = Arc::downgrade(known);
        async move {
            let mut updates = updates?;
            let changed = updates.wait_for(|access| Arc::as_ptr(access) != known.as_ptr()).await;
            changed.map(|access| access.clone()).map_err(|_| Error::ShutDown)
        }
    }

    /// Returns a store for the requests of a client whose rights may end at any moment.
    ///
    /// Each write carries what `authorize` returns when it is made. If that no longer holds at its
    /// position in the log, it fails with [`Error::Unauthenticated`] or [`Error::Forbidden`], and
    /// changes nothing. Reads are not checked, and neither is removing a lock key.
    pub fn store_authorized_by(
        &self,
        authorize: impl Fn() -> Authorization + Send + Sync + 'static,
    ) -> Store {
        let backend = self.local.authorized_by(Arc::new(authorize));
        Store::new(Arc::new(backend), self.request_timeout())
    }

    /// Changes the users, roles and tokens. Returns once this replica has applied it.
    ///
    /// Not cancel safe: if the future is dropped, the edit may still be applied.
    ///
    /// # Errors
    /// [`Error::Rejected`], for example if no administrator would be left;
    /// [`Error::InvalidRequest`] if a user is added to a cluster that listens without a secret,
    /// or if a new user, role or token is named `.` or `..`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::access::{Edit, Permission};
    /// use axon_core::KeyRange;
    ///
    /// let permissions = vec![Permission::Read(KeyRange::prefix("config/"))];
    /// cluster.edit_access(Edit::SetRole { name: "reader".into(), permissions }).await?;
    /// let access = cluster.access()?;
    /// assert!(access.roles.contains_key("reader"));
    /// # Ok(()) }
    /// ```
    pub async fn edit_access(&self, edit: Edit) -> Result<(), Error> {
        self.edit_access_as(Author::Trusted, edit).await
    }

    /// Changes the users, roles and tokens like [`edit_access`](Self::edit_access), if `author` may
    /// do so at the moment when the edit is applied.
    ///
    /// Not cancel safe: if the future is dropped, the edit may still be applied.
    ///
    /// # Errors
    /// Also [`Rejection::NotAuthorized`](crate::Rejection::NotAuthorized).
    pub async fn edit_access_as(&self, author: Author, edit: Edit) -> Result<(), Error> {
        let adds_user =
            matches!(edit.change(), Edit::SetUser { .. } | Edit::Amend(Amendment::AddUser { .. }));
        if adds_user {
            self.check_users_allowed()?;
        }
        edit.check_new_name(|| self.access())?;

        let tenant = Tenant::of(author.name().map(Arc::from), None);
        let command = EditAccess { edit, author }.into();
        let timer = self.inner.write_recorder.timer(tenant.clone());
        let execution = Execution::InOwnSession;
        let editing =
            self.local.propose_as(tenant, timer, command, execution, self.request_timeout());
        if let Outcome::Rejected(rejection) = self.inner.runtime.run(editing).await? {
            return Err(rejection.into());
        }

        self.wait_until_visible().await;
        Ok(())
    }

    /// Fails if this cluster must not have users, because any process can join it.
    pub(super) fn check_users_allowed(&self) -> Result<(), Error> {
        if self.inner.config.admits_any_peer() {
            let reason = format!("users require a cluster secret: {}", without_secret());
            return Err(Error::invalid_request(reason));
        }
        Ok(())
    }
}

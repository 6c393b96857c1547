//! The users, roles and tokens of the cluster.

use super::Cluster;
use crate::access::{Access, Edit};
use crate::error::Error;
use std::sync::Arc;

impl Cluster {
    /// Returns the users, roles and tokens as this replica has applied them, which may be a moment ago.
    ///
    /// For the current ones, take a linearizable [`snapshot`](crate::Store::snapshot) first.
    ///
    /// # Errors
    /// [`Error::NotReady`] while the replica is joining: an empty state does not mean that there are no users.
    pub fn access(&self) -> Result<Arc<Access>, Error> {
        let replica = &self.inner.running()?.replica;
        if !replica.has_joined() {
            return Err(Error::NotReady { reason: "it has not caught up with its cluster".into() });
        }
        Ok(replica.reader.access())
    }

    /// Reports whether this replica follows a leader and is at most 2 s behind it. Cheap enough for each request.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.inner.running().is_ok_and(|running| running.replica.leader_client.lag.is_current())
    }

    /// Waits until the users, roles and tokens are others than `known`, and returns them. Cancel safe.
    pub async fn access_after(&self, known: &Arc<Access>) -> Result<Arc<Access>, Error> {
        let mut updates = self.inner.running()?.replica.reader.access_updates();
        let changed = updates.wait_for(|access| !Arc::ptr_eq(access, known)).await;
        changed.map(|access| access.clone()).map_err(|_| Error::ShutDown)
    }

    /// Changes the users, roles and tokens. Returns once this replica has applied it.
    ///
    /// Not cancel safe: if the future is dropped, the edit may still be applied.
    ///
    /// # Errors
    /// [`Error::Refused`] with the reason, for example if no administrator would be left.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::access::{Edit, Permission};
    /// use axon_core::types::KeyRange;
    ///
    /// let permissions = vec![Permission::Read(KeyRange::prefix("config/"))];
    /// cluster.edit_access(Edit::SetRole { name: "reader".into(), permissions }).await?;
    /// let access = cluster.access()?;
    /// assert!(access.roles.contains_key("reader"));
    /// # Ok(()) }
    /// ```
    pub async fn edit_access(&self, edit: Edit) -> Result<(), Error> {
        let store = self.store();
        store.edit_access(edit).await?;
        // It is applied: the outcome does not depend on whether this replica reaches the leader now.
        let _ = store.snapshot().await;
        Ok(())
    }
}

//! Tells a server which permissions its client needs for a lease.
//!
//! They depend on the keys of the lease, which may be too many to return. So each permission is
//! passed to a function of the server, which checks it.

use super::Cluster;
use crate::access::Permission;
use crate::error::Error;
use crate::local::LocalSnapshot;
use crate::store::ReadConsistency;
use crate::types::{KeyRange, LeaseId};
use std::sync::Arc;

impl Cluster {
    /// Checks that `user` may keep `lease` alive. A keepalive does not pass through the log, where
    /// the same rule is checked for the writes that use a lease.
    ///
    /// The [owner](crate::LocalSnapshot::owns_lease) needs no permission. Any other user must be
    /// allowed to write each key of the lease, or all keys if it has none. `require` is called with
    /// these permissions, on a thread that may block.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The first error of `require`; [`Error::LeaseNotFound`]; and as [`snapshot`](Self::snapshot).
    pub async fn authorize_lease<E: From<Error> + Send + 'static>(
        &self,
        user: &Arc<str>,
        lease: LeaseId,
        require: impl FnMut(Permission) -> Result<(), E> + Send + 'static,
    ) -> Result<(), E> {
        let is_owner_in = |snapshot: LocalSnapshot| {
            let user = user.clone();
            self.lookup(move || snapshot.owns_lease(&user, lease))
        };

        // The local read spares the owner a round trip to the leader.
        if let Ok(snapshot) = self.snapshot(ReadConsistency::Local).await
            && is_owner_in(snapshot).await == Ok(true)
        {
            return Ok(());
        }

        // Boxed, because most keepalives do not get here.
        Box::pin(async {
            let snapshot = self.snapshot(ReadConsistency::Linearizable).await?;
            if is_owner_in(snapshot.clone()).await? {
                return Ok(());
            }

            let check = move || {
                snapshot.with_leased_keys(lease, |keys| {
                    Permission::require_for_foreign_lease(keys, require)
                })
            };
            self.scan(check).await
        })
        .await
    }

    /// Checks that a user may revoke `lease`, which deletes its keys. Even its owner must be
    /// allowed to write each of them. `require` is called with these permissions, on a thread that
    /// may block.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The first error of `require`; and as [`snapshot`](Self::snapshot).
    pub async fn authorize_revoke<E: From<Error> + Send + 'static>(
        &self,
        lease: LeaseId,
        mut require: impl FnMut(Permission) -> Result<(), E> + Send + 'static,
    ) -> Result<(), E> {
        let snapshot = self.snapshot(ReadConsistency::Linearizable).await?;

        let check = move || {
            snapshot.with_leased_keys(lease, |keys| {
                for key in keys {
                    require(Permission::Write(KeyRange::key(key?)))?;
                }
                Ok(())
            })
        };
        self.scan(check).await
    }
}

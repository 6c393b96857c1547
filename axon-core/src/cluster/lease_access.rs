//! Tells a server which permissions its client needs for a lease.
//!
//! They depend on the keys of the lease, which may be too many to return. So the permissions
//! are passed to a function of the server a page at a time, which checks them.

use super::Cluster;
use crate::access::Permission;
use crate::error::Error;
use crate::local::{LocalSnapshot, ReadKeys};
use crate::store::{LEASE_LIMIT_MAX, ReadConsistency};
use crate::types::{KeyRange, LeaseId};
use bytes::Bytes;
use std::convert::Infallible;
use std::sync::Arc;

/// Returns the permissions that it takes to use another user's lease with `keys`.
fn needed_for_foreign_lease(keys: Vec<Bytes>) -> Vec<Permission> {
    let keys = keys.into_iter().map(Ok::<Bytes, Infallible>);

    let mut needed = Vec::new();
    let Ok(()) = Permission::require_for_foreign_lease(keys, |permission| {
        needed.push(permission);
        Ok(())
    });
    needed
}

impl Cluster {
    /// Checks that `user` may keep `lease` alive. A keepalive does not pass through the log, where
    /// the same rule is checked for the writes that use a lease.
    ///
    /// The [owner](crate::serve::LocalSnapshot::owns_lease) needs no permission. Any other user
    /// must be allowed to write each key of the lease, or all keys if it has none. `require` is
    /// called with these permissions, each time after the replica has caught up.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The first error of `require`; [`Rejection::LeaseNotFound`](crate::Rejection::LeaseNotFound);
    /// and as [`snapshot`](Self::snapshot).
    pub async fn authorize_lease<E: From<Error>>(
        &self,
        user: &Arc<str>,
        lease: LeaseId,
        require: impl FnMut(&[Permission]) -> Result<(), E>,
    ) -> Result<(), E> {
        // The local read spares the owner a round trip to the leader.
        if let Ok(snapshot) = self.snapshot(ReadConsistency::Local, ReadKeys::None).await
            && self.is_lease_owner(snapshot, user, lease).await == Ok(true)
        {
            return Ok(());
        }

        // Boxed, because most keepalives do not get here.
        Box::pin(self.authorize_lease_linearizably(user, lease, require)).await
    }

    /// The slow path of [`authorize_lease`](Self::authorize_lease), which catches up first.
    async fn authorize_lease_linearizably<E: From<Error>>(
        &self,
        user: &Arc<str>,
        lease: LeaseId,
        mut require: impl FnMut(&[Permission]) -> Result<(), E>,
    ) -> Result<(), E> {
        let snapshot = self.snapshot(ReadConsistency::Linearizable, ReadKeys::None).await?;
        if self.is_lease_owner(snapshot, user, lease).await? {
            return Ok(());
        }

        let check = move |keys: Vec<Bytes>| require(&needed_for_foreign_lease(keys));
        self.visit_leased_keys(lease, check).await
    }

    async fn is_lease_owner(
        &self,
        snapshot: LocalSnapshot,
        user: &Arc<str>,
        lease: LeaseId,
    ) -> Result<bool, Error> {
        let user = user.clone();
        self.lookup(move || snapshot.owns_lease(&user, lease)).await
    }

    /// Checks that a user may revoke `lease`, which deletes its keys. Even its owner must be
    /// allowed to write each of them. `require` is called with these permissions, each time after
    /// the replica has caught up.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The first error of `require`; and as [`snapshot`](Self::snapshot).
    pub async fn authorize_revoke<E: From<Error>>(
        &self,
        lease: LeaseId,
        mut require: impl FnMut(&[Permission]) -> Result<(), E>,
    ) -> Result<(), E> {
        let check = move |keys: Vec<Bytes>| {
            let needed: Vec<_> = keys.iter().map(KeyRange::key).map(Permission::Write).collect();
            require(&needed)
        };
        self.visit_leased_keys(lease, check).await
    }

    /// Calls `visit` with each page of the keys of `lease`, or with one empty page if it has none.
    ///
    /// A lease may have any number of keys. A single scan of them all would keep its thread from
    /// other readers, even after the caller has gone.
    async fn visit_leased_keys<E: From<Error>>(
        &self,
        lease: LeaseId,
        mut visit: impl FnMut(Vec<Bytes>) -> Result<(), E>,
    ) -> Result<(), E> {
        let leases = self.store().leases();
        let mut keys = leases.keys(lease, None, LEASE_LIMIT_MAX).await?;

        loop {
            let last = keys.last().cloned();
            visit(keys)?;

            let Some(last) = last else { return Ok(()) };
            keys = leases.keys(lease, Some(&last), LEASE_LIMIT_MAX).await?;
            if keys.is_empty() {
                return Ok(());
            }
        }
    }
}

//! [`Leases`]: calls that take a lease's id, for a caller that sends the keepalives itself, such as
//! a server on behalf of its clients. The handle that keeps its lease alive is in
//! `lease_handle.rs`.

use super::{DeletedRange, LeaseOp, Store, Write, WriteResult, check_limit, unexpected};
use crate::error::{Error, Rejection};
use crate::txn::ttl_millis;
use crate::types::LeaseId;
use bytes::Bytes;
use std::time::Duration;

/// The most leases, or keys of a lease, that one call returns.
pub const LEASE_LIMIT_MAX: usize = 1_000;

/// A lease and its times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The lease.
    pub id: LeaseId,
    /// How long it lasts without being kept alive.
    pub ttl: Duration,
    /// How long it lasts from now without being kept alive.
    pub remaining: Duration,
}

impl LeaseStatus {
    /// Creates a status, for example in a test.
    #[must_use]
    pub fn new(id: LeaseId, ttl: Duration, remaining: Duration) -> Self {
        Self { id, ttl, remaining }
    }
}

/// Grants, revokes and keeps leases alive. Created by [`Store::leases`].
///
/// A lease ends when it is revoked, or was not kept alive for its time to live. It never ends
/// earlier: time without a leader does not count. The keys that are attached to it are then removed
/// under one revision. Only a lease with thousands of keys, or 2 MiB of long ones, may take
/// several.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::Op;
/// use std::time::Duration;
///
/// let lease = store.leases().grant(None, Duration::from_secs(10)).await?;
/// store.txn().then([Op::put_expiring("worker/1", "10.0.0.7", lease)]).commit().await?;
/// assert_eq!(store.leases().keys(lease, None, 10).await?, ["worker/1"]);
/// store.leases().keep_alive(lease).await?;
///
/// store.leases().revoke(lease).await?;
/// assert_eq!(store.get("worker/1").await?, None);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Leases {
    store: Store,
}

impl Store {
    /// Returns the leases of the cluster, by their ids.
    pub fn leases(&self) -> Leases {
        Leases { store: self.clone() }
    }
}

impl Leases {
    /// Creates a lease that lasts `ttl` without being kept alive: from 1 s to 9,000,000,000 s.
    /// Returns its id, which the cluster chooses if `id` is `None`.
    ///
    /// Not cancel safe: if the future is dropped, the lease may still be created.
    ///
    /// # Errors
    /// [`Rejection::LeaseExists`], [`Error::InvalidTtl`]; and as [`Store::put`].
    pub async fn grant(&self, id: Option<LeaseId>, ttl: Duration) -> Result<LeaseId, Error> {
        self.create(Write::GrantLease { id, ttl_millis: ttl_millis(ttl), for_lock: false }).await
    }

    /// Like [`grant`](Self::grant), but the lease also ends when its lock key, `NAME/LEASE`, is
    /// deleted.
    ///
    /// Not cancel safe: if the future is dropped, the lease may still be created.
    ///
    /// # Errors
    /// As [`grant`](Self::grant).
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn grant_for_lock(
        &self,
        id: Option<LeaseId>,
        ttl: Duration,
    ) -> Result<LeaseId, Error> {
        self.create(Write::GrantLease { id, ttl_millis: ttl_millis(ttl), for_lock: true }).await
    }

    async fn create(&self, grant: Write) -> Result<LeaseId, Error> {
        match self.store.runtime().run(self.store.write(grant)).await? {
            WriteResult::LeaseGranted(id) => Ok(id),
            other => Err(unexpected(&other)),
        }
    }

    /// Keeps a lease alive for its time to live, counted from now. Needs no write to the log.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]: it has ended.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<LeaseStatus, Error> {
        self.ask_one(id, LeaseOp::KeepAlive).await
    }

    /// Keeps many leases alive, at less cost than [`keep_alive`](Self::keep_alive) for each.
    /// Returns their times in the same order, with `None` for a lease that has ended.
    ///
    /// Cancel safe: each lease may be kept alive, or not. The same holds after an error.
    ///
    /// # Errors
    /// As [`Store::get`], if no leader answers.
    pub async fn keep_all_alive(&self, ids: &[LeaseId]) -> Result<Vec<Option<LeaseStatus>>, Error> {
        self.ask(ids, LeaseOp::KeepAlive).await
    }

    /// Returns the times of a lease.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]: it has ended.
    pub async fn get(&self, id: LeaseId) -> Result<LeaseStatus, Error> {
        self.ask_one(id, LeaseOp::TimeToLive).await
    }

    /// Ends a lease: removes it and its keys.
    ///
    /// Thousands of keys may be removed in batches, each under its own revision. The result counts
    /// all of them, unless the lease had already begun to end: then the count is 0.
    ///
    /// Not cancel safe: if the future is dropped, the lease may still be revoked.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]; and as [`Store::put`]. After the first batch,
    /// [`Error::PartlyApplied`].
    pub async fn revoke(&self, id: LeaseId) -> Result<DeletedRange, Error> {
        self.store.runtime().run(self.store.delete_in_batches(Write::RevokeLease(id))).await
    }

    /// Returns the leases in order of their ids: those after `after`, at most `limit` and
    /// [`LEASE_LIMIT_MAX`]. A shorter page is the last one.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Config`] for a `limit` of 0; and as [`Store::get`].
    pub async fn list(
        &self,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseStatus>, Error> {
        check_limit(limit)?;
        let store = &self.store;
        let limit = limit.min(LEASE_LIMIT_MAX);
        let mut page = Vec::new();
        let mut after = after;
        let mut ids_max = limit;

        loop {
            let listing = store.backend.lease_ids(store.read_options(None), after, ids_max);
            let ids = store.runtime().run(listing).await?;

            // Only the leader knows the remaining times. It omits leases that have ended meanwhile.
            let found = self.ask(&ids, LeaseOp::TimeToLive).await?;
            page.extend(found.into_iter().flatten());

            let has_no_more = ids.len() < ids_max;
            if has_no_more || page.len() >= limit {
                page.truncate(limit);
                return Ok(page);
            }

            // Fill the gaps, or the caller would take the page for the last one. Many leases may
            // have ended together, so read more ids than are missing.
            after = ids.last().copied();
            ids_max = LEASE_LIMIT_MAX;
        }
    }

    /// Returns the keys of a lease in order: those after `after`, at most `limit` and
    /// [`LEASE_LIMIT_MAX`]. An unknown lease has none.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Config`] for a `limit` of 0; and as [`Store::get`].
    pub async fn keys(
        &self,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, Error> {
        check_limit(limit)?;
        let store = &self.store;
        let limit = limit.min(LEASE_LIMIT_MAX);
        store
            .runtime()
            .run(store.backend.lease_keys(store.read_options(None), id, after, limit))
            .await
    }

    async fn ask(&self, ids: &[LeaseId], op: LeaseOp) -> Result<Vec<Option<LeaseStatus>>, Error> {
        let store = &self.store;
        store.runtime().run(store.backend.lease_times(store.timeout, ids, op)).await
    }

    async fn ask_one(&self, id: LeaseId, op: LeaseOp) -> Result<LeaseStatus, Error> {
        let status = self.ask(&[id], op).await?.pop().flatten();
        status.ok_or(Error::Rejected(Rejection::LeaseNotFound { lease: id }))
    }
}

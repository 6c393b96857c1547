//! etcd as the source and as the target of a migration.
//!
//! A write cannot tell etcd its revision, but etcd numbers revisions as Axon does. So each revision
//! becomes one request, and the response shows whether it got the right number.

use super::client::message_contains;
use super::deadline_leases;
use super::etcd::{Etcd, is_compacted, prefix_request, revision_of};
use super::mirror::{LEASE_CALLS, MirrorSide, Ttls, changes_of, compacted, diverged};
use crate::failure::{Failure, FailureCode, Result};
use crate::values::counted;
use axon_core::migration::{SourceChange, UNKNOWN_TTL_MILLIS};
use axon_core::{KeyRange, KeyValue, LeaseId, Revision};
use axon_server::etcd::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Status;

/// The lease in etcd that keeps a second `axon migrate back` from writing. It is never copied.
pub const WRITER_LEASE: LeaseId = LeaseId(u64::from_be_bytes(*b"axonback"));

/// The longest list of compares or operations in a transaction. etcd allows 128 entries, minus
/// those of the lists around a nested one. So four levels of this length fit, which hold a million
/// operations.
const LIST_MAX: usize = 32;
/// The keys that a transaction guards, with two compares each.
const GUARDED_KEYS: usize = LIST_MAX / 2;

impl MirrorSide for Etcd {
    const NAME: &str = "etcd";
    const FOLLOW_COMMAND: &str = "axon migrate back";

    async fn revision(&self) -> Result<Revision> {
        Ok(revision_of(Some(&self.header().await?)))
    }

    async fn takes_writes(&self) -> Result<bool> {
        // etcd knows nothing of the migration, and its clients may renew their leases at any time.
        Ok(true)
    }

    async fn count(&self, at: Revision) -> Result<u64> {
        Ok(self.count_range(prefix_request(&[], Some(at))).await?)
    }

    async fn keys(&self, at: Revision) -> Result<LocalBoxStream<'_, Result<KeyValue>>> {
        let keys = stream::try_unfold(self.scan(&[], at), async |mut scan| {
            Ok(scan.next().await?.map(|key_value| (key_value, scan)))
        });
        Ok(keys.boxed_local())
    }

    async fn revisions(
        &self,
        from: Revision,
    ) -> Result<LocalBoxStream<'_, Result<Vec<SourceChange>>>> {
        let failure = |status: Status, next| {
            if !is_compacted(&status) {
                return Failure::from(status);
            }
            compacted(Self::NAME, next).hint("start again with a new Axon cluster")
        };
        let watch = self.watch(from).await.map_err(|status| failure(status, from))?;

        // `next` is the revision that is awaited, which the error for a compaction names.
        let revisions = stream::try_unfold((watch, from), move |(mut watch, next)| async move {
            let changes = watch.next().await.map_err(|status| failure(status, next))?;
            let next = changes[0].revision().next();
            Ok(Some((changes, (watch, next))))
        });
        Ok(revisions.boxed_local())
    }

    async fn leases(&self) -> Result<BTreeSet<LeaseId>> {
        // A member lists the leases in its own state, which may lag. After this linearizable read,
        // it has applied every earlier grant.
        self.header().await?;
        Ok(self.renewable_leases().await?)
    }

    async fn ttl(&self, lease: LeaseId) -> Result<Option<Duration>> {
        Ok(self.granted_ttl(lease).await?)
    }

    async fn renew_leases(&self) -> Result<Ttls> {
        let leases = self.leases().await?;
        Ok(self.keep_alive(&leases).await?)
    }

    async fn apply(
        &self,
        source: &impl MirrorSide,
        _: Revision,
        batch: Vec<SourceChange>,
    ) -> Result {
        for changes in batch.chunk_by(|one, other| one.revision() == other.revision()) {
            self.make_revision(source, changes, &batch).await?;
        }
        Ok(self.fence.restore().await?)
    }

    async fn grant_leases(&self, mut leases: Ttls) -> Result {
        // etcd cannot change a time to live.
        for present in self.list_leases().await? {
            leases.remove(&present);
        }

        let grant = async |(lease, ttl)| self.grant(lease, ttl).await.map(drop);
        stream::iter(leases).map(Ok).try_for_each_concurrent(LEASE_CALLS, grant).await?;
        Ok(self.fence.restore().await?)
    }

    async fn end_leases(&self, leases: &[LeaseId]) -> Result {
        // Revoking a lease with keys would delete them, in a revision that Axon does not have.
        let end = async |lease: &LeaseId| {
            if !self.has_keys(*lease).await? {
                self.revoke(*lease).await?;
            }
            Ok(())
        };
        stream::iter(leases).map(Ok).try_for_each_concurrent(LEASE_CALLS, end).await
    }
}

impl Etcd {
    /// Lists the leases, except the [`WRITER_LEASE`] and those for deadlines in the future.
    pub async fn renewable_leases(&self) -> Result<BTreeSet<LeaseId>, Status> {
        let is_renewable =
            |lease: &LeaseId| *lease != WRITER_LEASE && !deadline_leases::is_pending(*lease);
        Ok(self.list_leases().await?.into_iter().filter(is_renewable).collect())
    }

    /// Makes the revision that has `changes`, which must be the next one. It is part of `batch`.
    async fn make_revision(
        &self,
        source: &impl MirrorSide,
        changes: &[SourceChange],
        batch: &[SourceChange],
    ) -> Result {
        let revision = changes[0].revision();

        // If the revision has more keys than the compares guard, they would miss a foreign write to
        // one of the others. So check that etcd is still at the previous revision.
        if changes.len() > GUARDED_KEYS && self.revision().await?.next() != revision {
            return Err(foreign_write(revision));
        }

        // Leases are copied only periodically, so a key may name one that etcd does not have yet.
        // The batch probably names more, so grant all of its leases: etcd syncs concurrent grants
        // together, and skipping those that exist would take a list of all leases each time.
        let mut result = self.txn(transaction(changes)).await;
        if result.as_ref().is_err_and(|status| message_contains(status, "lease not found")) {
            self.grant_leases_of(source, batch).await?;
            result = self.txn(transaction(changes)).await;
        }

        let reached = match result {
            Ok(response) if response.succeeded => revision_of(response.header.as_ref()),
            // A compare has failed. That is expected if an earlier attempt has made the revision.
            Ok(_) if changes_of(self, revision).await? == changes => self.revision().await?,
            Ok(_) => return Err(foreign_write(revision)),
            Err(status) if is_over_limit(&status) => {
                if !self.try_delete_as_range(changes).await? {
                    return Err(cannot_take(changes, status));
                }
                self.revision().await?
            }
            Err(status) => return Err(status.into()),
        };

        if reached == revision { Ok(()) } else { Err(foreign_write(revision)) }
    }

    /// Creates the leases that the keys of `changes` are attached to.
    async fn grant_leases_of(&self, source: &impl MirrorSide, changes: &[SourceChange]) -> Result {
        let leases: BTreeSet<_> =
            changes.iter().filter_map(|change| change.stored()?.lease).collect();

        let grant = async |lease| {
            // If the lease has ended in the source, its TTL is unknown, and a placeholder will do:
            // a later revision removes its keys.
            let ttl = source.ttl(lease).await?.or(deadline_leases::ttl(lease));
            let ttl = ttl.unwrap_or(Duration::from_millis(UNKNOWN_TTL_MILLIS));
            self.grant(lease, ttl).await?;
            Ok(())
        };
        stream::iter(leases).map(Ok).try_for_each_concurrent(LEASE_CALLS, grant).await
    }

    /// Makes a revision that is too large for a transaction, as one delete of a range. That works
    /// only if `changes` delete all keys of a range and do nothing else. Otherwise it changes
    /// nothing, and returns `false`.
    async fn try_delete_as_range(&self, changes: &[SourceChange]) -> Result<bool> {
        let only_deletes = changes.iter().all(|change| change.stored().is_none());
        if !only_deletes || !changes.is_sorted_by_key(SourceChange::key) {
            return Ok(false);
        }

        let key = changes[0].key().clone();
        let range_end = KeyRange::key_after(changes[changes.len() - 1].key());
        let range =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
        if self.count_range(range).await? != changes.len() as u64 {
            return Ok(false);
        }

        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        let delete = RequestOp { request_delete_range: Some(delete), ..RequestOp::default() };
        self.txn(TxnRequest { success: vec![delete], ..TxnRequest::default() }).await?;
        Ok(true)
    }
}

/// Returns the transaction that makes `changes`. It has no effect if it is repeated, or if others
/// have changed one of its first keys meanwhile.
///
/// One case escapes the compares: the transaction creates a key, a later revision deletes it, and
/// then a delayed duplicate of the transaction arrives. That creates the key again. The stores then
/// diverge, which the next revision or check finds.
fn transaction(changes: &[SourceChange]) -> TxnRequest {
    let compare = changes.iter().take(GUARDED_KEYS).flat_map(guards).collect();

    // A long list of operations becomes a tree of nested transactions.
    let nested = |ops: &[RequestOp]| {
        let txn = TxnRequest { success: ops.to_vec(), ..TxnRequest::default() };
        RequestOp { request_txn: Some(txn), ..RequestOp::default() }
    };
    let mut success: Vec<_> = changes.iter().map(operation).collect();
    while success.len() > LIST_MAX {
        success = success.chunks(LIST_MAX).map(nested).collect();
    }

    TxnRequest { compare, success, failure: Vec::new() }
}

/// Returns the compares that hold while the key has the version that `change` supersedes.
fn guards(change: &SourceChange) -> [Compare; 2] {
    let of_key = |target, result| Compare {
        key: change.key().clone(),
        target,
        result,
        ..Compare::default()
    };

    let is_older = Compare {
        mod_revision: change.revision().0.cast_signed(),
        ..of_key(CompareTarget::MOD, CompareResult::LESS)
    };
    // A put needs the version before its own, which is 0 for a new key. A delete needs any version
    // above 0, that is, an existing key.
    let has_version = match change.stored() {
        Some(stored) => Compare {
            version: stored.version.cast_signed() - 1,
            ..of_key(CompareTarget::VERSION, CompareResult::EQUAL)
        },
        None => of_key(CompareTarget::VERSION, CompareResult::GREATER),
    };
    [is_older, has_version]
}

fn operation(change: &SourceChange) -> RequestOp {
    let key = change.key().clone();
    let Some(KeyValue { value, lease, .. }) = change.stored() else {
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        return RequestOp { request_delete_range: Some(delete), ..RequestOp::default() };
    };

    let lease = lease.map_or(0, |lease| lease.0.cast_signed());
    let put = PutRequest { key, value: value.clone(), lease, ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

fn is_over_limit(status: &Status) -> bool {
    message_contains(status, "request is too large") || message_contains(status, "larger than max")
}

fn cannot_take(changes: &[SourceChange], status: Status) -> Failure {
    let text = format!(
        "etcd cannot accept revision {}, which changes {} ({})",
        changes[0].revision(),
        counted(changes.len() as u64, "key"),
        Failure::from(status).message
    );
    let hint = "restart etcd with a higher --max-request-bytes";
    FailureCode::NotApplied.because(text).hint(hint)
}

/// Returns the error for an etcd that has made a revision of its own.
fn foreign_write(revision: Revision) -> Failure {
    diverged(revision).hint("a client has written to etcd, or one of its leases has expired")
}

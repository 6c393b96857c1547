//! A [`Store`] whose keys all have a prefix that the caller does not see.
//!
//! It is a [`Backend`] around another one, so everything that is built on a backend works in a
//! namespace too. `prefix.rs` converts the arguments and the results.

mod prefix;
mod range;

pub use range::Selection;

use super::write::scoped_key;
use super::{
    Backend, Contention, Counted, Fetched, HeldLeases, KeyValueStream, KeyVersion, LeaseOp,
    LeaseStatus, Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead, ReadOptions, Store,
    StoredCommit, Undo, WatchStart, Watcher, WriteRequest, WriteResult,
};
use crate::error::Error;
use crate::runtime::{PendingProbes, TaskRuntime};
use crate::types::{KeyValue, LeaseId, Revision, key_bytes};
use crate::watch::Interest;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use prefix::Prefix;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

type Result<T> = std::result::Result<T, Error>;

impl Store {
    /// Returns a handle on the keys that start with `prefix`, like etcd's `namespace`. It adds the
    /// prefix to each key, range, lock and election, and removes it from the keys that it returns.
    /// End the prefix with a separator: the namespace `a` includes the keys of `ab`.
    ///
    /// Each namespace has its own idempotency keys. Revisions, leases and compaction are those of
    /// the whole store, and a quota names the whole prefix. A call fails if it is given a
    /// [`Typed`](super::Typed), its query or a lock of another namespace.
    ///
    /// It keeps well-meaning code apart. To keep a client out of other keys, give it a role.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let tenant = store.namespace("tenants/7/");
    /// tenant.put("color", "red").await?;
    /// assert_eq!(tenant.prefix("").page().await?.items[0].key, "color");
    /// assert!(store.get("tenants/7/color").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        let prefix = key_bytes(prefix);
        if prefix.is_empty() {
            return self.clone();
        }

        // A nested namespace is the same as one with the joined prefix, idempotency keys included.
        let namespace = Bytes::from([&self.namespace[..], &prefix].concat());
        let inner = self.backend.without_namespace().unwrap_or_else(|| self.backend.clone());
        let backend = Arc::new(Namespace { inner, prefix: Prefix(namespace.clone()) });
        Self { backend, namespace, ..self.clone() }
    }
}

#[derive(Debug)]
struct Namespace {
    inner: Arc<dyn Backend>,
    prefix: Prefix,
}

impl Namespace {
    fn around(&self, inner: Arc<dyn Backend>) -> Arc<dyn Backend> {
        Arc::new(Self { inner, prefix: self.prefix.clone() })
    }
}

#[async_trait]
impl Backend for Namespace {
    fn runtime(&self) -> &TaskRuntime {
        self.inner.runtime()
    }

    fn contention(&self) -> &Contention {
        self.inner.contention()
    }

    fn held_leases(&self) -> Option<&HeldLeases> {
        self.inner.held_leases()
    }

    fn record_lease_loss(&self, text: String) {
        self.inner.record_lease_loss(text);
    }

    fn invalid_live_keys(&self) -> Arc<AtomicU64> {
        self.inner.invalid_live_keys()
    }

    fn pending_probes(&self) -> PendingProbes {
        self.inner.pending_probes()
    }

    fn key_bytes_max(&self) -> usize {
        self.inner.key_bytes_max().saturating_sub(self.prefix.0.len())
    }

    fn trusted(&self) -> Option<Arc<dyn Backend>> {
        Some(self.around(self.inner.trusted()?))
    }

    fn without_namespace(&self) -> Option<Arc<dyn Backend>> {
        Some(self.inner.clone())
    }

    async fn restored(&self) {
        self.inner.restored().await;
    }

    async fn write(&self, mut request: WriteRequest) -> Result<WriteResult> {
        self.prefix.add_to_write(&mut request.write)?;
        if let Some(idempotency) = &mut request.idempotency_key {
            idempotency.key = scoped_key(&self.prefix.0, &idempotency.key);
        }

        let mut result = self.inner.write(request).await?;
        if let WriteResult::Txn(done) = &mut result {
            self.prefix.strip_results(&mut done.results);
        }
        Ok(result)
    }

    async fn compact(&self, options: ReadOptions, revision: Revision) -> Result<()> {
        self.inner.compact(options, revision).await
    }

    async fn pin(self: Arc<Self>, options: ReadOptions) -> Result<PinnedState> {
        let state = self.inner.clone().pin(options).await?;
        Ok(PinnedState { backend: self.around(state.backend), ..state })
    }

    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>> {
        let mut found = self.inner.get(options, &self.prefix.key(key)?).await?;
        self.prefix.strip_all(&mut found);
        Ok(found)
    }

    async fn get_many(&self, options: ReadOptions, keys: &[Bytes]) -> Result<Fetched> {
        let keys = keys.iter().map(|key| self.prefix.key(key)).collect::<Result<Vec<_>>>()?;
        let mut fetched = self.inner.get_many(options, &keys).await?;
        self.prefix.strip_all(fetched.items.iter_mut().flatten());
        Ok(fetched)
    }

    async fn list(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing> {
        let query = self.prefix.query(read, &delimiter);
        let mut listing = self.inner.list(options, &query.read, delimiter).await?;
        query.strip_listing(&mut listing);
        Ok(listing)
    }

    async fn lock_keys(&self, options: ReadOptions, name: Bytes, part: QueuePart) -> Result<Page> {
        let mut page = self.inner.lock_keys(options, self.prefix.key(&name)?, part).await?;
        self.prefix.strip_all(&mut page.items);
        Ok(page)
    }

    async fn count(&self, options: ReadOptions, read: &RangeRead) -> Result<Counted> {
        self.inner.count(options, &self.prefix.query(read, &[]).read).await
    }

    async fn stream(
        self: Arc<Self>,
        options: ReadOptions,
        read: RangeRead,
    ) -> Result<KeyValueStream> {
        let stream = self.inner.clone().stream(options, self.prefix.query(&read, &[]).read).await?;
        let prefix = self.prefix.clone();
        Ok(stream.edited(move |item| prefix.strip_all([item])))
    }

    async fn watch(
        self: Arc<Self>,
        options: ReadOptions,
        interest: Interest,
        mut start: WatchStart,
    ) -> Result<Watcher> {
        let interest = Interest { range: self.prefix.range(&interest.range), ..interest };
        if let WatchStart::RestOfState { after, .. } = &mut start {
            *after = self.prefix.join(after);
        }

        let watcher = self.inner.clone().watch(options, interest, start).await?;
        let prefix = self.prefix.clone();
        let events = watcher.events.map_ok(move |event| prefix.strip_event(event)).boxed();
        Ok(Watcher { events, ..watcher })
    }

    async fn history(
        &self,
        options: ReadOptions,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>> {
        let mut versions =
            self.inner.history(options, self.prefix.key(&key)?, below, limit).await?;
        self.prefix.strip_all(versions.iter_mut().filter_map(|version| version.key_value.as_mut()));
        Ok(versions)
    }

    async fn revision_at(&self, options: ReadOptions, time: SystemTime) -> Result<Revision> {
        self.inner.revision_at(options, time).await
    }

    async fn time(&self, options: ReadOptions) -> Result<Option<SystemTime>> {
        self.inner.time(options).await
    }

    async fn plan_undo(&self, options: ReadOptions, undo: Undo) -> Result<PlannedUndo> {
        let undo = Undo { range: self.prefix.range(&undo.range), ..undo };
        let mut plan = self.inner.plan_undo(options, undo).await?;

        let restored = plan.restore.iter_mut().map(|restore| &mut restore.key);
        for key in restored.chain(plan.skipped.iter_mut().map(|skipped| &mut skipped.key)) {
            self.prefix.strip(key);
        }
        Ok(plan)
    }

    async fn committed(
        &self,
        options: ReadOptions,
        user: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<StoredCommit>> {
        self.inner.committed(options, user, &scoped_key(&self.prefix.0, key)).await
    }

    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        op: LeaseOp,
    ) -> Result<Vec<Option<LeaseStatus>>> {
        self.inner.lease_times(timeout, ids, op).await
    }

    async fn lease_ids(
        &self,
        options: ReadOptions,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>> {
        self.inner.lease_ids(options, after, limit).await
    }

    async fn lease_keys(
        &self,
        options: ReadOptions,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        let after = self.prefix.join(after.unwrap_or_default());
        let mut keys = self.inner.lease_keys(options, id, Some(&after), limit).await?;

        keys.retain(|key| key.starts_with(&self.prefix.0));
        for key in &mut keys {
            self.prefix.strip(key);
        }
        Ok(keys)
    }
}

//! The [`Backend`] of a replica in this process.
//!
//! A write becomes a command in the log (`write.rs`). A read waits until the replica is as fresh as
//! the read's consistency requires, and then reads a [`LocalSnapshot`]:
//!
//! * A linearizable read waits for a read index, and until that is applied. It fails while the
//!   cluster follows another store, which may have newer writes.
//! * A read of at least a revision waits for that revision only.
//! * A local read does not wait.
//! * Every read of keys fails while a migration has copied only a part of them.
//! * No read returns a key whose deadline has passed (`expiry.rs`).
//!
//! The caller's thread reads only what is in memory. Anything that may block on the disk runs on
//! a thread pool for its kind of read, so that short reads never wait behind long ones: `lookups`
//! reads a few rows, `short_scans` runs bounded reads (`scan.rs`), `scans` runs other reads, and
//! `bulk_scans` continues ranges that are longer than a scan page.
//!
//! Calls from the process that embeds the replica are trusted. Writes from a server's clients carry
//! an authorization.

mod advisory_locks;
mod expiry;
mod query;
mod scan;
mod snapshot;
mod txn_result;
mod undo;
mod write;

pub use expiry::ReadKeys;
pub use snapshot::{LocalSnapshot, PageOptions, ScanPage};
pub(crate) use write::Execution;

use crate::access::Authorization;
use crate::admission::Tenant;
use crate::error::{Error, ErrorOutcome, Rejection};
use crate::lifecycle::handle::Handle;
use crate::machine::commands::{Compact, Outcome};
use crate::machine::leases;
use crate::machine::metadata::VERSION_4;
use crate::mvcc::watch::Feed;
use crate::mvcc::{HeldView, Pinned, View};
use crate::raft::peers::message::{LeaseQuery, LeaseTimes};
use crate::replica::Replica;
use crate::replica::expiry::lease_client::CALL_QUERIES_MAX;
use crate::replica::health;
use crate::runtime::{self, PendingProbes, ScanPool, TaskRuntime};
use crate::status::EventKind;
use crate::status::calls::CallKind;
use crate::storage::Table;
use crate::store::{
    Backend, Contention, Counted, Deadline, Fetched, HeldLeases, KeyValueStream, KeyVersion,
    LeaseOp, LeaseStatus, Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead,
    ReadConsistency, ReadOptions, StoredCommit, Undo, WatchStart, Watcher, WriteRequest,
    WriteResult, unexpected,
};
use crate::types::{KeyRange, KeyValue, LeaseId, NodeId, Revision, key_bytes};
use crate::watch::{Interest, ProgressPrompt, ProgressRequester};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use std::fmt;
use std::future::ready;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;

type Result<T> = std::result::Result<T, Error>;

/// How long a [`ProgressPrompt`] waits for its revision.
const PROMPT_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns the authorization of a write that is made now.
pub(crate) type Authorize = dyn Fn() -> Authorization + Send + Sync;

/// A replica as a backend.
pub(crate) struct Local {
    handle: Arc<Handle>,
    /// The view of a [`Snapshot`](crate::Snapshot). Serves the reads of its revision, and of
    /// earlier ones.
    pinned: Option<PinnedSnapshot>,
    /// Set for the backend of a server's client. `None` for the host process, which is trusted.
    authorize: Option<Arc<Authorize>>,
}

struct PinnedSnapshot {
    revision: Revision,
    view: Pinned<View>,
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.handle.config.name).finish()
    }
}

impl Local {
    pub(crate) fn new(handle: Arc<Handle>) -> Self {
        Self { handle, pinned: None, authorize: None }
    }

    /// Returns a backend of the same replica, whose writes are authorized by `authorize`.
    pub(crate) fn authorized_by(&self, authorize: Arc<Authorize>) -> Self {
        Self { authorize: Some(authorize), ..Self::new(self.handle.clone()) }
    }

    fn authorization(&self) -> Authorization {
        self.authorize.as_ref().map_or(Authorization::TRUSTED, |authorize| authorize())
    }

    /// Returns the prompt of the watcher with `progress`. It does not keep the replica running.
    fn progress_prompt(&self, progress: ProgressRequester) -> ProgressPrompt {
        let handle = Arc::downgrade(&self.handle);
        ProgressPrompt::new(move |revision| {
            let local = handle.upgrade().map(Self::new);
            let progress = progress.clone();
            async move {
                let Some(local) = local else { return };
                let consistency = ReadConsistency::AtLeast(revision);
                let options = ReadOptions::current(consistency, PROMPT_TIMEOUT);
                if local.snapshot(options, ReadKeys::None).await.is_ok() {
                    progress.request();
                }
            }
        })
    }

    /// Makes a call, and records it in the metrics unless it comes from a server's client.
    ///
    /// Takes a function, because a future as an argument would double the size of this one.
    async fn with_metrics<T, F>(&self, kind: CallKind, call: impl FnOnce() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let begun = runtime::now();
        let result = call().await;
        if self.authorize.is_none() {
            self.handle.calls.record(kind, result.as_ref().err(), begun.elapsed());
        }
        result
    }

    /// Returns the state that `options` select, for a read of `keys`.
    pub(crate) async fn snapshot(
        &self,
        options: ReadOptions,
        keys: ReadKeys<'_>,
    ) -> Result<LocalSnapshot> {
        if let (Some(pinned), Some(at)) = (&self.pinned, options.at)
            && at <= pinned.revision
            && let Some(view) = pinned.view.get()
        {
            return Ok(LocalSnapshot::of(view, at)?.hiding(options.expired_upto));
        }

        let (replica, left) = self.wait_for_replica(options.timeout).await?;
        if let Some(at) = options.at {
            let view = Box::pin(view_with(&replica, at, left)).await?;
            check_complete(&view, keys)?;

            let snapshot = LocalSnapshot::of(view, at)?.hiding(options.expired_upto);
            if replica.context.state.cluster_version() < VERSION_4 {
                return Box::pin(self.without_overdue(snapshot, left)).await;
            }
            return Ok(snapshot);
        }

        match options.consistency {
            ReadConsistency::Linearizable => {
                replica.client.linearize(left).await?;
                if replica.context.state.is_migrating() {
                    return Err(Rejection::Migrating.into());
                }
            }
            ReadConsistency::AtLeast(revision) => await_revision(&replica, revision, left).await?,
            ReadConsistency::Local
                if replica.context.raft.has_joined()
                    || replica.context.raft.id() == NodeId::FIRST => {}
            // While a replica copies the state, existing keys would look absent.
            ReadConsistency::Local => {
                Box::pin(replica.context.raft.wait_until_joined(left)).await?;
            }
        }

        let view = newest_view(&replica)?;
        check_complete(&view, keys)?;

        let newest = LocalSnapshot::new(view);
        if newest.next_due_millis.is_none() {
            return Ok(newest);
        }
        Box::pin(self.without_expired(newest, options.consistency, keys, left)).await
    }

    /// Like [`snapshot`](Self::snapshot), but also works during a migration. It is for reads that
    /// concern this cluster alone, whatever the source has written since.
    pub(crate) async fn own_snapshot(&self, options: ReadOptions) -> Result<LocalSnapshot> {
        match self.snapshot(options, ReadKeys::None).await {
            // The replica has caught up by then.
            Err(Error::Rejected(Rejection::Migrating)) => {
                Ok(LocalSnapshot::new(newest_view(&*self.handle.replica()?)?))
            }
            result => result,
        }
    }

    /// Runs a long read on a thread that may block.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.handle.scans.run(read).await
    }

    /// Runs a read of a few rows on a thread that may block.
    pub(crate) async fn lookup<T: Send + 'static>(
        &self,
        deadline: Deadline,
        read: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        // Boxed, because most reads do not get here.
        Box::pin(run_until(deadline, &self.handle.lookups, read)).await
    }

    /// Reads `key` on this thread if it is in memory, and otherwise on one that may block. Such a
    /// read holds one of `disk_permits` until its result is taken.
    pub(crate) async fn read_key(
        &self,
        snapshot: &LocalSnapshot,
        key: &[u8],
        disk_permits: Option<&Semaphore>,
        deadline: Deadline,
    ) -> Result<Option<KeyValue>> {
        if let Some(found) = snapshot.cached(key) {
            return found;
        }

        let _permit = match disk_permits {
            Some(permits) => {
                let waiting = tokio::time::timeout(deadline.left(), permits.acquire());
                Some(Box::pin(waiting).await.map_err(|_| deadline.error())?)
            }
            None => None,
        };

        let snapshot = snapshot.clone();
        let key = key_bytes(key);
        self.lookup(deadline, move || snapshot.get(key)).await
    }

    /// Runs a long read of the history of the state that `options` select.
    async fn scan_snapshot<T: Send + 'static>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(&LocalSnapshot) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let snapshot = self.snapshot(options, ReadKeys::None).await?;
        self.scan(move || read(&snapshot.pinned()?)).await
    }

    /// Returns the replica, and what is left of `timeout`. Waits while the replica is joining.
    async fn wait_for_replica(&self, timeout: Duration) -> Result<(Arc<Replica>, Duration)> {
        let (replica, waited) = self.handle.replica_within(timeout).await?;
        Ok((replica, timeout.saturating_sub(waited)))
    }

    /// Reads the keys of up to `limit` rows of leases, which share a table with the sessions.
    async fn lease_rows(
        &self,
        options: ReadOptions,
        (start, end): (Bound<Bytes>, Bound<Bytes>),
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        // A migration lists the leases to compare them with those of its source.
        let snapshot = self.own_snapshot(options).await?;
        self.scan(move || {
            let start = start.as_ref().map(AsRef::as_ref);
            let end = end.as_ref().map(AsRef::as_ref);

            let view = snapshot.view()?;
            let rows = view.rows(Table::System, start, end)?.take(limit);
            let keys = rows.map(|row| {
                let (key, _) = row?;
                Ok(key)
            });
            keys.collect()
        })
        .await
    }

    /// Waits until a watch can start with the changes of `from`. Returns the first revision to
    /// deliver.
    async fn watch_start(
        &self,
        replica: &Replica,
        range: KeyRange,
        from: Revision,
        timeout: Duration,
    ) -> Result<Revision> {
        let previous = Revision(from.0.saturating_sub(1));
        let view = view_with(replica, previous, timeout).await?.get();
        let newest = view.revision();
        if from > newest.next() {
            return Err(Error::future_revision(from, newest));
        }

        // Up to the swept revision, compaction has deleted old versions. Before the revision of a
        // requested compaction, no watch may start even if they are still there.
        let has_all_changes = from > view.swept_revision().max(view.requested_compaction());
        if has_all_changes {
            return Ok(from);
        }

        // Some changes may be gone. The watch can still start if none of them was in its range,
        // and finding that out may read the whole range.
        let oldest = view.compacted_revision();
        let first = self.scan(move || view.resume_watch(&range, from)).await?;
        first.ok_or(Error::compacted(from, oldest))
    }
}

/// Returns the newest view, unless the replica has stopped.
fn newest_view(replica: &Replica) -> Result<HeldView> {
    health::check_running(&replica.context)?;
    Ok(replica.context.state.held_view())
}

/// Rejects a read of `keys` while a migration copies the keys of its source. Those that it has not
/// copied yet would look absent.
fn check_complete(view: &HeldView, keys: ReadKeys<'_>) -> Result<()> {
    if !matches!(keys, ReadKeys::None) && view.get().metadata().is_copying_source() {
        return Err(Rejection::Migrating.into());
    }
    Ok(())
}

/// Runs `read` on a thread of `pool`, and stops waiting for it at `deadline`.
async fn run_until<T: Send + 'static>(
    deadline: Deadline,
    pool: &ScanPool,
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::time::timeout(deadline.left(), pool.run(read)).await;
    result.unwrap_or_else(|_| Err(deadline.error()))
}

/// Returns a view that has `revision`, if that revision exists.
async fn view_with(replica: &Replica, revision: Revision, timeout: Duration) -> Result<HeldView> {
    // Either this replica is behind, or the revision is in the future. Waiting for a future
    // revision would only time out. So also catch up as for a linearizable read: if the view then
    // still lacks the revision, it does not exist.
    if replica.context.state.view().revision() < revision {
        tokio::select! {
            reached = await_revision(replica, revision, timeout) => reached?,
            linearized = replica.client.linearize(timeout) => linearized.map(drop)?,
        }
    }
    newest_view(replica)
}

/// Waits until the replica has applied `revision`.
async fn await_revision(replica: &Replica, revision: Revision, timeout: Duration) -> Result<()> {
    let mut applied = replica.context.state.applied();
    let reached = async {
        while replica.context.state.view().revision() < revision {
            if applied.changed().await.is_err() {
                return Err(Error::ShutDown);
            }
        }
        Ok(())
    };

    let timed_out = Error::timeout(timeout, ErrorOutcome::NotApplied);
    tokio::time::timeout(timeout, reached).await.unwrap_or(Err(timed_out))
}

#[async_trait]
impl Backend for Local {
    fn runtime(&self) -> &TaskRuntime {
        &self.handle.runtime
    }

    fn held_leases(&self) -> Option<&HeldLeases> {
        Some(&self.handle.held_leases)
    }

    fn record_lease_loss(&self, text: String) {
        if let Ok(replica) = self.handle.replica() {
            replica.context.counters.leases_lost.fetch_add(1, Ordering::Relaxed);
            self.runtime()
                .poll(|| replica.context.events.record_frequent(EventKind::LeaseLost, text));
        }
    }

    fn invalid_live_keys(&self) -> Arc<AtomicU64> {
        self.handle.invalid_live_keys.clone()
    }

    fn pending_probes(&self) -> PendingProbes {
        self.handle.host.probes.clone()
    }

    fn contention(&self) -> &Contention {
        &self.handle.contention
    }

    fn key_bytes_max(&self) -> usize {
        self.highest_limits().key_bytes_max
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteResult> {
        let (user, address) = (request.user.clone(), request.address);
        let (tenant, request) = if self.authorize.is_some() {
            (Tenant::of(user, address), request)
        } else {
            (Tenant::local(user, address), request.for_version(self.host_version()))
        };
        let write = || self.apply(request, tenant, self.authorization());
        self.with_metrics(CallKind::Write, write).await
    }

    fn trusted(&self) -> Option<Arc<dyn Backend>> {
        let is_already_trusted = self.authorize.is_none();
        if is_already_trusted {
            return None;
        }
        Some(Arc::new(Self::new(self.handle.clone())))
    }

    async fn compact(&self, options: ReadOptions, revision: Revision) -> Result<()> {
        let deadline = Deadline::after(options.timeout);
        let view = self.own_snapshot(options).await?.view()?;
        let newest = view.revision();
        let oldest = view.compacted_revision();
        if revision > newest {
            return Err(Error::future_revision(revision, newest));
        }

        // Only an earlier request makes this one fail, not a compaction by age or size.
        if revision <= view.requested_compaction() {
            return Err(Error::compacted(revision, oldest));
        }

        let compact = Compact { upto: revision, is_requested: true };
        match self.propose(compact.into(), deadline.left()).await? {
            Outcome::Compacted(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    async fn pin(self: Arc<Self>, options: ReadOptions) -> Result<PinnedState> {
        // A snapshot is not a read yet. But without a quorum, it is where a transaction fails.
        let snapshot = match self.snapshot(options, ReadKeys::All).await {
            Ok(snapshot) => snapshot,
            Err(error) => return self.with_metrics(CallKind::Read, || ready(Err(error))).await,
        };
        let view = snapshot.view()?;
        let pinned = Some(PinnedSnapshot {
            revision: view.revision(),
            view: self.handle.replica()?.context.state.pin(view),
        });
        let backend =
            Self { handle: self.handle.clone(), pinned, authorize: self.authorize.clone() };
        Ok(PinnedState {
            revision: snapshot.revision(),
            expired_upto: snapshot.expired_upto,
            minimum_version: snapshot.minimum_version(),
            backend: Arc::new(backend),
        })
    }

    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>> {
        let deadline = Deadline::after(options.timeout);
        let get = || async move {
            let snapshot = self.snapshot(options, ReadKeys::One(key)).await?;
            // A caller that stops polling this future must not hold up other reads.
            let disk_permits = None;
            self.read_key(&snapshot, key, disk_permits, deadline).await
        };
        self.with_metrics(CallKind::Read, get).await
    }

    async fn get_many(&self, options: ReadOptions, keys: &[Bytes]) -> Result<Fetched> {
        self.with_metrics(CallKind::Read, || self.read_keys(options, keys)).await
    }

    async fn list(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing> {
        self.with_metrics(CallKind::Read, || self.read_listing(options, read, delimiter)).await
    }

    async fn lock_keys(&self, options: ReadOptions, name: Bytes, part: QueuePart) -> Result<Page> {
        // Lock keys have no deadlines, but a migration may not have copied them yet.
        let snapshot = self.snapshot(options, ReadKeys::One(&name)).await?;
        self.handle.short_scans.run(move || snapshot.lock_keys(&name, part)).await
    }

    async fn count(&self, options: ReadOptions, read: &RangeRead) -> Result<Counted> {
        self.with_metrics(CallKind::Read, || self.read_count(options, read)).await
    }

    async fn stream(
        self: Arc<Self>,
        options: ReadOptions,
        read: RangeRead,
    ) -> Result<KeyValueStream> {
        self.read_stream(options, &read).await
    }

    async fn watch(
        self: Arc<Self>,
        options: ReadOptions,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher> {
        let (replica, timeout) = self.wait_for_replica(options.timeout).await?;
        let options = ReadOptions { timeout, ..options };
        let range = &interest.range;

        let mut start_revision = None;
        let feed = match start {
            WatchStart::From(from) => {
                let next = self.watch_start(&replica, range.clone(), from, timeout).await?;
                Feed::from(&self.handle.hub()?, interest, next)?
            }
            WatchStart::NextChange => {
                let revision = self.snapshot(options, ReadKeys::None).await?.revision();
                start_revision = Some(revision);
                Feed::from(&self.handle.hub()?, interest, revision.next())?
            }
            WatchStart::InitialState => {
                let snapshot = self.snapshot(options, ReadKeys::In(range)).await?;
                snapshot.into_feed(&self.handle.hub()?, interest, None)?
            }
            WatchStart::RestOfState { revision, after } => {
                let options = ReadOptions { at: Some(revision), ..options };
                let snapshot = self.snapshot(options, ReadKeys::In(range)).await?;
                snapshot.into_feed(&self.handle.hub()?, interest, Some(after))?
            }
        };

        let progress = feed.progress_requester();
        let prompt = self.progress_prompt(progress.clone());
        Ok(Watcher::new(feed.boxed(), start_revision, progress, prompt, self.runtime().clone()))
    }

    async fn history(
        &self,
        options: ReadOptions,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>> {
        self.scan_snapshot(options, move |snapshot| snapshot.history(key, Some(below), limit)).await
    }

    async fn revision_at(&self, options: ReadOptions, time: SystemTime) -> Result<Revision> {
        self.scan_snapshot(options, move |snapshot| snapshot.revision_at(time)).await
    }

    async fn time(&self, options: ReadOptions) -> Result<Option<SystemTime>> {
        self.scan_snapshot(options, |snapshot| snapshot.time_of(snapshot.revision())).await
    }

    async fn plan_undo(&self, options: ReadOptions, undo: Undo) -> Result<PlannedUndo> {
        let deadline = Deadline::after(options.timeout);
        self.scan_snapshot(options, move |snapshot| undo::plan(snapshot, &undo, deadline)).await
    }

    async fn committed(
        &self,
        options: ReadOptions,
        user: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<StoredCommit>> {
        // Read the pinned view if there is one, so that the answer agrees with the other reads of
        // the transaction's snapshot.
        let at = self.pinned.as_ref().map(|pinned| pinned.revision);
        let deadline = Deadline::after(options.timeout);
        let snapshot = self.snapshot(ReadOptions { at, ..options }, ReadKeys::None).await?;

        let user = user.map(str::to_owned);
        let key = key.clone();
        self.lookup(deadline, move || snapshot.committed(user.as_deref(), &key)).await
    }

    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        op: LeaseOp,
    ) -> Result<Vec<Option<LeaseStatus>>> {
        let (replica, left) = self.wait_for_replica(timeout).await?;
        health::check_not_fenced(&replica.context)?;

        let renew = op == LeaseOp::KeepAlive;
        let calls = ids.chunks(CALL_QUERIES_MAX).map(|ids| {
            let queries = ids.iter().map(|&lease| LeaseQuery { lease, renew });
            replica.leases.ask(queries.collect(), left)
        });
        let answers = try_join_all(calls).await;
        let times =
            answers.map_err(|error| health::unless_repairing(&replica.context, error))?.concat();

        // During a migration, the source decides when a lease ends. A holder whose keepalive
        // succeeded here would keep a lock that the source gives to another client.
        if renew && times.iter().flatten().any(|times| times.is_paused) {
            return Err(Rejection::Migrating.into());
        }

        let statuses = ids.iter().zip(times).map(|(&id, times)| {
            times.map(|LeaseTimes { ttl_millis, remaining_millis, .. }| LeaseStatus {
                id,
                ttl: Duration::from_millis(ttl_millis),
                remaining: Duration::from_millis(remaining_millis),
            })
        });
        Ok(statuses.collect())
    }

    async fn lease_ids(
        &self,
        options: ReadOptions,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>> {
        let Range { start, end } = leases::rows_after(after);
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        let rows = self.lease_rows(options, bounds, limit).await?;
        Ok(rows.iter().filter_map(|key| leases::lease_of(key)).collect())
    }

    async fn lease_keys(
        &self,
        options: ReadOptions,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        let rows = self.lease_rows(options, leases::key_rows_after(id, after), limit).await?;
        rows.into_iter().map(|key| Ok(leases::leased_key(key)?)).collect()
    }
}

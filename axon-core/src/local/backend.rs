//! The calls of a [`Store`](crate::Store), on the replica of this process.

use super::{Local, PinnedSnapshot, ReadKeys, Result, undo};
use crate::admission::Tenant;
use crate::error::{Error, Rejection};
use crate::machine::commands::{Compact, Outcome};
use crate::machine::leases;
use crate::mvcc::watch::Feed;
use crate::raft::peers::message::{LeaseQuery, LeaseTimes};
use crate::replica::expiry::lease_client::CALL_QUERIES_MAX;
use crate::replica::health;
use crate::runtime::{PendingProbes, TaskRuntime};
use crate::status::EventKind;
use crate::status::calls::CallKind;
use crate::store::{
    Backend, Contention, Counted, Deadline, Fetched, HeldLeases, KeyValueStream, KeyVersion,
    LeaseOp, LeaseStatus, Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead,
    ReadOptions, StoredCommit, Undo, WatchStart, Watcher, WriteRequest, WriteResult, unexpected,
};
use crate::types::{KeyValue, LeaseId, Revision};
use crate::watch::Interest;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use std::future::ready;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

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

//! The [`Backend`](crate::store::Backend) of a replica in this process.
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
mod backend;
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
use crate::error::{Error, ErrorOutcome, Rejection};
use crate::lifecycle::handle::Handle;
use crate::machine::metadata::VERSION_4;
use crate::mvcc::{HeldView, Pinned, View};
use crate::replica::Replica;
use crate::replica::health;
use crate::runtime::{self, ScanPool};
use crate::status::calls::CallKind;
use crate::storage::Table;
use crate::store::{Deadline, ReadConsistency, ReadOptions};
use crate::types::{KeyRange, KeyValue, NodeId, Revision, key_bytes};
use crate::watch::{ProgressPrompt, ProgressRequester};
use bytes::Bytes;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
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

//! The backend of [`TestCluster::store`](super::TestCluster::store): one replica, through all its
//! restarts.

use crate::cluster::Cluster;
use crate::error::{Error, ErrorKind, ErrorOutcome};
use crate::runtime::{PendingProbes, TaskRuntime};
use crate::store::{
    Backend, Contention, Counted, Deadline, KeyValueStream, KeyVersion, LeaseOp, LeaseStatus,
    Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead, ReadOptions, StoredCommit, Undo,
    WatchStart, Watcher, WriteRequest, WriteResult,
};
use crate::types::{KeyValue, LeaseId, Revision};
use crate::watch::Interest;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

type Result<T> = std::result::Result<T, Error>;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Passes each call to the replica that runs under a number, or waits for one.
///
/// To its callers, a replica that has stopped is only unavailable.
#[derive(Clone)]
pub(super) struct ReconnectingStore {
    /// Returns the replica as it was started last.
    pub(super) replica: Arc<dyn Fn() -> Cluster + Send + Sync>,
    /// The backend of a snapshot, which stays with the replica that made it.
    pub(super) pinned: Option<Arc<dyn Backend>>,
    pub(super) contention: Arc<Contention>,
    pub(super) runtime: TaskRuntime,
}

opaque_debug!(ReconnectingStore);

impl ReconnectingStore {
    /// Waits until the replica runs. Returns its backend, and what is left of `timeout`.
    async fn running(&self, timeout: Duration) -> Result<(Arc<dyn Backend>, Duration)> {
        let deadline = Deadline::after(timeout);
        loop {
            let replica = (self.replica)();
            let Some(cause) = replica.readiness().err().filter(has_stopped) else {
                return Ok((replica.backend(), deadline.left()));
            };

            deadline.check().map_err(|_| unavailable(cause))?;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Calls `read` with the backend of the snapshot, or else with that of the running replica.
    async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(Arc<dyn Backend>, ReadOptions) -> F,
    ) -> Result<T> {
        let (backend, timeout) = match &self.pinned {
            Some(pinned) => (pinned.clone(), options.timeout),
            None => self.running(options.timeout).await?,
        };
        read(backend, ReadOptions { timeout, ..options }).await.map_err(unavailable)
    }
}

fn has_stopped(error: &Error) -> bool {
    error.kind() == ErrorKind::Stopped
}

/// Turns the error of a replica that has stopped into one that passes.
fn unavailable(error: Error) -> Error {
    if has_stopped(&error) {
        Error::not_ready(format!("it is down until it is restarted ({error})"))
    } else {
        error
    }
}

#[async_trait]
impl Backend for ReconnectingStore {
    fn runtime(&self) -> &TaskRuntime {
        &self.runtime
    }

    fn contention(&self) -> &Contention {
        &self.contention
    }

    fn record_lease_loss(&self, text: String) {
        (self.replica)().backend().record_lease_loss(text);
    }

    fn invalid_live_keys(&self) -> Arc<AtomicU64> {
        (self.replica)().backend().invalid_live_keys()
    }

    fn pending_probes(&self) -> PendingProbes {
        (self.replica)().backend().pending_probes()
    }

    fn key_bytes_max(&self) -> usize {
        (self.replica)().backend().key_bytes_max()
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteResult> {
        let (backend, timeout) = self.running(request.timeout).await?;
        backend.write(WriteRequest { timeout, ..request }).await.map_err(|error| {
            if has_stopped(&error) && error.outcome() == ErrorOutcome::Unknown {
                Error::indeterminate(unavailable(error))
            } else {
                unavailable(error)
            }
        })
    }

    async fn compact(&self, options: ReadOptions, revision: Revision) -> Result<()> {
        self.read(options, async |backend, options| backend.compact(options, revision).await).await
    }

    async fn pin(self: Arc<Self>, options: ReadOptions) -> Result<PinnedState> {
        let state = self.read(options, Backend::pin).await?;
        let backend = Arc::new(Self { pinned: Some(state.backend), ..(*self).clone() });
        Ok(PinnedState { backend, ..state })
    }

    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>> {
        self.read(options, async |backend, options| backend.get(options, key).await).await
    }

    async fn list(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing> {
        self.read(options, async |backend, options| backend.list(options, read, delimiter).await)
            .await
    }

    async fn lock_keys(&self, options: ReadOptions, name: Bytes, part: QueuePart) -> Result<Page> {
        self.read(options, async |backend, options| backend.lock_keys(options, name, part).await)
            .await
    }

    async fn count(&self, options: ReadOptions, read: &RangeRead) -> Result<Counted> {
        self.read(options, async |backend, options| backend.count(options, read).await).await
    }

    async fn stream(
        self: Arc<Self>,
        options: ReadOptions,
        read: RangeRead,
    ) -> Result<KeyValueStream> {
        let stream = self.read(options, |backend, options| backend.stream(options, read)).await?;
        let revision = stream.revision();
        let chunks = stream.map_ok(|key_value| vec![key_value]).map_err(unavailable);
        Ok(KeyValueStream::new(revision, chunks, self.runtime().clone()))
    }

    async fn watch(
        self: Arc<Self>,
        options: ReadOptions,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher> {
        let watch = |backend: Arc<dyn Backend>, options| backend.watch(options, interest, start);
        let watcher = self.read(options, watch).await?;
        Ok(Watcher { events: watcher.events.map_err(unavailable).boxed(), ..watcher })
    }

    async fn history(
        &self,
        options: ReadOptions,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>> {
        self.read(options, async |backend, options| {
            backend.history(options, key, below, limit).await
        })
        .await
    }

    async fn revision_at(&self, options: ReadOptions, time: SystemTime) -> Result<Revision> {
        self.read(options, async |backend, options| backend.revision_at(options, time).await).await
    }

    async fn time(&self, options: ReadOptions) -> Result<Option<SystemTime>> {
        self.read(options, async |backend, options| backend.time(options).await).await
    }

    async fn plan_undo(&self, options: ReadOptions, undo: Undo) -> Result<PlannedUndo> {
        self.read(options, async |backend, options| backend.plan_undo(options, undo).await).await
    }

    async fn committed(
        &self,
        options: ReadOptions,
        user: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<StoredCommit>> {
        self.read(options, async |backend, options| backend.committed(options, user, key).await)
            .await
    }

    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        op: LeaseOp,
    ) -> Result<Vec<Option<LeaseStatus>>> {
        let (backend, timeout) = self.running(timeout).await?;
        backend.lease_times(timeout, ids, op).await.map_err(unavailable)
    }

    async fn lease_ids(
        &self,
        options: ReadOptions,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>> {
        self.read(options, async |backend, options| backend.lease_ids(options, after, limit).await)
            .await
    }

    async fn lease_keys(
        &self,
        options: ReadOptions,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        self.read(options, async |backend, options| {
            backend.lease_keys(options, id, after, limit).await
        })
        .await
    }
}

//! The backend of the stores and clients of a [`TestCluster`](super::TestCluster), which outlive
//! the restarts of its replicas.

use crate::cluster::Cluster;
use crate::error::{Error, ErrorKind, ErrorOutcome};
use crate::runtime::{PendingProbes, TaskRuntime};
use crate::store::{
    Backend, Contention, Counted, Deadline, Fetched, KeyValueStream, KeyVersion, LeaseOp,
    LeaseStatus, Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead, ReadOptions,
    StoredCommit, Undo, WatchStart, Watcher, WriteRequest, WriteResult,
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

/// Passes each call to the replica that is chosen at that moment, or waits until that one runs.
///
/// To its callers, a replica that has stopped is only unavailable.
#[derive(Clone)]
pub(super) struct ReconnectingStore {
    /// Chooses the replica.
    pub(super) replica: Arc<dyn Fn() -> Cluster + Send + Sync>,
    /// The source of a snapshot, which stays with the replica that made it.
    pub(super) pinned: Option<Source>,
    /// The version of the service that a client has stated.
    pub(super) service_version: Option<u32>,
    pub(super) contention: Arc<Contention>,
    pub(super) runtime: TaskRuntime,
}

opaque_debug!(ReconnectingStore);

/// Where a call goes.
#[derive(Clone)]
pub(super) struct Source {
    replica: Cluster,
    backend: Arc<dyn Backend>,
    service_version: Option<u32>,
}

impl Source {
    /// Passes a `result` on, unless the client is too old for what the replica has applied.
    fn screen<T>(&self, result: Result<T>) -> Result<T> {
        let checked = result.and_then(|value| match self.service_version {
            Some(version) => self.replica.check_client_version(version).map(|()| value),
            None => Ok(value),
        });
        checked.map_err(unavailable)
    }
}

impl ReconnectingStore {
    /// Waits until the replica runs. Returns it, and what is left of `timeout`.
    async fn running(&self, timeout: Duration) -> Result<(Source, Duration)> {
        let deadline = Deadline::after(timeout);
        loop {
            let replica = (self.replica)();
            let Some(cause) = replica.readiness().err().filter(has_stopped) else {
                let backend = replica.backend();
                let source = Source { replica, backend, service_version: self.service_version };
                return Ok((source, deadline.left()));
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
        self.read_with_source(options, read).await.map(|(value, _)| value)
    }

    async fn read_with_source<T, F: Future<Output = Result<T>>>(
        &self,
        options: ReadOptions,
        read: impl FnOnce(Arc<dyn Backend>, ReadOptions) -> F,
    ) -> Result<(T, Source)> {
        let (source, timeout) = match &self.pinned {
            Some(pinned) => (pinned.clone(), options.timeout),
            None => self.running(options.timeout).await?,
        };
        let result = read(source.backend.clone(), ReadOptions { timeout, ..options }).await;
        Ok((source.screen(result)?, source))
    }
}

fn has_stopped(error: &Error) -> bool {
    let is_refusal = matches!(error, Error::ServiceTooOld { is_replica: false, .. });
    error.kind() == ErrorKind::Stopped && !is_refusal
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
        let (source, timeout) = self.running(request.timeout).await?;
        source.backend.write(WriteRequest { timeout, ..request }).await.map_err(|error| {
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
        let (state, source) = self.read_with_source(options, Backend::pin).await?;
        let pinned = Some(Source { backend: state.backend, ..source });
        let backend = Arc::new(Self { pinned, ..(*self).clone() });
        Ok(PinnedState { backend, ..state })
    }

    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>> {
        self.read(options, async |backend, options| backend.get(options, key).await).await
    }

    async fn get_many(&self, options: ReadOptions, keys: &[Bytes]) -> Result<Fetched> {
        self.read(options, async |backend, options| backend.get_many(options, keys).await).await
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
        let (watcher, source) = self.read_with_source(options, watch).await?;
        let events = watcher.events.map(move |event| source.screen(event)).boxed();
        Ok(Watcher { events, ..watcher })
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
        let (source, timeout) = self.running(timeout).await?;
        source.screen(Ok(()))?;
        source.backend.lease_times(timeout, ids, op).await.map_err(unavailable)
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

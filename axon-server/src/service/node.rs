//! The state that all requests share: the replica, the options, the budgets and the counters.

use super::metrics::ServerMetrics;
use super::open_watches::OpenWatches;
use super::usage::UsageTracker;
use super::{Options, Router};
use crate::auth::audit::Audit;
use crate::auth::caller::Authenticator;
use crate::auth::passwords::Passwords;
use crate::net::stream_permits::StreamPermits;
use crate::net::{Attempts, Budget, ConnectionLimits};
use crate::wire::change_cache::ChangeCache;
use axon_core::access::Authorization;
use axon_core::serve::{LocalSnapshot, LogRateLimiter, ReadKeys};
use axon_core::{Cluster, ClusterId, Error, NodeId, ReadConsistency, Revision, Store};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch::Sender;
use tokio::time::Instant;

/// The memory for everything that unauthenticated clients send and get.
const UNAUTHENTICATED_BYTES: usize = 16 << 20;
/// The most that the unauthenticated clients at one address get of it.
const UNAUTHENTICATED_SHARE_BYTES: usize = UNAUTHENTICATED_BYTES / 4 * 3;
/// The largest budget for requests, responses or events. More would only make queues longer.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;
/// The most backups and hashes of the whole store at once.
const BACKUPS_MAX: usize = 8;
/// The most memory that a download needs. As many downloads may run at once as would fit into the
/// budget of responses.
const DOWNLOAD_BYTES: usize = 8 << 20;
/// How long a local read waits for the replica to apply a revision that a response has reported.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a [`ResponseOrigin`] is cached.
const ORIGIN_AGE_MAX: Duration = Duration::from_millis(100);

/// The state of one server.
pub(crate) struct Node {
    pub(crate) cluster: Cluster,
    /// A store for reads of what this replica has applied. Everything else uses the store of a
    /// [`Call`](super::Call).
    pub(crate) local_store: Store,
    pub(crate) options: Options,
    pub(crate) router: &'static Router,
    /// For backups, and for hashes of the whole store.
    pub(crate) backups: StreamPermits,
    /// For [downloads](super::Call::start_download).
    pub(super) downloads: StreamPermits,
    pub(crate) change_cache: ChangeCache,
    pub(crate) open_watches: OpenWatches,
    pub(crate) passwords: Passwords,
    pub(crate) metrics: ServerMetrics,
    pub(crate) usage: UsageTracker,
    /// `None` if the dashboard is disabled.
    #[cfg(feature = "dashboard")]
    pub(crate) monitor: Option<Arc<axon_dashboard::Monitor>>,
    pub(crate) connections: ConnectionLimits,
    /// `true` from the start of a shutdown.
    pub(crate) draining: Sender<bool>,
    pub(super) memory: MemoryBudgets,
    pub(super) authenticator: Authenticator,
    pub(super) audit: Audit,
    pub(super) attempts: Attempts,
    /// Throttles the log lines about slow requests, for each user.
    pub(super) slow_log: LogRateLimiter<Option<Arc<str>>>,
    /// Whether the replica has caught up with its cluster since this server started.
    pub(super) was_current: AtomicBool,
    /// The highest revision that a response has reported.
    reported: AtomicU64,
    origin: Mutex<CachedOrigin>,
}

/// The budgets of memory, in bytes. They are separate, so that a client's watches do not hold up
/// its writes and lists.
pub(super) struct MemoryBudgets {
    /// Everything that unauthenticated clients send and receive.
    pub(super) unauthenticated: Budget,
    /// Heads and bodies of requests.
    pub(super) requests: Budget,
    /// Responses, from when they are built until the client has read them.
    pub(super) responses: Budget,
    /// The events that watches have read, until the client has read them.
    pub(super) events: Budget,
    /// Requests that [wait](super::Route::waits).
    pub(super) streams: Budget,
}

impl MemoryBudgets {
    /// Divides [`Options::client_memory_bytes`]. One quarter is left for connections.
    fn new(client_memory_bytes: usize) -> Self {
        let quarter = client_memory_bytes / 4;
        Self {
            unauthenticated: Budget::preemptive(
                "unauthenticated_bytes",
                UNAUTHENTICATED_BYTES,
                UNAUTHENTICATED_SHARE_BYTES,
            ),
            requests: Budget::new("request_bytes", quarter.min(IN_FLIGHT_BYTES_MAX)),
            responses: Budget::new("response_bytes", (quarter / 2).min(IN_FLIGHT_BYTES_MAX)),
            events: Budget::new("event_bytes", (quarter / 2).min(IN_FLIGHT_BYTES_MAX)),
            streams: Budget::new("stream_bytes", quarter),
        }
    }
}

/// The replica that a response comes from.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ResponseOrigin {
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: NodeId,
    pub(crate) term: u64,
    pub(crate) revision: Revision,
}

#[derive(Default)]
struct CachedOrigin {
    origin: ResponseOrigin,
    read_at: Option<Instant>,
}

impl Node {
    pub(crate) fn new(cluster: Cluster, options: Options, router: &'static Router) -> Arc<Self> {
        Arc::new_cyclic(|node| Self::build(cluster, options, router, node.clone()))
    }

    fn build(
        cluster: Cluster,
        options: Options,
        router: &'static Router,
        node: Weak<Self>,
    ) -> Self {
        #[cfg(feature = "dashboard")]
        let monitor = super::monitor::open(&cluster, &options, node.clone());

        // Answer the questions that the servers of other members send with `ask_member`.
        cluster.respond_to_hosts(move |request| super::members::respond(&node, request));

        let memory = MemoryBudgets::new(options.client_memory_bytes);
        let downloads_max = (memory.responses.capacity() / DOWNLOAD_BYTES).max(2);
        let owner_token = options.token.clone();
        let launcher_token = options.launcher_token.clone();
        let descriptors_each = 1;

        Self {
            // Not `Cluster::store`: its calls are counted as those of a process that embeds the
            // replica, and the server counts its requests itself.
            local_store: cluster
                .store_authorized_by(|| Authorization::TRUSTED)
                .with_consistency(ReadConsistency::Local),
            authenticator: Authenticator::new(cluster.clone(), owner_token, launcher_token),
            cluster,
            #[cfg(feature = "dashboard")]
            monitor,
            backups: StreamPermits::new(BACKUPS_MAX),
            downloads: StreamPermits::new(downloads_max),
            change_cache: ChangeCache::default(),
            open_watches: OpenWatches::default(),
            passwords: Passwords::default(),
            metrics: ServerMetrics::new(router),
            usage: UsageTracker::default(),
            connections: ConnectionLimits::new(options.connections_max.get(), descriptors_each),
            draining: Sender::new(false),
            memory,
            audit: Audit::default(),
            attempts: Attempts::default(),
            slow_log: LogRateLimiter::default(),
            was_current: AtomicBool::new(false),
            reported: AtomicU64::new(0),
            origin: Mutex::default(),
            options,
            router,
        }
    }

    /// Runs the dashboard's monitor, if there is one, until `shutdown` completes.
    pub(crate) async fn run_until(&self, shutdown: impl Future<Output = ()>) {
        #[cfg(feature = "dashboard")]
        if let Some(monitor) = &self.monitor {
            return tokio::select! {
                never = monitor.run() => match never {},
                () = shutdown => {}
            };
        }
        shutdown.await;
    }

    /// Ends streams and idle connections, and saves the dashboard's history.
    #[cfg_attr(not(feature = "dashboard"), allow(clippy::unused_async, reason = "for the monitor"))]
    pub(crate) async fn drain(&self) {
        self.draining.send_replace(true);
        #[cfg(feature = "dashboard")]
        if let Some(monitor) = &self.monitor {
            monitor.close().await;
        }
    }

    /// Reports whether linearizable reads can be served.
    pub(crate) fn readiness(&self) -> Result<(), Error> {
        if *self.draining.borrow() {
            return Err(shutting_down());
        }
        self.cluster.readiness()
    }

    /// Returns a snapshot of what this node has applied, for a read of anything but keys.
    pub(crate) async fn local_snapshot(&self) -> Result<LocalSnapshot, Error> {
        self.cluster.snapshot(ReadConsistency::Local, ReadKeys::None).await
    }

    /// Returns a snapshot that has every acknowledged write, for a read of `keys`.
    pub(crate) async fn latest_snapshot(&self, keys: ReadKeys<'_>) -> Result<LocalSnapshot, Error> {
        self.cluster.snapshot(ReadConsistency::Linearizable, keys).await
    }

    /// Waits until the replica has applied every acknowledged write, so that local reads see them.
    pub(crate) async fn read_barrier(&self) -> Result<(), Error> {
        self.cluster.read_barrier().await
    }

    /// Records that a response reports `revision`. The replica may not have applied that revision
    /// yet: a follower answers a write as soon as the leader does.
    pub(crate) fn record_reported(&self, revision: Revision) {
        self.reported.fetch_max(revision.0, Ordering::Relaxed);
    }

    /// Returns a local snapshot for a read of `keys` that has every
    /// [reported](Self::record_reported) revision. If the replica does not apply them in time, as in
    /// a partition, returns an older snapshot.
    pub(crate) async fn reported_snapshot(
        &self,
        keys: ReadKeys<'_>,
    ) -> Result<LocalSnapshot, Error> {
        let reported = Revision(self.reported.load(Ordering::Relaxed));
        let snapshot = self.cluster.snapshot(ReadConsistency::Local, keys).await?;
        if snapshot.revision() >= reported {
            return Ok(snapshot);
        }

        let waiting = self.cluster.snapshot(ReadConsistency::AtLeast(reported), keys);
        match Box::pin(tokio::time::timeout(APPLY_TIMEOUT, waiting)).await {
            Ok(Ok(later)) => Ok(later),
            _ => Ok(snapshot),
        }
    }

    /// Returns the ids, the term and the revision of the replica as of a moment ago. Much cheaper
    /// than [`Cluster::status`].
    pub(crate) fn origin(&self) -> ResponseOrigin {
        let mut cached = self.origin.lock();
        let is_stale = cached.read_at.is_none_or(|read_at| read_at.elapsed() > ORIGIN_AGE_MAX);

        // A replica that has stopped has no status. Its last values are then the best there are.
        if is_stale && let Ok(status) = self.cluster.status() {
            cached.read_at = Some(Instant::now());
            cached.origin = ResponseOrigin {
                cluster_id: status.cluster_id,
                node_id: status.node_id,
                term: status.term,
                revision: status.revision,
            };
        }
        cached.origin
    }
}

/// The error of a request that a shutdown interrupts: another node may serve it.
pub(super) fn shutting_down() -> Error {
    Error::not_ready("the server is shutting down")
}

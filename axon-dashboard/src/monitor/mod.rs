//! The monitor: polls the members, and keeps the state that the dashboard shows.
//!
//! [`Monitor::run`] has four loops. One polls the members, one refreshes the stream between polls
//! while it has subscribers, one sends the alerts that those two find due, and one repeats them.
//!
//! * The cost does not depend on the number of subscribers, except that the monitor polls more
//!   often while there are any.
//! * On a standby without subscribers, the monitor polls only its own node, and records no metrics.
//!   Otherwise the work of each standby would grow with the cluster.
//! * Nothing waits for the disk. Without a directory, or while it cannot be written, the history is
//!   in memory only.
//!
//! Changes are streamed to the open pages through a [`Ring`]. Monitors merge their incidents and
//! alert settings with each other.
//!
//! Each module uses only those above it:
//!
//! | module | |
//! |---|---|
//! | `source` | how a monitor reaches the cluster |
//! | `last_known` | the latest reports, and the state that is derived from them |
//! | `exchange` | asks another monitor for its report, and responds to its queries |
//! | `stream` | sends the state to the subscribers |
//! | `save` | writes the history to disk |
//! | `update` | tracks the incidents, and finds the alerts that are due |
//! | `alerts` | sends the alerts |
//! | `poll` | polls the members, and records the metrics |

mod alerts;
mod exchange;
mod last_known;
mod poll;
mod save;
mod source;
mod stream;
mod update;

pub use alerts::Delivery;
pub use source::ReportSource;

use crate::events::EventLog;
use crate::health::Assessment;
use crate::history::{HistoryFiles, SavedHistory};
use crate::incidents::Incidents;
use crate::metrics::history::MetricsHistory;
use crate::plan::{ClusterPhase, ClusterState};
use crate::ring::Ring;
use crate::subscribers::Subscribers;
use crate::wire::{Cluster, Incident, MetricsPage, Node, millis};
use axon_core::status::Membership;
use futures_util::future::{join, join4};
use last_known::LastKnown;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long the subscribers may take to receive the last message, and the files to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long subscribers are told to wait before they reconnect, once the stream has ended.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// The cluster and its nodes, as a [`Monitor`] sees them at one time.
#[derive(Debug)]
pub struct Overview {
    /// The cluster as a whole.
    pub cluster: Cluster,
    /// Its nodes.
    pub nodes: Vec<Node>,
}

/// Observes a cluster, and keeps its health, metrics, events and incidents.
pub struct Monitor {
    /// The stream.
    pub ring: Ring,
    /// The event log.
    pub events: Arc<EventLog>,
    source: Box<dyn ReportSource>,
    started: Instant,
    subscribers: Subscribers,
    /// Signals a new subscriber.
    watched: Notify,
    memory: Mutex<LastKnown>,
    incidents: Mutex<Incidents>,
    metrics: Mutex<MetricsHistory>,
    /// The incidents whose alerts are due.
    due_alerts: Mutex<Vec<Incident>>,
    /// Signals that `due_alerts` is not empty.
    alerts_ready: Notify,
    /// Locked while its files are written.
    history: Arc<tokio::sync::Mutex<HistoryFiles>>,
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").finish_non_exhaustive()
    }
}

fn now() -> u64 {
    millis(SystemTime::now())
}

impl Monitor {
    /// Opens the event log in `directory`, which is created if needed. May block.
    ///
    /// If that fails, the log is in memory only.
    pub fn open_events(directory: Option<&Path>) -> Arc<EventLog> {
        let Some(directory) = directory else { return Arc::default() };
        Arc::new(EventLog::open(directory).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot open the dashboard's events in {}", directory.display());
            EventLog::default()
        }))
    }

    /// Creates a monitor that continues the history in `directory`. May block.
    ///
    /// [`run`](Self::run) keeps the monitor up to date.
    pub fn new(
        source: impl ReportSource + 'static,
        events: Arc<EventLog>,
        directory: Option<PathBuf>,
    ) -> Self {
        let SavedHistory { history, incidents, metrics } = HistoryFiles::load(directory, now());
        Self {
            ring: Ring::default(),
            events,
            source: Box::new(source),
            started: Instant::now(),
            subscribers: Subscribers::default(),
            watched: Notify::new(),
            memory: Mutex::default(),
            history: Arc::new(history.into()),
            incidents: Mutex::new(incidents),
            metrics: Mutex::new(metrics),
            due_alerts: Mutex::default(),
            alerts_ready: Notify::new(),
        }
    }

    /// Polls the members and sends alerts. Cancel safe.
    pub async fn run(&self) -> Infallible {
        // None of the loops ends, so `.0` only selects the type.
        join4(self.poll(), self.publish(), self.send_alerts(), self.repeat_alerts()).await.0
    }

    fn is_watched(&self) -> bool {
        !self.subscribers.is_empty()
    }

    /// Reports whether this monitor runs on a standby, and has no subscribers.
    fn is_resting(&self, memory: &LastKnown) -> bool {
        let own = self.source.name().and_then(|name| memory.samples.get(name));
        let is_standby =
            own.is_some_and(|own| own.replica.status.membership == Membership::Standby);
        is_standby && !self.is_watched()
    }

    /// Returns the cluster and its nodes.
    pub fn state(&self) -> Overview {
        let Assessment { cluster, nodes, .. } = self.memory.lock().assess(&*self.source);
        Overview { cluster, nodes }
    }

    /// Returns the state on which actions are decided.
    ///
    /// `has_no_data` returns whether the launcher has no data of the node with a given name.
    pub fn cluster_state(
        &self,
        phase: ClusterPhase,
        has_no_data: impl Fn(&str) -> bool,
    ) -> ClusterState {
        let Assessment { nodes, view, .. } = self.memory.lock().assess(&*self.source);
        ClusterState::of(&nodes, view, phase, has_no_data)
    }

    /// Returns the incidents, newest first.
    pub fn incidents(&self) -> Vec<Incident> {
        self.incidents.lock().shared().incidents.iter().rev().cloned().collect()
    }

    /// Returns the metrics between two times, in intervals as short as they are stored.
    pub fn metrics(&self, since: u64, until: u64) -> MetricsPage {
        self.metrics.lock().page(now(), since, until)
    }

    /// Sends the last message of the stream, and writes the history to disk.
    ///
    /// Returns within a second. Cancel safe.
    pub async fn close(&self) {
        self.update();
        self.ring.close("the server is stopping", RECONNECT_AFTER);

        // A subscriber returns its permit when its stream ends.
        let subscribers_gone = self.subscribers.until_empty();
        timeout(CLOSE_TIMEOUT, join(subscribers_gone, self.save_final_history())).await.ok();
    }
}

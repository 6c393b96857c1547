//! What a replica knows about one of its peers.

use super::pong::Pong;
use super::timing::RoundTrips;
use crate::error::TransportError;
use crate::runtime;
use crate::runtime::silence::SilenceDetector;
use crate::transport::Lane;
use crate::transport::rpc::RpcClient;
use crate::types::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a failure to reach a peer stays valid: longer than the next attempt takes.
const FAILURE_VALID: Duration = Duration::from_secs(10);
/// The shortest time between two log lines about an unreachable peer.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How long a peer counts as unreachable after forwarded writes to it were lost, unless later ones
/// succeed. Longer than it takes to lose their retry.
const FORWARD_FAILURE_VALID: Duration = Duration::from_secs(3);
/// The number of test connections in a row that must fail before that is reported.
const FAILED_DIALS_MIN: u32 = 2;
/// The number of restarts that are remembered for each peer.
const RESTARTS_MAX: usize = 32;

/// The last reply of a peer to a ping.
#[derive(Debug, Clone)]
pub(crate) struct PeerReport {
    pub(crate) received: Instant,
    /// Until when it counts as alive; `None` once a later ping was rejected or could not be
    /// delivered.
    pub(crate) alive_until: Option<Instant>,
    /// How far the peer's wall clock is ahead of this one, at least; negative if it is behind.
    pub(crate) clock_offset_millis: i64,
    pub(crate) pong: Arc<Pong>,
}

impl PeerReport {
    pub(crate) fn is_alive(&self) -> bool {
        self.alive_until.is_some_and(|until| runtime::now() <= until)
    }

    /// Estimates what the peer's wall clock shows now.
    pub(super) fn wall_clock_millis(&self) -> u64 {
        self.pong.clock_millis.saturating_add(self.received.elapsed().as_millis() as u64)
    }
}

/// A peer at one address.
pub(super) struct Peer {
    pub(super) address: String,
    pub(super) client: Arc<RpcClient>,
    pub(super) report: Option<PeerReport>,
    pub(super) round_trips: RoundTrips,
    /// Knows only this peer's round trips, so that a slow follower does not delay a failover.
    pub(super) silence: Arc<SilenceDetector>,
    /// The size of the oldest append that it has not acknowledged.
    pub(super) append_bytes: usize,
    /// When the connection was lost with the last writes that were forwarded to it.
    pub(super) forward_failed: Option<Instant>,
    /// When it last forwarded writes to this replica, or asked it for a read index.
    pub(super) last_call: Option<Instant>,
    /// How many test connections in a row have failed while it answered pings.
    pub(super) failed_dials: u32,
    /// When it first answered after each restart.
    restarts: VecDeque<Instant>,
    /// The last failure on each lane, until the peer is reached on that lane.
    failures: BTreeMap<Lane, PeerFailure>,
    /// The last failure that was logged, with the time of the log line.
    logged: Option<PeerFailure>,
}

struct PeerFailure {
    error: TransportError,
    at: Instant,
}

impl Peer {
    pub(super) fn new(address: String, client: Arc<RpcClient>, silence_min: Duration) -> Self {
        Self {
            address,
            client,
            report: None,
            round_trips: RoundTrips::default(),
            silence: Arc::new(SilenceDetector::new(silence_min)),
            append_bytes: 0,
            forward_failed: None,
            last_call: None,
            failed_dials: 0,
            restarts: VecDeque::new(),
            failures: BTreeMap::new(),
            logged: None,
        }
    }

    pub(super) fn set_report(&mut self, report: PeerReport) {
        let has_restarted =
            self.report.as_ref().is_some_and(|last| last.pong.boot != report.pong.boot);
        if has_restarted {
            if self.restarts.len() == RESTARTS_MAX {
                self.restarts.pop_front();
            }
            self.restarts.push_back(report.received);
            self.forward_failed = None;
        }

        // Replies to concurrent pings may be processed in any order, and a shutdown never ends.
        let was_stopping = self.report.as_ref().is_some_and(|last| last.pong.is_stopping);
        let is_outdated = was_stopping && !has_restarted && !report.pong.is_stopping;
        if !is_outdated {
            self.report = Some(report);
        }
    }

    /// Records that a connection failed or was rejected, so the peer no longer counts as alive.
    pub(super) fn mark_down(&mut self) {
        if let Some(report) = &mut self.report {
            report.alive_until = None;
        }
    }

    pub(super) fn restarts_within(&self, time: Duration) -> usize {
        self.restarts.iter().filter(|restart| restart.elapsed() < time).count()
    }

    /// Reports whether requests reach it. Pings are small, so they may pass where writes do not.
    pub(super) fn is_reachable(&self) -> bool {
        self.report.as_ref().is_some_and(PeerReport::is_alive) && !self.loses_writes()
    }

    /// Reports whether requests are known to fail. Before the first ping has ended, a peer is
    /// neither reachable nor unreachable.
    pub(super) fn is_unreachable(&self) -> bool {
        !self.is_reachable() && (self.failure().is_some() || self.loses_writes())
    }

    pub(super) fn is_undialable(&self) -> bool {
        self.is_reachable() && self.failed_dials >= FAILED_DIALS_MIN
    }

    fn loses_writes(&self) -> bool {
        self.forward_failed.is_some_and(|at| at.elapsed() < FORWARD_FAILURE_VALID)
    }

    /// Records the result of a ping or a dial.
    pub(super) fn record(&mut self, lane: Lane, error: Option<&TransportError>) {
        match error {
            Some(error) => {
                self.failures.insert(lane, PeerFailure { error: error.clone(), at: runtime::now() })
            }
            None => self.failures.remove(&lane),
        };
    }

    pub(super) fn failure(&self) -> Option<&TransportError> {
        let recent = self.failures.values().find(|failure| failure.at.elapsed() < FAILURE_VALID)?;
        Some(&recent.error)
    }

    /// Logs the current failure once, not at every attempt. Pings call this for dials, too: those
    /// run in openraft's tasks, which do not log.
    pub(super) fn log_failure(&mut self, id: NodeId) {
        let Some(error) = self.failure().cloned() else {
            self.logged = None;
            return;
        };

        let logged = self.logged.as_ref();
        if logged.is_some_and(|logged| logged.error == error) {
            return;
        }

        // A new refusal is logged at once; any other new error at most once in an interval.
        if let TransportError::Refused { reason, .. } = &error {
            tracing::warn!("id {id} at {} rejected this replica: {reason}", self.address);
        } else if logged.is_some_and(|logged| logged.at.elapsed() < FAILURE_LOG_INTERVAL) {
            return;
        } else {
            tracing::warn!(id = id.0, "a member is unreachable: {error}");
        }
        self.logged = Some(PeerFailure { error, at: runtime::now() });
    }
}

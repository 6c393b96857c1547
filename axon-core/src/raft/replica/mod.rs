//! A running Raft replica: its parts, and its interface for the layers above.
//!
//! Those layers use [`Replica::propose`], [`Replica::linearize`], the state's reader, the leader
//! and the members. Changes of membership, from peers and from local callers, wait in one queue,
//! and `tasks/membership.rs` makes them one at a time.

mod announcements;
pub(crate) mod archiving;
pub(crate) mod change;
pub(crate) mod event_detector;
mod expiry;
mod health;
mod inbound;
mod members;
mod purge;
mod receive_snapshot;
mod revocations;
mod start;
mod status;
mod upgrade;

pub(crate) use start::{ReplicaParts, start};

use super::election;
use super::engine::apply::Raft;
use super::engine::clock::ClusterClock;
use super::engine::log::Log;
use super::engine::plausible::Plausibility;
use super::engine::snapshot::SnapshotCounters;
use super::engine::snapshot::incoming::IncomingSnapshots;
use super::engine::types::{LogId, TypeConfig};
use super::health::disk_guard::DiskGuard;
use super::health::state_health::StateHealth;
use super::leader::{LeaderClient, halted};
use super::lease::client::LeaseClient;
use super::peers::Peers;
use super::peers::gossip_link::GossipLink;
use super::peers::host::HostHooks;
use super::peers::join_requests::JoinRequests;
use super::peers::message::{PeerReply, PeerRequest};
use super::proposer::{Admitted, Proposer};
use super::read_index::ReadIndex;
use super::ticker::Ticks;
use crate::config::Config;
use crate::error::{Error, ErrorOutcome, Limit, Rejection};
use crate::fencing::{Claim, Fence};
use crate::machine::commands::{Bootstrap, CLUSTER_VERSION, Command, LoggedCommand, Outcome};
use crate::mvcc::{Checkpointer, StateReader};
use crate::raft::expiry_clock::ExpiryClock;
use crate::runtime::codec;
use crate::runtime::trace::Trace;
use crate::runtime::{self, lock};
use crate::settings::Settings;
use crate::sizes::Sizes;
use crate::status::events::EventBuffer;
use crate::status::{DiskStatus, Finding, Metrics, RaftState, ReplicaCounters};
use crate::storage::disk::DiskSpace;
use crate::storage::{LogMetrics, LogStore, StateStore, Storage, Table};
use crate::transport::Transport;
use crate::types::{LogIndex, Member, NodeId};
use openraft::errors::{InitializeError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long the Raft core may take to stop. It takes longer only if its log waits for space.
const CORE_STOP_DEADLINE: Duration = Duration::from_secs(3);
/// How long the tasks may take to end after they were aborted.
const TASKS_STOP_DEADLINE: Duration = Duration::from_secs(1);
/// How long the last checkpoint may take.
const LAST_CHECKPOINT_DEADLINE: Duration = Duration::from_secs(10);
/// How long a read may wait on a replica that accepts no commands. Such a replica either has the
/// read index already, or may never get it.
const PAUSED_READ_DEADLINE: Duration = Duration::from_secs(1);
/// How long a leader may take to transfer leadership before it stops.
const STEP_DOWN_DEADLINE: Duration = Duration::from_secs(3);
/// How long the commands in flight may take before a replica stops.
const COMMANDS_DEADLINE: Duration = Duration::from_millis(250);

/// A queued change of membership or leadership.
pub(crate) struct MembershipChange {
    pub(crate) request: PeerRequest,
    /// Why leadership is transferred, unless an operator requested it.
    pub(crate) why: Option<String>,
    pub(crate) reply: oneshot::Sender<PeerReply>,
}

/// A running replica.
pub(crate) struct Replica {
    raft: Raft,
    ticks: Ticks,
    transport: Arc<dyn Transport>,
    peers: Arc<Peers>,
    leader_client: Arc<LeaderClient>,
    read_index: ReadIndex,
    lease_client: LeaseClient,
    reader: StateReader,
    checkpointer: Checkpointer,
    state_store: Arc<dyn StateStore>,
    snapshots: Arc<SnapshotCounters>,
    incoming_snapshots: IncomingSnapshots,
    refused_snapshot: Mutex<Option<receive_snapshot::RefusedSnapshot>>,
    join_requests: JoinRequests,
    gossip: GossipLink,
    /// The latest claim of another cluster that this replica is its member.
    claims: watch::Sender<Option<Claim>>,
    /// What `tasks/fencing.rs` has last concluded.
    fence: watch::Receiver<Fence>,
    host: HostHooks,
    events: Arc<EventBuffer>,
    state_health: StateHealth,
    archiving: archiving::Archiving,
    /// What `tasks/findings.rs` has last found.
    findings: Mutex<Vec<Finding>>,
    /// The findings about the cluster that have lasted long enough for an alert.
    alerts: Mutex<Vec<Finding>>,
    /// The entry that this replica should have in the membership.
    own_entry: Member,
    initial_settings: Settings,
    proposer: Proposer,
    log: Log,
    log_store: Arc<dyn LogStore>,
    config: Arc<Config>,
    changes: mpsc::Sender<MembershipChange>,
    /// `None` once the replica has stopped.
    tasks: Mutex<Option<Vec<JoinHandle<()>>>>,
    /// Whether an orderly shutdown has begun.
    stopping: AtomicBool,
    /// Caches [`has_joined`](Self::has_joined).
    joined: AtomicBool,
    /// The last entry that may revoke access, and was not known to be committed at the start.
    unsettled_revocation: Option<LogId>,
    /// Caches [`knows_access`](Self::knows_access).
    access_known: AtomicBool,
}

/// The parts that the layers above use. openraft, the log and the proposer are not among them.
impl Replica {
    pub(crate) fn reader(&self) -> &StateReader {
        &self.reader
    }

    pub(crate) fn ticks(&self) -> Ticks {
        self.ticks.clone()
    }

    pub(crate) fn checkpointer(&self) -> &Checkpointer {
        &self.checkpointer
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub(crate) fn join_requests(&self) -> &JoinRequests {
        &self.join_requests
    }

    pub(crate) fn gossip(&self) -> &GossipLink {
        &self.gossip
    }

    pub(crate) fn events(&self) -> &EventBuffer {
        &self.events
    }

    pub(crate) fn counters(&self) -> &ReplicaCounters {
        &self.leader_client.counters
    }

    pub(crate) fn state_health(&self) -> &StateHealth {
        &self.state_health
    }

    pub(crate) fn disk_guard(&self) -> &DiskGuard {
        &self.leader_client.disk_guard
    }

    pub(crate) fn cluster_clock(&self) -> &ClusterClock {
        &self.leader_client.clock
    }

    pub(crate) fn expiry_clock(&self) -> &ExpiryClock {
        &self.leader_client.expiry_clock
    }

    pub(crate) fn lease_client(&self) -> &LeaseClient {
        &self.lease_client
    }

    /// Reports whether this replica follows a leader closely, or leads.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.leader_client.lag.is_caught_up(self.peers.contact().leads_alone())
    }

    /// Returns how long a request to the voters may take, if it may take `base` on a fast network.
    pub(crate) fn deadline(&self, base: Duration) -> Duration {
        self.peers.timing().deadline(base)
    }

    pub(crate) fn host(&self) -> &HostHooks {
        &self.host
    }

    /// Returns the reason why no leader has answered a call that began at `begun`.
    pub(crate) fn unavailable(&self, begun: Instant, outcome: ErrorOutcome) -> Error {
        self.leader_client.unavailable(begun, outcome)
    }
}

impl Replica {
    /// Spawns `task`, which is aborted when the replica stops, or dropped if it has stopped
    /// already. If the task panics, the replica halts.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *lock(&self.tasks) {
            tasks.retain(|task| !task.is_finished());
            tasks.push(self.reader.fault_latch().spawn(Box::pin(task)));
        }
    }

    /// Makes this replica the first and only voter of its cluster.
    pub(crate) async fn initialize(&self, member: Member) -> Result<(), Error> {
        let members = BTreeMap::from([(self.id().0, member)]);
        match self.raft.initialize(members).await {
            // `NotAllowed` means that the replica is initialized already.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::Halted { cause: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(halted(&fatal)),
        }
    }

    /// Starts Raft's timers. Until then, this replica follows a leader but never campaigns.
    pub(crate) fn start_elections(&self) {
        let starts_alone = self.voters() == [self.id()];
        let heartbeat_interval = self.config.heartbeat_interval;
        self.spawn(election::run(self.leader_client.clone(), heartbeat_interval, starts_alone));
    }

    /// Returns a receiver of the latest claim of another cluster.
    pub(crate) fn claims(&self) -> watch::Receiver<Option<Claim>> {
        self.claims.subscribe()
    }

    /// Reports whether this replica was never initialised.
    pub(crate) fn is_pristine(&self) -> bool {
        self.log.is_pristine()
    }

    /// Proposes a command to the leader, whichever replica that is, and returns its outcome.
    ///
    /// Rejects a command of a later cluster version: a member that does not know it would halt.
    ///
    /// Not cancel safe: the command may still be applied after this future is dropped.
    pub(crate) async fn propose(
        &self,
        command: &LoggedCommand,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        self.propose_admitted(command, None, timeout).await
    }

    /// Like [`propose`](Self::propose), and keeps `admitted` until the command has ended.
    pub(crate) async fn propose_admitted(
        &self,
        command: &LoggedCommand,
        admitted: Option<Arc<Admitted>>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        self.state_health.check_not_deleted()?;
        self.check_not_fenced()?;

        // Nearly all commands are of version 1, and need not read the state.
        let version = command.command.required_cluster_version();
        if version > 1 && version > self.reader.cluster_version() {
            return Err(Error::UpgradeNeeded { version });
        }

        let encoded = codec::encode(command);
        let limit = Sizes::current().command_bytes_max;
        if encoded.len() > limit {
            return Err(
                Rejection::TooLarge { what: Limit::Command, limit, got: encoded.len() }.into()
            );
        }

        let trace = Trace::current();
        let traced = trace.clone().map(|trace| (trace, runtime::now()));
        let result = self.proposer.propose(encoded, admitted, timeout, trace).await;
        if let Some((trace, begun)) = traced {
            log_result(&self.peers.myself().name, &trace, begun.elapsed(), &result);
        }
        result.map_err(|error| self.unless_repairing(error))
    }

    /// Writes a [housekeeping](super::health::disk_guard) command, if this replica is the leader.
    /// The command must be safe to apply twice.
    pub(crate) async fn write_housekeeping(
        &self,
        command: impl Into<Command>,
    ) -> Result<(), Error> {
        self.leader_client.write_housekeeping(command.into()).await
    }

    /// Returns once this replica has applied every write that was acknowledged before the call.
    ///
    /// A replica whose disk is full or stalled may never get there. It fails early, so that the
    /// caller can use another replica.
    pub(crate) async fn linearize(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.state_health.check_not_deleted()?;
        self.check_not_fenced()?;
        let Some(paused) = self.paused() else {
            let index = self.read_index.linearize(timeout).await;
            return index.map_err(|error| self.unless_repairing(error));
        };

        let timeout = timeout.min(self.deadline(PAUSED_READ_DEADLINE));
        match self.read_index.linearize(timeout).await {
            Err(Error::Timeout { .. } | Error::NoLeader { .. }) => Err(paused),
            answer => answer,
        }
    }

    /// Like [`linearize`](Self::linearize), and then records the id, the settings and the version
    /// of a new cluster.
    pub(crate) async fn bootstrap(&self, timeout: Duration) -> Result<(), Error> {
        self.linearize(timeout).await?;
        if self.reader.settings().is_some() {
            return Ok(());
        }

        let bootstrap = Bootstrap {
            cluster_id: self.peers.myself().cluster_id,
            cluster_version: CLUSTER_VERSION,
            last_node_id: self.id(),
            settings: self.initial_settings.clone(),
        };
        self.propose(&LoggedCommand::repeatable(bootstrap), timeout).await?;
        Ok(())
    }

    /// Returns the settings with which this replica would create a cluster.
    pub(crate) fn initial_settings(&self) -> &Settings {
        &self.initial_settings
    }

    /// Returns an error with the reason if this replica accepts no commands because of its disk.
    pub(crate) fn paused(&self) -> Option<Error> {
        let reason = if self.disk_guard().is_stalled() {
            "disk I/O is stalled: use another replica"
        } else if self.disk_guard().policy().pauses_replication {
            "the disk is full, and writes are paused until space is freed: use another replica"
        } else {
            return self.state_health.check_not_deleted().err();
        };
        Some(Error::NotReady { reason: reason.into() })
    }

    /// Reports whether this replica was given an archive.
    pub(crate) fn has_archive(&self) -> bool {
        self.initial_settings.archive_expected
    }

    /// Reports whether the cluster's settings say that each member should have an archive.
    pub(crate) fn expects_archive(&self) -> bool {
        self.reader.settings().is_some_and(|stored| stored.current.archive_expected)
    }

    /// Returns the configured addresses at which other clusters were found.
    pub(crate) fn other_clusters(&self) -> BTreeSet<String> {
        self.fence.borrow().other_clusters.clone()
    }

    /// Fails if this replica must not serve, because another cluster may be serving.
    pub(crate) fn check_not_fenced(&self) -> Result<(), Error> {
        match &self.fence.borrow().reason {
            Some(reason) => Err(Error::NotReady { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Queues a change of membership and waits for the reply.
    pub(crate) async fn submit_change(&self, request: PeerRequest) -> PeerReply {
        // Wait for a member outside of the queue, so that other changes do not wait with it.
        if let PeerRequest::Announce(announcement) = &request
            && self.is_leader()
            && let Some(refusal) = Box::pin(self.refuse_announcement(announcement)).await
        {
            return refusal;
        }
        if let PeerRequest::Promote(id) = request
            && let Some(learner) = self.member(id).filter(|entry| !entry.is_voter)
            && self.is_leader()
            && !self.has_caught_up(id).await
        {
            return PeerReply::Unavailable(format!("{} is catching up", learner.member.name));
        }
        self.queue_change(request, None).await
    }

    /// Transfers leadership to the voter with the shortest lag, if this replica is the leader and
    /// another voter may be alive. `why` is the reason in the event.
    pub(crate) async fn step_down(&self, why: &str) {
        let can_lead = |id: NodeId| {
            id != self.id() && self.peers.report(id).is_none_or(|report| report.is_alive())
        };
        if self.is_leader() && self.voters().into_iter().any(can_lead) {
            let transfer = self.queue_change(PeerRequest::Transfer(None), Some(why.into()));
            let _ = tokio::time::timeout(self.deadline(STEP_DOWN_DEADLINE), transfer).await;
        }
    }

    /// Makes the reports of this replica say that it is shutting down, so that it gets no vote.
    pub(crate) fn mark_stopping(&self) {
        self.stopping.store(true, Ordering::SeqCst);
    }

    /// Waits a moment for the commands in flight, such as those that release locks.
    pub(crate) async fn finish_commands(&self) {
        let _ = tokio::time::timeout(self.deadline(COMMANDS_DEADLINE), self.proposer.idle()).await;
    }

    async fn queue_change(&self, request: PeerRequest, why: Option<String>) -> PeerReply {
        let (reply, received) = oneshot::channel();
        if self.changes.try_send(MembershipChange { request, why, reply }).is_err() {
            return PeerReply::Unavailable("too many membership changes are queued".into());
        }
        received.await.unwrap_or_else(|_| PeerReply::Unavailable("this replica is stopping".into()))
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(crate) fn id(&self) -> NodeId {
        self.peers.myself().id
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_client.is_leader()
    }

    /// Returns the check of messages against the current term and log.
    pub(super) fn plausibility(&self) -> Plausibility {
        let term = self.raft.metrics().borrow_watched().current_term;
        Plausibility { term, last_index: self.log.last_index() }
    }

    pub(crate) fn raft_state(&self) -> RaftState {
        let state = self.raft.metrics().borrow_watched().state;
        match state {
            // A heartbeat has named a later leader, which the Raft core has not processed yet.
            ServerState::Leader if !self.is_leader() => RaftState::Follower,
            ServerState::Leader => RaftState::Leader,
            ServerState::Candidate => RaftState::Candidate,
            ServerState::Learner => RaftState::Learner,
            ServerState::Follower | ServerState::Shutdown => RaftState::Follower,
        }
    }

    /// Returns the space of the disk, if it is monitored.
    pub(crate) fn disk_status(&self) -> Option<DiskStatus> {
        let policy = self.leader_client.disk_guard.policy();
        let low = policy.own.is_low();
        policy.space.map(|DiskSpace { free, total }| DiskStatus { free, total, low })
    }

    pub(crate) fn log_metrics(&self) -> LogMetrics {
        // On a stalled disk no sync ends, so the percentile alone would look healthy.
        let mut metrics = self.log_store.metrics();
        let pending_micros = self.log_pending_for().as_micros() as u64;
        metrics.sync_p99_micros = metrics.sync_p99_micros.max(pending_micros);
        metrics
    }

    /// Returns the age of the oldest write to the log that is not durable yet.
    pub(crate) fn log_pending_for(&self) -> Duration {
        self.log.pending_for().unwrap_or_default()
    }

    pub(crate) fn durable_log_index(&self) -> u64 {
        self.log.durable_index()
    }

    pub(crate) fn last_log_index(&self) -> LogIndex {
        LogIndex(self.log.last_index())
    }

    /// Adds the replica's counters to `metrics`.
    pub(crate) fn add_metrics(&self, metrics: &mut Metrics) {
        let state = self.reader.metrics();
        metrics.log = self.log_metrics();
        metrics.pending_proposals = self.proposer.pending();
        metrics.applied_entries = state.applied_entries;
        metrics.checkpoint_micros = state.checkpoint_micros;
        metrics.memtable_bytes = state.memtable_bytes;
        metrics.state_disk_bytes = state.disk_bytes;

        let view = self.reader.view();
        metrics.state_row_bytes = view.totals().all_bytes();
        metrics.cluster_version = self.reader.cluster_version();
        metrics.keys = view.totals().rows[Table::Kv.index()];
        metrics.expiring_keys = view.metadata().expiring_keys;
        metrics.leases = view.metadata().leases;
        metrics.history_bytes = view.history_bytes();
        metrics.compacted_revision = view.compacted_revision();
        metrics.swept_revision = view.swept_revision();

        metrics.snapshot_sends = *lock(&self.snapshots.sent);
        metrics.snapshot_receipts = *lock(&self.snapshots.installed);
        metrics.counters = self.counters().read();
        metrics.quotas = self.reader.quotas().statuses().collect();
    }

    /// Stops only the Raft core: this replica takes no further part in its cluster.
    pub(crate) async fn stop_core(&self) {
        let _ = tokio::time::timeout(CORE_STOP_DEADLINE, self.raft.shutdown()).await;
    }

    /// Stops the replica. Afterwards nothing writes to its files. Its transport stays open.
    ///
    /// An orderly stop makes a last checkpoint, which shortens the next start. Transferring
    /// leadership before that is left to the caller.
    pub(crate) async fn stop(&self, mode: StopMode) -> Result<(), Error> {
        self.stop_core().await;

        // The deadlines keep a stalled disk from holding up the stop.
        let checkpointed = match mode {
            StopMode::Orderly => self.make_last_checkpoint().await,
            StopMode::Immediate => Ok(()),
        };
        let _ = tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, self.checkpointer.close()).await;

        self.stop_tasks().await;
        Storage { log: self.log_store.clone(), state: self.state_store.clone() }.close().await;
        checkpointed
    }

    /// Makes a checkpoint if that is possible in time. Skipping it is safe: the log has everything.
    async fn make_last_checkpoint(&self) -> Result<(), Error> {
        let has_fault = self.reader.faults().borrow().is_some();
        if has_fault || self.state_health.is_deleted() || !self.checkpointer.has_disk_space() {
            return Ok(());
        }

        let checkpoint = self.checkpointer.checkpoint_now();
        match tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, checkpoint).await {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Aborts all tasks, and waits until they have ended.
    async fn stop_tasks(&self) {
        let tasks = lock(&self.tasks).take().unwrap_or_default();
        tasks.iter().for_each(JoinHandle::abort);

        let ended = async {
            for task in tasks {
                let _ = task.await;
            }
        };
        let _ = tokio::time::timeout(TASKS_STOP_DEADLINE, ended).await;
    }
}

/// How a replica stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopMode {
    /// It transfers leadership and writes a checkpoint first.
    Orderly,
    /// As after a crash.
    Immediate,
}

/// Logs the result of a write that has a trace id.
fn log_result(node: &str, trace: &Trace, took: Duration, result: &Result<Outcome, Error>) {
    let millis = took.as_millis() as u64;
    match result {
        Ok(_) => {
            tracing::debug!(node, request_id = %trace, millis, "a write completed");
        }
        Err(error) => {
            tracing::warn!(node, request_id = %trace, millis, %error, "a write failed");
        }
    }
}

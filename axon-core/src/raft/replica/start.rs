//! Starts a replica: opens its log and state, connects its parts, and spawns its tasks.

use super::Replica;
use super::revocations::{self, Revocations};
use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::fencing::{Claim, Fence};
use crate::mvcc::{Checkpointer, State, StateReader};
use crate::raft::admin::RaftAdmin;
use crate::raft::archiving::ArchivingState;
use crate::raft::changes::{ChangeQueue, MembershipChange};
use crate::raft::client::RaftClient;
use crate::raft::clocks::Clocks;
use crate::raft::disk_guard::{DiskGuard, DiskSpeed};
use crate::raft::engine::apply::{Applier, Raft};
use crate::raft::engine::clock::ClusterClock;
use crate::raft::engine::log::Log;
use crate::raft::engine::snapshot::SnapshotCounters;
use crate::raft::engine::snapshot::incoming::IncomingSnapshots;
use crate::raft::engine::types::{LogId, without_log};
use crate::raft::event_detector::{self, EventTask};
use crate::raft::expiry::{self, ExpiryTask};
use crate::raft::exporter::Exporter;
use crate::raft::followers::Followers;
use crate::raft::health::files::{RefusedSnapshot, Scrubbed};
use crate::raft::health::{Findings, Health, HealthSources};
use crate::raft::lag::Lag;
use crate::raft::leader::{LeaderClient, halted};
use crate::raft::leader_writer::LeaderWriter;
use crate::raft::lease::client::{LeaseCall, LeaseClient};
use crate::raft::lease::lessor;
use crate::raft::peers::host::HostHooks;
use crate::raft::peers::network::{NetworkFactory, ReplicationMarks, SYNC_DEADLINE};
use crate::raft::peers::{Myself, Peers};
use crate::raft::purge::{self, PurgeTask};
use crate::raft::reader::{RaftReader, measure_lag};
use crate::raft::server::{self, PeerServer};
use crate::raft::ticker::ticker;
use crate::raft::unarchived::Unarchived;
use crate::runtime::{self, TaskSet};
use crate::settings::Settings;
use crate::status::events::EventBuffer;
use crate::status::write_timer::SlowLog;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::types::{LogIndex, Member};
use openraft::SnapshotPolicy;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The most queued changes of membership.
const CHANGES_MAX: usize = 256;
/// What the longest round trip may add to a timeout.
const ROUND_TRIPS_MAX: Duration = Duration::from_secs(10);

/// The inputs of a starting replica.
pub(crate) struct ReplicaParts {
    pub(crate) myself: Myself,
    /// The entry that the replica should have in the membership.
    pub(crate) own_entry: Member,
    pub(crate) storage: Storage,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) config: Arc<Config>,
    /// The settings of the cluster, if this replica creates it.
    pub(crate) initial_settings: Settings,
    pub(crate) host: HostHooks,
    pub(crate) fence: watch::Receiver<Fence>,
}

/// The ends of the channels that belong to the tasks which the caller of [`start`] spawns.
pub(crate) struct TaskChannels {
    pub(crate) changes: mpsc::Receiver<MembershipChange>,
    /// The latest claim of another cluster that this replica is its member.
    pub(crate) claims: watch::Receiver<Option<Claim>>,
    pub(crate) disk_speed: watch::Sender<DiskSpeed>,
    pub(crate) findings: watch::Sender<Findings>,
    pub(crate) last_scrub: watch::Sender<Option<Scrubbed>>,
    #[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archiver"))]
    pub(crate) archiving: watch::Sender<ArchivingState>,
    /// Turns `true` when the replica stops. The replica then waits a moment for this to be dropped.
    #[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archiver"))]
    pub(crate) archive_stop: watch::Receiver<bool>,
}

/// Starts a replica from its storage. The caller must [start its
/// elections](Replica::start_elections).
pub(crate) async fn start(parts: ReplicaParts) -> Result<(Arc<Replica>, TaskChannels), Error> {
    // The log publishes how far it is durable, and checkpoints wait for that.
    let (durable, durable_receiver) = watch::channel(LogIndex(0));
    let store = parts.storage.state.clone();
    let config = parts.config.clone();
    let state = runtime::blocking(move || State::open(store, durable_receiver, config)).await?;

    // From here on, a panic in any task that is spawned becomes a fault, which halts the replica.
    let faults = state.reader().fault_latch().clone();
    let checkpointer = state.checkpointer();
    let started = faults.clone().supervise(Box::pin(assemble(parts, state, durable))).await;

    // openraft applies the committed entries while it starts, and keeps only the text of an error.
    if started.is_err() {
        checkpointer.close().await;
        if let Some(damage) = faults.check().err().filter(StorageError::is_corrupt) {
            return Err(damage.into());
        }
    }
    started
}

/// A running Raft core, and the parts that it shares with the rest of the replica.
struct StartedRaft {
    raft: Raft,
    log: Log,
    peers: Arc<Peers>,
    clock: Arc<ClusterClock>,
    marks: Arc<ReplicationMarks>,
    events: Arc<EventBuffer>,
    snapshots: Arc<SnapshotCounters>,
    unsettled_revocation: Option<LogId>,
}

/// Opens the log, and starts openraft on it.
async fn start_core(
    parts: &ReplicaParts,
    state: State,
    durable: watch::Sender<LogIndex>,
) -> Result<StartedRaft, Error> {
    let ReplicaParts { myself, storage, transport, config, .. } = parts;
    let reader = state.reader();

    let open_log = {
        let store = storage.log.clone();
        let reader = reader.clone();
        let cache_bytes = config.log_cache_bytes;
        move || Log::open(store, reader, durable, cache_bytes)
    };
    let log = runtime::blocking(open_log).await?;
    check_state_reaches_log(&log, &reader)?;

    let find_revocation = {
        let store = storage.log.clone();
        let checkpoint = reader.checkpoint_position();
        move || revocations::last_unsettled(&*store, &checkpoint)
    };
    let unsettled_revocation = runtime::blocking(find_revocation).await?;

    let clock = Arc::new(ClusterClock::new(reader.metadata().clock.millis()));
    let events = Arc::new(EventBuffer::default());
    let snapshots = Arc::new(SnapshotCounters::new(events.clone()));
    let applier = Applier::new(state, Some(log.clone()), clock.clone(), snapshots.clone())?;

    let peers = Arc::new(Peers::new(myself.clone(), transport.clone(), config));
    peers.contact().record_vote_request(log.history().vote);
    if parts.initial_settings.archive_expected {
        peers.rollbacks().set_archived_index(None);
    }

    let marks = Arc::<ReplicationMarks>::default();
    let network = NetworkFactory {
        peers: peers.clone(),
        log: log.clone(),
        marks: marks.clone(),
        snapshots: snapshots.clone(),
    };
    let raft_config = Arc::new(openraft_config(config));
    let raft = Raft::new(myself.id.0, raft_config, network, log.clone(), applier)
        .await
        .map_err(|error| halted(error.fatal().expect("tokio accepts the sizes of the channels")))?;

    // The Raft core publishes its metrics before it answers a request.
    without_log(raft.with_raft_state(|_| ())).await.map_err(|fatal| halted(&fatal))?;
    Ok(StartedRaft { raft, log, peers, clock, marks, events, snapshots, unsettled_revocation })
}

/// Starts the Raft core, connects the parts around it, and spawns their tasks.
async fn assemble(
    parts: ReplicaParts,
    state: State,
    durable: watch::Sender<LogIndex>,
) -> Result<(Arc<Replica>, TaskChannels), Error> {
    let reader = state.reader();
    let checkpointer = state.checkpointer();
    let started = Box::pin(start_core(&parts, state, durable)).await?;

    let (queue, changes) = mpsc::channel(CHANGES_MAX);
    let claims = watch::Sender::default();
    let archive_stop = watch::Sender::new(false);
    let channels = TaskChannels {
        changes,
        claims: claims.subscribe(),
        disk_speed: watch::Sender::default(),
        findings: watch::Sender::default(),
        last_scrub: watch::Sender::default(),
        archiving: watch::Sender::new(ArchivingState::new(parts.initial_settings.archive_expected)),
        archive_stop: archive_stop.subscribe(),
    };

    let stopping = watch::Sender::new(false);
    let refused_snapshot = watch::Sender::default();
    let sources = HealthSources {
        fence: parts.fence.clone(),
        findings: channels.findings.subscribe(),
        last_scrub: channels.last_scrub.subscribe(),
        refused_snapshot: refused_snapshot.subscribe(),
        archiving: channels.archiving.subscribe(),
        stopping: stopping.subscribe(),
    };

    let disk_guard = DiskGuard::new(channels.disk_speed.subscribe());
    let writer = Arc::new(leader_writer(&parts, &started, reader, disk_guard));
    let health = Arc::new(health(&parts, &writer, checkpointer, sources));

    let (lessor, lease_calls) = mpsc::channel(lessor::CALLS_MAX);
    let senders = Senders { queue, lessor, stopping, archive_stop };
    let unarchived =
        Unarchived::open(started.log.clone(), health.clone(), parts.myself.cluster_id).await;
    let replica = Arc::new(connect(&parts, started, writer, health, unarchived, senders));

    let server = replica.peer_server(parts.host, claims, refused_snapshot);
    replica.tasks.spawn(server::accept(Arc::new(server)));
    replica.spawn_tasks(lease_calls);
    Ok((replica, channels))
}

fn leader_writer(
    parts: &ReplicaParts,
    started: &StartedRaft,
    reader: StateReader,
    disk_guard: DiskGuard,
) -> LeaderWriter {
    let leader = LeaderClient {
        raft: started.raft.clone(),
        log: started.log.clone(),
        peers: started.peers.clone(),
        reader,
        lag: Lag::default(),
        followers: Followers::default(),
        marks: started.marks.clone(),
        is_resuming: true.into(),
    };
    LeaderWriter {
        leader: Arc::new(leader),
        disk_guard: Arc::new(disk_guard),
        clocks: Arc::new(Clocks::new(started.clock.clone(), started.peers.clone())),
        counters: Arc::default(),
        slow_log: SlowLog::new(parts.config.clone()),
    }
}

fn health(
    parts: &ReplicaParts,
    writer: &LeaderWriter,
    checkpointer: Checkpointer,
    sources: HealthSources,
) -> Health {
    let ReplicaParts { storage, config, own_entry, .. } = parts;
    let leader_client = &writer.leader;
    Health {
        raft: Arc::new(RaftReader::new(leader_client.clone(), storage.log.clone(), config.clone())),
        reader: leader_client.reader.clone(),
        checkpointer,
        peers: leader_client.peers.clone(),
        disk_guard: writer.disk_guard.clone(),
        files: Arc::default(),
        clocks: writer.clocks.clone(),
        incoming_snapshots: Arc::new(IncomingSnapshots::new()),
        config: config.clone(),
        own_entry: own_entry.clone(),
        sources,
    }
}

/// The ends of the channels on which the parts of a replica send.
struct Senders {
    queue: mpsc::Sender<MembershipChange>,
    lessor: mpsc::Sender<LeaseCall>,
    stopping: watch::Sender<bool>,
    archive_stop: watch::Sender<bool>,
}

/// Creates the parts that act on the cluster, and the ticker.
fn connect(
    parts: &ReplicaParts,
    started: StartedRaft,
    writer: Arc<LeaderWriter>,
    health: Arc<Health>,
    unarchived: Unarchived,
    senders: Senders,
) -> Replica {
    let StartedRaft {
        raft: core, log, peers, clock, events, snapshots, unsettled_revocation, ..
    } = started;
    let Health { raft, reader, checkpointer, .. } = &*health;
    let initial_settings = Arc::new(parts.initial_settings.clone());
    let leader_client = writer.leader.clone();
    let client = RaftClient::start(writer.clone(), health.clone(), initial_settings.clone());
    let client = Arc::new(client);

    let tasks = TaskSet::new(reader.fault_latch().clone());
    let (ticks, ticking) = ticker(&core, log);
    tasks.spawn(ticking);

    let changes = ChangeQueue {
        queue: senders.queue,
        raft: raft.clone(),
        client: client.clone(),
        reader: reader.clone(),
        peers: peers.clone(),
        events: events.clone(),
    };
    let admin =
        RaftAdmin { core, raft: raft.clone(), peers: peers.clone(), events: events.clone() };
    let exporter = Exporter {
        raft: raft.clone(),
        client: client.clone(),
        health: health.clone(),
        reader: reader.clone(),
        checkpointer: checkpointer.clone(),
    };

    Replica {
        raft: raft.clone(),
        reader: reader.clone(),
        client,
        lease_client: Arc::new(LeaseClient::start(leader_client.clone(), senders.lessor)),
        changes: Arc::new(changes),
        admin: Arc::new(admin),
        exporter: Arc::new(exporter),
        unarchived: Arc::new(unarchived),
        checkpointer: checkpointer.clone(),
        peers,
        join_requests: Arc::default(),
        gossip: Arc::default(),
        disk_guard: health.disk_guard.clone(),
        files: health.files.clone(),
        cluster_clock: clock,
        events,
        counters: writer.counters.clone(),
        initial_settings,
        ticks,
        tasks,
        health,
        leader_client,
        writer,
        storage: parts.storage.clone(),
        snapshots,
        revocations: Revocations::new(unsettled_revocation),
        stopping: senders.stopping,
        archive_stop: senders.archive_stop,
    }
}

impl Replica {
    pub(super) fn peer_server(
        &self,
        host: HostHooks,
        claims: watch::Sender<Option<Claim>>,
        refused_snapshot: watch::Sender<Option<RefusedSnapshot>>,
    ) -> PeerServer {
        PeerServer {
            core: self.leader_client.raft.clone(),
            raft: self.raft.clone(),
            health: self.health.clone(),
            client: self.client.clone(),
            changes: self.changes.clone(),
            unarchived: self.unarchived.clone(),
            leader_client: self.leader_client.clone(),
            writer: self.writer.clone(),
            lease_client: self.lease_client.clone(),
            reader: self.reader.clone(),
            state_store: self.storage.state.clone(),
            peers: self.peers.clone(),
            disk_guard: self.disk_guard.clone(),
            snapshots: self.snapshots.clone(),
            incoming_snapshots: self.health.incoming_snapshots.clone(),
            join_requests: self.join_requests.clone(),
            gossip: self.gossip.clone(),
            host,
            config: self.health.config.clone(),
            events: self.events.clone(),
            tasks: self.tasks.clone(),
            vetted: std::sync::Mutex::default(),
            claims,
            refused_snapshot,
        }
    }

    /// Spawns the tasks that ping peers, measure the lag, purge the log, expire leases and keys,
    /// and detect events.
    fn spawn_tasks(&self, lease_calls: mpsc::Receiver<LeaseCall>) {
        let Self { tasks, ticks, .. } = self;

        let raft = self.raft.clone();
        let membership = move || (raft.members(), raft.configs());
        tasks.spawn(self.peers.clone().monitor(ticks.clone(), membership));
        tasks.spawn(measure_lag(self.raft.clone(), ticks.clone()));

        tasks.spawn(purge::run(PurgeTask {
            raft: self.raft.clone(),
            health: self.health.clone(),
            reader: self.reader.clone(),
            checkpointer: self.checkpointer.clone(),
            peers: self.peers.clone(),
            disk_guard: self.disk_guard.clone(),
            config: self.health.config.clone(),
            ticks: self.ticks.clone(),
            archiving: self.health.sources.archiving.clone(),
            unarchived: self.unarchived.clone(),
            log: self.leader_client.log.clone(),
            marks: self.leader_client.marks.clone(),
            core: self.leader_client.raft.clone(),
        }));

        let events = self.events.clone();
        tasks.spawn(lessor::run(
            self.writer.clone(),
            self.reader.clone(),
            events,
            ticks.clone(),
            lease_calls,
        ));
        tasks.spawn(expiry::run(self.expiry_task()));

        tasks.spawn(event_detector::run(EventTask {
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            events: self.events.clone(),
            counters: self.counters.clone(),
            ticks: self.ticks.clone(),
            leader_client: self.leader_client.clone(),
        }));
    }

    pub(super) fn expiry_task(&self) -> ExpiryTask {
        ExpiryTask {
            raft: self.raft.clone(),
            reader: self.reader.clone(),
            peers: self.peers.clone(),
            disk_guard: self.disk_guard.clone(),
            clocks: self.writer.clocks.clone(),
            ticks: self.ticks.clone(),
            writer: self.writer.clone(),
        }
    }
}

fn openraft_config(config: &Config) -> openraft::Config {
    // `election.rs` has the timers. openraft still uses these times as deadlines, which must not
    // end before Axon's own.
    let longest = (config.election_timeout_max + ROUND_TRIPS_MAX).as_millis() as u64;
    let longest_vote = longest + SYNC_DEADLINE.as_millis() as u64;
    openraft::Config {
        cluster_name: "axon".into(),
        enable_tick: false,
        enable_elect: false,
        // openraft requires these three to ascend.
        heartbeat_interval: longest,
        election_timeout_min: longest_vote,
        election_timeout_max: longest_vote + 1,
        // A restarted leader would campaign without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        replication_lag_threshold: 1_000_000,
        // Snapshots are checkpoints. `purge.rs` reports the last one to openraft before it purges.
        snapshot_policy: SnapshotPolicy::Never,
        // openraft never purges of its own accord.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 4096,
        // The Raft core must continue while apply waits for a checkpoint that waits for space.
        state_machine_channel_size: Some(65_536),
        install_snapshot_timeout: 120_000,
        ..openraft::Config::default()
    }
}

/// Checks that no entry is missing between the state and the log. The log begins at a former
/// checkpoint, so an older state is the result of corruption or of a restored copy.
fn check_state_reaches_log(log: &Log, reader: &StateReader) -> Result<(), StorageError> {
    let state = reader.checkpoint_position();
    match log.purged_index() {
        Some(purged) if state.is_start() || state.index.0 < purged => Err(StorageError::corrupt(
            "the data directory",
            format!(
                "entries are missing: the state ends at entry {}, but the log begins after entry \
                 {purged}",
                state.index
            ),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::raft::replica::StopMode;
    use crate::raft::replica::tests::start_alone;
    use std::time::Duration;

    async fn assert_halts(replica: &Replica) {
        let fault = tokio::time::timeout(
            Duration::from_mins(1),
            replica.health.faulted(replica.ticks.clone()),
        )
        .await
        .unwrap();
        assert!(fault.to_string().contains("panicked: broken invariant"), "{fault}");
        replica.stop(StopMode::Orderly).await.unwrap();
    }

    #[tokio::test]
    async fn a_panic_in_the_raft_core_halts_the_replica_with_its_message() {
        let replica = start_alone().await;
        replica.leader_client.raft.external_request(|_| panic!("broken invariant")).await.unwrap();
        assert_halts(&replica).await;
    }

    #[tokio::test]
    async fn a_panic_in_the_child_of_a_task_halts_the_replica_with_its_message() {
        let replica = start_alone().await;
        replica.tasks.spawn(async { drop(runtime::spawn(async { panic!("broken invariant") })) });
        assert_halts(&replica).await;
    }
}

//! Starts a replica: opens its log and state, connects its parts, and spawns its tasks.

use super::archiving::Archiving;
use super::{MembershipChange, Replica};
use super::{event_detector, expiry, inbound, purge, revocations};
use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::fencing::Fence;
use crate::mvcc::{State, StateReader};
use crate::raft::engine::apply::{Applier, Raft};
use crate::raft::engine::clock::ClusterClock;
use crate::raft::engine::log::Log;
use crate::raft::engine::snapshot::SnapshotCounters;
use crate::raft::engine::snapshot::incoming::IncomingSnapshots;
use crate::raft::engine::types::{LogId, without_log};
use crate::raft::health::state_health::StateHealth;
use crate::raft::leader::{LeaderClient, halted};
use crate::raft::lease::client::{LeaseCall, LeaseClient};
use crate::raft::lease::lessor;
use crate::raft::peers::gossip_link::GossipLink;
use crate::raft::peers::host::HostHooks;
use crate::raft::peers::join_requests::JoinRequests;
use crate::raft::peers::network::{NetworkFactory, SYNC_DEADLINE};
use crate::raft::peers::{Myself, Peers};
use crate::raft::proposer::Proposer;
use crate::raft::read_index::ReadIndex;
use crate::raft::ticker::ticker;
use crate::runtime;
use crate::settings::Settings;
use crate::status::events::EventBuffer;
use crate::status::write_timer::SlowLog;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::types::{LogIndex, Member};
use openraft::SnapshotPolicy;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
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

/// Starts a replica from its storage. Also returns the queue of changes of membership, which
/// `tasks/membership.rs` serves. The caller must [start its elections](Replica::start_elections).
pub(crate) async fn start(
    parts: ReplicaParts,
) -> Result<(Arc<Replica>, mpsc::Receiver<MembershipChange>), Error> {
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
    let network = NetworkFactory { peers: peers.clone(), snapshots: snapshots.clone() };
    let raft_config = Arc::new(openraft_config(config));
    let raft = Raft::new(myself.id.0, raft_config, network, log.clone(), applier)
        .await
        .map_err(|error| halted(error.fatal().expect("tokio accepts the sizes of the channels")))?;

    // The Raft core publishes its metrics before it answers a request.
    without_log(raft.with_raft_state(|_| ())).await.map_err(|fatal| halted(&fatal))?;
    Ok(StartedRaft { raft, log, peers, clock, events, snapshots, unsettled_revocation })
}

/// Starts the Raft core and the tasks around it.
async fn assemble(
    parts: ReplicaParts,
    state: State,
    durable: watch::Sender<LogIndex>,
) -> Result<(Arc<Replica>, mpsc::Receiver<MembershipChange>), Error> {
    let reader = state.reader();
    let checkpointer = state.checkpointer();
    let StartedRaft { raft, log, peers, clock, events, snapshots, unsettled_revocation } =
        Box::pin(start_core(&parts, state, durable)).await?;
    let ReplicaParts {
        own_entry, storage, transport, config, initial_settings, host, fence, ..
    } = parts;
    let archiving = Archiving::new(initial_settings.archive_expected);

    // The paths of writes, linearizable reads and keepalives.
    let leader_client = Arc::new(LeaderClient::new(
        raft.clone(),
        log.clone(),
        peers.clone(),
        clock,
        reader.clone(),
        SlowLog::new(config.clone()),
    ));
    let proposer = Proposer::start(leader_client.clone());
    let read_index = ReadIndex::start(leader_client.clone(), reader.applied());
    let (lessor, lease_calls) = mpsc::channel(lessor::CALLS_MAX);
    let lease_client = LeaseClient::start(leader_client.clone(), lessor);

    let (changes, queued_changes) = mpsc::channel(CHANGES_MAX);
    let (ticks, ticking) = ticker(&raft, log.clone());
    let replica = Arc::new(Replica {
        raft,
        ticks,
        transport,
        peers,
        leader_client,
        read_index,
        lease_client,
        reader,
        checkpointer,
        state_store: storage.state,
        snapshots,
        incoming_snapshots: IncomingSnapshots::new(),
        events,
        join_requests: JoinRequests::default(),
        gossip: GossipLink::default(),
        claims: watch::Sender::default(),
        fence,
        host,
        state_health: StateHealth::default(),
        archiving,
        refused_snapshot: Mutex::default(),
        findings: Mutex::default(),
        alerts: Mutex::default(),
        own_entry,
        initial_settings,
        proposer,
        log,
        log_store: storage.log,
        config,
        changes,
        tasks: Mutex::new(Some(Vec::new())),
        stopping: AtomicBool::new(false),
        joined: AtomicBool::new(false),
        unsettled_revocation,
        access_known: AtomicBool::new(false),
    });

    replica.spawn(ticking);
    spawn_tasks(&replica, lease_calls);
    Ok((replica, queued_changes))
}

/// Spawns the tasks that serve peers, ping them, purge the log, expire leases and keys, and detect
/// events.
fn spawn_tasks(replica: &Arc<Replica>, lease_calls: mpsc::Receiver<LeaseCall>) {
    replica.spawn(inbound::accept(replica.clone()));

    let monitored = replica.clone();
    let membership = move || (monitored.members(), monitored.configs());
    replica.spawn(replica.peers.clone().monitor(replica.ticks(), membership));

    replica.spawn(purge::run(replica.clone()));

    let leader_client = replica.leader_client.clone();
    replica.spawn(lessor::run(leader_client, replica.reader.clone(), replica.ticks(), lease_calls));
    replica.spawn(expiry::run(replica.clone()));

    replica.spawn(event_detector::run(replica.clone()));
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
    use crate::raft::replica::change::tests::start_alone;

    async fn assert_halts(replica: &Replica) {
        let fault = tokio::time::timeout(Duration::from_mins(1), replica.faulted()).await.unwrap();
        assert!(fault.to_string().contains("panicked: broken invariant"), "{fault}");
        replica.stop(StopMode::Orderly).await.unwrap();
    }

    #[tokio::test]
    async fn a_panic_in_the_raft_core_halts_the_replica_with_its_message() {
        let replica = start_alone().await;
        replica.raft.external_request(|_| panic!("broken invariant")).await.unwrap();
        assert_halts(&replica).await;
    }

    #[tokio::test]
    async fn a_panic_in_the_child_of_a_task_halts_the_replica_with_its_message() {
        let replica = start_alone().await;
        replica.spawn(async { drop(runtime::spawn(async { panic!("broken invariant") })) });
        assert_halts(&replica).await;
    }
}

//! Opens the state and the log, and starts openraft on them.

use super::admin::RaftAdmin;
use super::clocks::Clocks;
use super::engine::apply::{Applier, Raft};
use super::engine::clock::ClusterClock;
use super::engine::log::Log;
use super::engine::snapshot::SnapshotCounters;
use super::engine::types::{halted, without_log};
use super::followers::Followers;
use super::lag::Lag;
use super::leader_writer::LeaderWriter;
use super::peers::Peers;
use super::peers::network::{NetworkFactory, ReplicationMarks, SYNC_DEADLINE};
use super::reader::{RaftReader, revocations};
use super::ticker::{Ticks, ticker};
use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::mvcc::{Checkpointer, State, StateReader};
use crate::runtime::{self, Supervisor};
use crate::status::events::EventBuffer;
use crate::status::write_timer::SlowLog;
use crate::storage::Storage;
use crate::types::LogIndex;
use openraft::SnapshotPolicy;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// What the longest round trip may add to a timeout.
const ROUND_TRIPS_MAX: Duration = Duration::from_secs(10);

/// A running Raft core, and the parts around it. It has no timers yet, and answers no peer.
pub(crate) struct Consensus {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) writer: Arc<LeaderWriter>,
    pub(crate) admin: Arc<RaftAdmin>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) snapshots: Arc<SnapshotCounters>,
}

/// Starts the Raft core of the replica that has `storage` and `peers`.
pub(crate) async fn start_raft(
    storage: &Storage,
    peers: Arc<Peers>,
    config: Arc<Config>,
) -> Result<Consensus, Error> {
    // The log publishes how far it is durable, and checkpoints wait for that.
    let (durable, durable_receiver) = watch::channel(LogIndex(0));
    let open_state = {
        let store = storage.state.clone();
        let config = config.clone();
        move || State::open(store, durable_receiver, config)
    };
    let mut state = runtime::blocking(open_state).await?;
    state.serve_version(config.service_version).map_err(|fault| fault.halt_cause())?;

    // From here on, a panic in any task that is spawned becomes a fault, which halts the replica.
    let faults = state.reader().fault_latch().clone();
    let checkpointer = state.checkpointer();
    let starting = start_core(state, durable, storage, peers, config);
    let started = Supervisor::new("raft core", faults.clone()).run(Box::pin(starting)).await;

    // openraft applies the committed entries while it starts, and keeps only the text of an error.
    if started.is_err() {
        checkpointer.close().await;
        match faults.check() {
            Err(damage) if damage.is_corrupt() => return Err(damage.into()),
            Err(fault @ StorageError::ServiceTooOld { .. }) => return Err(fault.halt_cause()),
            _ => {}
        }
    }
    started
}

async fn start_core(
    state: State,
    durable: watch::Sender<LogIndex>,
    storage: &Storage,
    peers: Arc<Peers>,
    config: Arc<Config>,
) -> Result<Consensus, Error> {
    let state_reader = state.reader();
    let checkpointer = state.checkpointer();

    let open_log = {
        let store = storage.log.clone();
        let reader = state_reader.clone();
        let cache_bytes = config.log_cache_bytes;
        move || Log::open(store, reader, durable, cache_bytes)
    };
    let log = runtime::blocking(open_log).await?;
    check_state_reaches_log(&log, &state_reader)?;
    peers.contact().record_vote_request(log.history().vote);

    let find_revocation = {
        let store = storage.log.clone();
        let checkpoint = state_reader.checkpoint_position();
        move || revocations::last_unsettled(&*store, &checkpoint)
    };
    let unsettled_revocation = runtime::blocking(find_revocation).await?;

    let clock = Arc::new(ClusterClock::new(state_reader.metadata().clock.millis()));
    let events = Arc::new(EventBuffer::default());
    let snapshots = Arc::new(SnapshotCounters::new(events.clone()));
    let applier = Applier::new(state, Some(log.clone()), clock.clone(), snapshots.clone())?;

    let marks = Arc::new(ReplicationMarks::default());
    let network = NetworkFactory {
        peers: peers.clone(),
        log: log.clone(),
        marks: marks.clone(),
        snapshots: snapshots.clone(),
    };
    let raft = Arc::new(RaftReader {
        core: start_openraft(network, applier, &config).await?,
        log,
        log_store: storage.log.clone(),
        state: state_reader,
        peers: peers.clone(),
        config: config.clone(),
        lag: Lag::default(),
        followers: Followers::default(),
        marks,
        is_resuming: true.into(),
        joined: false.into(),
        unsettled_revocation,
        is_access_known: false.into(),
    });

    let admin = Arc::new(RaftAdmin { raft: raft.clone(), events: events.clone() });
    let writer = Arc::new(LeaderWriter {
        raft: raft.clone(),
        disk_guard: Arc::default(),
        clocks: Arc::new(Clocks::new(clock, peers)),
        counters: Arc::default(),
        slow_log: SlowLog::new(config),
    });
    Ok(Consensus { raft, writer, admin, checkpointer, events, snapshots })
}

async fn start_openraft(
    network: NetworkFactory,
    applier: Applier,
    config: &Config,
) -> Result<Raft, Error> {
    let id = network.peers.myself().id;
    let log = network.log.clone();
    let core = Raft::new(id.0, Arc::new(openraft_config(config)), network, log, applier)
        .await
        .map_err(|error| halted(error.fatal().expect("tokio accepts the sizes of the channels")))?;

    // The Raft core publishes its metrics before it answers a request.
    without_log(core.with_raft_state(|_| ())).await.map_err(|fatal| halted(&fatal))?;
    Ok(core)
}

impl Consensus {
    /// Returns the ticks of the replica, and the task that produces them.
    pub(crate) fn ticker(&self) -> (Ticks, impl Future<Output = ()> + use<>) {
        ticker(&self.raft.core, self.raft.log.clone())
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
        // Snapshots are checkpoints. `RaftAdmin::purge_log` reports the last one to openraft.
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

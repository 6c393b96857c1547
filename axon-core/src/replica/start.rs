//! Builds a replica, and lists its background tasks. A task's name appears in its logs and panics.
//!
//! A replica starts in two steps. After [`start`], it follows a leader and answers its peers. Once
//! the caller knows that it is neither a copy nor a second cluster, [`InactiveReplica::activate`]
//! lets it campaign and change its cluster.
//!
//! The caller adds the tasks of the archive (`archive/archiver/`), which is in a higher layer.

use super::backups::unarchived::Unarchived;
use super::client::RaftClient;
use super::context::ReplicaContext;
use super::context::archiving::ArchivingState;
use super::context::files::FileHealth;
use super::context::host::HostHooks;
use super::end::{self, Conditions, StopReason};
use super::expiry::lease_client::{LESSOR_CALLS_MAX, LeaseClient};
use super::expiry::{idempotency_keys, keys, lessor};
use super::health::{disk_speed, events, findings, stale_watches};
use super::integrity::{compare, directory, quarantine, repair, scrub};
use super::membership::fence::{FencingTask, stored_fence};
use super::membership::gossip::Gossip;
use super::membership::leader_finder::LeaderFinder;
use super::membership::queue::{ChangeQueue, MembershipChange};
use super::membership::{announce, coordinator, leadership, seeds};
use super::space::{compaction, disk, purge};
use super::{Replica, server, service_version, settings};
use crate::config::Config;
use crate::error::Error;
use crate::mvcc::watch::Hub;
use crate::raft::election;
use crate::raft::engine::snapshot::incoming::IncomingSnapshots;
use crate::raft::peers::{Myself, Peers};
use crate::raft::proposer::Proposer;
use crate::raft::read_index::ReadIndex;
use crate::raft::reader::{measure_lag, ping_members};
use crate::raft::server::RaftServer;
use crate::raft::start::{Consensus, start_raft};
use crate::raft::ticker::Ticks;
use crate::runtime::{self, TaskSet};
use crate::settings::Settings;
use crate::storage::identity::{DataDir, Identity};
use crate::storage::space::Reserve;
use crate::storage::{Storage, StorageEngine};
use crate::transport::Transport;
use crate::types::Member;
use futures_util::future::BoxFuture;
use rand::RngExt;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The inputs of a starting replica.
pub(crate) struct ReplicaParts {
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Identity,
    /// The entry that the replica should have in the membership.
    pub(crate) own_entry: Member,
    pub(crate) has_archive: bool,
    pub(crate) host: HostHooks,
    pub(crate) transport: Arc<dyn Transport>,
    /// Addresses at which members may be found.
    pub(crate) seeds: Vec<String>,
    pub(crate) engine: Arc<dyn StorageEngine>,
    pub(crate) storage: Storage,
    /// `None` in memory.
    pub(crate) directory: Option<Arc<DataDir>>,
    /// `None` if the disk is not monitored.
    pub(crate) reserve: Option<Reserve>,
}

/// A replica that only follows so far.
pub(crate) struct InactiveReplica {
    pub(crate) replica: Arc<Replica>,
    /// Finds out whether it may be activated.
    pub(crate) fencing: FencingTask,
    queued_changes: mpsc::Receiver<MembershipChange>,
    parts: ReplicaParts,
}

/// Starts a replica from its storage.
pub(crate) async fn start(parts: ReplicaParts) -> Result<InactiveReplica, Error> {
    let consensus = start_raft(&parts.storage, build_peers(&parts), parts.config.clone()).await?;
    let Consensus { raft, writer, admin, .. } = &consensus;
    let (ticks, ticker_task) = consensus.ticker();
    let context = Arc::new(build_context(&parts, &consensus, ticks));

    // Writes, linearizable reads and keepalives.
    let (proposer, proposer_task) = Proposer::new(writer.clone());
    let (read_index, read_task) = ReadIndex::new(raft.clone(), context.counters.clone());
    let state_store = parts.storage.state.clone();
    let incoming = context.incoming_snapshots.clone();
    let raft_server = RaftServer::new(&consensus, read_index.clone(), state_store, incoming);
    let client =
        RaftClient { context: context.clone(), writer: writer.clone(), proposer, read_index };
    let client = Arc::new(client);
    let (lease_sender, lease_calls) = mpsc::channel(LESSOR_CALLS_MAX);
    let (leases, lease_task) = LeaseClient::new(raft.clone(), lease_sender);

    // Changes of membership.
    let (changes, queued_changes) = ChangeQueue::new(context.clone(), client.clone());
    let changes = Arc::new(changes);
    let gossip = Arc::new(Gossip::new(context.clone()));
    let finder =
        LeaderFinder { context: context.clone(), changes: changes.clone(), gossip: gossip.clone() };

    let replica = Arc::new(Replica {
        context: context.clone(),
        client,
        leases,
        finder: Arc::new(finder),
        changes,
        admin: admin.clone(),
        unarchived: Arc::new(Unarchived::open(context.clone()).await),
        gossip,
        hub: Hub::new(context.state.clone()),
        tasks: TaskSet::new(context.state.fault_latch().clone()),
        raft_server: Arc::new(raft_server),
        storage: parts.storage.clone(),
    });
    let fencing = FencingTask::start(context.clone(), parts.directory.clone());

    let Replica { tasks, unarchived, .. } = &*replica;
    tasks.spawn("ticker", ticker_task);
    tasks.spawn("proposer", proposer_task);
    tasks.spawn("read index", read_task);
    tasks.spawn("lease client", lease_task);
    tasks.spawn("peer server", server::accept(replica.clone()));
    tasks.spawn("pings", ping_members(raft.clone(), context.ticks.clone()));
    tasks.spawn("lag", measure_lag(raft.clone(), context.ticks.clone()));
    tasks.spawn("log purge", purge::run(context.clone(), admin.clone(), unarchived.clone()));
    tasks.spawn("lessor", lessor::run(context.clone(), writer.clone(), lease_calls));
    tasks.spawn("key expiry", keys::run(context.clone(), writer.clone()));
    tasks.spawn("events", events::run(context.clone()));

    Ok(InactiveReplica { replica, fencing, queued_changes, parts })
}

impl InactiveReplica {
    /// Starts the other tasks. Returns the future that waits until the replica cannot go on.
    pub(crate) async fn activate(self) -> Result<BoxFuture<'static, StopReason>, Error> {
        let Self { replica, fencing, queued_changes, parts } = self;
        let Replica { context, client, admin, changes, finder, hub, tasks, .. } = &*replica;

        let starts_alone = context.raft.voters() == [context.raft.id()];
        let timer = election::run(context.raft.clone(), context.disk_guard.clone(), starts_alone);
        tasks.spawn("election timer", timer);
        if context.identity.created_cluster() && context.raft.log.is_pristine() {
            admin.initialize(context.own_entry.clone()).await?;
        }

        // Membership
        let coordinator =
            coordinator::run(context.clone(), client.clone(), admin.clone(), queued_changes);
        tasks.spawn("membership", coordinator);
        tasks.spawn("leadership", leadership::run(context.clone(), admin.clone()));
        tasks.spawn("seeds", seeds::run(context.clone(), parts.seeds));
        tasks.spawn("gossip", replica.gossip.clone().run());

        // Space, expiry and settings
        let writer = &client.writer;
        tasks.spawn("disk space", disk::run(context.clone(), parts.reserve));
        tasks.spawn("compaction", compaction::run(context.clone(), writer.clone()));
        tasks.spawn("idempotency keys", idempotency_keys::run(context.clone(), writer.clone()));
        tasks.spawn("settings", settings::run(context.clone(), writer.clone()));
        tasks.spawn("service version", service_version::run(context.clone(), client.clone()));

        // Integrity
        tasks.spawn("state comparison", compare::run(context.clone(), client.clone()));
        tasks.spawn("scrub", scrub::run(context.clone()));
        tasks.spawn("damage check", repair::check_current_data(context.clone()));
        if let Some(directory) = parts.directory.clone() {
            tasks.spawn("data directory", directory::run(context.clone(), directory));
        }

        // Health and watches
        tasks.spawn("disk speed", disk_speed::run(context.clone()));
        tasks.spawn("findings", findings::run(context.clone()));
        tasks.spawn("host probe", findings::probe_host(context.clone()));
        tasks.spawn("watches", hub.clone().run());
        tasks.spawn("stale watches", stale_watches::run(context.clone(), hub.clone()));

        // These run in the caller's task, until the first of them ends the replica.
        let repair = repair::wait_until_due(context.clone(), client.clone(), changes.clone());
        let conditions = Conditions {
            repair: tasks.named("repair", repair),
            halt_order: tasks.named("quarantine", quarantine::must_halt(context.clone())),
            departure: tasks.named("announce", announce::run(context.clone(), finder.clone())),
            fenced: tasks.named("fencing", fencing.run()),
        };
        Ok(Box::pin(end::wait(replica, conditions, parts.directory, parts.engine)))
    }
}

fn build_peers(parts: &ReplicaParts) -> Arc<Peers> {
    let myself = Myself {
        cluster_id: parts.identity.cluster_id,
        id: parts.identity.node_id,
        name: parts.identity.name.clone(),
        peer_address: parts.own_entry.peer_address.clone(),
        boot: runtime::rng().random(),
    };

    let peers = Peers::new(myself, parts.transport.clone(), &parts.config);
    if parts.has_archive {
        peers.rollbacks().set_archived_index(None);
    }
    Arc::new(peers)
}

fn build_context(parts: &ReplicaParts, consensus: &Consensus, ticks: Ticks) -> ReplicaContext {
    let ReplicaParts { config, has_archive, .. } = parts;
    let writer = &consensus.writer;

    ReplicaContext {
        config: config.clone(),
        identity: parts.identity.clone(),
        own_entry: parts.own_entry.clone(),
        initial_settings: Settings { archive_expected: *has_archive, ..config.initial_settings() },
        host: parts.host.clone(),

        raft: consensus.raft.clone(),
        state: consensus.raft.state.clone(),
        checkpointer: consensus.checkpointer.clone(),
        peers: consensus.raft.peers.clone(),
        clocks: writer.clocks.clone(),
        disk_guard: writer.disk_guard.clone(),
        incoming_snapshots: Arc::new(IncomingSnapshots::new()),
        ticks,

        events: consensus.events.clone(),
        counters: writer.counters.clone(),
        snapshots: consensus.snapshots.clone(),

        files: FileHealth::default(),
        fence: watch::Sender::new(stored_fence(config, parts.directory.as_deref())),
        claims: watch::Sender::default(),
        seeds: watch::Sender::default(),
        findings: watch::Sender::default(),
        last_scrub: watch::Sender::default(),
        archiving: watch::Sender::new(ArchivingState::new(*has_archive)),
        stopping: watch::Sender::default(),
        archive_stop: watch::Sender::default(),
    }
}

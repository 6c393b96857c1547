//! Gives each background task the parts of the replica that it reads, and those that it may act
//! with.

use super::end::EndTask;
use super::repair::{self, DirectoryTask};
use crate::config::Config;
use crate::mvcc::watch::Hub;
use crate::raft::changes::MembershipChange;
use crate::raft::disk_guard::DiskSpeed;
use crate::raft::health::Findings;
use crate::raft::health::disk_speed::{self, DiskSpeedTask};
use crate::raft::health::files::Scrubbed;
use crate::raft::health::findings::{self, FindingsTask};
use crate::raft::peers::host::HostHooks;
use crate::raft::replica::Replica;
use crate::storage::StorageEngine;
use crate::storage::identity::{DataDir, Identity};
use crate::storage::space::Reserve;
use crate::tasks::announce::{self, AnnounceTask, Departure};
use crate::tasks::compaction::{self, CompactionTask};
use crate::tasks::disk_space::{self, DiskSpaceTask};
use crate::tasks::handover::HandoverTask;
use crate::tasks::idempotency_keys::{self, IdempotencyKeysTask};
use crate::tasks::integrity::{self, IntegrityTask};
use crate::tasks::leader_finder::LeaderFinder;
use crate::tasks::leadership::{self, LeadershipTask};
use crate::tasks::membership::{self, MembershipTask};
use crate::tasks::repair::RepairTask;
use crate::tasks::scrub::{self, ScrubTask};
use crate::tasks::settings::{self, SettingsTask};
use crate::tasks::stale_watches::{self, StaleWatchesTask};
use crate::types::Member;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Spawns the tasks of a replica, or returns them.
#[derive(Clone, Copy)]
pub(super) struct Wiring<'a> {
    pub(super) replica: &'a Replica,
    pub(super) config: &'a Arc<Config>,
}

impl Wiring<'_> {
    /// Spawns the task that changes the membership. `member` is this replica's intended entry.
    pub(super) fn spawn_membership(
        self,
        changes: mpsc::Receiver<MembershipChange>,
        member: Member,
    ) {
        let Self { replica, config } = self;
        let task = MembershipTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            client: replica.client.clone(),
            admin: replica.admin.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
        };
        replica.tasks.spawn(membership::serve(task, changes, member, config.remove_after));
    }

    /// Spawns the tasks that act only while this replica leads.
    pub(super) fn spawn_leader_tasks(self) {
        let Self { replica, config } = self;
        replica.tasks.spawn(compaction::run(CompactionTask {
            raft: replica.raft.clone(),
            client: replica.client.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            disk_guard: replica.disk_guard.clone(),
            cluster_clock: replica.cluster_clock.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
        }));
        replica.tasks.spawn(idempotency_keys::run(IdempotencyKeysTask {
            raft: replica.raft.clone(),
            client: replica.client.clone(),
            reader: replica.reader.clone(),
        }));
        replica.tasks.spawn(settings::run(SettingsTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            client: replica.client.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            initial_settings: replica.initial_settings.clone(),
            config: config.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
        }));
        replica.tasks.spawn(integrity::compare(self.integrity()));
        replica.tasks.spawn(leadership::run(LeadershipTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            admin: replica.admin.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            disk_guard: replica.disk_guard.clone(),
            config: config.clone(),
        }));
    }

    /// Spawns the tasks that read the state for damage.
    pub(super) fn spawn_scrubs(self, last_scrub: watch::Sender<Option<Scrubbed>>) {
        let Self { replica, config } = self;
        replica.tasks.spawn(scrub::run(ScrubTask {
            reader: replica.reader.clone(),
            config: config.clone(),
            events: replica.events.clone(),
            counters: replica.counters.clone(),
            last_scrub,
        }));
        replica.tasks.spawn(self.repair().check_current_data());
    }

    /// Spawns the tasks that watch the space and the speed of the disk.
    pub(super) fn spawn_disk_tasks(
        self,
        reserve: Option<Reserve>,
        speed: watch::Sender<DiskSpeed>,
    ) {
        let Self { replica, config } = self;
        let task = DiskSpaceTask {
            raft: replica.raft.clone(),
            reader: replica.reader.clone(),
            checkpointer: replica.checkpointer.clone(),
            peers: replica.peers.clone(),
            disk_guard: replica.disk_guard.clone(),
            config: config.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
        };
        replica.tasks.spawn(disk_space::watch(task, reserve));

        replica.tasks.spawn(disk_speed::run(DiskSpeedTask {
            raft: replica.raft.clone(),
            reader: replica.reader.clone(),
            checkpointer: replica.checkpointer.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
            sync_p99_max: config.sync_p99_max,
            speed,
        }));
    }

    pub(super) fn spawn_findings(self, host: HostHooks, findings: watch::Sender<Findings>) {
        let replica = self.replica;
        replica.tasks.spawn(findings::run(FindingsTask {
            health: replica.health.clone(),
            ticks: replica.ticks.clone(),
            host,
            has_archive: replica.initial_settings.archive_expected,
            findings,
        }));
    }

    pub(super) fn spawn_directory_task(self, directory: Arc<DataDir>, identity: Identity) {
        let replica = self.replica;
        let task = DirectoryTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            disk_guard: replica.disk_guard.clone(),
            ticks: replica.ticks.clone(),
        };
        replica.tasks.spawn(repair::maintain(task, directory, identity));
    }

    /// Spawns the tasks of the watches, and returns their hub.
    pub(super) fn spawn_watches(self) -> Arc<Hub> {
        let replica = self.replica;
        let hub = Hub::new(replica.reader.clone());
        replica.tasks.spawn(hub.clone().run());

        replica.tasks.spawn(stale_watches::run(StaleWatchesTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            ticks: replica.ticks.clone(),
            hub: hub.clone(),
        }));
        hub
    }

    #[cfg(feature = "archive")]
    pub(super) fn archiver(
        self,
        state: watch::Sender<crate::raft::archiving::ArchivingState>,
    ) -> crate::archive::archiver::ArchiverParts {
        let replica = self.replica;
        crate::archive::archiver::ArchiverParts {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            client: replica.client.clone(),
            exporter: replica.exporter.clone(),
            unarchived: replica.unarchived.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            disk_guard: replica.disk_guard.clone(),
            files: replica.files.clone(),
            ticks: replica.ticks.clone(),
            state,
        }
    }

    /// Returns the future that announces `member`, until the replica must stop.
    pub(super) fn announce(self, nonce: u128, member: Member) -> BoxFuture<'static, Departure> {
        let replica = self.replica;
        let task = AnnounceTask {
            raft: replica.raft.clone(),
            peers: replica.peers.clone(),
            ticks: replica.ticks.clone(),
            finder: leader_finder(replica),
        };
        Box::pin(announce::run(task, nonce, member))
    }

    pub(super) fn integrity(self) -> IntegrityTask {
        let Self { replica, config } = self;
        IntegrityTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            client: replica.client.clone(),
            admin: replica.admin.clone(),
            changes: replica.changes.clone(),
            reader: replica.reader.clone(),
            peers: replica.peers.clone(),
            files: replica.files.clone(),
            config: config.clone(),
            events: replica.events.clone(),
            counters: replica.counters.clone(),
            ticks: replica.ticks.clone(),
        }
    }

    pub(super) fn repair(self) -> RepairTask {
        let Self { replica, config } = self;
        RepairTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            client: replica.client.clone(),
            changes: replica.changes.clone(),
            reader: replica.reader.clone(),
            checkpointer: replica.checkpointer.clone(),
            peers: replica.peers.clone(),
            disk_guard: replica.disk_guard.clone(),
            config: config.clone(),
            events: replica.events.clone(),
            ticks: replica.ticks.clone(),
        }
    }

    pub(super) fn end(self, engine: Arc<dyn StorageEngine>) -> EndTask {
        let Self { replica, config } = self;
        EndTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            admin: replica.admin.clone(),
            reader: replica.reader.clone(),
            checkpointer: replica.checkpointer.clone(),
            files: replica.files.clone(),
            engine,
            config: config.clone(),
            ticks: replica.ticks.clone(),
        }
    }

    pub(super) fn handover(self) -> HandoverTask {
        let Self { replica, config } = self;
        HandoverTask {
            raft: replica.raft.clone(),
            health: replica.health.clone(),
            peers: replica.peers.clone(),
            config: config.clone(),
            finder: leader_finder(replica),
        }
    }
}

/// Returns what sends the requests of `replica` to the leader.
pub(crate) fn leader_finder(replica: &Replica) -> LeaderFinder {
    LeaderFinder {
        raft: replica.raft.clone(),
        changes: replica.changes.clone(),
        peers: replica.peers.clone(),
        gossip: replica.gossip.clone(),
    }
}

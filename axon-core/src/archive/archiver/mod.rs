//! The tasks of a replica that write its archive.
//!
//! Every replica with an archive reads the head of the archived log, and compares that with its own
//! log. So the lag is measured in the bucket, and the log is kept until it is there. And if two
//! copies of a cluster, such as on cloned disks, share the archive, the one whose log differs
//! notices, and marks the [`fork`]. At a start, the head is the [`floor`] for the first leader's
//! log.
//!
//! Pings say who can write which archive. Among those replicas, the leader uploads the [`log`]. One
//! follower does the maintenance: it uploads [`base_backups`], and runs [`verification`] and
//! [`retention`]. These roles only avoid duplicate work: it is safe if several replicas have one at
//! once.

mod base_backups;
mod floor;
mod fork;
mod identity;
mod log;
mod report;
mod retention;
mod verification;

use super::Archive;
use super::catalog::Catalog;
use super::error::{ArchiveError, Result};
use super::folder::ArchiveFolder;
use crate::config::Config;
use crate::replica::Replica;
use crate::replica::backups::unarchived::Unarchived;
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::runtime::{self, lock};
use crate::storage::StorageEngine;
use crate::types::NodeId;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Starts the archiver's tasks. `scratch_engine` creates the engine for a temporary state, into
/// which the archive is restored to verify it.
pub(crate) fn start(
    replica: &Replica,
    archive: Archive,
    scratch_engine: impl FnOnce(&Config) -> Arc<dyn StorageEngine>,
) {
    let Replica { context, tasks, .. } = replica;
    let archiver = Arc::new(Archiver {
        context: context.clone(),
        client: replica.client.clone(),
        unarchived: replica.unarchived.clone(),
        folder: ArchiveFolder { archive, cluster_id: context.identity.cluster_id },
        known: Mutex::default(),
        listing: tokio::sync::Mutex::default(),
    });
    tasks.spawn("archive floor", floor::run(archiver.clone()));
    tasks.spawn("archive report", report::run(archiver.clone()));
    tasks.spawn("log upload", log::run(archiver.clone(), context.archive_stop.subscribe()));
    tasks.spawn("archive retention", retention::propose(archiver.clone()));
    tasks.spawn("base backups", base_backups::run(archiver.clone()));

    let engine = scratch_engine(&verification::config(&context.config));
    tasks.spawn("archive verification", verification::run(archiver, engine));
}

/// What the tasks share.
struct Archiver {
    context: Arc<ReplicaContext>,
    client: Arc<RaftClient>,
    unarchived: Arc<Unarchived>,
    folder: ArchiveFolder,
    known: Mutex<Known>,
    /// Keeps an older listing of the base backups from replacing a newer one.
    listing: tokio::sync::Mutex<()>,
}

/// What this replica knows of the archive.
#[derive(Default)]
struct Known {
    /// Its head was compared with this replica's log.
    catalog: Catalog,
    /// Why a base backup is missing from the catalog.
    backup_damage: Option<ArchiveError>,
    /// Whether the archive has the mark of a [`fork`].
    is_forked: bool,
    /// Whether it is on a local disk by mistake.
    is_unmounted: bool,
    /// The age of the oldest entry that is applied here and not in the archive.
    lag: Duration,
    /// The current failure of each [`ArchiveJob`].
    failures: [Option<JobFailure>; 3],
}

struct JobFailure {
    /// When the job began to fail.
    since: Instant,
    /// Its latest error.
    error: ArchiveError,
}

/// A share of the work on the archive.
#[derive(Clone, Copy)]
enum ArchiverRole {
    /// Uploads the log. The leader is preferred.
    LogWriter,
    /// Uploads base backups, verifies and deletes. A follower is preferred.
    Maintainer,
}

#[derive(Debug, Clone, Copy)]
enum ArchiveJob {
    Log,
    BaseBackups,
    Verification,
}

impl Archiver {
    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    /// The interval of all that is less urgent than the log: by default a minute.
    fn slow_interval(&self) -> Duration {
        12 * self.context.config.archive_interval
    }

    /// Returns the reachable peers that can write the archive `id`.
    fn peers_with(&self, id: u128) -> impl Iterator<Item = NodeId> {
        let pongs = self.context.raft.alive_reports().into_iter().map(|report| report.pong);
        pongs.filter(move |pong| pong.archive == Some(id)).map(|pong| pong.id)
    }

    /// Reports whether this replica is the first choice for `role`, among those that can write the
    /// archive `id`. Of equally suited replicas, that is the one with the highest node id.
    fn is_chosen(&self, id: u128, role: ArchiverRole) -> bool {
        let leader = self.context.raft.leader().map(|leader| leader.id);
        let rank = |member| {
            let is_preferred = match role {
                ArchiverRole::LogWriter => Some(member) == leader,
                ArchiverRole::Maintainer => Some(member) != leader,
            };
            (is_preferred, member)
        };
        self.peers_with(id).all(|peer| rank(peer) <= rank(self.context.raft.id()))
    }

    /// Reports whether this replica is the chosen maintainer, and does not lag behind its leader.
    fn is_maintainer(&self) -> bool {
        let Some(id) = self.context.archiving.borrow().writable_id else { return false };
        self.is_chosen(id, ArchiverRole::Maintainer) && self.context.raft.is_caught_up()
    }

    /// Brings the base backups in the catalog up to date, and looks for the mark of a fork.
    async fn list_backups(&self) -> Result<()> {
        let _listing = self.listing.lock().await;
        let before = self.known().catalog.backups.clone();
        let listed = self.folder.backups(&before).await?;
        let fork = self.folder.fork().await?;

        let mut known = self.known();
        known.catalog.backups = listed.found;
        known.backup_damage = listed.damage;
        known.is_forked = fork.is_some();
        Ok(())
    }

    /// Records the result of a job for the status, and returns its value; `None` after an error.
    /// Only the first of a series of errors is logged.
    fn record<T>(&self, job: ArchiveJob, result: Result<T>) -> Option<T> {
        let mut known = self.known();
        let failure = &mut known.failures[job as usize];

        match result {
            Ok(value) => {
                *failure = None;
                Some(value)
            }
            Err(error) => {
                if failure.is_none() {
                    tracing::warn!(?job, %error, "archiving failed");
                }
                let since = failure.as_ref().map_or_else(runtime::now, |failure| failure.since);
                *failure = Some(JobFailure { since, error });
                None
            }
        }
    }
}

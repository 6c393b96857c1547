//! The tasks of a replica that write its archive.
//!
//! Every replica with an archive reads it, so that it knows what the bucket really has. The leader uploads the [`log`]. One
//! follower, the *maintainer*, uploads [`bases`], and does the [`verification`] and the [`retention`]. These roles only avoid
//! duplicate work: it is safe if several replicas have one at once.

mod bases;
mod log;
mod report;
mod retention;
mod verification;

use super::Archive;
use super::catalog::Catalog;
use super::error::{ArchiveError, Result};
use super::folder::Folder;
use crate::config::Config;
use crate::raft::replica::Replica;
use crate::runtime::{self, lock};
use crate::storage::StorageEngine;
use crate::types::{LogIndex, NodeId};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// Starts the tasks. `engine` returns the storage engine for a memory budget.
pub(crate) fn start(
    replica: &Arc<Replica>,
    archive: Archive,
    config: Arc<Config>,
    engine: impl FnOnce(&Config) -> Arc<dyn StorageEngine>,
) {
    // All of the log, until the archive was read.
    replica.archiving().state().needed = Some(LogIndex(0));
    let folder = Folder { archive, cluster_id: replica.peers().myself().cluster_id };
    let (known, listing) = Default::default();
    let archiver = Arc::new(Archiver { replica: replica.clone(), folder, config, known, listing });
    replica.spawn(report::run(archiver.clone()));
    replica.spawn(log::run(archiver.clone()));
    replica.spawn(bases::run(archiver.clone()));
    let engine = engine(&verification::config(&archiver.config));
    replica.spawn(verification::run(archiver, engine));
}

/// What the tasks share.
struct Archiver {
    replica: Arc<Replica>,
    folder: Folder,
    config: Arc<Config>,
    known: Mutex<Known>,
    /// Keeps an older listing of the bases from replacing a newer one.
    listing: tokio::sync::Mutex<()>,
}

/// What this replica knows of the archive.
#[derive(Default)]
struct Known {
    /// Its head was compared with this replica's log.
    catalog: Catalog,
    /// Why a base is missing from the catalog.
    base_damage: Option<ArchiveError>,
    lag: Duration,
    /// For each [`Job`] that fails: since when, and why.
    errors: [Option<(Instant, ArchiveError)>; 3],
}

#[derive(Debug, Clone, Copy)]
enum Job {
    Log,
    Bases,
    Verification,
}

impl Archiver {
    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    /// The interval of all that is less urgent than the log: by default a minute.
    fn slow_interval(&self) -> Duration {
        12 * self.config.archive_interval
    }

    /// Returns the reachable peers that can write the archive `id`.
    fn peers_with(&self, id: u128) -> impl Iterator<Item = NodeId> {
        let members = self.replica.members().into_iter().map(|(member, ..)| member);
        members.filter(move |member| {
            let report = self.replica.peers().report(*member);
            report.is_some_and(|it| it.is_alive() && it.pong.archive == Some(id))
        })
    }

    /// Reports whether this replica is the first choice among those that can write the archive `id`: for the `leader`'s role,
    /// or for a follower's.
    fn is_chosen(&self, id: u128, leader: bool) -> bool {
        let leader_id = self.replica.leader().map(|(id, _)| id);
        let rank = |member| ((Some(member) == leader_id) == leader, member);
        self.peers_with(id).all(|peer| rank(peer) <= rank(self.replica.id()))
    }

    fn is_maintainer(&self) -> bool {
        let id = self.replica.archiving().state().writable;
        id.is_some_and(|id| self.is_chosen(id, false)) && self.replica.is_current()
    }

    async fn list_bases(&self) -> Result<()> {
        let _listing = self.listing.lock().await;
        let before = self.known().catalog.bases.clone();
        let listed = self.folder.bases(&before).await?;
        let known = &mut *self.known();
        (known.catalog.bases, known.base_damage) = listed;
        Ok(())
    }

    /// Records the result of a job for the status.
    fn record<T>(&self, job: Job, result: Result<T>) -> Option<T> {
        let failure = &mut self.known().errors[job as usize];
        let since = failure.take().map(|(since, _)| since);
        if let Err(error) = &result {
            if since.is_none() {
                tracing::warn!(?job, %error, "archiving failed");
            }
            *failure = Some((since.unwrap_or_else(runtime::now), error.clone()));
        }
        result.ok()
    }
}

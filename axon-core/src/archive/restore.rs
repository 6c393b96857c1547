//! Restores a moment of an archive: as a new cluster, or as a store to read from.

use super::Archive;
use super::catalog::Catalog;
use super::error::{ArchiveError, Result, windows};
use super::folder::{Folder, tolerate};
use super::objects::{Base, ORIGIN};
use super::replay::{Progress, Reached, Replay, RestorePoint, Scratch};
use super::users::{self, Users};
use crate::access::Access;
use crate::backup::{Contents, PendingRestore, RestoreOptions, Restored};
use crate::config::Config;
use crate::error::Error;
use crate::mvcc::{Summary, View};
use crate::runtime;
use crate::storage::StateStore;
use crate::storage::builtin::DiskEngine;
use crate::storage::identity::SCRATCH;
use crate::types::{ClusterId, KeyRange, KeyValue};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selection {
    /// The archived cluster; `None` if the archive has only one.
    pub cluster_id: Option<ClusterId>,
    /// The moment.
    pub at: RestorePoint,
}

impl Archive {
    /// Creates a new cluster from a moment of the archive, as [`backup::restore`](crate::backup::restore) does from a
    /// file. Leases and idempotency keys are those of that moment. Must be called inside a tokio runtime.
    ///
    /// If users changed after that moment, `users` must choose. Unless it is [`Users::Then`], the newest state is then restored as
    /// well, which takes as much time and space again.
    ///
    /// Not cancel safe: if it is dropped during its last step, the cluster is created nevertheless.
    ///
    /// # Errors
    /// If the directory is not empty, or exactly that moment cannot be restored. The directory is left unchanged.
    pub async fn restore(
        &self,
        selection: Selection,
        users: Option<Users>,
        options: &RestoreOptions,
        progress: impl Fn(Progress) + Sync,
    ) -> Result<Restored> {
        let source = Source::select(self, selection.cluster_id, &progress).await?;
        let (path, options) = (options.data_dir.join(SCRATCH), options.clone());
        let restore = runtime::blocking(move || PendingRestore::begin(&options)).await?;
        let (_, then) = source.replay(selection.at, &restore.storage.state).await?;
        let mut latest = None;
        if selection.at != RestorePoint::Latest && users != Some(Users::Then) {
            latest = source.later_access(&then, users, path).await?;
        }
        runtime::blocking(move || {
            if let Some(latest) = latest {
                Summary::replace_access(&*restore.storage.state, &latest)?;
            }
            Ok(restore.finish()?)
        })
        .await
    }

    /// Returns the clusters that have a folder here.
    pub(crate) async fn clusters(&self) -> Result<Vec<ClusterId>> {
        Ok(Folder::all(self).await?.into_iter().map(|folder| folder.cluster_id).collect())
    }

    /// Returns the cluster that has succeeded all others, if there is one. Of two that ran at the
    /// same time, one may be a rehearsal.
    pub(crate) async fn latest_cluster(&self) -> Result<Option<ClusterId>> {
        let mut lifetimes = Vec::new();
        for folder in Folder::all(self).await? {
            let cluster_id = folder.cluster_id;
            let windows = Source::open(folder, &drop).await?.catalog.windows();

            if let (Some(first), Some(last)) = (windows.first(), windows.last()) {
                lifetimes.push((first.from.time..=last.to.time, cluster_id));
            }
        }

        lifetimes.sort_by_key(|(lifetime, _)| *lifetime.end());
        let Some((latest, cluster_id)) = lifetimes.pop() else { return Ok(None) };
        let follows_all = lifetimes.iter().all(|(other, _)| other.end() <= latest.start());
        Ok(follows_all.then_some(cluster_id))
    }

    /// Restores a moment of the archive for reading, into a new directory below `parent`, which other users should not be able to
    /// read. Must be called inside a tokio runtime.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If exactly that moment cannot be restored.
    pub async fn read(
        &self,
        selection: Selection,
        parent: &Path,
        progress: impl Fn(Progress) + Sync,
    ) -> Result<ArchivedStore> {
        let source = Source::select(self, selection.cluster_id, &progress).await?;
        let scratch = scratch(parent.join(format!("axon-{:032x}", runtime::random_u128()))).await?;
        let (view, _) = source.replay(selection.at, &scratch.state).await?;
        let contents = Contents::read(&*scratch.state.view()?)?;
        Ok(ArchivedStore { contents, view, _scratch: scratch })
    }
}

async fn scratch(path: PathBuf) -> Result<Scratch> {
    let engine = DiskEngine::new(Config::default().memory().page_cache_bytes);
    Scratch::create(Arc::new(engine), Some(path)).await
}

/// The store as it was at an archived moment. Returned by [`Archive::read`]. Dropping it removes its files.
pub struct ArchivedStore {
    contents: Contents,
    view: View,
    _scratch: Scratch,
}

opaque_debug!(ArchivedStore);

impl ArchivedStore {
    /// Returns its revision, its time and its size.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Reads the keys of `range` in order. Blocks on the disk.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn range<'a>(
        &'a self,
        range: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<KeyValue, Error>> + use<'a>, Error> {
        let keys = self.view.walk(range, self.view.revision(), false)?;
        let key_values = keys.map(|found| {
            let (key, version) = found?;
            Ok(version.map(|version| self.view.key_value(key, &version)).transpose()?)
        });
        Ok(key_values.filter_map(Result::transpose))
    }
}

/// The folder that is restored.
struct Source<'a> {
    folder: Folder,
    catalog: Catalog,
    /// Why the log may reach beyond the head of the catalog.
    head_damage: Option<ArchiveError>,
    /// Why a base may be missing from the catalog.
    base_damage: Option<ArchiveError>,
    progress: &'a (dyn Fn(Progress) + Sync),
}

impl<'a> Source<'a> {
    async fn select(
        archive: &Archive,
        id: Option<ClusterId>,
        progress: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self> {
        let mut folders = Folder::all(archive).await?;
        folders.retain(|folder| id.is_none_or(|id| id == folder.cluster_id));
        match &folders[..] {
            [only] => Self::open(only.clone(), progress).await,
            [] => {
                let url = archive.bucket.url();
                Err(ArchiveError::NotFound(id.map_or(url.clone(), |id| format!("{url}/{id}"))))
            }
            several => {
                let mut clusters = Vec::new();
                for folder in several {
                    let source = tolerate(Self::open(folder.clone(), progress).await)?;
                    let text = source
                        .map_or_else(|it| it.to_string(), |it| windows(&it.catalog.windows()));
                    clusters.push((folder.cluster_id, text));
                }
                Err(ArchiveError::SeveralClusters(clusters))
            }
        }
    }

    async fn open(folder: Folder, progress: &'a (dyn Fn(Progress) + Sync)) -> Result<Self> {
        use ArchiveError::{KeyRequired, NotEncrypted, WrongKey};
        if let Err(error @ (WrongKey | KeyRequired | NotEncrypted)) =
            tolerate(folder.get::<u128>(ORIGIN).await)?
        {
            return Err(error);
        }
        // In this order, the log reaches every base.
        let (bases, base_damage) = folder.bases(&[]).await?;
        let (head, head_damage) = folder.find_head().await?;
        Ok(Self { folder, catalog: Catalog { head, bases }, head_damage, base_damage, progress })
    }

    /// Returns the bases from which the log leads to `at`, newest first.
    fn bases_for(&self, at: RestorePoint) -> Result<Vec<&Base>> {
        let Catalog { head, bases } = &self.catalog;
        let (newest, goal) = at.locate(&head.point, head.point.index);
        let needs_the_end = at == RestorePoint::Latest || goal > newest;
        let leads_there = |base: &&Base| {
            let [from, to] =
                [base.point, self.catalog.end_of(base)].map(|it| at.locate(&it, head.index).0);
            (from <= goal || at == RestorePoint::Latest) && goal <= to
        };
        let usable: Vec<_> = bases.iter().rev().filter(leads_there).collect();
        match (&self.head_damage, self.catalog.windows().last()) {
            (Some(damage), Some(window)) if needs_the_end => Err(ArchiveError::Incomplete {
                reached: window.to.revision,
                cause: damage.clone().into(),
            }),
            _ => Ok(usable),
        }
    }

    /// Restores `at` into `state`, and makes a checkpoint.
    async fn replay(
        &self,
        at: RestorePoint,
        state: &Arc<dyn StateStore>,
    ) -> Result<(View, Arc<Access>)> {
        let Self { folder, catalog, progress, .. } = self;
        let replay =
            Replay { folder, state, config: Config::default(), is_background: false, progress };
        let mut damage = self.base_damage.clone();
        for base in self.bases_for(at)? {
            if let Some(damage) = damage {
                progress(Progress::SkippedBase(damage));
            }
            damage = tolerate(replay.load(base).await)?.err();
            if damage.is_some() {
                continue;
            }
            let last = if at == RestorePoint::Latest {
                catalog.head.index
            } else {
                catalog.end_of(base).index
            };
            let mut reached = Reached::new(base);
            let replayer = tolerate(replay.run(at, last, &mut reached).await)?.map_err(
                |cause| match cause {
                    ArchiveError::WrongClock(_) => cause,
                    _ => ArchiveError::Incomplete {
                        reached: reached.point.revision,
                        cause: cause.into(),
                    },
                },
            )?;
            let reader = replayer.finish().await?;

            let revision = reader.view().revision();
            if matches!(at, RestorePoint::Revision(wanted) if wanted != revision) {
                return Err(ArchiveError::Migrated(revision));
            }
            return Ok((reader.view(), reader.access()));
        }
        Err(damage.unwrap_or_else(|| ArchiveError::OutsideWindow(catalog.windows())))
    }

    /// Returns the newest users, roles and tokens if they differ from `then`, and `choice` wants them.
    async fn later_access(
        &self,
        then: &Access,
        choice: Option<Users>,
        path: PathBuf,
    ) -> Result<Option<Arc<Access>>> {
        let head = &self.catalog.head;
        if head.point.index == head.index && users::digest(then) == head.users {
            return Ok(None);
        }
        let scratch = scratch(path).await?;
        let latest = tolerate(self.replay(RestorePoint::Latest, &scratch.state).await)?;
        let changes = match (latest, choice) {
            (latest, Some(_)) => return Ok(Some(latest?.1)),
            (Ok((_, latest)), None) => users::changes(then, &latest),
            (Err(error), None) => vec![format!("the changes cannot be listed ({error})")],
        };
        if changes.is_empty() { Ok(None) } else { Err(ArchiveError::UsersChanged(changes)) }
    }
}

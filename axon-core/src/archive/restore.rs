//! Restores a moment of an archive: as a new cluster, or as a store to read from.
//!
//! It chooses a base backup before that moment, and replays the log after it.
//!
//! A restore can often work around a damaged object. [`separate_damage`] therefore passes on the
//! other errors with `?`, and leaves an inner result whose `Err` is the damage.

use super::Archive;
use super::catalog::Catalog;
use super::error::{ArchiveError, Result, describe_windows};
use super::folder::{ArchiveFolder, separate_damage};
use super::objects::{BaseBackup, ORIGIN, Point};
use super::patience::Patience;
use super::replay::{Progress, Reached, Replay, RestorePoint, Scratch};
use super::users::{self, RestoredUsers};
use crate::access::Access;
use crate::backup::{Contents, PendingRestore, RestoreTarget, Restored};
use crate::config::Config;
use crate::error::Error;
use crate::mvcc::{NONE_EXPIRED, Summary, View};
use crate::runtime;
use crate::storage::StateStore;
use crate::storage::builtin::DiskEngine;
use crate::storage::identity::SCRATCH;
use crate::types::{ClusterId, KeyRange, KeyValue};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Selection {
    /// The archived cluster; `None` if the archive has only one.
    pub cluster_id: Option<ClusterId>,
    /// The moment.
    pub at: RestorePoint,
    /// Whether to restore that moment even if it is after a [fork](ArchiveError::Forked). The
    /// result then has the data of the copy that wrote to the archive first.
    pub ignore_fork: bool,
}

impl From<RestorePoint> for Selection {
    /// Selects a moment of the only cluster in an archive.
    fn from(at: RestorePoint) -> Self {
        Self { cluster_id: None, at, ignore_fork: false }
    }
}

impl Archive {
    /// See [`Builder::restore_archive`](crate::Builder::restore_archive).
    pub(crate) async fn restore(
        &self,
        selection: Selection,
        users: Option<RestoredUsers>,
        target: RestoreTarget,
        progress: impl Fn(Progress) + Sync,
    ) -> Result<Restored> {
        let job = |patience| self.with(patience).restore_to(selection, users, target, &progress);
        Patience::during(&progress, job).await
    }

    fn with(&self, patience: Patience) -> Self {
        Self { patience, ..self.clone() }
    }

    async fn restore_to(
        self,
        selection: Selection,
        users: Option<RestoredUsers>,
        target: RestoreTarget,
        progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<Restored> {
        let source = SourceFolder::select(&self, selection, progress).await?;
        let scratch_path = target.data_dir.join(SCRATCH);
        let restore = runtime::blocking(move || PendingRestore::begin(target)).await?;
        let Replayed { access: then, .. } =
            source.replay(selection.at, &restore.storage.state).await?;

        // The restored users are replaced by the newest ones, if those differ and are wanted.
        let may_use_latest =
            selection.at != RestorePoint::Latest && users != Some(RestoredUsers::Then);
        let latest = if may_use_latest {
            let accepts_changes = users == Some(RestoredUsers::Latest);
            source.later_access(&then, accepts_changes, scratch_path).await?
        } else {
            None
        };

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
        Ok(ArchiveFolder::all(self).await?.into_iter().map(|folder| folder.cluster_id).collect())
    }

    /// Restores a moment of the archive for reading, into a new directory below `parent`, which
    /// other users should not be able to read. Must be called inside a tokio runtime.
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
        let job = |patience| self.with(patience).read_into(selection, parent, &progress);
        Patience::during(&progress, job).await
    }

    async fn read_into(
        self,
        selection: Selection,
        parent: &Path,
        progress: &(dyn Fn(Progress) + Sync),
    ) -> Result<ArchivedStore> {
        let source = SourceFolder::select(&self, selection, progress).await?;
        let name = format!("axon-{:032x}", runtime::random_u128());
        let scratch = scratch_on_disk(parent.join(name)).await?;

        let view = source.replay(selection.at, &scratch.state).await?.view;
        let contents = Contents::read(&*scratch.state.view()?)?;
        Ok(ArchivedStore { contents, view, _scratch: scratch })
    }
}

async fn scratch_on_disk(path: PathBuf) -> Result<Scratch> {
    let engine = DiskEngine::new(Config::default().memory().page_cache_bytes);
    Scratch::create(Arc::new(engine), Some(path)).await
}

/// The store as it was at an archived moment. Returned by [`Archive::read`]. Dropping it removes
/// its files.
pub struct ArchivedStore {
    contents: Contents,
    view: View,
    _scratch: Scratch,
}

opaque_debug!(ArchivedStore);

/// How many bytes of keys and values [`ArchivedStore::range`] reads at a time.
const PAGE_BYTES: usize = 256 << 10;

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
        let mut rest = range.clone();
        let mut read_page = move || {
            let at = self.view.revision();
            let page = self.view.page_at(&rest, at, NONE_EXPIRED, usize::MAX, PAGE_BYTES)?;
            if let Some(last) = page.last() {
                rest.start = Bound::Excluded(last.key.clone());
            }
            Ok(page.into_iter())
        };

        let mut page = read_page()?;
        Ok(std::iter::from_fn(move || {
            if page.as_slice().is_empty() {
                page = match read_page() {
                    Ok(next) => next,
                    Err(error) => return Some(Err(error)),
                };
            }
            page.next().map(Ok)
        }))
    }
}

/// A restored state.
struct Replayed {
    view: View,
    access: Arc<Access>,
}

/// The folder that is restored.
struct SourceFolder<'a> {
    folder: ArchiveFolder,
    catalog: Catalog,
    /// Why the log may reach beyond the head of the catalog.
    head_damage: Option<ArchiveError>,
    /// Why a base backup may be missing from the catalog.
    backup_damage: Option<ArchiveError>,
    /// The last state before a fork that must not be passed, if there is one.
    fork: Option<Point>,
    progress: &'a (dyn Fn(Progress) + Sync),
}

impl<'a> SourceFolder<'a> {
    /// Opens the folder of the selected cluster, or else the only one that is not empty.
    async fn select(
        archive: &Archive,
        selection: Selection,
        progress: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self> {
        let id = selection.cluster_id;
        let mut folders = Vec::new();
        for folder in ArchiveFolder::all(archive).await? {
            let is_candidate = match id {
                Some(id) => id == folder.cluster_id,
                None => !folder.is_empty().await?,
            };
            if is_candidate {
                folders.push(folder);
            }
        }

        match &folders[..] {
            [only] => {
                let mut source = Self::open(only.clone(), progress).await?;
                if selection.ignore_fork {
                    source.fork = None;
                }
                Ok(source)
            }
            [] => {
                let url = archive.bucket.url();
                Err(ArchiveError::NotFound(id.map_or(url.clone(), |id| format!("{url}/{id}"))))
            }
            several => {
                let mut clusters = Vec::new();
                for folder in several {
                    let text = match Self::open(folder.clone(), progress).await {
                        Ok(source) => describe_windows(&source.catalog.windows()),
                        Err(error) => error.to_string(),
                    };
                    clusters.push((folder.cluster_id, text));
                }
                Err(ArchiveError::SeveralClusters(clusters))
            }
        }
    }

    async fn open(folder: ArchiveFolder, progress: &'a (dyn Fn(Progress) + Sync)) -> Result<Self> {
        use ArchiveError::{KeyRequired, NotEncrypted, WrongKey};

        // The base backups are read first. A base backup is uploaded only once the log has reached
        // it, so the head then reaches all of them. In the other order, a new base backup could be
        // beyond the head.
        let backups = folder.backups(&[]).await?;

        // With the wrong key or format, every object looks damaged. The origin tells which it is.
        if backups.found.is_empty() {
            let origin = separate_damage(folder.get::<u128>(ORIGIN).await)?;
            if let Err(error @ (WrongKey | KeyRequired | NotEncrypted)) = origin {
                return Err(error);
            }
        }

        let head = folder.find_head().await?;
        Ok(Self {
            fork: folder.fork().await?,
            folder,
            catalog: Catalog { head: head.found, backups: backups.found },
            head_damage: head.damage,
            backup_damage: backups.damage,
            progress,
        })
    }

    /// Returns the base backups from which the log leads to `at`, newest first.
    fn backups_for(&self, at: RestorePoint) -> Result<Vec<&BaseBackup>> {
        let Catalog { head, backups } = &self.catalog;
        let is_latest = at == RestorePoint::Latest;

        // The goal and the positions are in the unit of `at`: revisions, milliseconds, or log
        // indexes for the latest moment.
        let goal = at.goal(head.point.index);

        // Even without a later revision, the latest moment may lack the other writer's changes.
        if let Some(shared) = self.fork
            && (is_latest || goal > at.position_of(&shared))
        {
            let is_known = shared != Point::default();
            return Err(ArchiveError::Forked(is_known.then(|| shared.into())));
        }

        // Damage may hide the real end of the log. A restore up to the known end would then lose
        // the later writes silently.
        let needs_the_end = is_latest || goal > at.position_of(&head.point);
        if needs_the_end
            && let Some(damage) = &self.head_damage
            && let Some(window) = self.catalog.windows().last()
        {
            let cause = damage.clone().into();
            return Err(ArchiveError::Incomplete { reached: window.to.revision, cause });
        }

        let leads_there = |backup: &&BaseBackup| {
            // During a backlog a base backup may be beyond the head's `point`. It still leads to
            // the end.
            let starts_before = is_latest || at.position_of(&backup.point) <= goal;
            starts_before && goal <= at.position_of(&self.catalog.end_of(backup))
        };
        Ok(backups.iter().rev().filter(leads_there).collect())
    }

    /// Restores `at` into `state`, from the newest base backup that can be loaded, and makes a
    /// checkpoint.
    async fn replay(&self, at: RestorePoint, state: &Arc<dyn StateStore>) -> Result<Replayed> {
        let Self { folder, catalog, progress, .. } = self;
        let replay =
            Replay { folder, state, config: Config::default(), is_background: false, progress };

        let mut last_damage = self.backup_damage.clone();
        for backup in self.backups_for(at)? {
            if let Some(damage) = last_damage {
                progress(Progress::SkippedBaseBackup(damage));
            }
            match separate_damage(replay.load(backup).await)? {
                Ok(()) => return self.replay_log(&replay, backup, at).await,
                Err(damage) => last_damage = Some(damage),
            }
        }
        Err(last_damage.unwrap_or_else(|| ArchiveError::OutsideWindow(catalog.windows())))
    }

    /// Replays the log from the loaded `backup` up to `at`.
    async fn replay_log(
        &self,
        replay: &Replay<'_>,
        backup: &BaseBackup,
        at: RestorePoint,
    ) -> Result<Replayed> {
        // The latest moment includes a backlog, whose revisions and times are not known yet.
        let last = match at {
            RestorePoint::Latest => self.catalog.head.index,
            _ => self.catalog.end_of(backup).index,
        };

        let mut reached = Reached::new(backup);
        let replayer = match separate_damage(replay.run(at, last, &mut reached).await)? {
            Ok(replayer) => replayer,
            Err(error @ ArchiveError::WrongClock(_)) => return Err(error),
            Err(damage) => {
                let reached = reached.point.revision;
                return Err(ArchiveError::Incomplete { reached, cause: damage.into() });
            }
        };
        let reader = replayer.finish().await?;

        // A step of a migration may have skipped over the wanted revision.
        let revision = reader.view().revision();
        if matches!(at, RestorePoint::Revision(wanted) if wanted != revision) {
            return Err(ArchiveError::Migrated(revision));
        }
        Ok(Replayed { view: reader.view(), access: reader.access() })
    }

    /// Returns the newest users, roles and tokens if they may differ from `then`. Unless the
    /// caller `accepts_changes`, a difference is an error.
    async fn later_access(
        &self,
        then: &Access,
        accepts_changes: bool,
        path: PathBuf,
    ) -> Result<Option<Arc<Access>>> {
        // The head's digest of the users usually saves a second restore. It does not cover a
        // backlog.
        let head = &self.catalog.head;
        let has_backlog = head.point.index != head.index;
        if !has_backlog && users::digest(then) == head.users {
            return Ok(None);
        }

        let scratch = scratch_on_disk(path).await?;
        let latest = separate_damage(self.replay(RestorePoint::Latest, &scratch.state).await)?;
        let latest = latest.map(|replayed| replayed.access);

        if accepts_changes {
            return latest.map(Some);
        }

        let changes = match latest {
            Ok(latest) => users::changes(then, &latest),
            Err(error) => vec![format!("the changes cannot be listed ({error})")],
        };
        if changes.is_empty() { Ok(None) } else { Err(ArchiveError::UsersChanged(changes)) }
    }
}

//! Loads a base backup and replays the log after it. Restores and verifications share this code.
//!
//! The state belongs to no running replica: no lease expires, and nothing is compacted, unless the
//! log says so. Its hash is compared with the cluster's at the end of each segment that has one. A
//! replay to a revision stops inside an entry or a command if the revision is there.

use super::error::{ArchiveError, Result};
use super::folder::{ArchiveFolder, separate_damage};
use super::objects::{ArchiveSegment, BaseBackup, EntryBlock, Point};
use crate::config::Config;
use crate::error::StorageError;
use crate::input::time::parse_time;
use crate::machine::clock::Stamp;
use crate::mvcc::transfer::SnapshotSink;
use crate::raft::engine::entry;
use crate::raft::engine::offline::Replayer;
use crate::runtime::{self, AbortOnDrop, private};
use crate::storage::{LogRecord, StateStore, StorageEngine};
use crate::types::{LogIndex, ParseError, Revision};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::de::DeserializeOwned;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// A command whose time is further in the future was stamped by a wrong clock.
const CLOCK_SKEW_MILLIS_MAX: u64 = 60_000;
/// A wall clock that gains more than this on cluster time between two commands has jumped.
const CLOCK_DRIFT_MILLIS_MAX: u64 = 5_000;
/// The objects that a restore downloads at once.
const CONCURRENT_DOWNLOADS: usize = 8;

/// The moment that a restore returns to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestorePoint {
    /// The end of the archive.
    Latest,
    /// A moment at which the store had this revision.
    Revision(Revision),
    /// This time, by the clock of the leader.
    Time(SystemTime),
}

/// Parses `latest`, a revision, a time in RFC 3339, or how long ago, such as `10m`.
impl FromStr for RestorePoint {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        if let Ok(number) = text.parse() {
            return Ok(Self::Revision(Revision(number)));
        }

        let now = super::objects::time(runtime::wall_clock_millis());
        let expected =
            "expected latest, a revision, or a time such as 10m (ago) or 2030-01-31T14:05:00+01:00";
        parse_time(text, now).map(Self::Time).map_err(|_| ParseError::new(expected))
    }
}

impl RestorePoint {
    /// Returns the goal as a number: a revision, a time, or the `last` index of the log.
    pub(super) fn goal(self, last: LogIndex) -> u64 {
        match self {
            Self::Latest => last.0,
            Self::Revision(revision) => revision.0,
            Self::Time(time) => {
                time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
            }
        }
    }

    /// Returns where `point` is, in the unit of the [`goal`](Self::goal).
    pub(super) fn position_of(self, point: &Point) -> u64 {
        match self {
            Self::Latest => point.index.0,
            Self::Revision(_) => point.revision.0,
            Self::Time(_) => point.wall_millis,
        }
    }
}

/// What a restore is doing. Fractions go from 0 to 1.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Progress {
    /// It has loaded this fraction of a base backup.
    BaseBackup(f64),
    /// It has replayed this fraction of the log.
    Log(f64),
    /// It continues with an older base backup, because of this damage. The result is the same.
    SkippedBaseBackup(ArchiveError),
    /// It waits for the bucket after this failure, and gives up if that lasts for ten minutes.
    Waiting(ArchiveError),
}

/// A temporary state. Dropping it removes its files, which blocks.
pub(super) struct Scratch {
    pub(super) state: Arc<dyn StateStore>,
    _files: TempDir,
}

/// A directory that is removed when this is dropped.
pub(super) struct TempDir(pub(super) Option<PathBuf>);

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Some(path) = &self.0 {
            // The next use of the directory replaces what is left.
            let _ = fs::remove_dir_all(path);
        }
    }
}

impl Scratch {
    /// Creates an empty state in the directory `path`, which an engine in memory does not need.
    pub(super) async fn create(
        engine: Arc<dyn StorageEngine>,
        path: Option<PathBuf>,
    ) -> Result<Self> {
        runtime::blocking(move || {
            let files = TempDir(path.clone());
            let path = path.unwrap_or_default();
            let log_id = runtime::random_u128();
            private::create_dir_all(&path).map_err(StorageError::wrap("cannot create", &path))?;

            // An engine creates a log as well, which is not needed.
            engine.create(&path, log_id)?;
            let storage = engine.open(&path, log_id)?;
            storage.log.close();
            Ok(Self { state: storage.state, _files: files })
        })
        .await
    }
}

/// Downloads of segments, in order: the index in each one's name, and its path and contents.
type Segments = BoxStream<'static, (LogIndex, Result<(String, ArchiveSegment)>)>;

/// A restore of one state.
pub(super) struct Replay<'a> {
    pub(super) folder: &'a ArchiveFolder,
    pub(super) state: &'a Arc<dyn StateStore>,
    /// Its memory budget.
    pub(super) config: Config,
    /// Whether it runs beside a replica. Then it holds one object at a time, and pauses for as long
    /// as it works.
    pub(super) is_background: bool,
    pub(super) progress: &'a (dyn Fn(Progress) + Sync),
}

/// How far a replay has come.
pub(super) struct Reached {
    /// The last state that can be restored.
    pub(super) point: Point,
    /// The revision at which the hash began to differ. A later hash that is equal clears it: the
    /// replica that wrote the segment had a corrupt state, but the right entries.
    mismatch: Option<Revision>,
}

impl Reached {
    pub(super) fn new(backup: &BaseBackup) -> Self {
        Self { point: backup.point, mismatch: None }
    }

    /// Records a `replayed` state, and compares it with the `expected` one if that is at its entry.
    fn advance(&mut self, replayed: Point, expected: &Point) {
        if replayed.index == expected.index {
            if replayed.revision == expected.revision && replayed.hash == expected.hash {
                self.mismatch = None;
            } else {
                self.mismatch.get_or_insert(expected.revision);
            }
        }

        if self.mismatch.is_none() {
            self.point = replayed;
        }
    }
}

impl Replay<'_> {
    /// Downloads objects in order, some ahead of the caller. Each comes with its path.
    fn download<T>(
        &self,
        names: impl Iterator<Item = String> + Send + 'static,
    ) -> BoxStream<'static, Result<(String, T)>>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let folder = self.folder.clone();
        let start = move |name: String| {
            // In a task of its own, a download continues while the caller works.
            let folder = folder.clone();
            let get = async move { Ok((folder.path(&name), folder.get(&name).await?)) };
            let task = AbortOnDrop::new(runtime::spawn(get));
            async move { task.await.map_err(|error| ArchiveError::Unavailable(error.to_string()))? }
        };

        let concurrent = if self.is_background { 1 } else { CONCURRENT_DOWNLOADS };
        stream::iter(names).map(start).buffered(concurrent).boxed()
    }

    /// Runs `work`. In the background, then pauses for as long as that took.
    async fn paced<T>(&self, work: impl Future<Output = T>) -> T {
        let begun = runtime::now();
        let output = work.await;
        if self.is_background {
            tokio::time::sleep(begun.elapsed()).await;
        }
        output
    }

    /// Replaces the state by `backup`.
    pub(super) async fn load(&self, backup: &BaseBackup) -> Result<()> {
        let damaged = |error| match error {
            StorageError::Corrupt { reason, .. } => {
                ArchiveError::damaged(&self.folder.path(&backup.name()), reason)
            }
            error => error.into(),
        };

        let state = self.state.clone();
        let cluster_id = self.folder.cluster_id;
        let mut sink =
            runtime::blocking(move || SnapshotSink::begin(&*state, Some(cluster_id))).await?;

        let manifest = backup.clone();
        let names = (0..backup.parts).map(move |number| manifest.part_name(number));
        let mut parts = self.download::<Vec<Bytes>>(names).enumerate();
        while let Some((number, part)) = parts.next().await {
            (self.progress)(Progress::BaseBackup(number as f64 / backup.parts as f64));
            let (_, chunks) = part?;
            let loading = runtime::blocking(move || {
                for chunk in &chunks {
                    sink.take_chunk(chunk)?;
                }
                Ok(sink)
            });
            sink = self.paced(loading).await.map_err(damaged)?;
        }

        runtime::blocking(move || sink.verify()?.install()).await.map_err(damaged)
    }

    /// Replays the log after the loaded base backup up to `at`, and not beyond the entry `last`.
    ///
    /// Updates `reached` on the way, so that after an error it says what can still be restored.
    pub(super) async fn run(
        &self,
        at: RestorePoint,
        last: LogIndex,
        reached: &mut Reached,
    ) -> Result<Replayer> {
        let mut replayer = Replayer::open(self.state.clone(), self.config.clone()).await?;
        if let RestorePoint::Revision(revision) = at {
            replayer.stop_at(revision);
        }

        let mut point = reached.point;
        let mut last_stamp = None;
        let start = at.position_of(&point);
        let goal = at.goal(last);
        let is_at_revision = |point: &Point| match at {
            RestorePoint::Revision(wanted) => wanted <= point.revision,
            _ => false,
        };
        let is_done = |point: &Point| point.index >= last || is_at_revision(point);

        let mut segments = self.segments_after(point.index).await?;
        'log: while !is_done(&point) {
            let (path, segment) = self.next_segment(&mut segments, &point).await?;
            for block in segment.blocks {
                // Select the entries to apply. A time is reached by leaving out later commands.
                let mut records = self.records_after(&point, &block, &path)?;
                records.retain(|record| record.index <= last);
                let stamp_after_goal = match at {
                    RestorePoint::Time(_) => cut_after(&mut records, goal),
                    _ => None,
                };
                if let Some(record) = records.last() {
                    last_stamp = entry::stamp(record);
                }

                replayer = self.paced(replayer.apply(records)).await?;
                point = Point::of_view(&replayer.view());
                (self.progress)(Progress::Log(fraction(start, at.position_of(&point), goal)));

                // The cut is right only if the clock of the first omitted command can be trusted.
                if stamp_after_goal.is_some_and(|next| is_clock_wrong(last_stamp, next)) {
                    return Err(ArchiveError::WrongClock(point.revision));
                }
                // This may be the middle of an entry, for which the cluster has no hash.
                if is_at_revision(&point) {
                    break 'log;
                }

                reached.advance(point, &segment.head.point);
                if stamp_after_goal.is_some() || is_done(&point) {
                    break 'log;
                }
            }
        }

        match reached.mismatch {
            Some(revision) => Err(ArchiveError::HashMismatch(revision)),
            None => Ok(replayer),
        }
    }

    /// Downloads the segments from the one that has the entry after `index`.
    async fn segments_after(&self, index: LogIndex) -> Result<Segments> {
        let mut firsts = self.folder.segments().await?;
        let earlier = self.folder.count_before(&firsts, index.next()).await?;
        firsts.drain(..earlier);

        let downloads = self.download(firsts.clone().into_iter().map(ArchiveSegment::name));
        Ok(stream::iter(firsts).zip(downloads).boxed())
    }

    /// Returns the next readable segment, with its path. An unreadable object is an error only if
    /// the log cannot continue after `point` without it.
    async fn next_segment(
        &self,
        segments: &mut Segments,
        point: &Point,
    ) -> Result<(String, ArchiveSegment)> {
        let mut error = self.missing(point);
        while let Some((first, download)) = segments.next().await
            && first <= point.index.next()
        {
            match separate_damage(download)? {
                Ok(segment) => return Ok(segment),
                Err(damage) => error = damage,
            }
        }
        Err(error)
    }

    /// Returns the entries of `block` that follow `point`. Fails if entries are missing in between.
    fn records_after(
        &self,
        point: &Point,
        block: &EntryBlock,
        path: &str,
    ) -> Result<Vec<LogRecord>> {
        let Some(mut records) = block.records() else {
            return Err(ArchiveError::damaged(path, "invalid block"));
        };
        if records.first().is_some_and(|first| first.index > point.index.next()) {
            return Err(self.missing(point));
        }

        records.retain(|record| record.index > point.index);
        Ok(records)
    }

    fn missing(&self, after: &Point) -> ArchiveError {
        ArchiveError::Missing(self.folder.path(&ArchiveSegment::name(after.index.next())))
    }
}

/// Removes the first command that is later than `millis`, and all records after it. Returns the
/// stamp of that command.
fn cut_after(records: &mut Vec<LogRecord>, millis: u64) -> Option<Stamp> {
    let time = |record: &LogRecord| entry::stamp(record).map(|stamp| stamp.wall_millis);
    let first = records.iter().position(|record| time(record) > Some(millis))?;

    let stamp = entry::stamp(&records[first]);
    records.truncate(first);
    stamp
}

/// Reports whether the wall clock of `next` is in the future, or has jumped since the `previous`
/// entry. A jump shows as a gain of the wall clock on cluster time.
///
/// Cluster time stops between two leaders, which would look like a jump. But a new leader's first
/// entry has no stamp, so `previous` is `None` then.
fn is_clock_wrong(previous: Option<Stamp>, next: Stamp) -> bool {
    let offset = |stamp: Stamp| stamp.wall_millis.saturating_sub(stamp.cluster_millis);
    let has_jumped =
        previous.is_some_and(|previous| offset(next) > offset(previous) + CLOCK_DRIFT_MILLIS_MAX);
    let is_in_future = next.wall_millis > runtime::wall_clock_millis() + CLOCK_SKEW_MILLIS_MAX;
    has_jumped || is_in_future
}

fn fraction(start: u64, now: u64, end: u64) -> f64 {
    now.saturating_sub(start) as f64 / end.saturating_sub(start).max(1) as f64
}

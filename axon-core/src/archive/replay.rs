//! Loads a base and replays the log after it. Restores and verifications share this code.
//!
//! The state belongs to no running replica: no lease expires, and nothing is compacted, unless the log says so. Its hash is
//! compared with the cluster's at the end of each segment that has one.

use super::error::{ArchiveError, Result};
use super::folder::Folder;
use super::objects::{Base, Point, Segment};
use crate::config::Config;
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::mvcc::transfer::SnapshotSink;
use crate::raft::engine::entry;
use crate::raft::engine::offline::Replayer;
use crate::runtime::{self, AbortOnDrop};
use crate::storage::{LogRecord, StateStore, StorageEngine};
use crate::types::{LogIndex, Revision};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// A command whose time is further in the future was stamped by a wrong clock.
const CLOCK_SKEW_MILLIS_MAX: u64 = 60_000;
/// A wall clock that gains more on cluster time between two commands has jumped.
const CLOCK_DRIFT_MILLIS_MAX: u64 = 5_000;

/// The moment that a restore returns to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestorePoint {
    /// The end of the archive.
    Latest,
    /// A moment at which the store had this revision.
    Revision(Revision),
    /// This time, by the clock of the leader.
    Time(SystemTime),
}

/// Parses `latest`, a revision, a time in UTC (RFC 3339), or how long ago, such as `10m`.
impl FromStr for RestorePoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let now = super::objects::time(runtime::wall_clock_millis());
        let ago = humantime::parse_duration(text.trim_end_matches("ago")).ok();
        let time = ago.and_then(|ago| now.checked_sub(ago)).or(humantime::parse_rfc3339(text).ok());
        let revision = text.parse().ok().map(|number| Self::Revision(Revision(number)));
        (revision.or(time.map(Self::Time)).or((text == "latest").then_some(Self::Latest))).ok_or(
            "expected latest, a revision, or a time such as 10m (ago) or 2030-01-31T14:05:00Z",
        )
    }
}

impl RestorePoint {
    /// Returns where `point` is, and where this is, in one unit. The log ends at `last`.
    pub(super) fn locate(self, point: &Point, last: LogIndex) -> (u64, u64) {
        match self {
            Self::Latest => (point.index.0, last.0),
            Self::Revision(revision) => (point.revision.0, revision.0),
            Self::Time(time) => {
                let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                (point.wall_millis, millis as u64)
            }
        }
    }
}

/// What a restore is doing. Fractions go from 0 to 1.
#[derive(Debug, Clone, PartialEq)]
pub enum Progress {
    /// It has loaded this fraction of a base.
    Base(f64),
    /// It has replayed this fraction of the log.
    Log(f64),
    /// It continues with an older base, because of this damage. The result is the same.
    SkippedBase(ArchiveError),
}

/// A temporary state. Dropping it removes its files, which blocks.
pub(super) struct Scratch {
    pub(super) state: Arc<dyn StateStore>,
    _files: Files,
}

/// A directory that is removed when this is dropped.
pub(super) struct Files(pub(super) Option<PathBuf>);

impl Drop for Files {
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
            let files = Files(path.clone());
            let (path, log_id) = (path.unwrap_or_default(), runtime::random_u128());
            fs::create_dir_all(&path).map_err(StorageError::wrap("cannot create", &path))?;
            engine.create(&path, log_id)?;
            let storage = engine.open(&path, log_id)?;
            storage.log.close();
            Ok(Self { state: storage.state, _files: files })
        })
        .await
    }
}

/// A restore of one state.
pub(super) struct Replay<'a> {
    pub(super) folder: &'a Folder,
    pub(super) state: &'a Arc<dyn StateStore>,
    /// Its memory budget.
    pub(super) config: Config,
    /// Whether it runs beside a replica. Then it holds one object at a time, and pauses for as long as it works.
    pub(super) is_background: bool,
    pub(super) progress: &'a (dyn Fn(Progress) + Sync),
}

/// How far a replay has come.
pub(super) struct Reached {
    /// The last state that can be restored.
    pub(super) point: Point,
    /// The revision at which the hash began to differ. A later hash that is equal clears it: the replica that wrote the
    /// segment had a corrupt state, but the right entries.
    mismatch: Option<Revision>,
}

impl Reached {
    pub(super) fn new(base: &Base) -> Self {
        Self { point: base.point, mismatch: None }
    }

    fn advance(&mut self, replayed: Point, expected: &Point) {
        if replayed.index == expected.index {
            let differs = (replayed.revision, replayed.hash) != (expected.revision, expected.hash);
            self.mismatch = differs.then(|| self.mismatch.unwrap_or(expected.revision));
        }
        if self.mismatch.is_none() {
            self.point = replayed;
        }
    }
}

impl Replay<'_> {
    /// Downloads objects in order, some ahead of the caller.
    fn download<T>(
        &self,
        names: impl Iterator<Item = String> + Send + 'static,
    ) -> BoxStream<'static, Result<(String, T)>>
    where
        T: DeserializeOwned + Send + 'static,
    {
        const CONCURRENT: usize = 8;
        let folder = self.folder.clone();
        let start = move |name: String| {
            let folder = folder.clone();
            let get = async move { Ok((folder.path(&name), folder.get(&name).await?)) };
            let mut task = AbortOnDrop(runtime::spawn(get));
            async move { (&mut task.0).await.map_err(|it| ArchiveError::Unavailable(it.to_string()))? }
        };
        stream::iter(names)
            .map(start)
            .buffered(if self.is_background { 1 } else { CONCURRENT })
            .boxed()
    }

    async fn paced<T>(&self, work: impl Future<Output = T>) -> T {
        let begun = runtime::now();
        let output = work.await;
        if self.is_background {
            tokio::time::sleep(begun.elapsed()).await;
        }
        output
    }

    /// Replaces the state by `base`.
    pub(super) async fn load(&self, base: &Base) -> Result<()> {
        let damaged = |error| match error {
            StorageError::Corrupt { reason, .. } => {
                ArchiveError::damaged(&self.folder.path(&base.name()), reason)
            }
            error => error.into(),
        };
        let (state, id, manifest) = (self.state.clone(), self.folder.cluster_id, base.clone());
        let mut sink = runtime::blocking(move || SnapshotSink::begin(&*state, Some(id))).await?;
        let names = (0..base.parts).map(move |number| manifest.part_name(number));
        let mut parts = self.download::<Vec<Bytes>>(names).enumerate();
        while let Some((number, part)) = parts.next().await {
            (self.progress)(Progress::Base(number as f64 / base.parts as f64));
            let (_, chunks) = part?;
            let load = move || chunks.iter().try_for_each(|it| sink.take_chunk(it)).map(|()| sink);
            sink = self.paced(runtime::blocking(load)).await.map_err(damaged)?;
        }
        runtime::blocking(move || sink.verify()?.install()).await.map_err(damaged)
    }

    /// Replays the log after the loaded base up to `at`, and not beyond the entry `last`.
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
        let (mut point, mut previous) = (reached.point, None);
        let (start, goal) = at.locate(&point, last);
        let is_stopped =
            |point: &Point| matches!(at, RestorePoint::Revision(last) if last <= point.revision);
        let is_done = |point: &Point| point.index >= last || is_stopped(point);
        let firsts = self.folder.segments().await?;
        let earlier =
            firsts.partition_point(|first| *first <= point.index.next()).saturating_sub(1);
        let mut segments =
            self.download::<Segment>(firsts.into_iter().skip(earlier).map(Segment::name));
        'log: while !is_done(&point) {
            let (path, segment) = segments.try_next().await?.ok_or_else(|| self.missing(&point))?;
            for block in segment.blocks {
                let records = block.records();
                let mut records =
                    records.ok_or_else(|| ArchiveError::damaged(&path, "invalid block"))?;
                if records.first().is_some_and(|first| first.index > point.index.next()) {
                    return Err(self.missing(&point));
                }
                records.retain(|record| record.index > point.index && record.index <= last);
                let later = matches!(at, RestorePoint::Time(_))
                    .then(|| cut_after(&mut records, goal))
                    .flatten();
                previous = records.last().map_or(previous, entry::stamp);
                replayer = self.paced(replayer.apply(records)).await?;
                point = Point::of_view(&replayer.view());
                (self.progress)(Progress::Log(fraction(start, at.locate(&point, last).0, goal)));
                if later.is_some_and(|later| is_clock_wrong(previous, later)) {
                    return Err(ArchiveError::WrongClock(point.revision));
                }
                // The cluster has no hash for the middle of an entry.
                if is_stopped(&point) {
                    break 'log;
                }
                reached.advance(point, &segment.head.point);
                if later.is_some() || is_done(&point) {
                    break 'log;
                }
            }
        }
        reached.mismatch.map_or(Ok(replayer), |revision| Err(ArchiveError::HashMismatch(revision)))
    }

    fn missing(&self, after: &Point) -> ArchiveError {
        ArchiveError::Missing(self.folder.path(&Segment::name(after.index.next())))
    }
}

/// Removes the records from the first command after the time `millis` on. Returns the stamp of that command.
fn cut_after(records: &mut Vec<LogRecord>, millis: u64) -> Option<Stamp> {
    let time = |record: &LogRecord| entry::stamp(record).map(|stamp| stamp.wall_millis);
    let first = records.iter().position(|record| time(record) > Some(millis))?;
    entry::stamp(&records.split_off(first)[0])
}

/// Judges the wall clock in the stamps of two consecutive entries. Cluster time stops only between leaders, whose first
/// entries have no stamp.
fn is_clock_wrong(previous: Option<Stamp>, next: Stamp) -> bool {
    let offset = |stamp: Stamp| stamp.wall_millis.saturating_sub(stamp.cluster_millis);
    previous.is_some_and(|previous| offset(next) > offset(previous) + CLOCK_DRIFT_MILLIS_MAX)
        || next.wall_millis > runtime::wall_clock_millis() + CLOCK_SKEW_MILLIS_MAX
}

fn fraction(start: u64, now: u64, end: u64) -> f64 {
    now.saturating_sub(start) as f64 / end.saturating_sub(start).max(1) as f64
}

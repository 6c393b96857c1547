//! Proves that the archive can be restored: by restoring it into a temporary state in the data directory.
//!
//! Damage is recorded in the archive, where every replica sees it. An error of the bucket or of this replica proves nothing,
//! and is retried.

use super::{Archiver, Job, retention};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::folder::tolerate;
use crate::archive::objects::{Base, Point, Verification};
use crate::archive::replay::{Files, Reached, Replay, RestorePoint, Scratch};
use crate::config::Config;
use crate::error::StorageError;
use crate::runtime;
use crate::storage::StorageEngine;
use crate::storage::identity::SCRATCH;
use crate::storage::space::SpaceLevel;
use crate::types::LogIndex;
use std::path::PathBuf;
use std::sync::Arc;

const MEMORY_BYTES: usize = 16 << 20;

/// Returns the settings of the temporary state.
pub(super) fn config(replica: &Config) -> Config {
    let data_dir = replica.data_dir.as_ref().map(|path| path.join(SCRATCH));
    Config { data_dir, memory_bytes: Some(MEMORY_BYTES), ..Config::default() }
}

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>, engine: Arc<dyn StorageEngine>) {
    let leftover = Files(config(&archiver.config).data_dir);
    runtime::blocking(move || drop(leftover)).await;
    let (mut ticks, mut deleted_before, mut failures) = (archiver.replica.ticks(), LogIndex(0), 0);
    loop {
        ticks.next().await;
        let mut result = Ok(());
        if archiver.is_maintainer() {
            result = verify_next(&archiver, &engine).await;
            result = result.and(retention::run(&archiver, &mut deleted_before).await);
        }
        failures = archiver.record(Job::Verification, result).map_or(6.min(failures + 1), |()| 0);
        if failures > 0 {
            // Each attempt may download a whole base.
            tokio::time::sleep(archiver.config.archive_interval * (1 << failures)).await;
        }
    }
}

async fn verify_next(archiver: &Archiver, engine: &Arc<dyn StorageEngine>) -> Result<()> {
    let interval = archiver.config.archive_base_interval;
    let due = || archiver.known().catalog.due_verification(interval, runtime::wall_clock_millis());
    if due().is_some() {
        // Another replica may have done it.
        archiver.list_bases().await?;
    }
    let Some((mut base, end)) = due() else { return Ok(()) };
    let (folder, config) = (&archiver.folder, config(&archiver.config));
    let path = config.data_dir.clone();
    let scratch = Scratch::create(engine.clone(), path.clone()).await?;
    let replay =
        Replay { folder, state: &scratch.state, config, is_background: true, progress: &drop };
    let result = tokio::select! {
        biased;
        error = out_of_space(archiver, path.unwrap_or_default(), base.disk_bytes) => Err(error),
        result = verify(&replay, &base, &end) => result,
    };
    runtime::blocking(move || drop(scratch)).await;
    let (reached, error) = result?;
    match &error {
        None => {
            tracing::info!(from = %base.point.revision, to = %end.revision, "verified the archive");
        }
        Some(error) => tracing::error!(%error, "the archive cannot be restored"),
    }
    let (wall_millis, error) = (runtime::wall_clock_millis(), error.map(|it| it.to_string()));
    base.verification = Some(Verification { wall_millis, reached, error });
    base.version += 1;
    // The version may exist, if it is damaged or another replica was faster.
    folder.put(&base.name(), base).await?;
    archiver.list_bases().await
}

/// Returns the last state that was restored on the way from `base` to `end`, and the damage after it.
async fn verify(
    replay: &Replay<'_>,
    base: &Base,
    end: &Point,
) -> Result<(Option<Point>, Option<ArchiveError>)> {
    if let Err(damage) = tolerate(replay.load(base).await)? {
        return Ok((None, Some(damage)));
    }
    let mut reached = Reached::new(base);
    let damage = match tolerate(replay.run(RestorePoint::Latest, end.index, &mut reached).await)? {
        Ok(replayer) => {
            let hash = replayer.finish().await?.view().totals().hash;
            (hash != end.hash).then_some(ArchiveError::HashMismatch(end.revision))
        }
        Err(damage) => Some(damage),
    };
    Ok((Some(reached.point), damage))
}

/// Returns an error if the disk cannot spare `bytes`, or as soon as the replica needs the space.
async fn out_of_space(archiver: &Archiver, path: PathBuf, bytes: u64) -> ArchiveError {
    let (replica, mut ticks) = (&archiver.replica, archiver.replica.ticks());
    let fits = replica.disk_status().is_none_or(|disk| disk.free > 2 * bytes);
    while fits && replica.admission().policy().own.level == SpaceLevel::Ample {
        ticks.next().await;
    }
    StorageError::mismatch(path, "not enough disk space for a second copy of the state").into()
}

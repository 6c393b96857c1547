//! Proves that the archive can be restored, by restoring it into a temporary state in the data
//! directory.
//!
//! Damage is recorded in the archive, where every replica sees it. An error of the bucket or of
//! this replica proves nothing, and is retried.

use super::{ArchiveJob, Archiver, retention};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::folder::separate_damage;
use crate::archive::objects::{BaseBackup, Point, Verification};
use crate::archive::replay::{Reached, Replay, RestorePoint, Scratch, TempDir};
use crate::config::Config;
use crate::error::StorageError;
use crate::replica::health;
use crate::runtime;
use crate::storage::StorageEngine;
use crate::storage::identity::SCRATCH;
use crate::storage::space::DiskPressure;
use crate::types::LogIndex;
use std::path::PathBuf;
use std::sync::Arc;

/// The memory budget of the temporary state.
const MEMORY_BYTES: usize = 16 << 20;
/// How often the pause after a failure doubles.
const DOUBLINGS_MAX: u32 = 6;

/// Returns the settings of the temporary state.
pub(super) fn config(replica: &Config) -> Config {
    let data_dir = replica.data_dir.as_ref().map(|path| path.join(SCRATCH));
    Config { data_dir, memory_bytes: Some(MEMORY_BYTES), ..Config::default() }
}

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>, engine: Arc<dyn StorageEngine>) {
    // Remove the temporary state that a crash may have left.
    let leftover = TempDir(config(&archiver.context.config).data_dir);
    runtime::blocking(move || drop(leftover)).await;

    let mut ticks = archiver.context.ticks.clone();
    let mut deleted_before = LogIndex(0);
    let mut doublings = 0;
    loop {
        ticks.next().await;

        // Retention runs even if the verification fails.
        let result = if archiver.is_maintainer() {
            let verified = verify_next(&archiver, &engine).await;
            let pruned = retention::run(&archiver, &mut deleted_before).await;
            verified.and(pruned)
        } else {
            Ok(())
        };

        if archiver.record(ArchiveJob::Verification, result).is_some() {
            doublings = 0;
        } else {
            // Back off, since each attempt may download a whole base backup.
            doublings = DOUBLINGS_MAX.min(doublings + 1);
            tokio::time::sleep(archiver.context.config.archive_interval * (1 << doublings)).await;
        }
    }
}

/// Verifies the base backup that is due, if any, and records the result in a new version of its
/// manifest.
async fn verify_next(archiver: &Archiver, engine: &Arc<dyn StorageEngine>) -> Result<()> {
    let interval = archiver.context.config.archive_base_backup_interval;
    let due = || archiver.known().catalog.due_verification(interval, runtime::wall_clock_millis());
    if due().is_some() {
        // Another replica may have verified the base backup since the last listing.
        archiver.list_backups().await?;
    }
    let Some((mut backup, end)) = due() else { return Ok(()) };

    let folder = &archiver.folder;
    let config = config(&archiver.context.config);
    let path = config.data_dir.clone();
    let scratch = Scratch::create(engine.clone(), path.clone()).await?;
    let ignore_progress = |_| {};
    let replay = Replay {
        folder,
        state: &scratch.state,
        config,
        is_background: true,
        progress: &ignore_progress,
    };
    let result = tokio::select! {
        biased;
        error = out_of_space(archiver, path.unwrap_or_default(), backup.disk_bytes) => Err(error),
        result = verify(&replay, &backup, &end) => result,
    };
    runtime::blocking(move || drop(scratch)).await;

    let VerifyOutcome { reached, damage } = result?;
    match &damage {
        None => {
            tracing::info!(from = %backup.point.revision, to = %end.revision, "verified the archive");
        }
        Some(error) => tracing::error!(%error, "the archive cannot be restored"),
    }

    backup.verification = Some(Verification {
        wall_millis: runtime::wall_clock_millis(),
        reached,
        error: damage.map(|damage| damage.to_string()),
    });
    backup.version += 1;

    // The write is unconditional: the version may exist, if it is damaged or another replica was
    // faster.
    folder.put(&backup.name(), backup).await?;
    archiver.list_backups().await
}

/// What a test restore has found.
struct VerifyOutcome {
    /// The last state that was restored; `None` if the base backup itself is damaged.
    reached: Option<Point>,
    damage: Option<ArchiveError>,
}

/// Loads `backup`, and replays the log from there to `end`.
async fn verify(replay: &Replay<'_>, backup: &BaseBackup, end: &Point) -> Result<VerifyOutcome> {
    if let Err(damage) = separate_damage(replay.load(backup).await)? {
        return Ok(VerifyOutcome { reached: None, damage: Some(damage) });
    }

    let mut reached = Reached::new(backup);
    let result = replay.run(RestorePoint::Latest, end.index, &mut reached).await;
    let damage = match separate_damage(result)? {
        Ok(replayer) => {
            let hash = replayer.finish().await?.view().totals().hash;
            if hash == end.hash { None } else { Some(ArchiveError::HashMismatch(end.revision)) }
        }
        Err(damage) => Some(damage),
    };
    Ok(VerifyOutcome { reached: Some(reached.point), damage })
}

/// Returns an error at once unless twice `bytes` are free, and otherwise as soon as the replica
/// needs the space. Until then it stays pending, so that it can race a verification.
async fn out_of_space(archiver: &Archiver, path: PathBuf, bytes: u64) -> ArchiveError {
    let context = &archiver.context;
    let mut ticks = context.ticks.clone();

    // `bytes` is an estimate. If it is too low, the disk pressure rises before the copy is done.
    let free_bytes = health::disk_status(context).map_or(u64::MAX, |disk| disk.free);
    while free_bytes > bytes && context.disk_guard.policy().own.level == DiskPressure::Normal {
        ticks.next().await;
    }

    let reason = format!(
        "not enough disk space for a test restore: it needs about {} MiB in addition to the space \
         reserved for writes, and {} MiB are free",
        bytes.div_ceil(1 << 20),
        free_bytes >> 20
    );
    StorageError::mismatch(path, reason).into()
}

//! Keeps the list of base backups up to date, and uploads a new one when it is due.
//!
//! Each one is stored as numbered parts, and a manifest that counts them.

use super::{ArchiveJob, Archiver};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::objects::{BaseBackup, OBJECT_BYTES, Point};
use crate::mvcc::transfer::SnapshotSource;
use crate::replica::backups::export;
use crate::runtime;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a base backup waits for the log to reach it.
const LOG_DEADLINE: Duration = Duration::from_mins(10);
/// The attempts to upload one part. A large base backup must not start again because of one
/// request.
const PART_ATTEMPTS: usize = 5;

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let mut ticks = archiver.context.ticks.clone();
    let mut listed_at: Option<Instant> = None;

    loop {
        ticks.next().await;

        // Wait until the log's task has found or begun the archive.
        if archiver.known().catalog.head.is_empty() {
            continue;
        }

        let interval = listing_interval(&archiver);
        let is_listing_fresh = listed_at.is_some_and(|at| at.elapsed() < interval);
        if is_listing_fresh && !must_upload(&archiver) {
            continue;
        }

        listed_at = Some(runtime::now());
        let result = list_and_upload(&archiver).await;
        let has_failed = archiver.record(ArchiveJob::BaseBackups, result).is_none();
        if has_failed {
            sleep(archiver.slow_interval() / 2).await;
        }
    }
}

/// Returns the time between two listings. It is short while a base backup or its verification is
/// awaited.
fn listing_interval(archiver: &Archiver) -> Duration {
    let is_verified =
        archiver.known().catalog.current_backup().and_then(BaseBackup::success).is_some();
    if is_verified { archiver.slow_interval() } else { archiver.context.config.archive_interval }
}

fn must_upload(archiver: &Archiver) -> bool {
    let interval = archiver.context.config.archive_base_backup_interval;
    let is_due = archiver.known().catalog.is_backup_due(interval);
    is_due && archiver.is_maintainer()
}

async fn list_and_upload(archiver: &Archiver) -> Result<()> {
    // The listing comes first: another replica may have uploaded the base backup that seems due.
    archiver.list_backups().await?;
    if must_upload(archiver) {
        upload(archiver).await?;
    }
    Ok(())
}

/// Uploads a snapshot of the state: its parts, and then the manifest that completes the base
/// backup.
async fn upload(archiver: &Archiver) -> Result<()> {
    let Archiver { context, folder, .. } = archiver;
    let config = &context.config;
    let source = export::snapshot(context, &archiver.client, config.request_timeout).await?;
    let summary = source.summary();
    let point = Point::of_checkpoint(summary);

    // Wait until the archived log has reached this state, and was compared with this replica's log.
    // Otherwise a copy of the cluster could add a base backup that does not belong to the archived
    // log.
    let mut ticks = context.ticks.clone();
    let log_reaches_it = async {
        while archiver.known().catalog.head.index < point.index {
            ticks.next().await;
        }
    };
    let timed_out = |_| ArchiveError::Unavailable("the log upload is too far behind".into());
    timeout(LOG_DEADLINE, log_reaches_it).await.map_err(timed_out)?;

    let mut backup = BaseBackup {
        point,
        nonce: runtime::random_u128() as u64,
        disk_bytes: summary.totals.disk_bytes(),
        log_bytes: archiver.known().catalog.head.log_bytes,
        ..BaseBackup::default()
    };
    if let Err(error) = upload_parts(archiver, source, &mut backup).await {
        // Clean up if possible. Retention deletes the parts that remain.
        for number in 0..backup.parts {
            if folder.delete(&backup.part_name(number)).await.is_err() {
                break;
            }
        }
        return Err(error);
    }

    folder.put_new(&backup.name(), backup).await?;
    tracing::info!(revision = %point.revision, "archived a base backup");
    archiver.list_backups().await
}

/// Uploads the chunks of `source`, and counts the parts in `backup`.
async fn upload_parts(
    archiver: &Archiver,
    mut source: SnapshotSource,
    backup: &mut BaseBackup,
) -> Result<()> {
    loop {
        let (chunks, rest) = runtime::paced(move || next_part(source)).await?;
        source = rest;
        if chunks.is_empty() {
            return Ok(());
        }

        // The part is counted first, since an upload that fails may still take effect.
        let name = backup.part_name(backup.parts);
        backup.parts += 1;

        let mut failures = 0;
        while let Err(error) = archiver.folder.put_new(&name, chunks.clone()).await {
            failures += 1;
            if failures == PART_ATTEMPTS {
                return Err(error);
            }
            sleep(archiver.context.config.archive_interval).await;
        }
    }
}

/// Reads the chunks of the next part, and hands `source` back. Blocks on the disk.
fn next_part(mut source: SnapshotSource) -> Result<(Vec<Bytes>, SnapshotSource)> {
    let mut chunks = Vec::new();
    let mut bytes = 0;
    while bytes < OBJECT_BYTES
        && let Some(chunk) = source.next_chunk()?
    {
        bytes += chunk.len();
        chunks.push(chunk);
    }
    Ok((chunks, source))
}

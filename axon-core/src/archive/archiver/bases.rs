//! Keeps the list of bases up to date, and uploads a new one when it is due.

use super::{Archiver, Job};
use crate::archive::error::{ArchiveError, Result};
use crate::archive::objects::{Base, OBJECT_BYTES, Point};
use crate::mvcc::transfer::SnapshotSource;
use crate::runtime;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a base waits for the log to reach it.
const LOG_DEADLINE: Duration = Duration::from_mins(10);
/// A large base must not start again because of one request.
const PART_ATTEMPTS: usize = 5;

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let (config, mut ticks) = (&archiver.config, archiver.replica.ticks());
    let mut listed: Option<Instant> = None;
    loop {
        ticks.next().await;
        if archiver.known().catalog.head.gaps.is_empty() {
            continue;
        }
        let is_settled = archiver.known().catalog.current_base().and_then(Base::success).is_some();
        let interval = if is_settled { archiver.slow_interval() } else { config.archive_interval };
        let is_due = || {
            let is_due = archiver.known().catalog.is_base_due(config.archive_base_interval);
            is_due && archiver.is_maintainer()
        };
        if listed.is_some_and(|at| at.elapsed() < interval) && !is_due() {
            continue;
        }
        listed = Some(runtime::now());
        let mut result = archiver.list_bases().await;
        if result.is_ok() && is_due() {
            result = upload(&archiver).await;
        }
        if archiver.record(Job::Bases, result).is_none() {
            sleep(archiver.slow_interval() / 2).await;
        }
    }
}

async fn upload(archiver: &Archiver) -> Result<()> {
    let Archiver { replica, folder, config, .. } = archiver;
    let source = replica.snapshot(config.request_timeout).await?;
    let (summary, mut ticks) = (source.summary(), replica.ticks());
    let point = Point::of_checkpoint(summary);
    // Until then, this state may be that of another copy of the cluster.
    let log_reaches_it = async {
        while archiver.known().catalog.head.index < point.index {
            ticks.next().await;
        }
    };
    let late = |_| ArchiveError::Unavailable("the upload of the log is too far behind".into());
    timeout(LOG_DEADLINE, log_reaches_it).await.map_err(late)?;
    let mut base = Base {
        point,
        nonce: runtime::random_u128() as u64,
        disk_bytes: summary.totals.disk_bytes(),
        log_bytes: archiver.known().catalog.head.log_bytes,
        ..Base::default()
    };
    if let Err(error) = upload_parts(archiver, source, &mut base).await {
        // What stays is left to retention.
        for number in 0..base.parts {
            if folder.delete(&base.part_name(number)).await.is_err() {
                break;
            }
        }
        return Err(error);
    }
    folder.put_new(&base.name(), base).await?;
    tracing::info!(revision = %point.revision, "archived a base");
    archiver.list_bases().await
}

async fn upload_parts(
    archiver: &Archiver,
    mut source: SnapshotSource,
    base: &mut Base,
) -> Result<()> {
    loop {
        let chunks;
        (chunks, source) = runtime::paced(move || next_part(source)).await?;
        if chunks.is_empty() {
            return Ok(());
        }
        let (name, mut attempts) = (base.part_name(base.parts), 1..PART_ATTEMPTS);
        base.parts += 1;
        while let Err(error) = archiver.folder.put_new(&name, chunks.clone()).await {
            attempts.next().ok_or(error)?;
            sleep(archiver.config.archive_interval).await;
        }
    }
}

fn next_part(mut source: SnapshotSource) -> Result<(Vec<Bytes>, SnapshotSource)> {
    let (mut chunks, mut bytes) = (Vec::new(), 0);
    while bytes < OBJECT_BYTES
        && let Some(chunk) = source.next_chunk()?
    {
        bytes += chunk.len();
        chunks.push(chunk);
    }
    Ok((chunks, source))
}

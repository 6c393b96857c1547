//! Deletes what precedes a verified base backup that is older than the retention.
//!
//! * The retention is the cluster's, so a replica with a shorter one of its own deletes no more.
//! * Age is cluster time before the newest archived entry. So neither a wrong clock nor a stopped
//!   cluster empties an archive.
//! * Manifests go first, oldest first. So wherever the deletion is interrupted, every base backup
//!   that is still listed can be restored.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::objects::{ArchiveSegment, BASE_BACKUPS, PARTS};
use crate::machine::commands::{ExtendRetention, LoggedCommand};
use crate::machine::metadata::VERSION_3;
use crate::types::LogIndex;
use std::sync::Arc;

/// Has the cluster record this replica's retention, if that is the longest so far.
pub(super) async fn propose(archiver: Arc<Archiver>) {
    let context = &archiver.context;
    let config = &context.config;
    let configured = config.archive_retention;
    let mut ticks = context.ticks.clone();

    loop {
        match context.state.settings() {
            Some(stored) if !stored.lacks_retention(configured) => return,
            Some(_) if context.state.cluster_version() >= VERSION_3 => {
                let command = LoggedCommand::repeatable(ExtendRetention { configured });
                match archiver.client.propose(&command, config.request_timeout).await {
                    Ok(_) => return,
                    Err(error) => tracing::debug!("postponed recording the retention: {error}"),
                }
            }
            _ => {}
        }
        ticks.next().await;
    }
}

/// Deletes what has expired. `deleted_before` is the index up to which earlier calls have deleted.
pub(super) async fn run(archiver: &Archiver, deleted_before: &mut LogIndex) -> Result<()> {
    if due(archiver, *deleted_before).is_some() {
        // Decide by a fresh listing.
        archiver.list_backups().await?;
    }
    let Some(kept) = due(archiver, *deleted_before) else { return Ok(()) };

    let folder = &archiver.folder;
    for kind in [BASE_BACKUPS, PARTS] {
        let listed = folder.list(kind).await?;
        for expired in listed.iter().take_while(|object| object.index < kept) {
            folder.delete(&expired.name).await?;
        }
        archiver.list_backups().await?;
    }

    // The segment with the entry after the kept base backup stays, since a replay begins there.
    let segments = folder.segments().await?;
    let expired = folder.count_before(&segments, kept.next()).await?;
    for first in &segments[..expired] {
        folder.delete(&ArchiveSegment::name(*first)).await?;
    }

    *deleted_before = kept;
    Ok(())
}

/// Returns the index of the oldest base backup to keep, if there may be something to delete before
/// it.
fn due(archiver: &Archiver, deleted_before: LogIndex) -> Option<LogIndex> {
    let settings = archiver.context.state.settings()?;
    let retention = settings.archive_retention(archiver.context.config.archive_retention);

    let catalog = &archiver.known().catalog;
    let kept = catalog.oldest_needed(retention)?.point.index;

    // The base backups are sorted, and include the kept one.
    let has_older_backup = catalog.backups[0].point.index < kept;
    if kept > deleted_before || has_older_backup { Some(kept) } else { None }
}

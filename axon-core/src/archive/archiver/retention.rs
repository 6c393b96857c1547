//! Deletes what precedes a verified base backup that is older than the retention.
//!
//! * Age is cluster time before the newest archived entry. So neither a wrong clock nor a stopped
//!   cluster empties an archive.
//! * Manifests go first, oldest first. So wherever the deletion is interrupted, every base backup
//!   that is still listed can be restored.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::objects::{ArchiveSegment, BASE_BACKUPS, PARTS};
use crate::types::LogIndex;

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
    let catalog = &archiver.known().catalog;
    let kept = catalog.oldest_needed(archiver.config.archive_retention)?.point.index;

    // The base backups are sorted, and include the kept one.
    let has_older_backup = catalog.backups[0].point.index < kept;
    if kept > deleted_before || has_older_backup { Some(kept) } else { None }
}

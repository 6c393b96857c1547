//! Deletes what precedes a verified base that is older than the retention.
//!
//! * Age is cluster time before the newest archived entry. So neither a wrong clock nor a stopped cluster empties an archive.
//! * Manifests go first, oldest first. So wherever it is interrupted, every base that is listed can be restored.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::objects::{BASES, PARTS, Segment};
use crate::types::LogIndex;

/// Deletes what has expired since it `deleted_before` that index.
pub(super) async fn run(archiver: &Archiver, deleted_before: &mut LogIndex) -> Result<()> {
    let Archiver { folder, config, .. } = archiver;
    let due = || {
        let catalog = &archiver.known().catalog;
        let kept = catalog.oldest_needed(config.archive_retention)?.point.index;
        (kept > *deleted_before || catalog.bases[0].point.index < kept).then_some(kept)
    };
    if due().is_some() {
        archiver.list_bases().await?;
    }
    let Some(kept) = due() else { return Ok(()) };
    for kind in [BASES, PARTS] {
        for (_, name) in folder.list(kind).await?.iter().take_while(|(index, _)| *index < kept) {
            folder.delete(name).await?;
        }
        archiver.list_bases().await?;
    }
    let segments = folder.segments().await?;
    let expired = segments.partition_point(|first| *first <= kept.next()).saturating_sub(1);
    for first in &segments[..expired] {
        folder.delete(&Segment::name(*first)).await?;
    }
    *deleted_before = kept;
    Ok(())
}

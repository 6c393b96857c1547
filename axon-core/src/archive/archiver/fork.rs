//! Marks where the log in the archive begins to differ from this replica's.
//!
//! Two copies of a cluster, such as on cloned disks, may share an archive. The first one to upload
//! keeps the chain of segments, and the other one stops archiving. Neither can tell which is the
//! original, so the mark makes a restore ask its operator.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::folder::separate_damage;
use crate::archive::objects::{ArchiveSegment, FORK, Head, LogDigest, Point};
use crate::runtime;

/// Stores the last state that both logs are known to share, unless the fork is marked already.
pub(super) async fn mark(archiver: &Archiver) -> Result<()> {
    let shared = last_shared_point(archiver).await?;
    archiver.folder.put_new(FORK, shared.unwrap_or_default()).await.map(drop)
}

/// Goes back through the segments until one ends with entries that this replica has, too.
async fn last_shared_point(archiver: &Archiver) -> Result<Option<Point>> {
    let Archiver { context, folder, .. } = archiver;
    let applied = *context.state.applied().borrow();

    let firsts = folder.segments().await?.into_iter().rev();
    for first in firsts.filter(|first| *first <= applied) {
        let segment = folder.get::<ArchiveSegment>(&ArchiveSegment::name(first)).await;
        if let Ok(ArchiveSegment { head, .. }) = separate_damage(segment)?
            && head.index <= applied
            && has_same_log(archiver, &head).await? == Some(true)
        {
            return Ok(Some(head.point));
        }
        if !archiver.unarchived.has_entry(first) {
            break;
        }
    }
    Ok(None)
}

/// Reports whether the last entries before `head`, which must be applied, are equal to this
/// replica's. Returns `None` if it no longer has them.
pub(super) async fn has_same_log(archiver: &Archiver, head: &Head) -> Result<Option<bool>> {
    let Some(theirs) = head.fingerprint else { return Ok(None) };

    let entries = archiver.unarchived.clone();
    let range = theirs.first..head.index.next();
    let bytes_max = usize::MAX;
    let records = runtime::blocking(move || entries.read(range, bytes_max)).await?;

    let is_complete = records.last().is_some_and(|last| last.index == head.index);
    Ok(is_complete.then(|| records.iter().fold(None, LogDigest::after) == Some(theirs)))
}

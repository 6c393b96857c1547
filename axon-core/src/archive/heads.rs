//! The object that holds the [`Head`].
//!
//! It is replaced every few seconds, and a bucket with versioning may limit the versions of a name.
//! So from cluster version 3 on, the head moves to a new name now and then. The names are numbered
//! by generation, and a writer deletes all but the last two.

use super::error::{ArchiveError, Result};
use super::folder::{ArchiveFolder, ReadableObjects, separate_damage};
use super::objects::{ArchiveSegment, Head};

const FIRST_NAME: &str = "head";
const LATER_NAMES: &str = "heads";
/// How often a replica writes to one name.
const WRITES_MAX: u32 = 200;

/// What one reader or writer knows about the place of the head.
#[derive(Default)]
pub(super) struct HeadObject {
    /// `None` until it is looked up.
    generation: Option<u64>,
    /// The writes to that generation. Failed ones count too, because the name may be used up.
    writes: u32,
}

impl HeadObject {
    /// Reads the head. Sends no listing while it stays in its place.
    pub(super) async fn read(&mut self, folder: &ArchiveFolder) -> Result<Head> {
        if let Some(known) = self.generation {
            let next = separate_damage(folder.get::<Head>(&name(known + 1)).await)?;
            if let Err(ArchiveError::Missing(_)) = next
                && let Ok(head) = separate_damage(folder.get(&name(known)).await)?
            {
                return Ok(head);
            }
        }

        let newest = generations(folder).await?.pop().unwrap_or_default();
        if self.generation != Some(newest) {
            *self = Self { generation: Some(newest), writes: 0 };
        }
        folder.get(&name(newest)).await
    }

    /// Replaces the head that was read. It keeps its name unless it `may_move`.
    pub(super) async fn write(
        &mut self,
        folder: &ArchiveFolder,
        head: Head,
        may_move: bool,
    ) -> Result<()> {
        if self.writes < WRITES_MAX || !may_move {
            self.writes = self.writes.saturating_add(1);
            return folder.put(&name(self.generation.unwrap_or_default()), head).await;
        }

        let mut older = generations(folder).await?;
        let next = older.pop().unwrap_or_default() + 1;
        folder.put(&name(next), head).await?;
        *self = Self { generation: Some(next), writes: 1 };

        for generation in older {
            folder.delete(&name(generation)).await?;
        }
        Ok(())
    }
}

impl ArchiveFolder {
    /// Finds the end of the log.
    pub(super) async fn find_head(&self) -> Result<ReadableObjects<Head>> {
        let mut head = match separate_damage(HeadObject::default().read(self).await)? {
            Ok(found) => ReadableObjects { found, damage: None },
            Err(damage) => ReadableObjects { found: Head::default(), damage: Some(damage) },
        };

        // A writer may have stopped between a segment and the head. Then the newest segment that
        // can be read has the end.
        let mut unreadable = None;
        for first in self.segments().await?.into_iter().rev() {
            if first <= head.found.index {
                break;
            }
            match separate_damage(self.get::<ArchiveSegment>(&ArchiveSegment::name(first)).await)? {
                Ok(segment) => {
                    head.found = segment.head;
                    break;
                }
                Err(damage) => unreadable = Some((first, damage)),
            }
        }

        // An object that does not continue the chain is foreign, and hides no entries.
        if let Some((first, damage)) = unreadable
            && first == head.found.index.next()
        {
            head.damage = Some(damage);
        }
        Ok(head)
    }
}

fn name(generation: u64) -> String {
    if generation == 0 { FIRST_NAME.into() } else { format!("{LATER_NAMES}/{generation:020}") }
}

/// Returns the generations that may exist, in order.
async fn generations(folder: &ArchiveFolder) -> Result<Vec<u64>> {
    let listed = folder.list(LATER_NAMES).await?;
    let later = listed.iter().filter(|object| object.name == name(object.index.0));
    Ok([0].into_iter().chain(later.map(|object| object.index.0)).collect())
}

//! Removes the rows that compaction made unreadable, a few revisions at a time.
//!
//! * A read at or above the compacted revision finds what it would find without compaction. A sweep
//!   removes only the versions that were superseded, and the tombstones that were written, at or
//!   below that revision. No older version outlives the tombstone that hides it.
//! * Above the swept revision, each revision has its row in `changes`. The history rows that these
//!   name exist too, since each is removed by one revision alone. A missing row is corruption.
//! * The swept revision keeps its own row of `changes`, because etcd's clients watch from the
//!   compacted revision.
//! * A batch is limited in revisions and by the meter. But each revision is swept completely, which
//!   costs about as much as the command that made it.
//!
//! What a batch removes depends on the rows alone. It reads each row before deleting it, because
//! the row must be subtracted from the state hash. It reads no value.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::abort::{Abort, Result};
use crate::machine::rows::{self, KeyChange, VersionKind};
use crate::machine::{Context, corrupt, kv, values};
use crate::storage::Table;
use crate::types::Revision;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// Revisions that one batch sweeps at most.
pub const SWEEP_REVISIONS_MAX: u64 = 1_000;

/// Removes what the next `limit` revisions up to the compacted one superseded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// How many revisions at most.
    pub limit: u64,
}

/// What a batch of a sweep did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepOutcome {
    /// The last revision that was swept.
    pub upto: Revision,
    /// Whether there is more to sweep.
    pub more: bool,
}

stored!(SweepOutcome { upto, more });

impl ReplicatedCommand for Sweep {
    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // A revision is always swept completely, and the batch ends by itself when it is full.
        let store = context.rows;
        store.lift_limit();

        let compacted = context.metadata.compacted_revision;
        let swept = context.metadata.swept_revision;
        if swept == compacted {
            return Ok(Outcome::Swept(SweepOutcome { upto: swept, more: false }).into());
        }

        let kept_key = rows::number_key(swept.0);
        let start = Bound::Excluded(kept_key.clone());
        let mut changes = store.scan(Table::Changes, &start, &Bound::Unbounded)?;

        // The row of the swept revision is removed only once the next revision is swept.
        let mut kept = store.get(Table::Changes, &kept_key)?.map(|row| (kept_key, row));

        let last = compacted.0.min(swept.0 + self.limit.min(SWEEP_REVISIONS_MAX));
        for revision in (swept.0 + 1..=last).map(Revision) {
            let (key, row) = changes.next().ok_or_else(|| missing("a changes row"))??;
            if rows::decode_number(&key)? != revision.0 {
                return Err(missing("a changes row"));
            }

            for change in rows::decode_changes(&row)? {
                sweep_change(context, revision, &change)?;
            }
            context.metadata.swept_millis = rows::decode_header(&row)?.millis;
            context.metadata.swept_revision = revision;

            if let Some((key, row)) = kept.replace((key, row)) {
                context.batch.change(Table::Changes, key, Some(row), None);
            }
            if store.is_batch_full() {
                break;
            }
        }

        let upto = context.metadata.swept_revision;
        Ok(Outcome::Swept(SweepOutcome { upto, more: upto < compacted }).into())
    }
}

/// Removes what one change of `revision` superseded, and its tombstone.
fn sweep_change(context: &mut Context<'_>, revision: Revision, change: &KeyChange) -> Result<()> {
    // An inlined version disappears with its row of `changes`.
    if let Some(previous) = change.previous
        && change.superseded.is_none()
    {
        remove_history(context, &change.key, previous)?;
    }
    if let Some(reference) = change.released {
        values::remove(context.metadata, context.batch, reference);
    }

    if change.kind == VersionKind::Delete {
        remove_history(context, &change.key, revision)?;

        // No watch can start before a requested compaction, so earlier deletes need no record.
        if revision >= context.metadata.requested_compaction {
            context.metadata.deletions.record(&change.key, revision);
        }
    }
    Ok(())
}

fn remove_history(context: &mut Context<'_>, key: &[u8], revision: Revision) -> Result<()> {
    let key = kv::history_key(context.batch, key, revision);
    let row = context.rows.get(Table::History, &key)?.ok_or_else(|| missing("a history row"))?;
    context.batch.change(Table::History, key, Some(row), None);
    Ok(())
}

fn missing(what: &str) -> Abort {
    corrupt(what, "missing above the swept revision").into()
}

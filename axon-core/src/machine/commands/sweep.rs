//! Removes the rows that compaction made unreadable, a few revisions at a time.
//!
//! * A read at the compacted revision or above finds what it would find without compaction: a sweep
//!   removes only versions that were superseded at or below that revision, and tombstones written at
//!   or below it; and no older version outlives the tombstone that hides it.
//! * Above the swept revision all rows of `changes` exist, one a revision, and so do the history rows
//!   that they name, since each of those is removed by one revision alone. A missing one is damage.
//! * The swept revision keeps its own row of `changes`, so that a watch can start with the compacted revision.
//! * A step is limited in revisions, rows and bytes. But each revision is swept completely, however much
//!   it changed.
//!
//! What a step removes depends on the rows alone. It reads each row before it deletes it, because the
//! hash of the state subtracts it.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::error::StorageError;
use crate::machine::rows::{self, Kind};
use crate::machine::{Batch, Context, ReadRows, corrupt, kv};
use crate::storage::{Result, Space};
use crate::types::Revision;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// Revisions that one step sweeps at most.
pub const SWEEP_REVISIONS_MAX: u64 = 1_000;
/// Rows after which a step ends with the revision that it is at.
pub const SWEEP_ROWS_MAX: usize = 4_000;
/// Bytes of rows and keys after which a step ends with the revision that it is at.
pub const SWEEP_BYTES_MAX: usize = 4 << 20;

/// Removes what the next `limit` revisions up to the compacted one superseded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// How many revisions at most.
    pub limit: u64,
}

/// What a step of a sweep did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepOutcome {
    /// The last revision that was swept.
    pub upto: Revision,
    /// Whether there is more to sweep.
    pub more: bool,
}

stored!(SweepOutcome { upto, more });

impl ReplicatedCommand for Sweep {
    fn may_take_long(&self) -> bool {
        true
    }

    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        let Context { metadata, rows: store, batch, .. } = context;
        let compacted = metadata.compacted_revision;
        let first = metadata.swept_revision.next();
        if first > compacted {
            let upto = metadata.swept_revision;
            return Ok(Outcome::Swept(SweepOutcome { upto, more: false }).into());
        }
        let (start, end) = (rows::number_key(first.0), rows::number_key(compacted.0));
        let mut changes = store.scan(
            Space::Changes,
            Bound::Included(start.as_ref()),
            Bound::Included(end.as_ref()),
        )?;
        let kept_key = rows::number_key(metadata.swept_revision.0);
        let mut kept = store.get(Space::Changes, &kept_key)?.map(|row| (kept_key, row));
        let mut step = SweepStep { store: *store, batch, rows: 0, bytes: 0 };
        for revision in (first.0..=compacted.0).take(self.limit.min(SWEEP_REVISIONS_MAX) as usize) {
            let Some(row) = changes.next() else { return Err(missing("a changes row")) };
            let (key, row) = row?;
            if rows::number(&key)? != revision {
                return Err(missing("a changes row"));
            }
            for change in rows::changes(&row)? {
                if let (Some(previous), None) = (change.previous, &change.superseded) {
                    step.remove_history(&change.key, previous)?;
                }
                if change.kind == Kind::Delete {
                    step.remove_history(&change.key, Revision(revision))?;
                    if revision >= metadata.requested_compaction.0 {
                        metadata.deletions.record(&change.key, Revision(revision));
                    }
                }
            }
            metadata.swept_millis = rows::header(&row)?.millis;
            if let Some((key, row)) = kept.replace((key, row)) {
                step.remove(Space::Changes, key, row);
            }
            metadata.swept_revision = Revision(revision);
            if step.is_full() {
                break;
            }
        }
        let upto = metadata.swept_revision;
        Ok(Outcome::Swept(SweepOutcome { upto, more: upto < compacted }).into())
    }
}

fn missing(what: &str) -> StorageError {
    corrupt(what, "missing above the swept revision")
}

/// What a step has removed so far.
struct SweepStep<'a, R> {
    store: &'a R,
    batch: &'a mut Batch,
    rows: usize,
    bytes: usize,
}

impl<R: ReadRows> SweepStep<'_, R> {
    fn remove_history(&mut self, key: &[u8], revision: Revision) -> Result<()> {
        let key = kv::history_key(self.batch, key, revision);
        let Some(row) = self.store.get(Space::History, &key)? else {
            return Err(missing("a history row"));
        };
        self.remove(Space::History, key, row);
        Ok(())
    }

    fn remove(&mut self, space: Space, key: Bytes, row: Bytes) {
        self.rows += 1;
        self.bytes += key.len() + row.len();
        self.batch.change(space, key, Some(row), None);
    }

    fn is_full(&self) -> bool {
        self.rows >= SWEEP_ROWS_MAX || self.bytes >= SWEEP_BYTES_MAX
    }
}

//! Removes the keys of a range, one step at a time.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::{Context, ReadRows, kv};
use crate::storage::Result;
use crate::types::{KeyRange, Revision};
use serde::{Deserialize, Serialize};

/// Removes the first `limit` keys of `range`, under one revision.
///
/// A step ends after [`kv::STEP_BYTES_MAX`] bytes, but removes one key at least.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange {
    /// The keys.
    pub range: KeyRange,
    /// How many keys at most; clamped to 1 to [`kv::STEP_KEYS_MAX`].
    pub limit: u64,
}

/// What a step of a range delete did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRangeOutcome {
    /// The store's revision after it; unchanged when there was nothing to delete.
    pub revision: Revision,
    /// How many keys were removed.
    pub deleted: u64,
    /// Whether the range may hold more.
    pub more: bool,
}

stored!(DeleteRangeOutcome { revision, deleted, more });

impl ReplicatedCommand for DeleteRange {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        let removals = kv::removals(context.metadata, context.rows, &self.range)?;
        let (edits, more) = kv::step(removals, self.limit.clamp(1, kv::STEP_KEYS_MAX))?;
        let deleted = edits.len() as u64;
        let revision = kv::commit(context.metadata, context.batch, edits);
        Ok(Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more }).into())
    }
}

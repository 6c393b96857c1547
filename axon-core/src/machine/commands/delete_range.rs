//! Removes the keys of a range, one batch at a time.

use super::outcome::stored;
use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, check_range};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::deadlines::ExpiredKeys;
use crate::machine::kv::{self, KeyEdit};
use crate::txn::OPERATIONS_MAX;
use crate::types::{KeyRange, Limits, Revision};
use serde::{Deserialize, Serialize};

/// Removes the first `limit` keys of `range`, under one revision. Skips lock keys.
///
/// A batch ends earlier when the meter says that it is full, but removes one key at least.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRange {
    /// The keys.
    pub range: KeyRange,
    /// How many keys at most.
    pub limit: u64,
}

/// What a batch of a range delete did.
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

    fn space_use(&self) -> SpaceUse {
        SpaceUse::Frees
    }

    fn parts(&self) -> usize {
        self.limit.min(OPERATIONS_MAX as u64) as usize
    }

    fn check(&self, limits: &Limits) -> Checked {
        check_range(&self.range, limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.check_not_migrating()?;

        let keys = kv::scan_data(context.metadata, context.rows, &self.range)?;
        let kv::RemovalBatch { removals, more } =
            kv::RemovalBatch::take(context.rows, keys, self.limit)?;

        // Expired keys are removed with the others, but not counted. If they were hidden instead, a
        // batch might have to skip millions of them.
        let expired = ExpiredKeys::of(context.metadata);
        let is_expired = |edit: &KeyEdit| {
            edit.before.as_ref().is_some_and(|before| expired.hides(&edit.key, &before.version))
        };
        let deleted = removals.iter().filter(|edit| !is_expired(edit)).count() as u64;

        let revision = kv::commit(context.metadata, context.batch, removals);
        Ok(Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more }).into())
    }
}

//! Compacts the history: old revisions can no longer be read.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Revision;
use serde::{Deserialize, Serialize};

/// Raises the compacted revision to `upto`, so that reads below it are rejected from here on.
/// [`Sweep`](super::Sweep) removes the rows later, in bounded batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compact {
    /// The new compacted revision, at most the store's revision. It never decreases.
    pub upto: Revision,
    /// Whether a client has requested it. Then all watches below `upto` are rejected, as in etcd.
    /// Otherwise only those that would miss a change are.
    pub is_requested: bool,
}

impl ReplicatedCommand for Compact {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.metadata.compact(self.upto);
        if self.is_requested {
            context.metadata.reject_watches_below(self.upto);
        }
        Ok(Outcome::Compacted(context.metadata.compacted_revision).into())
    }
}

//! Compacts the history: old revisions can no longer be read.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::abort::Result;
use crate::machine::{Context, Metadata};
use crate::types::Revision;
use serde::{Deserialize, Serialize};

/// Raises the compacted revision to `upto`: reads below it are rejected from here on. [`Sweep`](super::Sweep) removes
/// the rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compact {
    /// The new compacted revision, at most the store's revision. It never decreases.
    pub upto: Revision,
    /// Whether a client has requested it. Then watches below it are rejected, too, as in etcd. Otherwise only those
    /// that would miss a change.
    pub is_requested: bool,
}

impl Compact {
    pub(crate) fn raise(self, metadata: &mut Metadata) {
        let upto = self.upto.min(metadata.revision);
        if upto > metadata.compacted_revision {
            metadata.compacted_revision = upto;
            metadata.revision_times.drop_below(upto);
        }
        if self.is_requested && upto > metadata.requested_compaction {
            metadata.requested_compaction = upto;
            metadata.deletions.drop_below(upto);
        }
    }
}

impl ReplicatedCommand for Compact {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        self.raise(context.metadata);
        Ok(Outcome::Compacted(context.metadata.compacted_revision).into())
    }
}

//! Compacts the history: old revisions can no longer be read.

use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::{Context, Metadata, ReadRows};
use crate::storage::Result;
use crate::types::Revision;
use serde::{Deserialize, Serialize};

/// Raises the compacted revision to `upto`: reads and watches below it are rejected from here on.
/// [`Sweep`](super::Sweep) removes the rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compact {
    /// The new compacted revision, at most the store's revision. It never decreases.
    pub upto: Revision,
}

impl Compact {
    /// Raises the compacted revision to `upto`, at most to the store's revision.
    pub(crate) fn raise(metadata: &mut Metadata, upto: Revision) {
        let upto = upto.min(metadata.revision);
        if upto > metadata.compacted_revision {
            metadata.compacted_revision = upto;
            metadata.revision_times.drop_below(upto);
        }
    }
}

impl ReplicatedCommand for Compact {
    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        Self::raise(context.metadata, self.upto);
        Ok(Outcome::Compacted(context.metadata.compacted_revision).into())
    }
}

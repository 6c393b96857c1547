//! Compacts the history: old revisions can no longer be read.

use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::{Context, ReadRows, Registers};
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
    pub(crate) fn raise(registers: &mut Registers, upto: Revision) {
        let upto = upto.min(registers.revision);
        if upto > registers.compacted_revision {
            registers.compacted_revision = upto;
            registers.revision_times.drop_below(upto);
        }
    }
}

impl ReplicatedCommand for Compact {
    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        Self::raise(context.registers, self.upto);
        Ok(Outcome::Compacted(context.registers.compacted_revision).into())
    }
}

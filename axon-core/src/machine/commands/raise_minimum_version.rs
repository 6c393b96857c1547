//! Raises the minimum version of the service.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Rejection;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_4;
use crate::types::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Raises the minimum, if the records of all members allow it at this position in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseMinimumVersion {
    /// The new minimum. A lower one than the cluster has changes nothing.
    pub minimum: u32,
    /// The members that the proposer knows. The state machine knows only those with a record.
    pub members: Vec<NodeId>,
    /// Former members, whose records are deleted.
    pub removed: Vec<NodeId>,
}

impl ReplicatedCommand for RaiseMinimumVersion {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn required_cluster_version(&self) -> u16 {
        VERSION_4
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let versions = Arc::make_mut(&mut context.metadata.service_versions);
        versions.forget(&self.removed);

        // A member may have joined, or rolled back, since the proposer looked.
        let mut ids = self.members.iter().chain(versions.recorded.keys());
        let is_higher = self.minimum > versions.minimum;
        if is_higher && !ids.all(|id| versions.allows(*id, self.minimum)) {
            return Err(Rejection::MemberTooOld.into());
        }

        versions.minimum = versions.minimum.max(self.minimum);
        Ok(Outcome::Done.into())
    }
}

//! Records which version of the service a member runs.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_4;
use crate::types::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Replaces the record of a member, unless its version is below the minimum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordServiceVersion {
    /// The member.
    pub id: NodeId,
    /// Its [version](crate::Config::service_version).
    pub version: Option<u32>,
    /// Former members, whose records are deleted.
    pub removed: Vec<NodeId>,
}

impl ReplicatedCommand for RecordServiceVersion {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn required_cluster_version(&self) -> u16 {
        VERSION_4
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let versions = Arc::make_mut(&mut context.metadata.service_versions);
        if let Some(version) = self.version {
            versions.check(version)?;
        }

        versions.forget(&self.removed);
        versions.recorded.insert(self.id, self.version);
        Ok(Outcome::Done.into())
    }
}

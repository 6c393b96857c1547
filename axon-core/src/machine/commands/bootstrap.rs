//! Writes the identity of a new cluster into its state.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, refused};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::{ClusterId, Limits, NodeId};
use serde::{Deserialize, Serialize};

/// Records the cluster's id, before the first backup and before a second node joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The new cluster's id.
    pub cluster_id: ClusterId,
    /// The highest node id in use.
    pub last_node_id: NodeId,
}

impl ReplicatedCommand for Bootstrap {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    /// The first node proposes it as the leader, so that it is never forwarded.
    fn check(&self, _: &Limits) -> Checked {
        Err(refused("only the first node of a cluster can bootstrap it"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { cluster_id, last_node_id } = self;
        let known = *context.metadata.cluster_id.get_or_insert(cluster_id);
        if known != cluster_id {
            return Ok(Outcome::Refused(format!("this is cluster {known} already")).into());
        }
        context.metadata.last_node_id = context.metadata.last_node_id.max(last_node_id);
        Ok(Outcome::Done.into())
    }
}

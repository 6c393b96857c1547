//! Gives a joining node its id.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Rejection;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Member;
use serde::{Deserialize, Serialize};

/// Gives the joining node that holds `nonce` a node id; the same nonce gets the same id again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocateNode {
    /// Made and durably stored by the joining node before its first join request.
    pub nonce: u128,
    /// The joining node.
    pub member: Member,
}

impl ReplicatedCommand for AllocateNode {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // `Bootstrap` records the id of the first node. Until then, that id could be handed out
        // again.
        if context.metadata.cluster_id.is_none() {
            return Err(Rejection::NotBootstrapped.into());
        }

        let id = context.joiners.allocate(&mut context.metadata.last_node_id, self.nonce);
        Ok(Outcome::NodeAllocated(id).into())
    }
}

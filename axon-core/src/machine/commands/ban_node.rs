//! Records that an operator has removed a node.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::NodeId;
use serde::{Deserialize, Serialize};

/// Forgets the nonce of a node, and keeps the node from rejoining by itself once it is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BanNode {
    /// The node.
    pub id: NodeId,
}

impl ReplicatedCommand for BanNode {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.joiners.ban(self.id);
        Ok(Outcome::Done.into())
    }
}

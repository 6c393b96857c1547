//! Ends the join of a node.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::NodeId;
use serde::{Deserialize, Serialize};

/// Forgets the nonce of a node that has joined, so that the table of nonces stays small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleNode {
    /// The node.
    pub id: NodeId,
}

impl ReplicatedCommand for SettleNode {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.joiners.settle(self.id);
        Ok(Outcome::Done.into())
    }
}

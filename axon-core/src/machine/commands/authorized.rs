//! Applies another command if its author still has the permissions for it.

use super::{Checked, Command, CommandResult, Outcome, ReplicatedCommand};
use crate::access::Authorization;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies `command` if `authorization` holds at this place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorized {
    /// Who sends it, and what that needs.
    pub authorization: Authorization,
    /// Any command of a client.
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Authorized {
    fn cluster_version(&self) -> u16 {
        self.command.cluster_version()
    }

    fn parts(&self) -> usize {
        self.command.parts()
    }

    fn check(&self, limits: &Limits) -> Checked {
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // Comparing two permissions takes about as long as reading a byte or two of a row.
        context.rows.charge(context.access.comparisons(&self.authorization))?;

        if !context.access.honours(&self.authorization) {
            return Ok(Outcome::NotAuthorized.into());
        }
        self.command.apply(context)
    }
}

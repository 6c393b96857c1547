//! Opens a session for a client of a server.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Error;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::{Limits, SessionId};
use serde::{Deserialize, Serialize};

/// Opens the session `id`, unless it is open already. It is charged to the author of the command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenClientSession {
    /// Chosen by the server: see [`SessionId::of_client`].
    pub id: SessionId,
}

impl ReplicatedCommand for OpenClientSession {
    /// A client may need a session in order to delete.
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Frees
    }

    fn check(&self, _: &Limits) -> Checked {
        if self.id.is_of_client() {
            Ok(())
        } else {
            Err(Error::invalid_request("not the id of a client session"))
        }
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let user = context.batch.author.clone().unwrap_or_default();
        context.sessions.open(self.id, user, context.metadata.clock);
        Ok(Outcome::SessionOpened(self.id).into())
    }
}

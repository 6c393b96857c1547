//! Opens a session, in which each request is applied once.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::SessionId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Opens a session; its id is the index of this log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession;

impl ReplicatedCommand for OpenSession {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let id = SessionId(context.index.0);
        context.sessions.open(id, Bytes::new(), context.metadata.clock);
        Ok(Outcome::SessionOpened(id).into())
    }
}

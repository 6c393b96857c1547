//! Raises the cluster version.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Error;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::check_cluster_version;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Allows the commands and formats of the next cluster version. A replica that does not support it
/// halts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The new version.
    pub version: u16,
}

impl ReplicatedCommand for Upgrade {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    /// Requires the preceding version, so that no version is skipped.
    fn required_cluster_version(&self) -> u16 {
        self.version.saturating_sub(1)
    }

    /// Always refuses. Only commands from clients and other replicas are checked; the leader
    /// proposes its own `Upgrade` directly, in `RaftClient::upgrade_to`.
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can raise the cluster version"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let version = check_cluster_version(self.version.into())?;
        context.metadata.cluster_version = context.metadata.cluster_version.max(version);
        Ok(Outcome::Done.into())
    }
}

//! Writes the identity and the first settings of a new cluster into its state.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::{Error, Rejection};
use crate::machine::abort::Result;
use crate::machine::metadata::check_cluster_version;
use crate::machine::{Context, settings};
use crate::settings::Settings;
use crate::types::{ClusterId, Limits, NodeId};
use serde::{Deserialize, Serialize};

/// Records the cluster's id, version and settings, unless it has them already. This happens before
/// the first write, the first backup, and the join of a second node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The new cluster's id.
    pub cluster_id: ClusterId,
    /// The cluster version with which it starts.
    pub cluster_version: u16,
    /// The highest node id in use.
    pub last_node_id: NodeId,
    /// The settings with which it starts.
    pub settings: Settings,
}

impl ReplicatedCommand for Bootstrap {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    /// The first node proposes it as the leader, so that it is never forwarded.
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the first node of a cluster can bootstrap it"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { cluster_id, cluster_version, last_node_id, settings } = self;
        match context.metadata.cluster_id {
            None => {
                context.metadata.cluster_version = check_cluster_version(cluster_version.into())?;
                context.metadata.cluster_id = Some(cluster_id);
            }
            Some(known) if known == cluster_id => {}
            Some(_) => return Err(Rejection::AlreadyBootstrapped.into()),
        }

        context.metadata.last_node_id = context.metadata.last_node_id.max(last_node_id);
        if context.settings.is_none() {
            settings::store(context, settings);
        }
        Ok(Outcome::Done.into())
    }
}

//! Adopts the number of voters that a new release of a service asks for.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Error;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_2;
use crate::machine::settings::{self, ConfiguredVoters};
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Records the number of voters with which all members are configured. If that differs from the
/// previous record, it also changes the cluster's setting.
///
/// The first record changes no setting: an operator may have overridden that number since the
/// members were configured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptVoters {
    /// What the members are configured with.
    pub configured: ConfiguredVoters,
    /// The number that results from it, which is the default if they have none.
    pub voters: usize,
}

impl ReplicatedCommand for AdoptVoters {
    fn required_cluster_version(&self) -> u16 {
        VERSION_2
    }

    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can adopt a number of voters"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { configured, voters } = self;
        let before = context.settings.as_ref().and_then(|stored| stored.configured_voters);

        let mut current = context.current_settings().clone();
        if before.is_some_and(|before| before != configured) {
            current.voters = voters;
        }

        settings::store_with(context, current, |stored| {
            stored.configured_voters = Some(configured);
        });
        Ok(Outcome::Done.into())
    }
}

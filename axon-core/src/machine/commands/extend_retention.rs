//! Makes the archive's retention as long as a member is configured for.

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_3;
use crate::machine::settings::{self, RetentionSource};
use crate::settings::Settings;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Records a member's retention, unless a longer one is recorded, or an operator has set one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendRetention {
    /// What the member is configured with.
    pub configured: Duration,
}

impl ReplicatedCommand for ExtendRetention {
    fn required_cluster_version(&self) -> u16 {
        VERSION_3
    }

    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        if let Some(stored) = context.settings.clone()
            && stored.lacks_retention(self.configured)
        {
            let current = Settings { archive_retention: self.configured, ..stored.current.clone() };
            settings::store_with(context, current, |stored| {
                stored.retention_source = Some(RetentionSource::Members);
            });
        }
        Ok(Outcome::Done.into())
    }
}

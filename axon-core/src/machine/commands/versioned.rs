//! Applies a write only while the minimum version of the service allows it.
//!
//! A write may be on its way for seconds. Without this check, a value in an old form could arrive
//! after the minimum was raised, and after the backfill that converts such values.

use super::{Checked, Command, CommandResult, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_4;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies `command`, unless the minimum is above `version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The version of the writer, or the minimum that its transaction has read.
    pub version: u32,
    /// Any write of a [`Store`](crate::Store).
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Versioned {
    fn is_read_only(&self) -> bool {
        self.command.is_read_only()
    }

    fn space_use(&self) -> SpaceUse {
        self.command.space_use()
    }

    fn hides_expired_keys(&self) -> bool {
        self.command.hides_expired_keys()
    }

    fn required_cluster_version(&self) -> u16 {
        self.command.required_cluster_version().max(VERSION_4)
    }

    fn parts(&self) -> usize {
        self.command.parts()
    }

    fn check(&self, limits: &Limits) -> Checked {
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.metadata.service_versions.check(self.version)?;
        self.command.apply(context)
    }
}

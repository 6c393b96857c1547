//! Applies another command in the name of a user.

use super::{Checked, Command, CommandResult, ReplicatedCommand, SpaceUse, refused};
use crate::access::check_name;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies `command`, and records `user` with the revision that it makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authored {
    /// The user's name.
    pub user: String,
    /// A write of data, possibly under an idempotency key.
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Authored {
    fn space_use(&self) -> SpaceUse {
        self.command.space_use()
    }

    fn cluster_version(&self) -> u16 {
        self.command.cluster_version()
    }

    fn parts(&self) -> usize {
        self.command.parts()
    }

    fn check(&self, limits: &Limits) -> Checked {
        check_name("user", &self.user).map_err(|reason| refused(&reason))?;
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.batch.author = Some(self.user.into());
        let result = self.command.apply(context);
        context.batch.author = None;
        result
    }
}

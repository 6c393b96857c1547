//! Counts the keys that are older than their quotas, one batch at a time.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand};
use crate::error::Error;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Counts the next keys of a quota whose usage is not known yet, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountUsage;

impl ReplicatedCommand for CountUsage {
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can count quota usage"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // The batch ends by itself when it is full.
        context.rows.lift_limit();
        context.quotas.count_batch(context.metadata, context.rows)?;
        Ok(Outcome::Done.into())
    }
}

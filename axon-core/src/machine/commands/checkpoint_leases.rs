//! Records how much time leases have left.
//!
//! As in etcd, the leader's lessor proposes these lease checkpoints (`replica/expiry/lessor.rs`).

use super::{Checked, CommandResult, Outcome, ReplicatedCommand};
use crate::error::Error;
use crate::machine::abort::Result;
use crate::machine::{Context, leases};
use crate::types::{LeaseId, Limits};
use serde::{Deserialize, Serialize};

/// Sets the time that these leases have after a change of leader.
///
/// Only the lessor proposes it, to its own log and for its own term.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointLeases {
    /// The leases, in ascending order, each with its remaining milliseconds.
    pub remaining: Vec<(LeaseId, u64)>,
}

impl ReplicatedCommand for CheckpointLeases {
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can record the remaining time of leases"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // The lessor bounds the number of leases.
        context.rows.lift_limit();

        let mut previous: Option<LeaseId> = None;
        for (lease, remaining_millis) in self.remaining {
            // No lease may come twice. A command cannot read its own changes, so the second change
            // would name the wrong old row, and corrupt the hash of the state.
            let is_ascending = previous.is_none_or(|previous| previous < lease);
            if !is_ascending {
                break;
            }
            previous = Some(lease);

            leases::set_remaining(context.rows, context.batch, lease, remaining_millis)?;
        }
        Ok(Outcome::Done.into())
    }
}

//! Removes the [idempotency keys](super::idempotency) whose lifetimes have ended.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, idempotency};
use crate::error::Error;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::key_queues::Entry;
use crate::machine::metadata::VERSION_3;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// The size of the keys after which a command ends: about a thousand short ones. Other writes wait
/// while it is applied.
const BATCH_BYTES: u64 = 128 << 10;

/// Removes a batch of expired keys, of any users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireIdempotencyKeys;

impl ReplicatedCommand for ExpireIdempotencyKeys {
    fn required_cluster_version(&self) -> u16 {
        VERSION_3
    }

    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can expire idempotency keys"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // The command ends by itself when its batch is full.
        context.rows.lift_limit();

        let now = context.metadata.clock;
        let mut bytes_left = BATCH_BYTES;
        for queue in context.key_queues.queues() {
            let is_removed = |oldest: &Entry, freed: u64| {
                freed < bytes_left && now.since(oldest.at) >= queue.lifetime()
            };
            let freed = idempotency::remove_oldest(context, queue, None, is_removed)?;

            bytes_left = bytes_left.saturating_sub(freed);
            if bytes_left == 0 {
                break;
            }
        }
        Ok(Outcome::Done.into())
    }
}

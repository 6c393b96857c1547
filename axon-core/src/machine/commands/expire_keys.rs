//! Deletes keys whose [deadlines](crate::machine::deadlines) have passed.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, invalid_request};
use crate::machine::abort::Result;
use crate::machine::deadlines::{self, ExpiringKey};
use crate::machine::kv::{self, KeyEdit};
use crate::machine::{Context, corrupt};
use crate::storage::Table;
use crate::types::Limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// Once a command has this many keys, it leaves later deadlines to the next one. Other writes wait
/// while it is applied.
const KEYS_MAX: usize = 500;

/// Deletes the keys that are due first, under one revision.
///
/// Keys with the same deadline are deleted together, unless they alone cost more than a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireKeys;

impl ReplicatedCommand for ExpireKeys {
    fn check(&self, _: &Limits) -> Checked {
        Err(invalid_request("only the leader can expire keys"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // The command ends by itself when its batch is full.
        context.rows.lift_limit();

        // Starting at the first row would pass the tombstones of all earlier batches.
        let mut next_due_millis = context.metadata.next_due_millis;
        let start = Bound::Included(deadlines::row_key(next_due_millis, &[]));
        let end = Bound::Excluded(Bytes::from_static(&[deadlines::PREFIX + 1]));

        // The first `complete` removals have all keys of their deadlines.
        let mut removals = Vec::new();
        let mut complete = 0;
        for found in context.rows.scan(Table::System, &start, &end)? {
            let ExpiringKey { due_millis, key } = ExpiringKey::decode(&found?.0)?;
            if due_millis > next_due_millis {
                next_due_millis = due_millis;
                complete = removals.len();
            }

            if due_millis > context.metadata.expiry_millis || complete >= KEYS_MAX {
                break;
            }
            if context.rows.is_batch_full() && !removals.is_empty() {
                if complete > 0 {
                    removals.truncate(complete);
                }
                break;
            }

            let current = kv::current(context.metadata, context.rows, &key)?;
            let current = current.ok_or_else(|| corrupt("a deadline", "its key is missing"))?;
            removals.push(KeyEdit::removal(key, current));
        }

        removals.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        kv::commit(context.metadata, context.batch, removals);
        context.metadata.next_due_millis = next_due_millis;
        Ok(Outcome::Done.into())
    }
}

//! Deletes keys whose [deadlines](crate::machine::deadlines) have passed.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand};
use crate::error::Error;
use crate::machine::abort::Result;
use crate::machine::deadlines::{self, ExpiringKey};
use crate::machine::kv::{self, KeyEdit};
use crate::machine::{Context, corrupt};
use crate::storage::Table;
use crate::txn::OPERATIONS_MAX;
use crate::types::{KeyRange, Limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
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
        Err(Error::invalid_request("only the leader can expire keys"))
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

            removals.push(removal(context, key)?);
        }

        removals.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        kv::commit(context.metadata, context.batch, removals);
        context.metadata.next_due_millis = next_due_millis;
        Ok(Outcome::Done.into())
    }
}

/// Deletes the expired keys that a write has `met`, under one revision.
///
/// Keys that one transaction has given the same deadline must expire together, so it also deletes
/// the other keys with these deadlines. It leaves a deadline with more keys than a transaction can
/// store to the leader, because the write would have to pay for them.
pub(in crate::machine) fn delete_met_keys(
    context: &mut Context<'_>,
    met: BTreeSet<ExpiringKey>,
) -> Result<CommandResult> {
    let met_deadlines: BTreeSet<u64> = met.iter().map(|expired| expired.due_millis).collect();
    let mut removals = BTreeMap::new();
    for ExpiringKey { key, .. } in met {
        removals.insert(key.clone(), removal(context, key)?);
    }

    for due_millis in met_deadlines {
        if context.rows.is_batch_full() {
            break;
        }

        let range = KeyRange::prefix(deadlines::row_key(due_millis, &[]));
        let found = context.rows.scan(Table::System, &range.start, &range.end)?;
        let rows = found.take(OPERATIONS_MAX + 1).collect::<Result<Vec<_>>>()?;
        if rows.len() > OPERATIONS_MAX {
            continue;
        }

        for (row_key, _) in rows {
            let ExpiringKey { key, .. } = ExpiringKey::decode(&row_key)?;
            if let Entry::Vacant(entry) = removals.entry(key.clone()) {
                entry.insert(removal(context, key)?);
            }
        }
    }

    let removals: Vec<KeyEdit> = removals.into_values().collect();
    kv::commit(context.metadata, context.batch, removals);
    Ok(Outcome::Done.into())
}

/// Returns the edit that removes a `key` of the index.
fn removal(context: &Context<'_>, key: Bytes) -> Result<KeyEdit> {
    let current = kv::current(context.metadata, context.rows, &key)?;
    let current = current.ok_or_else(|| corrupt("a deadline", "its key is missing"))?;
    Ok(KeyEdit::removal(key, current))
}

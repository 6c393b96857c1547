//! Revokes a lease at the request of a client.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::kv::{self, KeyEdit};
use crate::machine::leases::{LeaseRow, key_rows_after, leased_key, row_key};
use crate::machine::{Context, ReadRows, corrupt};
use crate::storage::{Result, Space};
use crate::types::{LeaseId, Revision};
use serde::{Deserialize, Serialize};

/// Removes a lease and its keys, under one revision. See [`end`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeLease {
    /// The lease.
    pub lease: LeaseId,
}

/// What the revocation of a lease did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeLeaseOutcome {
    /// The store's revision after it; unchanged when the lease had no keys.
    pub revision: Revision,
    /// How many keys were removed.
    pub deleted: u64,
    /// Whether the lease has more keys.
    pub more: bool,
}

stored!(RevokeLeaseOutcome { revision, deleted, more });

impl ReplicatedCommand for RevokeLease {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        let outcome = end(context, self.lease)?
            .map_or(Outcome::LeaseNotFound(self.lease), Outcome::LeaseRevoked);
        Ok(outcome.into())
    }
}

/// Removes a lease and its keys, or some of them if there are very many. Returns `None` if there is no such
/// lease.
pub(super) fn end<R: ReadRows>(
    context: &mut Context<'_, R>,
    lease: LeaseId,
) -> Result<Option<RevokeLeaseOutcome>> {
    let Context { metadata, rows: store, batch, .. } = context;
    let row_key = row_key(lease);
    let Some(row) = store.get(Space::Sessions, &row_key)? else { return Ok(None) };
    let keys = key_rows_after(lease, None);
    let keys = store.scan(
        Space::Sessions,
        keys.0.as_ref().map(AsRef::as_ref),
        keys.1.as_ref().map(AsRef::as_ref),
    )?;
    let removals = keys.map(|found| {
        let key = leased_key(found?.0)?;
        let before = kv::current(metadata, *store, &key)?;
        let before = before.ok_or_else(|| corrupt("a leased key", "the key does not exist"))?;
        Ok(KeyEdit::removal(key, before))
    });
    let (edits, more) = kv::step(removals, kv::STEP_KEYS_MAX)?;
    let deleted = edits.len() as u64;
    let revision = kv::commit(metadata, batch, edits);
    if more {
        let ending = LeaseRow { remaining_millis: 0, ..LeaseRow::decode(&row)? };
        let ending = batch.row(|out| ending.encode(out));
        batch.change(Space::Sessions, row_key, Some(row), Some(ending));
    } else {
        batch.change(Space::Sessions, row_key, Some(row), None);
        metadata.leases -= 1;
    }
    Ok(Some(RevokeLeaseOutcome { revision, deleted, more }))
}

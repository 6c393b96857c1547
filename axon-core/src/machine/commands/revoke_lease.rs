//! Revokes a lease at the request of a client.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Rejection;
use crate::machine::abort::Result;
use crate::machine::kv::{self, RemovalBatch};
use crate::machine::leases::{self, LeaseRow, key_rows_after, leased_key, row_key};
use crate::machine::metadata::VERSION_2;
use crate::machine::{Context, corrupt};
use crate::storage::Table;
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Removes a lease and its keys, under one revision. A lease with very many keys takes several
/// commands.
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
    /// How many keys the lease had when this command ended it. That includes the keys that are left
    /// to later commands, which report 0. At cluster version 1, each command reports its own batch.
    pub deleted: u64,
    /// Whether the lease has more keys.
    pub more: bool,
}

stored!(RevokeLeaseOutcome { revision, deleted, more });

impl ReplicatedCommand for RevokeLease {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn space_use(&self) -> SpaceUse {
        SpaceUse::Frees
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        leases::authorize(context, self.lease)?;

        let Some(revocation) = Revocation::prepare(context, self.lease)? else {
            return Err(Rejection::LeaseNotFound { lease: self.lease }.into());
        };
        let has_ended_before = LeaseRow::decode(&revocation.row)?.is_ending();
        let mut outcome = revocation.commit(context)?;

        // The leader removes batches of an ending lease too, so the caller cannot add up its own.
        if context.metadata.cluster_version >= VERSION_2 {
            if has_ended_before {
                outcome.deleted = 0;
            } else if outcome.more {
                // An attempt that is about to exceed its cost limit must not count for nothing.
                context.rows.check_remaining(context.batch.cost())?;
                outcome.deleted = count_keys(context, self.lease)?;
            }
        }
        Ok(Outcome::LeaseRevoked(outcome).into())
    }
}

/// Counts the keys that `lease` had before this command.
///
/// This is not metered, or a large lease could not be revoked. Only the command that ends the
/// lease counts, which costs far less than it did to attach the keys.
fn count_keys(context: &Context<'_>, lease: LeaseId) -> Result<u64> {
    let (start, end) = key_rows_after(lease, None);
    let start = start.as_ref().map(AsRef::as_ref);
    let end = end.as_ref().map(AsRef::as_ref);

    let mut count = 0;
    for row in context.rows.unmetered().scan(Table::System, start, end)? {
        row?;
        count += 1;
    }
    Ok(count)
}

/// The next batch in the removal of a lease and its keys.
pub(super) struct Revocation {
    lease: LeaseId,
    row: Bytes,
    pub(super) removal: RemovalBatch,
}

impl Revocation {
    /// Reads the keys of the batch. Returns `None` if there is no such lease.
    pub(super) fn prepare(context: &Context<'_>, lease: LeaseId) -> Result<Option<Self>> {
        let Context { metadata, rows: store, .. } = context;
        let Some(row) = store.get(Table::System, &row_key(lease))? else { return Ok(None) };

        let (start, end) = key_rows_after(lease, None);
        let keys = store.scan(Table::System, &start, &end)?.map(|found| {
            let (row_key, _) = found?;
            let key = leased_key(row_key)?;
            match kv::current(metadata, store, &key)? {
                Some(current) => Ok((key, current)),
                None => Err(corrupt("a leased key", "the key does not exist").into()),
            }
        });

        let keys_max = u64::MAX;
        let removal = RemovalBatch::take(store, keys, keys_max)?;
        Ok(Some(Self { lease, row, removal }))
    }

    /// Removes the keys of the batch, and the lease if they were its last ones.
    pub(super) fn commit(self, context: &mut Context<'_>) -> Result<RevokeLeaseOutcome> {
        let Self { lease, row, removal: RemovalBatch { removals, more } } = self;
        let Context { metadata, batch, .. } = context;

        let deleted = removals.len() as u64;
        let revision = kv::commit(metadata, batch, removals);

        if more {
            leases::mark_ending(batch, lease, row)?;
        } else {
            batch.change(Table::System, row_key(lease), Some(row), None);
            metadata.leases -= 1;
        }
        Ok(RevokeLeaseOutcome { revision, deleted, more })
    }
}

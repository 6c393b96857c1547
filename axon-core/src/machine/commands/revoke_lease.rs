//! Revokes a lease at the request of a client.

use super::outcome::stored;
use super::{CommandResult, Outcome, ReplicatedCommand};
use crate::machine::leases::{self, LeaseEnd};
use crate::machine::{Context, ReadRows};
use crate::storage::Result;
use crate::types::{LeaseId, Revision};
use serde::{Deserialize, Serialize};

/// Removes a lease and its keys, under one revision. See [`leases::end`].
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
        let outcome = match leases::end(context, self.lease)? {
            Some(LeaseEnd { revision, deleted, more }) => {
                Outcome::LeaseRevoked(RevokeLeaseOutcome { revision, deleted, more })
            }
            None => Outcome::LeaseNotFound(self.lease),
        };
        Ok(outcome.into())
    }
}

//! Creates a lease.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, check_lease, check_ttl};
use crate::error::Rejection;
use crate::machine::abort::Result;
use crate::machine::{Context, leases};
use crate::types::{LeaseId, Limits};
use serde::{Deserialize, Serialize};

/// Creates a lease without keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantLease {
    /// Its id; `None`: the cluster chooses one.
    pub lease: Option<LeaseId>,
    /// The time to live.
    pub ttl_millis: u64,
    /// Whether the lease ends with its lock key.
    pub for_lock: bool,
}

impl ReplicatedCommand for GrantLease {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn check(&self, _: &Limits) -> Checked {
        if let Some(lease) = self.lease {
            check_lease(lease)?;
        }
        check_ttl(self.ttl_millis)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // Otherwise a user could take the id of an ended lease, whose former holder would then keep
        // the new lease alive.
        if self.lease.is_some_and(leases::is_reserved) && context.restricted_author()?.is_some() {
            return Err(Rejection::LeaseIdReserved.into());
        }

        let Context { metadata, rows: store, batch, index, .. } = context;
        let lease = match self.lease {
            Some(lease) if leases::read(store, lease)?.is_some() => {
                return Err(Rejection::LeaseExists { lease }.into());
            }
            Some(lease) => lease,
            None => leases::choose_id(metadata, store, *index, batch.position)?,
        };

        leases::grant(context, lease, self.ttl_millis, self.for_lock)?;
        Ok(Outcome::LeaseGranted(lease).into())
    }
}

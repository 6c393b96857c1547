//! Creates a lease.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, check_lease, check_ttl};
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
}

impl ReplicatedCommand for GrantLease {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn check(&self, _: &Limits) -> Checked {
        self.lease.map_or(Ok(()), check_lease)?;
        check_ttl(self.ttl_millis)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Context { metadata, rows: store, batch, index, .. } = context;
        let lease = match self.lease {
            Some(lease) if leases::read(store, lease)?.is_some() => {
                return Ok(Outcome::LeaseExists(lease).into());
            }
            Some(lease) => lease,
            None => leases::choose_id(metadata, store, *index, batch.position, 0)?,
        };

        leases::grant(context, &[(lease, self.ttl_millis)])?;
        Ok(Outcome::LeaseGranted(lease).into())
    }
}

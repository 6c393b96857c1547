//! Announces the advisory lock of a transaction to all replicas.
//!
//! It changes no state. The log only gives all replicas the same order of locks
//! ([`AdvisoryLocks`](crate::mvcc::AdvisoryLocks)).

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, check_range};
use crate::error::{Limit, Rejection};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::txn::{AdvisoryLock, at_most};
use crate::types::Limits;
use bytes::Bytes;

/// An advisory lock, as it was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedLock {
    /// The lock.
    pub lock: AdvisoryLock,
    /// The user who takes it, if known.
    pub author: Option<Bytes>,
}

impl AdvisoryLock {
    pub(crate) fn check_range_count(&self) -> std::result::Result<(), Rejection> {
        at_most(Limit::LockedRanges, self.ranges.len(), Self::RANGES_MAX)
    }
}

impl ReplicatedCommand for AdvisoryLock {
    fn space_use(&self) -> SpaceUse {
        // A transaction that deletes may need it.
        SpaceUse::Frees
    }

    fn check(&self, limits: &Limits) -> Checked {
        self.check_range_count()?;
        self.ranges.iter().try_for_each(|range| check_range(range, limits))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let author = context.batch.author.clone();
        context.batch.advisory_lock = Some(AnnouncedLock { lock: self, author });
        Ok(Outcome::Done.into())
    }
}

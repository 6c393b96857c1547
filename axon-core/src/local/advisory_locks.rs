//! Lets writes wait for the [advisory locks](AdvisoryLock) of transactions.
//!
//! Correctness does not depend on these locks, so a wait for one may simply time out.

use super::Local;
use crate::error::Error;
use crate::runtime;
use crate::status::write_timer::{WritePhase, WriteTimer};
use crate::store::{Deadline, Write};
use crate::txn::{self, AdvisoryLock};
use crate::types::KeyRange;
use std::time::Duration;

impl Local {
    /// Waits for the locks that are held on the keys of `write`, except for the writer's `own`.
    /// Returns what is left of `timeout`: at least half of it, because a lock must not make a write
    /// fail.
    pub(super) async fn yield_to_locks(
        &self,
        write: &Write,
        own: Option<u64>,
        timer: &WriteTimer,
        timeout: Duration,
    ) -> Duration {
        let Ok(replica) = self.handle.replica() else { return timeout };
        let locks = replica.context.state.advisory_locks();
        if locks.is_empty() {
            return timeout;
        }

        timer.enter(WritePhase::AdvisoryLock, runtime::now());
        let deadline = Deadline::after(timeout);
        let ranges = written_ranges(write);
        let _ =
            Box::pin(tokio::time::timeout(timeout / 2, locks.wait_for_others(&ranges, own))).await;
        deadline.left()
    }

    /// Waits until `lock`, which is in the log, is granted, or for half of the time that is left.
    pub(super) async fn wait_for_lock(
        &self,
        lock: &AdvisoryLock,
        deadline: Deadline,
    ) -> Result<(), Error> {
        // A request without ranges releases the lock, so there is nothing to wait for.
        if lock.ranges.is_empty() {
            return Ok(());
        }

        // A follower may get the outcome before it has applied the entry, and would not know the
        // lock yet.
        let replica = self.handle.replica()?;
        replica.client.linearize(deadline.left()).await?;

        let waiting = replica.context.state.advisory_locks().wait_for_own(lock.id);
        let _ = tokio::time::timeout(deadline.left() / 2, waiting).await;
        Ok(())
    }
}

/// Returns the keys that `write` may change, as far as it names them.
fn written_ranges(write: &Write) -> Vec<KeyRange> {
    match write {
        Write::Put { key, .. } | Write::Delete { key } => vec![KeyRange::key(key)],
        Write::DeleteBatch(range) => vec![range.clone()],
        Write::Txn(txn) => txn::written_ranges(txn.then.iter().chain(&txn.or_else)),
        Write::Commit(commit) => txn::written_ranges(&commit.writes),
        Write::GrantLease { .. } | Write::RevokeLease(_) | Write::AdvisoryLock(_) => Vec::new(),
    }
}

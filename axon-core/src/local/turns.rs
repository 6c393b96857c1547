//! Lets writes wait for the [turns](KeyTurn) of transactions.
//!
//! A *turn* is a short time in which other writes of some keys wait, so that a transaction can read
//! them and commit without a conflict. It guarantees nothing, so a wait for one may simply time
//! out.

use super::Local;
use crate::error::Error;
use crate::runtime;
use crate::status::write_timer::{WritePhase, WriteTimer};
use crate::store::{Deadline, Write};
use crate::txn::{self, KeyTurn};
use crate::types::KeyRange;
use std::time::Duration;

impl Local {
    /// Waits for the running turns on the keys of `write`, except for the writer's `own`. Returns
    /// what is left of `timeout`: at least half of it, because a turn must not make a write fail.
    pub(super) async fn yield_to_turns(
        &self,
        write: &Write,
        own: Option<u64>,
        timer: &WriteTimer,
        timeout: Duration,
    ) -> Duration {
        let Ok(replica) = self.handle.replica() else { return timeout };
        let turns = replica.reader().turns();
        if turns.is_empty() {
            return timeout;
        }

        timer.enter(WritePhase::AdvisoryLock, runtime::now());
        let deadline = Deadline::after(timeout);
        let ranges = written_ranges(write);
        let _ =
            Box::pin(tokio::time::timeout(timeout / 2, turns.wait_for_others(&ranges, own))).await;
        deadline.left()
    }

    /// Waits until `turn`, which is in the log, has begun, or for half of the time that is left.
    pub(super) async fn wait_for_turn(
        &self,
        turn: &KeyTurn,
        deadline: Deadline,
    ) -> Result<(), Error> {
        // A `KeyTurn` without ranges ends a turn, so nothing will begin.
        if turn.ranges.is_empty() {
            return Ok(());
        }

        // A follower may get the outcome before it has applied the entry, and would not know the
        // turn yet.
        let replica = self.handle.replica()?;
        replica.linearize(deadline.left()).await?;

        let waiting = replica.reader().turns().wait_for_own(turn.id);
        let _ = tokio::time::timeout(deadline.left() / 2, waiting).await;
        Ok(())
    }
}

/// Returns the keys that `write` may change, as far as it names them.
fn written_ranges(write: &Write) -> Vec<KeyRange> {
    match write {
        Write::Put { key, .. } | Write::Delete { key } => vec![KeyRange::key(key)],
        Write::DeleteStep(range) => vec![range.clone()],
        Write::Txn(txn) => txn::written_ranges(txn.then.iter().chain(&txn.or_else)),
        Write::Commit(commit) => txn::written_ranges(&commit.writes),
        Write::GrantLease { .. } | Write::RevokeLease(_) | Write::Turn(_) => Vec::new(),
    }
}

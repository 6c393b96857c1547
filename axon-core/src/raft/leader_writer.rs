//! Writes commands to the log when this replica is the leader.
//!
//! Local and forwarded commands enter the log the same way. But forwarded ones are decoded and
//! checked first: every replica would halt at a command that it cannot decode, and again at each
//! restart.

use super::clocks::Clocks;
use super::disk_guard::{DiskGuard, Verdict};
use super::engine::types::{Proposal, halted, without_log};
use super::peers::message::{BatchReply, BatchTraces, Proposed};
use super::peers::network::SYNC_DEADLINE;
use super::reader::RaftReader;
use crate::error::{Error, ErrorOutcome};
use crate::machine::commands::{self, Command, LoggedCommand, Outcome, packed};
use crate::runtime::trace::Trace;
use crate::runtime::{self, codec};
use crate::sizes::Sizes;
use crate::status::write_timer::SlowLog;
use crate::status::{ReplicaCounters, WritePhase};
use bytes::Bytes;
use futures_util::StreamExt;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::WriteOption;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The longest time for a housekeeping command.
const HOUSEKEEPING_DEADLINE: Duration = Duration::from_secs(5);

/// Admits commands, stamps them, and appends them to this leader's log.
pub(crate) struct LeaderWriter {
    pub(super) raft: Arc<RaftReader>,
    pub(crate) disk_guard: Arc<DiskGuard>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) counters: Arc<ReplicaCounters>,
    pub(super) slow_log: SlowLog,
}

impl LeaderWriter {
    /// Holds back the reads and writes of callers, or lets them pass again.
    pub(crate) fn set_resuming(&self, is_resuming: bool) {
        self.raft.is_resuming.store(is_resuming, Ordering::Release);
    }

    /// Writes commands to the local log. Returns one result per command, in order.
    ///
    /// Not cancel safe: the commands may still be applied after this future is dropped.
    pub(crate) async fn write_local(&self, commands: Vec<Bytes>) -> BatchReply {
        let mut verdicts = Vec::with_capacity(commands.len());
        let mut admitted = Vec::with_capacity(commands.len());
        for command in commands {
            let verdict = self.disk_guard.check(&command);
            if verdict == Verdict::Admitted {
                admitted.push(command);
            }
            verdicts.push(verdict);
        }

        let BatchReply { results: appended, mut phases } = self.append(admitted).await;

        // Hold the reply until the next tick, which renews the budget for disk space. Otherwise the
        // sender would repeat these commands in vain until then.
        let are_all_deferred = verdicts.iter().all(|verdict| *verdict == Verdict::Deferred);
        if are_all_deferred && !verdicts.is_empty() {
            let begun = runtime::now();
            self.disk_guard.next_tick().await;
            phases.push((WritePhase::DiskSpace, begun.elapsed()));
        }

        let mut appended = appended.into_iter();
        let results = verdicts.into_iter().map(|verdict| match verdict {
            Verdict::Admitted => appended.next().unwrap_or(Proposed::Unknown),
            Verdict::Deferred => Proposed::Deferred,
            Verdict::Rejected => Proposed::DiskFull,
        });
        BatchReply { results: results.collect(), phases }
    }

    /// Appends admitted commands to the log, and waits until they are applied.
    async fn append(&self, commands: Vec<Bytes>) -> BatchReply {
        let total = commands.len();
        if total == 0 {
            return BatchReply::default();
        }

        let begun = runtime::now();
        self.raft.state.throttle_writes().await;
        let submitted = runtime::now();
        let mut phases = vec![(WritePhase::Throttle, submitted - begun)];

        // Without a quorum, keep the commands out of the log. Their callers then learn that they
        // were not applied, instead of getting an unknown outcome.
        if !self.raft.peers.is_acknowledged() || self.raft.is_resuming() {
            return BatchReply { results: vec![Proposed::NotLeader; total], phases };
        }

        let entries = packed::pack(&commands);
        let counts: Vec<usize> = entries.iter().map(|entry| packed::count(entry)).collect();
        assert_eq!(counts.iter().sum::<usize>(), total, "packing loses or adds commands");

        let stamp = self.clocks.stamp();
        let proposals = entries.into_iter().map(|command| Proposal { stamp, command });
        let writing = self.raft.core.client_write_many(proposals, WriteOption::default());
        let Ok(responses) = without_log(writing).await else {
            return BatchReply { results: vec![Proposed::Stopped; total], phases };
        };

        // openraft responds once for each entry, and a failure applies to all of its commands. The
        // outer error means that the Raft core has stopped; the inner one is that of the entry.
        let mut responses = responses.fuse();
        let mut results = Vec::with_capacity(total);
        let mut last_applied = None;
        for count in counts {
            let failure = match responses.next().await {
                Some(Ok(Ok(applied))) => {
                    assert_eq!(applied.response.len(), count, "the outcomes are of another entry");
                    last_applied = Some(applied.log_id.index);
                    results.extend(applied.response.into_iter().map(Proposed::Done));
                    continue;
                }
                // A new leader also returns this until it has reached a quorum.
                Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => Proposed::NotLeader,
                Some(Ok(Err(_))) | None => Proposed::Unknown,
                Some(Err(_)) => Proposed::Stopped,
            };
            results.extend(std::iter::repeat_n(failure, count));
        }

        match last_applied {
            Some(index) => phases.extend(self.raft.log.phases_of(index, submitted)),
            None => phases.push((WritePhase::Leader, submitted.elapsed())),
        }
        BatchReply { results, phases }
    }

    /// Writes a decision of the leader of `term` to the log. Returns its outcome, or `None` if the
    /// term has ended.
    ///
    /// Decisions are written in the order of the calls, and never in another term.
    pub(crate) async fn write_in_term(
        &self,
        term: u64,
        command: &LoggedCommand,
    ) -> Result<Option<Outcome>, Error> {
        let proposal = Proposal { stamp: self.clocks.stamp(), command: packed::single(command) };
        let (responder, written) = OneshotResponder::new_pair();
        let write = self.raft.core.write(proposal).with_leader(term).responder(responder);
        without_log(write.into_future()).await.map_err(|fatal| halted(&fatal))?;

        match written.await {
            Ok(Ok(mut response)) => Ok(response.data.pop()),
            _ => Ok(None),
        }
    }

    /// Writes a command of this leader's [housekeeping](super::disk_guard), as soon as
    /// there is room for it, and waits until it is applied. The command must be safe to apply
    /// twice.
    pub(crate) async fn write_housekeeping(&self, command: Command) -> Result<(), Error> {
        let begun = runtime::now();
        match tokio::time::timeout(HOUSEKEEPING_DEADLINE, self.admit_housekeeping(command)).await {
            Ok(Ok(Some(_))) => Ok(()),
            Ok(Err(error)) => Err(error),
            Ok(Ok(None)) | Err(_) => Err(self.raft.unavailable(begun, ErrorOutcome::Unknown)),
        }
    }

    /// Returns the outcome of `command`, or `None` if this replica does not lead a quorum.
    async fn admit_housekeeping(&self, command: Command) -> Result<Option<Outcome>, Error> {
        while !self.disk_guard.allows_housekeeping() {
            self.disk_guard.next_tick().await;
        }
        self.disk_guard.charge_housekeeping();
        self.raft.state.throttle_writes().await;

        // Any entry ends the downtime, so none may come before the expiry clock has counted it.
        if !self.raft.peers.is_acknowledged() || !self.clocks.expiry.is_synchronized() {
            return Ok(None);
        }
        self.write_in_term(self.raft.term(), &LoggedCommand::repeatable(command)).await
    }

    /// Serves a batch that the replica named `from` forwarded, and returns the encoded results.
    pub(crate) async fn serve_forwarded(
        &self,
        commands: Vec<Bytes>,
        traces: &BatchTraces,
        from: &str,
    ) -> Bytes {
        let begun = runtime::now();
        self.counters.forwarded_in.fetch_add(commands.len() as u64, Ordering::Relaxed);

        let mut reply = if self.raft.is_leader() {
            self.check_and_write(commands).await
        } else {
            BatchReply::not_leader(commands.len())
        };

        self.slow_log.log_forwarded(from, &reply.phases);
        for (position, trace) in traces {
            if let Some(result) = reply.results.get(*position) {
                log_result(&self.raft.peers.myself().name, from, trace, begun.elapsed(), result);
            }
        }

        drop_large_results(&mut reply.results);
        codec::encode(&reply)
    }

    /// Writes the valid commands of a forwarded batch, and refuses the others.
    async fn check_and_write(&self, commands: Vec<Bytes>) -> BatchReply {
        let cluster_version = self.raft.state.cluster_version();
        let mut rejected = Vec::new();
        let mut valid = Vec::with_capacity(commands.len());
        for (position, encoded) in commands.into_iter().enumerate() {
            match commands::check(&encoded, cluster_version) {
                Ok(()) => valid.push(encoded),
                Err(reason) => rejected.push((position, reason)),
            }
        }

        let mut reply = self.write_forwarded(valid).await;

        // The positions ascend, so all results before each one are already in place.
        for (position, reason) in rejected {
            tracing::warn!("rejected a forwarded command: {reason}");
            reply.results.insert(position, Proposed::Refused(reason));
        }
        reply
    }

    async fn write_forwarded(&self, commands: Vec<Bytes>) -> BatchReply {
        let total = commands.len();
        let write = self.write_local(commands);
        tokio::time::timeout(SYNC_DEADLINE, write).await.unwrap_or_else(|_| BatchReply {
            results: vec![Proposed::Unknown; total],
            phases: vec![(self.raft.log.oldest_unapplied_phase(), SYNC_DEADLINE)],
        })
    }
}

/// Logs the result of a forwarded write that has a trace id.
fn log_result(node: &str, from: &str, trace: &Trace, took: Duration, result: &Proposed) {
    let millis = took.as_millis() as u64;
    match result {
        Proposed::Done(_) => {
            tracing::debug!(node, from, request_id = %trace, millis, "a forwarded write completed");
        }
        // The sender sends it again, to the right replica.
        Proposed::NotLeader => {
            tracing::debug!(node, from, request_id = %trace, millis, "a forwarded write arrived, but this replica is not the leader");
        }
        Proposed::Deferred => {
            tracing::debug!(node, from, request_id = %trace, millis, "a forwarded write is waiting for disk space");
        }
        // The sender reports the reason to its caller.
        Proposed::Refused(_) | Proposed::DiskFull => {
            tracing::debug!(node, from, request_id = %trace, millis, "a forwarded write was rejected");
        }
        Proposed::Unknown | Proposed::Stopped => {
            tracing::warn!(node, from, request_id = %trace, millis, "a forwarded write has an unknown outcome");
        }
    }
}

/// Drops the results that would make a reply too large for a frame. The sender retries those
/// commands, and the outcome of a retry comes without key-values (`machine/commands/outcome.rs`).
fn drop_large_results(results: &mut [Proposed]) {
    let mut left = Sizes::current().reply_bytes;
    for result in results {
        let Proposed::Done(outcome) = result else { continue };
        match left.checked_sub(outcome.key_value_bytes()) {
            Some(remaining) => left = remaining,
            None => *result = Proposed::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::commands::{OpOutcome, Outcome, TxnOutcome};
    use crate::transport::FRAME_BYTES_MAX;
    use crate::types::{KeyValue, Revision};

    #[test]
    fn a_reply_with_many_large_results_fits_into_a_frame() {
        let key_value = KeyValue {
            key: Bytes::from("k"),
            value: Bytes::from(vec![0; 1 << 20]),
            create_revision: Revision(1),
            mod_revision: Revision(1),
            version: 1,
            lease: None,
            expires_at: None,
            is_data: false,
            is_outer_lock_key: false,
        };
        let large = |key_values| {
            let results = vec![OpOutcome::Got(Some(key_value.clone())); key_values];
            let inner = OpOutcome::Txn { succeeded: true, results };
            let txn = TxnOutcome { succeeded: true, revision: Revision(1), results: vec![inner] };
            Proposed::Done(Outcome::Txn(txn))
        };

        let mut results = vec![large(3), large(3), large(3), Proposed::NotLeader, large(1)];
        results.extend(vec![large(3); 50]);
        results.push(Proposed::Done(Outcome::Done));
        drop_large_results(&mut results);

        assert!(codec::encode(&results).len() < FRAME_BYTES_MAX);
        let kept = |at: usize| matches!(results[at], Proposed::Done(_));
        assert_eq!([0, 1, 2, 4, 54, 55].map(kept), [true, true, false, true, false, true]);
        assert!(matches!(results[2], Proposed::Unknown), "the sender asks for it again");
        assert!(matches!(results[3], Proposed::NotLeader));
    }
}

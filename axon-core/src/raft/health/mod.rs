//! The health of this replica: whether it can serve, and what it tells the others.
//!
//! | question | answered by |
//! |---|---|
//! | Has it halted? Does it accept calls? Is it ready? | [`Health`], below |
//! | Is its disk slow or stalled? | [`disk_speed`] |
//! | Are its files quarantined, deleted, or scrubbed? | [`files`] |
//! | What should an operator look at? | [`findings`] |
//! | What does it report to its peers, and they to it? | [`report`] |
//! | Can an upgrade be finished? | [`upgrade`] |
//!
//! Each value in [`HealthSources`] is published by the task that produces it.
//!
//! The verdict on the whole cluster is a pure function of the reports. It is part of the public API
//! (`status/health/`), so that the dashboard and `axon doctor` reach the same verdict.

pub(crate) mod disk_speed;
pub(crate) mod files;
pub(crate) mod findings;
mod report;
pub(crate) mod upgrade;

use super::archiving::ArchivingState;
use super::clocks::Clocks;
use super::disk_guard::DiskGuard;
use super::engine::members::{Candidates, MemberEntry, wants_more_voters};
use super::engine::snapshot::incoming::IncomingSnapshots;
use super::peers::Peers;
use super::reader::RaftReader;
use super::ticker::Ticks;
use crate::config::Config;
use crate::error::{Error, ErrorKind, ErrorOutcome, StorageError};
use crate::fencing::{Fence, Hold};
use crate::mvcc::{Checkpointer, StateReader};
use crate::runtime;
use crate::status::{DiskStatus, Finding};
use crate::storage::disk::DiskSpace;
use crate::types::{Member, NodeId};
use files::{FileHealth, RefusedSnapshot, Scrubbed};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Unused bytes in the state file that are normal even on a full disk.
const UNUSED_BYTES_MAX: u64 = 128 << 20;
/// On a small disk, that limit is the size of the disk divided by this.
const UNUSED_DIVISOR: u64 = 8;

/// What the replica's tasks have found.
pub(super) struct HealthSources {
    /// From `tasks/fencing.rs`.
    pub(super) fence: watch::Receiver<Fence>,
    /// From [`findings`].
    pub(super) findings: watch::Receiver<Findings>,
    /// From `tasks/scrub.rs`.
    pub(super) last_scrub: watch::Receiver<Option<Scrubbed>>,
    /// From the receiver of snapshots.
    pub(super) refused_snapshot: watch::Receiver<Option<RefusedSnapshot>>,
    /// From the archiver.
    pub(super) archiving: watch::Receiver<ArchivingState>,
    /// Whether an orderly shutdown has begun.
    pub(super) stopping: watch::Receiver<bool>,
}

/// The result of the last round of checks.
#[derive(Default)]
pub(crate) struct Findings {
    /// The lasting findings of this replica, which go into its report.
    own: Vec<Finding>,
    /// The findings about the cluster that have lasted long enough for an alert.
    alerts: Vec<Finding>,
}

/// Judges the health of a replica.
pub(crate) struct Health {
    pub(super) raft: Arc<RaftReader>,
    pub(super) reader: StateReader,
    pub(super) checkpointer: Checkpointer,
    pub(super) peers: Arc<Peers>,
    pub(super) disk_guard: Arc<DiskGuard>,
    pub(super) files: Arc<FileHealth>,
    pub(crate) clocks: Arc<Clocks>,
    pub(super) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(super) config: Arc<Config>,
    /// The entry that this replica should have in the membership.
    pub(super) own_entry: Member,
    pub(super) sources: HealthSources,
}

impl Health {
    /// Returns why this replica cannot serve linearizable reads now, if it cannot.
    pub(crate) fn readiness(&self) -> Result<(), Error> {
        let not_ready = |reason: &str| Err(Error::NotReady { reason: reason.into() });

        let failure = self.fault().or_else(|| self.files.corrupt_error());
        if let Some(error) = failure.or_else(|| self.paused()) {
            return Err(self.unless_repairing(error));
        }
        self.check_not_fenced()?;

        // A new replica gets the membership with its first snapshot, and knows no leader before.
        let registered = self.raft.member(self.raft.id());
        if registered.is_none() && self.incoming_snapshots.is_active() {
            return not_ready("receiving a snapshot from the leader");
        }
        if self.raft.active_leader().is_none() {
            return match self.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
                // Raft still remembers a leader, but it is not active, and nothing was waited for.
                Error::Timeout { outcome, .. } => Err(Error::NoLeader { outcome }),
                error => Err(error),
            };
        }
        self.check_leader_reachable()?;

        let Some(registered) = registered else { return not_ready("not a member yet") };

        // If it were ready, a new cluster would look complete while it has a single voter.
        // A restart of that voter would then stop the whole cluster.
        if registered.is_standby() && self.has_vacant_vote() {
            return not_ready("not promoted to voter yet");
        }

        // Otherwise clients and peers would be sent to its old address.
        if registered.member != self.own_entry {
            return not_ready("the membership does not have this replica's current address yet");
        }

        let is_resuming = self.raft.is_leader() && self.raft.is_resuming();
        if is_resuming && self.reader.view().metadata().expiring_keys > 0 {
            return not_ready("deleting the keys that expired during an outage");
        }

        match self.raft.measure_lag() {
            Some(reason) => not_ready(&reason),
            None => Ok(()),
        }
    }

    /// Returns the error that halted the replica, if any.
    pub(crate) fn fault(&self) -> Option<Error> {
        if self.files.is_deleted() {
            return None;
        }
        if let Some(error) = self.reader.faults().borrow().as_ref() {
            return Some(Error::Halted { cause: error.to_string() });
        }
        self.raft.failure()
    }

    /// Waits until the replica halts; returns the first cause.
    pub(crate) async fn faulted(&self, mut ticks: Ticks) -> Error {
        let mut faults = self.reader.faults();
        loop {
            if let Some(fault) = self.fault() {
                return fault;
            }

            // Polling is cheaper than waiting for the metrics, which change with every entry.
            tokio::select! {
                _ = faults.changed() => {}
                () = ticks.next() => {}
            }
        }
    }

    /// Returns the failure of the state or of the log, if that is why the replica has halted.
    pub(crate) fn storage_fault(&self) -> Option<StorageError> {
        self.reader.fault_latch().check().err().or_else(|| self.raft.log_failure())
    }

    /// Fails if this replica has stopped after a fault.
    pub(crate) fn check_running(&self) -> Result<(), Error> {
        match self.fault() {
            Some(fault) => Err(self.unless_repairing(fault)),
            None => Ok(()),
        }
    }

    /// Makes `error` retryable if it says that this replica has stopped, but a repair follows.
    pub(crate) fn unless_repairing(&self, error: Error) -> Error {
        let is_repairing = self.files.is_replaced()
            || self.files.corrupt.get().is_some()
            || self.storage_fault().is_some_and(|fault| fault.is_corrupt());
        if is_repairing && error.kind() == ErrorKind::Stopped {
            return Error::NoLeader { outcome: error.outcome() };
        }
        error
    }

    /// Returns the damage for which this replica needs a repair (`tasks/repair.rs`).
    pub(crate) fn damage(&self) -> Option<&StorageError> {
        self.reader.damage()
    }

    /// Reports whether another voter should lead. A damaged replica cannot send a snapshot.
    pub(crate) fn prefers_follower(&self) -> bool {
        self.config.prefers_follower() || self.damage().is_some()
    }

    /// Fails if requests to the leader fail. Its heartbeats may still arrive, on its own
    /// connection.
    pub(crate) fn check_leader_reachable(&self) -> Result<(), Error> {
        match self.raft.leader() {
            Some(leader) if self.peers.is_unreachable(leader.id) => {
                let reason =
                    format!("cannot reach the leader {}: use another replica", leader.member.name);
                Err(Error::NotReady { reason })
            }
            _ => Ok(()),
        }
    }

    /// Reports whether this standby is about to get a vacant vote, or replaces a voter.
    fn has_vacant_vote(&self) -> bool {
        let is_namesake =
            |id| self.raft.member(id).is_some_and(|entry| entry.member.name == self.config.name);
        let voters = self.raft.voters();

        // Only the later of two standbys waits, so that the earlier one stays ready. One that has
        // not been pinged yet is probably ready.
        let unreachable = self.peers.unreachable();
        let is_earlier_and_ready = |entry: &&MemberEntry| {
            let is_ready = match self.peers.report(entry.id) {
                Some(report) if report.pong.is_stopping => false,
                Some(report) => report.is_alive() && report.pong.health.unready.is_none(),
                None => !unreachable.contains(&entry.id),
            };
            entry.is_standby() && entry.id < self.raft.id() && is_ready
        };
        let may_be_listed =
            |id: &NodeId| self.peers.report(*id).is_none_or(|report| report.pong.is_listed);
        let standbys = 1 + self.raft.members().iter().filter(is_earlier_and_ready).count();
        let candidates = Candidates {
            lasting: if self.clocks.is_cluster_new() { standbys } else { 0 },
            are_listed: self.config.is_listed() && voters.iter().all(may_be_listed),
        };

        wants_more_voters(voters.len(), self.raft.voters_wanted(), candidates)
            || voters.into_iter().any(is_namesake)
    }

    /// Returns an error with the reason if this replica accepts no commands because of its disk.
    pub(crate) fn paused(&self) -> Option<Error> {
        let reason = if self.disk_guard.is_stalled() {
            "disk I/O is stalled: use another replica"
        } else if self.disk_guard.policy().pauses_replication {
            "the disk is full, and writes are paused until space is freed: use another replica"
        } else {
            return self.files.check_not_deleted().err();
        };
        Some(Error::NotReady { reason: reason.into() })
    }

    /// Fails if this replica must not serve, because there may be another history.
    pub(crate) fn check_not_fenced(&self) -> Result<(), Error> {
        match &self.sources.fence.borrow().reason {
            Some(reason) => Err(Error::NotReady { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the configured addresses at which other clusters were found.
    pub(crate) fn other_clusters(&self) -> BTreeSet<String> {
        self.sources.fence.borrow().other_clusters.clone()
    }

    /// Returns why this replica does not serve, if that is because of `hold`.
    fn held_by(&self, hold: Hold) -> Option<String> {
        let fence = self.sources.fence.borrow();
        if fence.hold == Some(hold) { fence.reason.clone() } else { None }
    }

    /// Returns the space of the disk, if it is monitored.
    pub(crate) fn disk_status(&self) -> Option<DiskStatus> {
        let policy = self.disk_guard.policy();
        let low = policy.own.is_low();
        policy.space.map(|DiskSpace { free, total }| DiskStatus { free, total, low })
    }

    /// Returns the size of a snapshot that did not fit, if this replica has made no progress since.
    pub(crate) fn refused_snapshot_bytes(&self) -> Option<u64> {
        let refused = (*self.sources.refused_snapshot.borrow())?;
        (refused.applied == *self.reader.applied().borrow()).then_some(refused.bytes)
    }

    /// Returns the unused bytes in the state file, if the disk is low and they take a large part of
    /// it. The file has then had no space to shrink.
    pub(crate) fn unreclaimed_bytes(&self) -> Option<u64> {
        let disk = self.disk_status()?;
        let unused_bytes = self.checkpointer.reusable_bytes();

        let normal_bytes = UNUSED_BYTES_MAX.min(disk.total / UNUSED_DIVISOR);
        (disk.low && unused_bytes > normal_bytes).then_some(unused_bytes)
    }

    /// Returns the findings about the cluster that have lasted long enough for an alert.
    pub(crate) fn alerts(&self) -> Vec<Finding> {
        self.sources.findings.borrow().alerts.clone()
    }

    /// Returns what the archiver has last reported.
    pub(super) fn archiving(&self) -> watch::Ref<'_, ArchivingState> {
        self.sources.archiving.borrow()
    }
}

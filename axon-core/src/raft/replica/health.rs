//! Whether this replica can serve, and the reports from which the health of its cluster follows.
//!
//! Each replica describes itself in a report, which travels with its replies to pings.
//! `status/health/` judges these reports.

use super::Replica;
use crate::error::{Error, ErrorKind, ErrorOutcome, StorageError};
use crate::raft::engine::members::MemberEntry;
use crate::raft::leader::halted;
use crate::raft::peers::message::Pong;
use crate::raft::peers::{PeerReport, watch_each_other};
use crate::runtime::{self, lock};
use crate::status::{ClusterView, DiskState, Finding, MemberReport, MemberView};
use crate::types::NodeId;
use openraft::async_runtime::WatchReceiver;

impl Replica {
    /// Returns the leader, unless it is silent or has no quorum. Raft itself remembers the last one
    /// until an election succeeds.
    pub(crate) fn active_leader(&self) -> Option<MemberEntry> {
        if self.peers.quorum().lost || self.peers.is_leader_silent() {
            return None;
        }
        self.leader()
    }

    /// Returns why this replica cannot serve linearizable reads now, if it cannot.
    pub(crate) fn readiness(&self) -> Result<(), Error> {
        let not_ready = |reason: &str| Err(Error::NotReady { reason: reason.into() });

        let failure = self.fault().or_else(|| self.state_health.corrupt_error());
        if let Some(error) = failure.or_else(|| self.paused()) {
            return Err(self.unless_repairing(error));
        }
        self.check_not_fenced()?;

        // A new replica gets the membership with its first snapshot, and knows no leader before.
        let registered = self.member(self.id());
        if registered.is_none() && self.incoming_snapshots.is_active() {
            return not_ready("receiving a snapshot from the leader");
        }
        if self.active_leader().is_none() {
            return match self.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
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

        let is_resuming = self.is_leader() && self.expiry_clock().has_backlog();
        if is_resuming && self.reader.view().metadata().expiring_keys > 0 {
            return not_ready("deleting the keys that expired during an outage");
        }

        match self.measure_lag() {
            Some(reason) => not_ready(&reason),
            None => Ok(()),
        }
    }

    /// Returns the error that halted the replica, if any.
    pub(crate) fn fault(&self) -> Option<Error> {
        if self.state_health.is_deleted() {
            return None;
        }
        if let Some(error) = self.reader.faults().borrow().as_ref() {
            return Some(Error::Halted { cause: error.to_string() });
        }

        // The Raft core notices a failed log only with its next write, so ask the log, too. Ask it
        // first: it is closed after the core has stopped, so in this order a closed log is never
        // taken for a failed one.
        let log_failure = self.log_store.failure();
        match &self.raft.metrics().borrow_watched().running_state {
            Ok(()) => log_failure.map(|error| Error::Halted { cause: error.to_string() }),
            Err(fatal) => Some(halted(fatal)),
        }
    }

    /// Waits until the replica halts; returns the first cause.
    pub(crate) async fn faulted(&self) -> Error {
        let mut faults = self.reader.faults();
        let mut ticks = self.ticks();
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
        self.reader.fault_latch().check().err().or_else(|| self.log_store.failure())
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
        let is_repairing = self.state_health.corrupt.get().is_some()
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
        match self.leader() {
            Some(leader) if self.peers.is_unreachable(leader.id) => {
                let reason =
                    format!("cannot reach the leader {}: use another replica", leader.member.name);
                Err(Error::NotReady { reason })
            }
            _ => Ok(()),
        }
    }

    /// Returns the followers that do not keep up; none unless this replica is the leader.
    pub(crate) fn followers_behind(&self) -> Vec<NodeId> {
        self.leader_client.followers.behind(self.leader_client.term())
    }

    pub(crate) fn set_findings(&self, findings: Vec<Finding>) {
        *lock(&self.findings) = findings;
    }

    pub(crate) fn set_alerts(&self, findings: Vec<Finding>) {
        *lock(&self.alerts) = findings;
    }

    pub(crate) fn alerts(&self) -> Vec<Finding> {
        lock(&self.alerts).clone()
    }

    /// Returns what this replica tells the others about its health.
    pub(super) fn health_report(&self) -> MemberReport {
        let disk_guard = &self.leader_client.disk_guard;
        let disk = if self.state_health.is_deleted() {
            DiskState::Deleted
        } else if disk_guard.is_stalled() {
            DiskState::Stalled
        } else if disk_guard.policy().own.is_low() {
            DiskState::Full
        } else {
            DiskState::Working
        };

        let unready = self.readiness().err().map(|error| match error {
            Error::NotReady { reason } => reason,
            error => error.to_string(),
        });

        // A leader counts once it has committed an entry of its own term.
        let term = self.leader_client.term();
        let leader = self.leader_commit().and(self.active_leader()).map(|leader| leader.id);

        let voters = self.voters();
        let watched = |mut peers: Vec<NodeId>| {
            peers.retain(|id| watch_each_other(&voters, self.id(), *id));
            peers
        };

        MemberReport {
            version: env!("CARGO_PKG_VERSION").into(),
            term,
            leader,
            reachable: watched(self.peers.reachable()),
            unreachable: watched(self.peers.unreachable()),
            undialable: watched(self.peers.undialable()),
            unready,
            is_store_full: self.reader.is_store_full(),
            disk,
            is_split: self.check_not_fenced().is_err(),
            findings: lock(&self.findings).clone(),
        }
    }

    /// Returns the members with their latest reports.
    pub(crate) fn view(&self) -> ClusterView {
        let entries = self.members();
        let pong_of = |id| self.report(id).filter(PeerReport::is_alive).map(|report| report.pong);
        let pongs: Vec<_> = entries.iter().filter_map(|entry| pong_of(entry.id)).collect();

        // Only the latest term counts: to a deposed leader, everybody seems to be behind.
        let latest_term = pongs.iter().map(|pong| pong.health.term).max();
        let is_behind = |id: NodeId| {
            pongs.iter().any(|pong| {
                let is_current = Some(pong.health.term) == latest_term;
                pong.rolled_back.contains(&id) || (is_current && pong.behind.contains(&id))
            })
        };

        let voters = self.voters();
        let mut members = Vec::new();
        for entry in entries {
            let id = entry.id;
            let pong = pongs.iter().find(|pong| pong.id == id);
            members.push(MemberView {
                id,
                report: pong.map(|pong| self.without_old_links(pong, &voters)),
                is_standby: entry.is_standby(),
                is_invited: entry.member.is_invited,
                name: entry.member.name,
                error: self.peers.failure(id),
                is_behind: is_behind(id),
            });
        }

        let configs = self.configs().into_iter();
        let configs = configs.map(|voters| voters.into_iter().map(NodeId).collect()).collect();
        ClusterView { configs, members }
    }

    /// Returns the report in `pong`. If this replica rarely pings the sender, it does not know whom
    /// the sender reaches now.
    fn without_old_links(&self, pong: &Pong, voters: &[NodeId]) -> MemberReport {
        let mut report = pong.health.clone();
        let is_current = pong.id == self.id() || watch_each_other(voters, self.id(), pong.id);
        if !is_current {
            report.leader = None;
            report.reachable.clear();
            report.unreachable.clear();
        }
        report
    }
}

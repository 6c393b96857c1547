//! The report in which this replica describes itself, and its view of the others' reports. Reports
//! travel with the replies to pings.

use super::Health;
use crate::error::Error;
use crate::fencing::{Lineage, Progress};
use crate::machine::commands::{CLUSTER_VERSION, RecordedHash};
use crate::raft::peers::message::Pong;
use crate::raft::peers::{PeerReport, watch_each_other};
use crate::runtime;
use crate::status::{ClusterView, DiskState, Integrity, MemberReport, MemberView};
use crate::storage::space::{DiskPressure, Headroom};
use crate::types::{LogIndex, NodeId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a replica may take to apply the entry whose hash a peer asks for.
const APPLY_DEADLINE: Duration = Duration::from_millis(500);

impl Health {
    /// Returns the last reply of a member to a ping; for this replica, its reply now.
    pub(crate) fn report(&self, id: NodeId) -> Option<PeerReport> {
        if id != self.raft.id() {
            return self.peers.report(id);
        }
        Some(PeerReport {
            received: runtime::now(),
            alive_until: Some(runtime::now() + self.config.election_timeout_max),
            clock_offset_millis: 0,
            pong: Arc::new(self.pong()),
        })
    }

    /// Returns the reply to a ping.
    pub(crate) fn pong(&self) -> Pong {
        let archive = self.archiving().writable_id;
        let applied_index = self.reader.applied().borrow().0;
        let Progress { last_index, durable_index } = self.progress();
        let expiry_clock = &self.clocks.expiry;

        Pong {
            id: self.raft.id(),
            boot: self.peers.myself().boot,
            cluster_version: CLUSTER_VERSION,
            applied_index,
            last_index,
            durable_index,
            snapshot_bytes: self.incoming_snapshots.received_bytes.load(Ordering::Relaxed),
            is_stopping: *self.sources.stopping.borrow(),
            is_listed: self.config.is_listed(),
            prefers_follower: self.prefers_follower(),
            is_damaged: self.damage().is_some(),
            disk: self.headroom_for_peers(),
            state_bytes: self.reader.view().totals().all_bytes(),
            state_disk_bytes: self.disk_guard.policy().state_disk_bytes,
            sync_p99_micros: self.raft.log_metrics().sync_p99_micros,
            clock_millis: runtime::wall_clock_millis(),
            expiry_millis: expiry_clock.is_synchronized().then(|| expiry_clock.now_millis()),
            archive,
            behind: self.raft.followers_behind(),
            rolled_back: self.peers.rollbacks().rolled_back_peers(),
            health: self.health_report(),
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        let applied_index = self.reader.applied().borrow().0;
        Progress {
            // Right after a snapshot is installed, the state is ahead of the log.
            last_index: self.raft.last_log_index().0.max(applied_index),
            // Applied entries are committed. Later ones may still be truncated.
            durable_index: self.raft.durable_log_index().min(applied_index),
        }
    }

    pub(crate) fn lineage(&self) -> Lineage {
        let view = self.reader.view();
        let cluster_id = self.peers.myself().cluster_id;
        Lineage { cluster_id, ancestor: view.metadata().ancestor, revision: view.revision() }
    }

    /// Returns what this replica tells the others about its health.
    fn health_report(&self) -> MemberReport {
        let disk_guard = &self.disk_guard;
        let disk = if self.files.is_deleted() {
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
        let term = self.raft.term();
        let leader =
            self.raft.leader_commit().and(self.raft.active_leader()).map(|leader| leader.id);

        let voters = self.raft.voters();
        let watched = |mut peers: Vec<NodeId>| {
            peers.retain(|id| watch_each_other(&voters, self.raft.id(), *id));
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
            findings: self.sources.findings.borrow().own.clone(),
        }
    }

    /// Returns the members with their latest reports.
    pub(crate) fn view(&self) -> ClusterView {
        let entries = self.raft.members();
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

        let voters = self.raft.voters();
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

        let configs = self.raft.configs().into_iter();
        let configs = configs.map(|voters| voters.into_iter().map(NodeId).collect()).collect();
        ClusterView { configs, members }
    }

    /// Returns the report in `pong`. If this replica rarely pings the sender, it does not know whom
    /// the sender reaches now.
    fn without_old_links(&self, pong: &Pong, voters: &[NodeId]) -> MemberReport {
        let mut report = pong.health.clone();
        let is_current =
            pong.id == self.raft.id() || watch_each_other(voters, self.raft.id(), pong.id);
        if !is_current {
            report.leader = None;
            report.reachable.clear();
            report.unreachable.clear();
        }
        report
    }

    /// Returns the hash of the state that this replica recorded when it applied the `RecordHash`
    /// command at `index`. Waits a moment for that entry.
    pub(crate) async fn state_hash_at(&self, index: LogIndex) -> RecordedHash {
        let mut applied = self.reader.applied();
        let caught_up = applied.wait_for(|applied| *applied >= index);
        let _ = tokio::time::timeout(APPLY_DEADLINE, caught_up).await;

        self.reader
            .hash_record_at(index)
            .map_or(RecordedHash::Nothing, |hash_record| RecordedHash::Hash(hash_record.hash))
    }

    /// Returns the results of the checks of this replica's state.
    pub(crate) fn integrity(&self) -> Integrity {
        let scrubbed = *self.sources.last_scrub.borrow();
        Integrity {
            recorded_index: self.reader.last_hash_record().map(|hash_record| hash_record.index),
            scrubbed_index: scrubbed.map(|scrubbed| scrubbed.index),
            scrubbed_age: scrubbed.map(|scrubbed| scrubbed.ended.elapsed()),
            corruption: self
                .files
                .corrupt
                .get()
                .cloned()
                .or_else(|| self.damage().map(ToString::to_string)),
        }
    }

    /// Returns the disk space on which the other members can count. A replica that has no space for
    /// the snapshot that it needs can take no entry either, however much is free.
    fn headroom_for_peers(&self) -> Headroom {
        let own = self.disk_guard.policy().own;
        let Some(bytes) = self.refused_snapshot_bytes() else { return own };

        let shortfall = bytes.saturating_sub(self.disk_guard.free_bytes());
        Headroom { level: own.level.max(DiskPressure::High), capacity: 0, room: 0, shortfall }
    }
}

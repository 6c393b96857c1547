//! Writes and linearizable reads, on whichever replica they are made.

use super::context::ReplicaContext;
use crate::deadlines::{COMMANDS_DEADLINE, PAUSED_READ_DEADLINE};
use crate::error::{Error, Limit, Rejection};
use crate::machine::commands::{Bootstrap, CLUSTER_VERSION, LoggedCommand, Outcome, Upgrade};
use crate::raft::leader_writer::LeaderWriter;
use crate::raft::proposer::{Admitted, Proposer};
use crate::raft::read_index::ReadIndex;
use crate::replica::health;
use crate::runtime::trace::Trace;
use crate::runtime::{self, codec};
use crate::sizes::Sizes;
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;

/// Proposes commands, and waits for read indexes.
pub(crate) struct RaftClient {
    pub(super) context: Arc<ReplicaContext>,
    pub(super) writer: Arc<LeaderWriter>,
    pub(super) proposer: Proposer,
    pub(super) read_index: ReadIndex,
}

impl RaftClient {
    /// Proposes a command to the leader, whichever replica that is, and returns its outcome.
    ///
    /// Rejects a command of a later cluster version: a member that does not know it would halt.
    ///
    /// Not cancel safe: the command may still be applied after this future is dropped.
    pub(crate) async fn propose(
        &self,
        command: &LoggedCommand,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        self.propose_admitted(command, None, timeout).await
    }

    /// Like [`propose`](Self::propose), and keeps `admitted` until the command has ended.
    pub(crate) async fn propose_admitted(
        &self,
        command: &LoggedCommand,
        admitted: Option<Arc<Admitted>>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        self.context.files.check_not_deleted()?;
        health::check_not_fenced(&self.context)?;

        // Nearly all commands are of version 1, and need not read the state.
        let version = command.command.required_cluster_version();
        if version > 1 && version > self.context.state.cluster_version() {
            return Err(Error::upgrade_needed(version));
        }

        let encoded = codec::encode(command);
        let limit = Sizes::current().command_bytes_max;
        if encoded.len() > limit {
            return Err(
                Rejection::TooLarge { what: Limit::Command, limit, got: encoded.len() }.into()
            );
        }

        let trace = Trace::current();
        let traced = trace.clone().map(|trace| (trace, runtime::now()));
        let result = self.proposer.propose(encoded, admitted, timeout, trace).await;
        if let Some((trace, begun)) = traced {
            log_result(&self.context.peers.myself().name, &trace, begun.elapsed(), &result);
        }
        result.map_err(|error| health::unless_repairing(&self.context, error))
    }

    /// Returns once this replica has applied every write that was acknowledged before the call.
    ///
    /// A replica whose disk is full or stalled may never get there. It fails early, so that the
    /// caller can use another replica.
    pub(crate) async fn linearize(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.context.files.check_not_deleted()?;
        health::check_not_fenced(&self.context)?;
        let Some(paused) = health::paused(&self.context) else {
            let index = self.read_index.linearize(timeout).await;
            return index.map_err(|error| health::unless_repairing(&self.context, error));
        };

        let timeout = timeout.min(self.context.peers.deadline(PAUSED_READ_DEADLINE));
        match self.read_index.linearize(timeout).await {
            Err(Error::Timeout { .. } | Error::NoLeader { .. }) => Err(paused),
            answer => answer,
        }
    }

    /// Like [`linearize`](Self::linearize), and then records the id, the settings and the version
    /// of a new cluster.
    pub(crate) async fn bootstrap(&self, timeout: Duration) -> Result<(), Error> {
        self.linearize(timeout).await?;
        if self.context.state.settings().is_some() {
            return Ok(());
        }

        let bootstrap = Bootstrap {
            cluster_id: self.context.identity.cluster_id,
            cluster_version: CLUSTER_VERSION,
            last_node_id: self.context.raft.id(),
            settings: self.context.initial_settings.clone(),
        };
        self.propose(&LoggedCommand::repeatable(bootstrap), timeout).await?;
        Ok(())
    }

    /// Waits a moment for the commands in flight, such as those that release locks.
    pub(crate) async fn finish_commands(&self) {
        let deadline = self.context.peers.deadline(COMMANDS_DEADLINE);
        let _ = tokio::time::timeout(deadline, self.proposer.idle()).await;
    }

    /// Raises the cluster version to `target`. Only the leader can.
    pub(crate) async fn upgrade_to(&self, target: u16, timeout: Duration) -> Result<(), Error> {
        for version in self.context.state.cluster_version() + 1..=target {
            self.propose(&LoggedCommand::repeatable(Upgrade { version }), timeout).await?;
        }
        if self.context.state.cluster_version() < target {
            return Err(Error::conflict("the leader has changed: retry"));
        }
        Ok(())
    }

    /// Returns the number of commands in flight.
    pub(crate) fn pending(&self) -> usize {
        self.proposer.pending()
    }
}

/// Logs the result of a write that has a trace id.
fn log_result(node: &str, trace: &Trace, took: Duration, result: &Result<Outcome, Error>) {
    let millis = took.as_millis() as u64;
    match result {
        Ok(_) => {
            tracing::debug!(node, request_id = %trace, millis, "a write completed");
        }
        Err(error) => {
            tracing::warn!(node, request_id = %trace, millis, %error, "a write failed");
        }
    }
}

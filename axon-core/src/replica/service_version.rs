//! Records this replica's version of the service, and raises the cluster's minimum.
//!
//! Three checks keep a build below the minimum away from the data:
//!
//! * A start compares its version with a file in the data directory, before it changes anything.
//! * A joining node is told the minimum before it gets an id (`membership/requests.rs`).
//! * The state halts the replica instead of showing it a higher minimum (`mvcc/mod.rs`). That covers
//!   what the first two cannot know, such as a raise while the replica was down.

use super::client::RaftClient;
use super::context::ReplicaContext;
use crate::deadlines::{CHANGE_DEADLINE, TICK};
use crate::error::Error;
use crate::machine::commands::{LoggedCommand, Outcome, RaiseMinimumVersion, RecordServiceVersion};
use crate::machine::metadata::VERSION_4;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::is_majority;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::store::{Deadline, unexpected};
use crate::types::NodeId;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a raise waits for the records of members that have just started.
const RECORD_WAIT: Duration = TICK.saturating_mul(4);
/// How often it looks for them.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long it waits for a member to tell its version.
const ASK_DEADLINE: Duration = Duration::from_secs(1);

/// Keeps the record of this replica up to date, until it stops.
pub(super) async fn run(context: Arc<ReplicaContext>, client: Arc<RaftClient>) {
    let mut ticks = context.ticks.clone();
    loop {
        if is_record_due(&context)
            && let Err(error) = record(&context, &client, CHANGE_DEADLINE).await
        {
            tracing::debug!("postponed recording the service's version: {error}");
        }
        ticks.next().await;
    }
}

fn is_record_due(context: &ReplicaContext) -> bool {
    let versions = context.state.service_versions();
    let own = context.config.service_version;

    // A cluster of plain nodes records nothing, until somebody asks for a minimum.
    let is_wanted = own.is_some() || versions.is_in_use();
    let is_possible = context.raft.has_joined() && context.state.cluster_version() >= VERSION_4;
    is_wanted && is_possible && versions.of(context.raft.id()) != own
}

async fn record(
    context: &ReplicaContext,
    client: &RaftClient,
    timeout: Duration,
) -> Result<(), Error> {
    let record = RecordServiceVersion {
        id: context.raft.id(),
        version: context.config.service_version,
        removed: removed_members(context),
    };

    // If this is rejected, the replica is about to learn of the minimum, and halts.
    client.propose(&LoggedCommand::repeatable(record), timeout).await.map(drop)
}

/// Returns the former members that still have a record.
fn removed_members(context: &ReplicaContext) -> Vec<NodeId> {
    let versions = context.state.service_versions();
    versions.recorded.keys().copied().filter(|id| context.raft.is_removed(*id)).collect()
}

/// Raises the cluster's minimum, and returns once this replica has applied that.
pub(crate) async fn raise_minimum(
    context: &ReplicaContext,
    client: &RaftClient,
    minimum: u32,
) -> Result<(), Error> {
    let timeout = context.config.request_timeout;
    client.bootstrap(timeout).await?;
    catch_up(context, client).await?;
    if context.state.service_versions().minimum >= minimum {
        return Ok(());
    }

    // The first record makes the other members add theirs.
    if !context.state.service_versions().is_in_use() {
        record(context, client, timeout).await?;
    }
    let waiting = Deadline::after(context.peers.deadline(RECORD_WAIT));
    while let Err(refusal) = check_members(context, minimum).await {
        waiting.check().map_err(|_| refusal)?;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let members = context.raft.member_ids();
    let raise = RaiseMinimumVersion { minimum, members, removed: removed_members(context) };
    let outcome = client.propose(&LoggedCommand::repeatable(raise), timeout).await;
    let outcome = outcome.map_err(Error::of_idempotent_call)?;

    // The outcome stands, even if this replica cannot reach the leader now.
    let _ = catch_up(context, client).await;
    match outcome {
        Outcome::Done => Ok(()),
        Outcome::Rejected(rejection) => {
            check_members(context, minimum).await?;
            Err(Error::conflict(rejection.to_string()))
        }
        other => Err(unexpected(&other)),
    }
}

/// Waits until this replica's state and membership have everything that is committed.
async fn catch_up(context: &ReplicaContext, client: &RaftClient) -> Result<(), Error> {
    let deadline = Deadline::after(context.config.request_timeout);
    let index = client.linearize(deadline.left()).await?;

    let applied = context.raft.wait_until_applied(index);
    tokio::time::timeout(deadline.left(), applied).await.map_err(|_| deadline.error())
}

/// Fails with the members that do not allow `minimum`, by their records or by what they run now.
///
/// A member that was just rolled back has not corrected its record yet. So a majority of the voters
/// must answer: otherwise such members could supply the quorum for a raise that halts them.
async fn check_members(context: &ReplicaContext, minimum: u32) -> Result<(), Error> {
    let members = context.raft.members();
    let asking = members.iter().map(|entry| ask(context, entry));
    let running: BTreeMap<_, _> = join_all(asking).await.into_iter().flatten().collect();
    let versions = context.state.service_versions();

    let mut obstacles = Vec::new();
    for MemberEntry { id, member, .. } in members {
        let obstacle = match (running.get(&id), versions.of(id)) {
            (Some(Some(version)), _) if *version < minimum => {
                format!("runs version {version}: deploy the new build there")
            }
            _ if versions.allows(id, minimum) => continue,
            (Some(_), _) => "has not recorded its version yet".into(),
            (None, Some(version @ 1..)) => format!(
                "is down, and last ran version {version}: start it with the new build, or remove it"
            ),
            (None, _) => "is down, and has reported no version: start it, or remove it".into(),
        };
        obstacles.push(format!("{} {obstacle}", member.name));
    }

    if obstacles.is_empty() && !is_majority(&context.raft.configs(), |id| running.contains_key(&id))
    {
        obstacles.push("too few voters have answered".into());
    }
    if obstacles.is_empty() {
        return Ok(());
    }

    let obstacles = obstacles.join("; ");
    Err(Error::conflict(format!(
        "not all members have version {minimum} of the service: {obstacles}"
    )))
}

/// Asks a member which version it runs. Returns that with its id, if it answers.
async fn ask(context: &ReplicaContext, entry: &MemberEntry) -> Option<(NodeId, Option<u32>)> {
    let MemberEntry { id, member, .. } = entry;
    if *id == context.raft.id() {
        return Some((*id, context.config.service_version));
    }

    let request = PeerRequest::ServiceVersion;
    match context.peers.ask_anew(*id, &member.peer_address, &request, ASK_DEADLINE).await.ok()? {
        PeerReply::ServiceVersion(version) => Some((*id, version)),
        _ => None,
    }
}

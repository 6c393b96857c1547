//! The background work for the settings and the quotas of the cluster.

use super::context::ReplicaContext;
use crate::deadlines::{SETTLED_AFTER, VOTERS_ANSWER_DEADLINE};
use crate::machine::commands::{AdoptVoters, ChangeSettings, CountUsage};
use crate::machine::metadata::VERSION_2;
use crate::machine::settings::ConfiguredVoters;
use crate::names::Names;
use crate::raft::leader_writer::LeaderWriter;
use crate::raft::peers::PeerReport;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::health;
use crate::runtime;
use crate::settings::{Change, Settings};
use crate::status::events::EventKind;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// Logs once which of this replica's own settings the cluster overrides. Then, whenever this
/// replica is the leader, counts the usage of new quotas, sets `archive_expected` once all members
/// have an archive, and sets `voters` once all are configured with a new number. Runs until the
/// replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, writer: Arc<LeaderWriter>) {
    let mut ticks = context.ticks.clone();

    // A replica that lags behind the leader may have outdated settings, so wait for it.
    let stored = loop {
        match context.state.settings() {
            Some(stored) if context.raft.is_caught_up() => break stored,
            _ => ticks.next().await,
        }
    };
    let archive_retention = stored.archive_retention(context.config.archive_retention);
    log_overridden(
        &context.initial_settings,
        &Settings { archive_retention, ..stored.current.clone() },
    );

    // If the archive was expected and no longer is, an operator has decided so, and that stands.
    let mut was_ever_expected = false;
    let own = ConfiguredVoters(context.config.voters);
    let mut poll = VoterPoll { own, answers: BTreeMap::new(), started: runtime::now() };
    loop {
        if context.state.expects_archive() {
            was_ever_expected = true;
        }
        if !was_ever_expected {
            expect_archive_if_possible(&context, &writer).await;
        }

        count_new_quotas(&context, &writer).await;
        poll.adopt_if_agreed(&context, &writer).await;
        ticks.next().await;
    }
}

/// The numbers of voters with which the members are configured.
struct VoterPoll {
    own: ConfiguredVoters,
    /// The answer of each process, by its boot number.
    answers: BTreeMap<u64, ConfiguredVoters>,
    started: Instant,
}

impl VoterPoll {
    /// Records this leader's number through the log, if it is new and all members agree.
    async fn adopt_if_agreed(&mut self, context: &ReplicaContext, writer: &LeaderWriter) {
        let Some(stored) = context.state.settings() else { return };
        let is_new = stored.configured_voters != Some(self.own);
        let can_adopt = context.raft.is_leader() && context.state.cluster_version() >= VERSION_2;
        if !is_new || !can_adopt || !self.all_agree(context).await {
            return;
        }

        let adopt = AdoptVoters { configured: self.own, voters: context.initial_settings.voters };
        if let Err(error) = writer.write_housekeeping(adopt.into()).await {
            return tracing::debug!("postponed adopting the configured number of voters: {error}");
        }

        let wanted = context.raft.voters_wanted();
        if wanted != stored.current.voters {
            let text = format!("setting `voters` to {wanted}: all members are configured so");
            context.events.record(EventKind::MembershipAdjusted, text);
        }
    }

    /// Reports whether the voters and standbys that are running agree with this replica. A voter
    /// that is not running is waited for only as long as a restart takes.
    async fn all_agree(&mut self, context: &ReplicaContext) -> bool {
        let mut known = std::mem::take(&mut self.answers);
        let mut all_agree = true;

        for entry in
            context.raft.members().into_iter().filter(|entry| entry.id != context.raft.id())
        {
            let report = context.peers.report(entry.id);
            let last_heard = report.as_ref().map_or(self.started, |report| report.received);
            let Some(boot) = report.filter(PeerReport::is_alive).map(|report| report.pong.boot)
            else {
                all_agree &= !entry.is_voter || last_heard.elapsed() >= SETTLED_AFTER;
                continue;
            };

            let answer = match known.remove(&boot) {
                Some(answer) => Some(answer),
                None => ask_configured_voters(context, entry.id).await,
            };
            self.answers.extend(answer.map(|answer| (boot, answer)));

            let may_vote = entry.is_voter || entry.is_standby();
            all_agree &= !may_vote || answer == Some(self.own);
        }
        all_agree
    }
}

async fn ask_configured_voters(context: &ReplicaContext, id: NodeId) -> Option<ConfiguredVoters> {
    let address = context.peers.address(id)?;
    let request = PeerRequest::ConfiguredVoters;

    match context.peers.ask(id, &address, &request, VOTERS_ANSWER_DEADLINE).await {
        Ok(PeerReply::ConfiguredVoters(voters)) => Some(ConfiguredVoters(voters)),
        _ => None,
    }
}

/// Sets `archive_expected` through the log, if this replica leads and all members can archive.
async fn expect_archive_if_possible(context: &ReplicaContext, writer: &LeaderWriter) {
    if !context.raft.is_leader() || !all_can_archive(context) {
        return;
    }

    let changes = vec![Change::ArchiveExpected(true)];
    if let Err(error) = writer.write_housekeeping(ChangeSettings { changes }.into()).await {
        tracing::debug!("postponed setting `archive-expected`: {error}");
    }
}

/// Counts the usage of new quotas, one log entry at a time, for as long as this replica leads.
async fn count_new_quotas(context: &ReplicaContext, writer: &LeaderWriter) {
    while context.raft.is_leader() && context.state.quotas().next_uncounted().is_some() {
        if let Err(error) = writer.write_housekeeping(CountUsage.into()).await {
            tracing::debug!("postponed counting quota usage: {error}");
            return;
        }
    }
}

/// Reports whether each member can write an archive.
fn all_can_archive(context: &ReplicaContext) -> bool {
    let can_write =
        |id| health::report(context, id).is_some_and(|report| report.pong.archive.is_some());
    context.initial_settings.archive_expected
        && context.raft.member_ids().into_iter().all(can_write)
}

/// Warns of each setting that this replica was given, and that has another value in the cluster.
fn log_overridden(own: &Settings, cluster: &Settings) {
    let describe = |settings: &Settings| {
        [
            ("key-bytes-max", settings.limits.key_bytes_max.to_string()),
            ("value-bytes-max", settings.limits.value_bytes_max.to_string()),
            ("history-bytes", settings.history_bytes.to_string()),
            ("history-age", format!("{:?}", settings.history_age)),
            ("archive-retention", format!("{:?}", settings.archive_retention)),
        ]
    };

    let defaults = describe(&Settings::default());
    let compared = describe(own).into_iter().zip(describe(cluster)).zip(defaults);
    for (((name, given), (_, actual)), (_, default)) in compared {
        // A setting that has its default value counts as not given.
        let was_given = given != default;
        if was_given && given != actual {
            tracing::warn!(
                "{name} is {actual} in the cluster, so {given} is ignored: change it with \
                 `{} config set`",
                Names::current().client
            );
        }
    }
}

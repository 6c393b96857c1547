//! The background work for the settings and the quotas of the cluster.

use crate::config::Config;
use crate::deadlines::{SETTLED_AFTER, VOTERS_ANSWER_DEADLINE};
use crate::machine::commands::{AdoptVoters, ChangeSettings, CountUsage};
use crate::machine::metadata::VERSION_2;
use crate::machine::settings::ConfiguredVoters;
use crate::mvcc::StateReader;
use crate::raft::client::RaftClient;
use crate::raft::health::Health;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::raft::peers::{PeerReport, Peers};
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::settings::{Change, Settings};
use crate::status::events::{EventBuffer, EventKind};
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// What the task reads, and the client with which it changes settings.
pub(crate) struct SettingsTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) health: Arc<Health>,
    pub(crate) client: Arc<RaftClient>,
    pub(crate) reader: StateReader,
    pub(crate) peers: Arc<Peers>,
    pub(crate) initial_settings: Arc<Settings>,
    pub(crate) config: Arc<Config>,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) ticks: Ticks,
}

/// Logs once which of this replica's own settings the cluster overrides. Then, whenever this
/// replica is the leader, counts the usage of new quotas, sets `archive_expected` once all members
/// have an archive, and sets `voters` once all are configured with a new number. Runs until the
/// replica stops.
pub(crate) async fn run(task: SettingsTask) {
    let mut ticks = task.ticks.clone();

    // A replica that lags behind the leader may have outdated settings, so wait for it.
    let stored = loop {
        match task.reader.settings() {
            Some(stored) if task.raft.is_caught_up() => break stored,
            _ => ticks.next().await,
        }
    };
    let archive_retention = stored.archive_retention(task.config.archive_retention);
    log_overridden(
        &task.initial_settings,
        &Settings { archive_retention, ..stored.current.clone() },
    );

    // If the archive was expected and no longer is, an operator has decided so, and that stands.
    let mut was_ever_expected = false;
    let own = ConfiguredVoters(task.config.voters);
    let mut poll = VoterPoll { own, answers: BTreeMap::new(), started: runtime::now() };
    loop {
        if task.reader.expects_archive() {
            was_ever_expected = true;
        }
        if !was_ever_expected {
            expect_archive_if_possible(&task).await;
        }

        count_new_quotas(&task).await;
        poll.adopt_if_agreed(&task).await;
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
    async fn adopt_if_agreed(&mut self, task: &SettingsTask) {
        let Some(stored) = task.reader.settings() else { return };
        let is_new = stored.configured_voters != Some(self.own);
        let can_adopt = task.raft.is_leader() && task.reader.cluster_version() >= VERSION_2;
        if !is_new || !can_adopt || !self.all_agree(task).await {
            return;
        }

        let adopt = AdoptVoters { configured: self.own, voters: task.initial_settings.voters };
        if let Err(error) = task.client.write_housekeeping(adopt).await {
            return tracing::debug!("postponed adopting the configured number of voters: {error}");
        }

        let wanted = task.raft.voters_wanted();
        if wanted != stored.current.voters {
            let text = format!("setting `voters` to {wanted}: all members are configured so");
            task.events.record(EventKind::MembershipAdjusted, text);
        }
    }

    /// Reports whether the voters and standbys that are running agree with this replica. A voter
    /// that is not running is waited for only as long as a restart takes.
    async fn all_agree(&mut self, task: &SettingsTask) -> bool {
        let mut known = std::mem::take(&mut self.answers);
        let mut all_agree = true;

        for entry in task.raft.members().into_iter().filter(|entry| entry.id != task.raft.id()) {
            let report = task.peers.report(entry.id);
            let last_heard = report.as_ref().map_or(self.started, |report| report.received);
            let Some(boot) = report.filter(PeerReport::is_alive).map(|report| report.pong.boot)
            else {
                all_agree &= !entry.is_voter || last_heard.elapsed() >= SETTLED_AFTER;
                continue;
            };

            let answer = match known.remove(&boot) {
                Some(answer) => Some(answer),
                None => ask_configured_voters(task, entry.id).await,
            };
            self.answers.extend(answer.map(|answer| (boot, answer)));

            let may_vote = entry.is_voter || entry.is_standby();
            all_agree &= !may_vote || answer == Some(self.own);
        }
        all_agree
    }
}

async fn ask_configured_voters(task: &SettingsTask, id: NodeId) -> Option<ConfiguredVoters> {
    let address = task.peers.address(id)?;
    let request = PeerRequest::ConfiguredVoters;

    match task.peers.ask(id, &address, &request, VOTERS_ANSWER_DEADLINE).await {
        Ok(PeerReply::ConfiguredVoters(voters)) => Some(ConfiguredVoters(voters)),
        _ => None,
    }
}

/// Sets `archive_expected` through the log, if this replica leads and all members can archive.
async fn expect_archive_if_possible(task: &SettingsTask) {
    if !task.raft.is_leader() || !all_can_archive(task) {
        return;
    }

    let changes = vec![Change::ArchiveExpected(true)];
    if let Err(error) = task.client.write_housekeeping(ChangeSettings { changes }).await {
        tracing::debug!("postponed setting `archive-expected`: {error}");
    }
}

/// Counts the usage of new quotas, one log entry at a time, for as long as this replica leads.
async fn count_new_quotas(task: &SettingsTask) {
    while task.raft.is_leader() && task.reader.quotas().next_uncounted().is_some() {
        if let Err(error) = task.client.write_housekeeping(CountUsage).await {
            tracing::debug!("postponed counting quota usage: {error}");
            return;
        }
    }
}

/// Reports whether each member can write an archive.
fn all_can_archive(task: &SettingsTask) -> bool {
    let can_write = |id| task.health.report(id).is_some_and(|report| report.pong.archive.is_some());
    task.initial_settings.archive_expected && task.raft.member_ids().into_iter().all(can_write)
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
                 `axon config set`"
            );
        }
    }
}

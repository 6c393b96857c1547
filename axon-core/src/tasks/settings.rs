//! The background work for the settings and the quotas of the cluster.

use crate::machine::commands::{AdoptVoters, ChangeSettings, CountUsage};
use crate::machine::metadata::VERSION_2;
use crate::machine::settings::ConfiguredVoters;
use crate::raft::peers::PeerReport;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::raft::replica::Replica;
use crate::settings::{Change, Settings};
use crate::status::events::EventKind;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a member may take to tell its number of voters, on a fast network.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);

/// Logs once which of this replica's own settings the cluster overrides. Then, whenever this
/// replica is the leader, counts the usage of new quotas, sets `archive_expected` once all members
/// have an archive, and sets `voters` once all are configured with a new number. Runs until the
/// replica stops.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut ticks = replica.ticks();

    // A replica that lags behind the leader may have outdated settings, so wait for it.
    let stored = loop {
        match replica.reader().settings() {
            Some(stored) if replica.is_caught_up() => break stored,
            _ => ticks.next().await,
        }
    };
    log_overridden(replica.initial_settings(), &stored.current);

    // If the archive was expected and no longer is, an operator has decided so, and that stands.
    let mut was_ever_expected = false;
    let own = ConfiguredVoters(replica.configured_voters());
    let mut poll = VoterPoll { own, answers: BTreeMap::new() };
    loop {
        if replica.expects_archive() {
            was_ever_expected = true;
        }
        if !was_ever_expected {
            expect_archive_if_possible(&replica).await;
        }

        count_new_quotas(&replica).await;
        poll.adopt_if_agreed(&replica).await;
        ticks.next().await;
    }
}

/// The numbers of voters with which the members are configured.
struct VoterPoll {
    own: ConfiguredVoters,
    /// The answer of each process, by its boot number.
    answers: BTreeMap<u64, ConfiguredVoters>,
}

impl VoterPoll {
    /// Records this leader's number through the log, if it is new and all members agree.
    async fn adopt_if_agreed(&mut self, replica: &Replica) {
        let Some(stored) = replica.reader().settings() else { return };
        let is_new = stored.configured_voters != Some(self.own);
        let can_adopt = replica.is_leader() && replica.reader().cluster_version() >= VERSION_2;
        if !is_new || !can_adopt || !self.all_agree(replica).await {
            return;
        }

        let adopt = AdoptVoters { configured: self.own, voters: replica.initial_settings().voters };
        if let Err(error) = replica.write_housekeeping(adopt).await {
            return tracing::debug!("postponed adopting the configured number of voters: {error}");
        }

        let wanted = replica.voters_wanted();
        if wanted != stored.current.voters {
            let text = format!("setting `voters` to {wanted}: all members are configured so");
            replica.events().record(EventKind::MembershipAdjusted, text);
        }
    }

    /// Reports whether all voters, and all standbys that are running, agree with this replica.
    async fn all_agree(&mut self, replica: &Replica) -> bool {
        let mut known = std::mem::take(&mut self.answers);
        let mut all_agree = true;

        for entry in replica.members().into_iter().filter(|entry| entry.id != replica.id()) {
            let report = replica.peers().report(entry.id).filter(PeerReport::is_alive);
            let Some(boot) = report.map(|report| report.pong.boot) else {
                all_agree &= !entry.is_voter;
                continue;
            };

            let answer = match known.remove(&boot) {
                Some(answer) => Some(answer),
                None => ask_configured_voters(replica, entry.id).await,
            };
            self.answers.extend(answer.map(|answer| (boot, answer)));

            let may_vote = entry.is_voter || entry.is_standby();
            all_agree &= !may_vote || answer == Some(self.own);
        }
        all_agree
    }
}

async fn ask_configured_voters(replica: &Replica, id: NodeId) -> Option<ConfiguredVoters> {
    let address = replica.peers().address(id)?;
    let request = PeerRequest::ConfiguredVoters;

    match replica.peers().ask(id, &address, &request, ANSWER_DEADLINE).await {
        Ok(PeerReply::ConfiguredVoters(voters)) => Some(ConfiguredVoters(voters)),
        _ => None,
    }
}

/// Sets `archive_expected` through the log, if this replica leads and all members can archive.
async fn expect_archive_if_possible(replica: &Replica) {
    if !replica.is_leader() || !all_can_archive(replica) {
        return;
    }

    let changes = vec![Change::ArchiveExpected(true)];
    if let Err(error) = replica.write_housekeeping(ChangeSettings { changes }).await {
        tracing::debug!("postponed setting `archive-expected`: {error}");
    }
}

/// Counts the usage of new quotas, one log entry at a time, for as long as this replica leads.
async fn count_new_quotas(replica: &Replica) {
    while replica.is_leader() && replica.reader().quotas().next_uncounted().is_some() {
        if let Err(error) = replica.write_housekeeping(CountUsage).await {
            tracing::debug!("postponed counting quota usage: {error}");
            return;
        }
    }
}

/// Reports whether each member can write an archive.
fn all_can_archive(replica: &Replica) -> bool {
    let can_write = |id| replica.report(id).is_some_and(|report| report.pong.archive.is_some());
    replica.has_archive() && replica.member_ids().into_iter().all(can_write)
}

/// Warns of each setting that this replica was given, and that has another value in the cluster.
fn log_overridden(own: &Settings, cluster: &Settings) {
    let describe = |settings: &Settings| {
        [
            ("key-bytes-max", settings.limits.key_bytes_max.to_string()),
            ("value-bytes-max", settings.limits.value_bytes_max.to_string()),
            ("history-bytes", settings.history_bytes.to_string()),
            ("history-age", format!("{:?}", settings.history_age)),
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

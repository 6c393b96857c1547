//! The background work for the settings and the quotas of the cluster.

use crate::machine::commands::{ChangeSettings, CountUsage};
use crate::raft::replica::Replica;
use crate::settings::{Change, Settings};
use std::sync::Arc;

/// Logs once which of this replica's own settings the cluster overrides. Then, whenever this
/// replica is the leader, counts the usage of new quotas, and sets `archive_expected` once all
/// members have an archive. Runs until the replica stops.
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
    loop {
        if replica.expects_archive() {
            was_ever_expected = true;
        }
        if !was_ever_expected {
            expect_archive_if_possible(&replica).await;
        }

        count_new_quotas(&replica).await;
        ticks.next().await;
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
            ("voters", settings.voters.to_string()),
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

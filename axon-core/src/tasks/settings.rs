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
    let stored = loop {
        match replica.reader().settings() {
            Some(stored) if replica.is_current() => break stored,
            _ => ticks.next().await,
        }
    };
    log_overridden(replica.initial_settings(), &stored.current);

    // If the archive was expected and no longer is, an operator has decided so, and that stands.
    let mut was_expected = false;
    loop {
        was_expected |= replica.expects_archive();
        let may_set = !was_expected && replica.is_leader();
        if may_set && all_can_archive(&replica) {
            let changes = vec![Change::ArchiveExpected(true)];
            if let Err(error) = replica.write_step(ChangeSettings { changes }).await {
                tracing::debug!("expecting the archive postponed: {error}");
            }
        }

        while replica.is_leader() && replica.reader().quotas().next_uncounted().is_some() {
            if let Err(error) = replica.write_step(CountUsage).await {
                tracing::debug!("counting for a quota postponed: {error}");
                break;
            }
        }
        ticks.next().await;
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
    for (given, actual) in describe(own).into_iter().zip(describe(cluster)) {
        if given != actual && !defaults.contains(&given) {
            let (name, given) = given;
            let (_, actual) = actual;
            tracing::warn!(
                "{name} is {actual} in the cluster, so {given} is ignored: change it with \
                 `axon config set`"
            );
        }
    }
}

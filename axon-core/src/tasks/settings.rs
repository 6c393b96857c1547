//! The background work for the settings and the quotas of the cluster.

use crate::machine::commands::CountUsage;
use crate::raft::replica::Replica;
use crate::settings::Settings;
use std::sync::Arc;

/// Says once which of this replica's own settings the cluster overrides. Then counts the usage of
/// new quotas, whenever this replica is the leader. Runs until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>) {
    let mut ticks = replica.ticks();
    let stored = loop {
        match replica.reader().settings() {
            Some(stored) if replica.is_current() => break stored,
            _ => ticks.next().await,
        }
    };
    log_overridden(replica.initial_settings(), &stored.current);

    loop {
        while replica.is_leader() && replica.reader().quotas().next_uncounted().is_some() {
            if let Err(error) = replica.write_step(CountUsage).await {
                tracing::debug!("counting for a quota postponed: {error}");
                break;
            }
        }
        ticks.next().await;
    }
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

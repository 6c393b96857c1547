//! Tells a replica that starts how far the archive reaches. If all voters were restored from
//! snapshots of their volumes, nothing else shows that they have lost entries.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::folder::separate_damage;
use crate::archive::heads::HeadObject;
use crate::replica::health;
use crate::runtime;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the first election waits for the archive. The bucket must not decide whether the store
/// is available.
const READ_DEADLINE: Duration = Duration::from_secs(3);
/// The pause after a failed read, until then.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the archive is read.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let peers = &archiver.context.peers;
    let publish = |index| peers.rollbacks().set_archived_index(Some(index));

    let mut reading = pin!(keep_reading(&archiver));
    let Ok(index) = tokio::time::timeout(READ_DEADLINE, &mut reading).await else {
        // The cluster starts, and its leader stops serving if the archive turns out to be ahead.
        publish(0);
        return publish(reading.await);
    };
    publish(index);

    // Once there is a leader, only a copy can be ahead, which must not stop the cluster.
    let mut ticks = archiver.context.ticks.clone();
    while peers.contact().last().is_none() {
        ticks.next().await;
    }
    publish(0);
}

async fn keep_reading(archiver: &Archiver) -> u64 {
    let begun = runtime::now();
    loop {
        // The task that uploads the log reports the errors of the bucket.
        if let Ok(index) = archived_index(archiver, begun).await {
            return index;
        }

        let is_urgent = begun.elapsed() < READ_DEADLINE;
        let pause =
            if is_urgent { RETRY_INTERVAL } else { archiver.context.config.archive_interval };
        tokio::time::sleep(pause).await;
    }
}

/// Returns the last archived entry; 0 if there is none, or if it may be another copy's.
async fn archived_index(archiver: &Archiver, begun: Instant) -> Result<u64> {
    let folder = &archiver.folder;
    let head = separate_damage(HeadObject::default().read(folder).await)?.unwrap_or_default();

    // After the deadline, this cluster may have started, and marked the fork itself.
    let is_in_time = begun.elapsed() < READ_DEADLINE;
    let is_ahead = head.index.0 > health::progress(&archiver.context).last_index;
    let is_forked = is_in_time && is_ahead && folder.fork().await?.is_some();
    Ok(if is_forked { 0 } else { head.index.0 })
}

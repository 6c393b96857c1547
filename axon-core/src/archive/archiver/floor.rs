//! Tells a replica that starts how far the archive reaches. If all voters were restored from
//! snapshots of their volumes, nothing else shows that they have lost entries.

use super::Archiver;
use crate::archive::error::Result;
use crate::archive::folder::separate_damage;
use crate::archive::objects::{HEAD, Head};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long the first election waits for the archive. The bucket must not decide whether the store
/// is available.
const READ_DEADLINE: Duration = Duration::from_secs(3);
/// The pause after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the archive is read, or the cluster has a leader.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let peers = &archiver.parts.peers;
    let publish = |index| peers.rollbacks().set_archived_index(Some(index));

    while peers.contact().last().is_none() {
        let mut reading = pin!(archived_index(&archiver));
        let read = match tokio::time::timeout(READ_DEADLINE, &mut reading).await {
            Ok(read) => read,
            Err(_) => {
                publish(0);
                reading.await
            }
        };

        // The task that uploads the log reports the errors of the bucket.
        if let Ok(index) = read {
            return publish(index);
        }
        publish(0);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    publish(0);
}

/// Returns the last archived entry; 0 if there is none, or if it may be another copy's.
async fn archived_index(archiver: &Archiver) -> Result<u64> {
    let folder = &archiver.folder;
    let head = separate_damage(folder.get::<Head>(HEAD).await)?.unwrap_or_default();

    let is_ahead = head.index.0 > archiver.parts.health.progress().last_index;
    let is_forked = is_ahead && folder.fork().await?.is_some();
    Ok(if is_forked { 0 } else { head.index.0 })
}

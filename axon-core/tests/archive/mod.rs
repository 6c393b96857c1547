//! The archive: what a restore returns or refuses, and how replicas write it when something fails.

mod deploys;
mod failures;
mod restore;

use axon_core::archive::{ArchiveError, RestorePoint, Selection};
use axon_core::status::{ArchiveStatus, HealthState};
use axon_core::{Cluster, KeyRange, KeyValue, Revision};
use axon_testkit::bucket::FaultyBucket;
use axon_testkit::try_until;
use futures_util::TryStreamExt;
use std::time::Duration;

/// Longer than the wait before a gap.
const DEADLINE: Duration = Duration::from_mins(5);

async fn until_status(replica: &Cluster, holds: impl Fn(&ArchiveStatus) -> bool) -> ArchiveStatus {
    let probe = async || {
        let status = replica.status().unwrap();
        let text = format!("{:?}, {:?}", status.archive, replica.health());
        status.archive.filter(&holds).map(Some).ok_or(text)
    };
    try_until("the archive has the expected status", DEADLINE, probe).await.unwrap()
}

/// Waits until `replica` has seen all writes in a verified archive.
pub(crate) async fn archived(replica: &Cluster) -> ArchiveStatus {
    let revision = replica.store().snapshot().await.unwrap().revision();
    let is_complete =
        |it: &ArchiveStatus| it.windows.last().is_some_and(|it| it.to.revision >= revision);
    until_status(replica, |it| is_complete(it) && it.verified.is_some()).await
}

fn is_healthy(replica: &Cluster) -> bool {
    replica.health().unwrap().state == HealthState::Healthy
}

/// Returns the text of a finding of `kind`.
fn finding(replica: &Cluster, kind: &str) -> Option<String> {
    replica.health().unwrap().finding(kind).map(|finding| finding.text.clone())
}

async fn until_found(replica: &Cluster, kind: &str) -> String {
    try_until(kind, DEADLINE, async || Ok(finding(replica, kind))).await.unwrap()
}

/// Writes a new key, and returns the revision.
async fn put(replica: &Cluster) -> Revision {
    let key = format!("key/{}", replica.status().unwrap().revision);
    replica.store().put(key, "a secret value").await.unwrap().revision
}

async fn read(
    bucket: &FaultyBucket,
    at: RestorePoint,
) -> Result<(Revision, Vec<KeyValue>), ArchiveError> {
    let scratch = tempfile::tempdir().unwrap();
    let selection = Selection::from(at);
    let store = bucket.fork().archive().read(selection, scratch.path(), drop).await?;
    let keys = store.range(&KeyRange::prefix(""))?.collect::<Result<_, _>>()?;
    Ok((store.contents().revision, keys))
}

/// Checks that the archive has `revision` as the history of `replica` has it.
async fn assert_restores(bucket: &FaultyBucket, replica: &Cluster, revision: Revision) {
    let snapshot = replica.store().snapshot_at(revision).await.unwrap();
    let live = snapshot.prefix("").stream().await.unwrap().try_collect().await.unwrap();
    let restored = read(bucket, RestorePoint::Revision(revision)).await.unwrap();
    assert!(restored == (revision, live), "revision {revision} is restored as {}", restored.0);
}

fn flip(bucket: &FaultyBucket, path: &str) {
    let mut object = bucket.objects()[path].to_vec();
    let middle = object.len() / 2;
    object[middle] ^= 1;
    bucket.objects().insert(path.into(), object.into());
}

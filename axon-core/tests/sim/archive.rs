//! Notes the keys of some revisions while a run lasts, and checks that the archive restores exactly those.

use crate::world::{Instance, World};
use axon_core::archive::{ArchiveError, RestorePoint, Selection};
use axon_core::internals::Rng;
use axon_core::{Error, KeyRange, KeyValue, ReadConsistency, Revision, Store};
use axon_testkit::bucket::{Behaviour, FaultyBucket};
use axon_testkit::try_until;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// About so many samples are restored.
const RESTORES: usize = 12;
/// Includes the wait before a gap: full disks may have purged the log.
const DEADLINE: Duration = Duration::from_mins(3);

pub type Samples = BTreeMap<Revision, Vec<KeyValue>>;

pub async fn sample(world: Arc<World>, mut rng: Rng, stop: Arc<AtomicBool>) -> Samples {
    let mut samples = Samples::new();
    while !stop.load(Ordering::Relaxed) {
        sleep(SAMPLE_INTERVAL).await;
        let running = world.running();
        let Some(instance) = running.get(rng.below(running.len() as u64 + 1) as usize) else {
            continue;
        };
        let reading = instance.run(SAMPLE_INTERVAL, read(instance.cluster.store(), rng.below(4)));
        if let Ok(Some(Ok(sample))) = timeout(2 * SAMPLE_INTERVAL, reading).await {
            samples.extend([sample]);
        }
    }
    samples
}

/// Reads all keys `back` revisions ago if the history allows, which may be in the middle of an entry.
async fn read(store: Store, back: u64) -> Result<(Revision, Vec<KeyValue>), Error> {
    let store = store.with_consistency(ReadConsistency::Local);
    let now = store.snapshot().await?;
    let earlier = Revision(now.revision().0.saturating_sub(back).max(1));
    let snapshot = store.snapshot_at(earlier).await.unwrap_or(now);
    Ok((snapshot.revision(), snapshot.prefix("").stream().await?.try_collect().await?))
}

/// Succeeds once `instance` has seen `revision` in the archive, and that is verified.
fn is_archived(instance: &Instance, revision: Revision) -> Result<Option<()>, String> {
    let status = instance.cluster.status().map_err(|error| error.to_string())?;
    let archive = status.archive.unwrap_or_default();
    let is_complete = archive.windows.last().is_some_and(|it| it.to.revision >= revision);

    let health = instance.cluster.health().map_err(|error| error.to_string())?;
    let has_failed =
        health.finding("archive_error").or(health.finding("archive_unverified")).is_some();
    if is_complete && archive.verified.is_some() && !has_failed {
        return Ok(Some(()));
    }
    Err(format!("n{}: {archive:?}, {:?}", instance.number, health.findings))
}

/// Restores the last revision, and samples within the windows. Returns how many.
pub async fn check(
    world: &World,
    bucket: &FaultyBucket,
    mut samples: Samples,
) -> Result<usize, String> {
    let last = read(world.running()[0].cluster.store(), 0).await.map_err(|it| it.to_string())?;
    bucket.set(Behaviour::Healthy);
    for instance in world.running() {
        try_until("all is archived", DEADLINE, async || is_archived(&instance, last.0)).await?;
    }
    let archive = bucket.fork().archive();
    let restore = |revision| {
        archive.read(
            Selection { cluster_id: None, at: RestorePoint::Revision(revision) },
            world.root(),
            drop,
        )
    };
    let Err(ArchiveError::OutsideWindow(windows)) = restore(Revision(0)).await else {
        return Err("revision 0 is not refused".into());
    };
    samples
        .retain(|at, _| windows.iter().any(|it| (it.from.revision..=it.to.revision).contains(at)));
    let step = samples.len() / RESTORES + 1;
    let samples: Vec<_> = samples.into_iter().step_by(step).chain([last]).collect();
    for (revision, live) in &samples {
        let store = restore(*revision).await.map_err(|it| format!("revision {revision}: {it}"))?;
        let keys: Vec<_> = store.range(&KeyRange::prefix("")).unwrap().flatten().collect();
        if (store.contents().revision, &keys) != (*revision, live) {
            return Err(format!("revision {revision} is restored as {keys:?}, and was {live:?}"));
        }
    }
    Ok(samples.len())
}

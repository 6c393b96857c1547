//! Samples the contents of some revisions during a run, and checks afterwards that the archive
//! restores exactly those contents.

use crate::simulation::{Instance, Simulation};
use axon_core::archive::{ArchiveError, RestorePoint, Selection};
use axon_core::internals::Rng;
use axon_core::{Error, KeyRange, KeyValue, ReadConsistency, Revision, Store};
use axon_testkit::bucket::{Behavior, FaultyBucket};
use axon_testkit::try_until;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// Roughly how many samples are restored.
const RESTORES: usize = 12;
/// The time limit for the archive to catch up. It includes the wait before a gap is written, since
/// full disks may have purged the log.
const DEADLINE: Duration = Duration::from_mins(3);

/// All keys and values of some revisions.
pub type Samples = BTreeMap<Revision, Vec<KeyValue>>;

/// All keys and values of one revision.
struct RevisionSample {
    revision: Revision,
    contents: Vec<KeyValue>,
}

/// Takes samples on random replicas until the clients are stopped.
pub async fn sample(sim: Arc<Simulation>, mut rng: Rng) -> Samples {
    let mut samples = Samples::new();
    while !sim.are_clients_stopped() {
        sleep(SAMPLE_INTERVAL).await;

        // The index may be one past the end, which also covers the case that nothing runs.
        let running = sim.running();
        let index = rng.below(running.len() as u64 + 1) as usize;
        let Some(instance) = running.get(index) else { continue };

        // `run` waits for a paused replica to resume before its deadline starts, so it needs a
        // second timeout around it.
        let revisions_back = rng.below(4);
        let reading = read(sim.clone(), instance.cluster.store(), revisions_back);
        let reading = instance.run(SAMPLE_INTERVAL, reading);
        if let Ok(Some(Ok(sample))) = timeout(2 * SAMPLE_INTERVAL, reading).await {
            samples.insert(sample.revision, sample.contents);
        }
    }
    samples
}

/// Reads an earlier revision if the history still has it, and otherwise the current one. An earlier
/// revision may be in the middle of a log entry, where a restore must be able to stop too.
async fn read(
    sim: Arc<Simulation>,
    store: Store,
    revisions_back: u64,
) -> Result<RevisionSample, Error> {
    let store = store.with_consistency(ReadConsistency::Local);
    let current = store.snapshot().await?;
    let earlier = Revision(current.revision().0.saturating_sub(revisions_back).max(1));
    let snapshot = store.snapshot_at(earlier).await.unwrap_or(current);

    let mut contents: Vec<_> = snapshot.prefix("").stream().await?.try_collect().await?;

    // A read hides a key that has expired, but the revision has it until the leader deletes it.
    let expiring_keys = sim.expiring_keys.lock().unwrap().clone();
    for key in expiring_keys {
        if let Err(position) =
            contents.binary_search_by(|listed| listed.key.as_ref().cmp(key.as_bytes()))
            && let Some(newest) = snapshot.history(key, None, 1).await?.pop()
            && let Some(hidden) = newest.key_value
        {
            contents.insert(position, hidden);
        }
    }
    Ok(RevisionSample { revision: snapshot.revision(), contents })
}

/// Restores the last revision and some of the `samples`, and compares their contents. Returns the
/// number of restores.
pub async fn check(
    sim: &Arc<Simulation>,
    bucket: &FaultyBucket,
    mut samples: Samples,
) -> Result<usize, String> {
    let revisions_back = 0;
    let last = read(sim.clone(), sim.running()[0].cluster.store(), revisions_back)
        .await
        .map_err(|error| error.to_string())?;

    bucket.set(Behavior::Healthy);
    for instance in sim.running() {
        let probe = async || is_archived(&instance, last.revision);
        try_until("all is archived", DEADLINE, probe).await?;
    }

    // Restore from a copy, which the replicas do not change meanwhile.
    let archive = bucket.fork().archive();
    let restore = |revision| {
        let selection = Selection::from(RestorePoint::Revision(revision));
        archive.read(selection, sim.root(), drop)
    };

    // The error for an impossible revision lists the windows that can be restored.
    let Err(ArchiveError::OutsideWindow(windows)) = restore(Revision(0)).await else {
        return Err("revision 0 is not refused".into());
    };
    samples.retain(|revision, _| {
        windows.iter().any(|window| (window.from.revision..=window.to.revision).contains(revision))
    });

    let step = samples.len() / RESTORES + 1;
    let mut chosen: Vec<_> = samples.into_iter().step_by(step).collect();
    chosen.push((last.revision, last.contents));

    for (revision, live) in &chosen {
        let store =
            restore(*revision).await.map_err(|error| format!("revision {revision}: {error}"))?;
        let keys: Vec<_> = store.range(&KeyRange::prefix("")).unwrap().flatten().collect();
        if store.contents().revision != *revision || keys != *live {
            return Err(format!("revision {revision} is restored as {keys:?}, and was {live:?}"));
        }
    }
    Ok(chosen.len())
}

/// A probe for [`try_until`]. Succeeds once `instance` has seen `revision` in the archive, and the
/// archive is verified.
fn is_archived(instance: &Instance, revision: Revision) -> Result<Option<()>, String> {
    let status = instance.cluster.status().map_err(|error| error.to_string())?;
    let archive = status.archive.unwrap_or_default();
    let is_complete = archive.windows.last().is_some_and(|window| window.to.revision >= revision);

    let health = instance.cluster.health().map_err(|error| error.to_string())?;
    let finding = health.finding("archive_error").or(health.finding("archive_unverified"));
    let is_verified = archive.verified.is_some() && finding.is_none();

    if is_complete && is_verified {
        return Ok(Some(()));
    }
    Err(format!("n{}: {archive:?}, {:?}", instance.number, health.findings))
}

//! `migrate copy`: loads a snapshot of etcd into Axon, and then follows etcd until the switch.
//!
//! The start revision is the snapshot's compacted revision. Up to there, Axon must be loaded from a
//! snapshot. Later revisions can also come from a watch.

use super::check::{check, not_empty};
use super::etcd::Etcd;
use super::mirror::{Mirror, MirrorSide, compacted, retry_transient};
use super::snapshot::download;
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result, malformed};
use crate::{interrupt, terminal};
use axon_core::Revision;
use axon_core::migration::{Batcher, Migration, Step};
use axon_server::etcd_snapshot::EtcdSnapshot;
use axon_server::wire::migration::{MigrationPhase, MigrationStatus};
use serde_json::json;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const RESUME: &str =
    "run the command again to resume, or run `axon migrate abort` to cancel the migration";

/// Returns once Axon has taken over.
pub async fn run(etcd: &Etcd, axon: &Axon, directory: &Path) -> Result {
    // One call outside of the retry loop, so that a wrong address fails at once.
    etcd.header().await?;

    // The file is kept after an interruption. A new snapshot could not continue the copy if etcd
    // has been compacted further by then.
    let path = directory.join(format!("axon-migrate-{}.snapshot", axon.client.cluster_id()));
    interrupt::set_state(format!("{RESUME}\netcd's snapshot was kept in {}", path.display()));
    let loaded = retry_transient(async || load(etcd, axon, &path).await).await;

    // A signal never gets here. After success or a final error, the file is no longer needed.
    let _ = fs::remove_file(&path);
    interrupt::clear_state();
    loaded?;

    interrupt::set_state(RESUME);
    let mut mirror = Mirror::new(etcd, axon);
    let mirroring = retry_transient(async || {
        verify_source(etcd, &axon.migration().await?).await?;
        mirror.follow().await
    });
    let phase = axon.follow_during(MigrationPhase::Following, mirroring).await?;

    interrupt::clear_state();
    if phase != MigrationPhase::Switched {
        return Err(FailureCode::Condition.because("the migration was aborted"));
    }
    axon.done(&json!({ "primary": "axon" }), "Axon now accepts writes and no longer follows etcd")
}

/// Checks that `etcd` is the cluster that Axon was copied from. Returns the migration, or `None` if
/// none has begun.
pub async fn verify_source(etcd: &Etcd, status: &MigrationStatus) -> Result<Option<Migration>> {
    let Some(source) = status.source.clone() else { return Ok(None) };
    let migration = Migration::try_from(source).map_err(malformed)?;

    let id = etcd.header().await?.cluster_id;
    if id != migration.source {
        let text = format!(
            "Axon was copied from the etcd cluster {:x}, but this cluster is {id:x}",
            migration.source
        );
        return Err(FailureCode::Condition
            .because(text)
            .hint("check --etcd; a restored etcd cluster counts as a different cluster"));
    }
    Ok(Some(migration))
}

/// Begins the migration, and brings Axon at least to its start revision. Skips what is done
/// already.
async fn load(etcd: &Etcd, axon: &Axon, path: &Path) -> Result {
    let status = axon.migration().await?;
    let position = status.revision;
    let start_revision =
        verify_source(etcd, &status).await?.map(|migration| migration.start_revision);
    if status.phase == MigrationPhase::Switched {
        return Ok(());
    }

    // An earlier run may have left its snapshot. That is usable only if its download was complete,
    // and if it has the start revision of this migration.
    let kept = File::open(path).ok().and_then(|file| EtcdSnapshot::open(file).ok());
    let kept = kept.filter(|kept| Some(kept.compacted_revision()) == start_revision);

    let snapshot = match (kept, start_revision) {
        (Some(kept), _) => kept,
        // From the start revision on, the mirror gets the revisions from a watch.
        (None, Some(start_revision)) if position >= start_revision => return Ok(()),
        // Nothing is copied yet, so any snapshot will do.
        (None, _) if position == Revision::INITIAL => begin(etcd, axon, path).await?,
        (None, None) => return Err(not_empty(position)),
        // The copy was interrupted before the start revision. Only a snapshot with that start
        // revision can continue it.
        (None, Some(start_revision)) => {
            let snapshot = save(etcd, path).await?;
            if snapshot.compacted_revision() != start_revision {
                let hint = "start again with a new Axon cluster";
                return Err(compacted(Etcd::NAME, start_revision).hint(hint));
            }
            snapshot
        }
    };
    apply(&snapshot, axon, position).await
}

/// Downloads and checks a snapshot, and begins a migration with its start revision.
async fn begin(etcd: &Etcd, axon: &Axon, path: &Path) -> Result<EtcdSnapshot> {
    let source = etcd.header().await?.cluster_id;
    let snapshot = save(etcd, path).await?;
    check(&snapshot, etcd, axon).await?;

    let migration = Migration { source, start_revision: snapshot.compacted_revision() };
    axon.migrate(Step::Begin { migration, revision: Revision::INITIAL }).await?;
    Ok(snapshot)
}

/// Downloads a snapshot into a new file that only its owner can read.
async fn save(etcd: &Etcd, path: &Path) -> Result<EtcdSnapshot> {
    let _ = fs::remove_file(path);
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path);
    download(etcd, file.map_err(Failure::of_file(path))?, path).await
}

/// Applies the changes of `snapshot` that come `after` a revision.
async fn apply(snapshot: &EtcdSnapshot, axon: &Axon, after: Revision) -> Result {
    let upto = snapshot.revision();
    terminal::say(format_args!("copying etcd's snapshot, up to revision {upto}"));
    let bar = terminal::bar(upto.0, "{wide_bar} revision {pos} of {len}, {eta} left");

    let mut batcher = Batcher::new(after);
    for change in snapshot.changes()? {
        let change = change?;
        let revision = change.revision();
        if revision <= after {
            continue;
        }

        if let Some(step) = batcher.push(change) {
            axon.migrate(step).await?;
            bar.set_position(revision.0);
        }
    }
    axon.migrate(batcher.finish(upto)).await
}

//! `migrate export`: writes the keys and leases as a snapshot of etcd.
//!
//! It writes a file because no call of etcd sets a revision. Keys that are put into an empty etcd
//! would start again at revision 2, and a watch that resumes there would silently miss changes.

use super::mirror::{MirrorSide, Ttls};
use super::switch::QUIET_TIME;
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result};
use crate::values::counted;
use crate::{interrupt, terminal};
use axon_core::{KeyRange, LeaseId, Revision, WatchChange, WatchEvent};
use axon_server::etcd_snapshot::SnapshotWriter;
use clap::Args;
use futures_util::TryStreamExt;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::BufWriter;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

/// How far etcd's first revision is ahead of the exported one. Axon makes further revisions as long
/// as it runs, and a client may see them. etcd's manual suggests this number for a restore.
const REVISION_GAP: u64 = 1_000_000_000;
/// Where the ids of the leases for deadlines begin, far from those that clients choose.
const DEADLINE_LEASE_IDS: u64 = 0x7a0f << 48;
/// A key that is deleted this close to its deadline counts as expired, because clocks differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);

/// Export all keys and leases to a snapshot that a new etcd cluster can be restored from
///
/// Stop all clients first. Keys keep their revisions, versions and leases. A key with a TTL is
/// attached to a lease for its remaining time. etcd starts at a higher revision, so resumed watches
/// fail with a compaction error and their clients reload the keys.
///
/// History, users, roles, tokens, quotas, settings and idempotency keys are not exported.
#[derive(Args)]
pub struct EtcdExportArgs {
    /// The output file for `etcdutl snapshot restore`. An existing file is only replaced once the
    /// snapshot is complete
    file: PathBuf,
}

impl EtcdExportArgs {
    pub async fn run(&self, axon: &Axon) -> Result {
        let path = &self.file;
        if path == "-" || path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(
                FailureCode::Usage.because("a snapshot can only be written to a regular file")
            );
        }
        let file = terminal::temporary_beside(path)?;
        let mut writer = SnapshotWriter::new(terminal::temporary_beside(path)?.into_file());
        interrupt::set_state("no file was written");

        // The stopped clients send no keepalives, so their leases could expire during the export.
        let mut leases = axon.renew_leases().await?;
        let mut deadline_leases = DeadlineLeases::new();
        let revision = axon.store.snapshot().await?.revision();

        let count = axon.count(revision).await?;
        let bar = terminal::progress(count);
        let mut keys = axon.store.range(KeyRange::all()).at(revision).stream().await?;
        while let Some(mut key_value) = keys.try_next().await? {
            // The lease is new or has just expired. Without it, etcd would keep the key forever.
            if key_value.lease.is_some_and(|lease| !leases.contains_key(&lease)) {
                return Err(changed());
            }
            if let Some(deadline) = key_value.expires_at {
                key_value.lease = Some(deadline_leases.ending_at(deadline, &mut leases));
            }
            writer.add(key_value).map_err(Failure::of_file(path))?;
            bar.inc(1);
        }
        drop(bar);

        // A small store is read too quickly to notice a client that still writes.
        sleep(QUIET_TIME).await;
        check_only_expired_since(axon, revision).await?;

        let etcd_revision = Revision(revision.0 + REVISION_GAP);
        writer.finish(file.as_file(), etcd_revision, &leases).map_err(Failure::of_file(path))?;
        terminal::persist(BufWriter::new(file), path).map_err(Failure::of_file(path))?;
        interrupt::clear_state();

        terminal::say(
            "not exported: the history, users, roles, tokens, quotas, settings and idempotency keys",
        );
        terminal::say("warning: etcd will start with authentication disabled");
        let document = json!({
            "keys": count,
            "leases": leases.len(),
            "axon_revision": revision,
            "etcd_revision": etcd_revision,
        });
        let words = format!(
            "exported {} and {} at revision {revision}; etcd will start at revision {etcd_revision}",
            counted(count, "key"),
            counted(leases.len() as u64, "lease")
        );
        axon.done(&document, words)
    }
}

/// Fails if the revisions after `exported` have done anything but delete keys at their deadlines.
/// Those keys will expire in etcd, too.
async fn check_only_expired_since(axon: &Axon, exported: Revision) -> Result {
    let newest = axon.revision().await?;
    if newest == exported {
        return Ok(());
    }

    let watch = axon.store.range(KeyRange::all()).watch().from(exported.next()).with_previous();
    let mut events = watch.start().await?;
    let mut checked = exported;
    while checked < newest {
        checked = match events.try_next().await? {
            Some(WatchEvent::Batch { revision, changes, time: Some(time), .. })
                if changes.iter().all(|change| is_expiry(change, time)) =>
            {
                revision
            }
            Some(WatchEvent::Progress { revision, .. }) => revision,
            _ => return Err(changed()),
        };
    }
    Ok(())
}

/// Reports whether `change`, which was made at `time`, deletes a key at its deadline.
fn is_expiry(change: &WatchChange, time: SystemTime) -> bool {
    let WatchChange::Delete { previous: Some(previous), .. } = change else { return false };
    previous.expires_at.is_some_and(|deadline| deadline <= time + CLOCK_SKEW_MAX)
}

/// The leases that stand in for the deadlines of keys, which etcd does not have.
struct DeadlineLeases {
    begun: SystemTime,
    by_seconds_left: BTreeMap<u64, LeaseId>,
}

impl DeadlineLeases {
    fn new() -> Self {
        Self { begun: SystemTime::now(), by_seconds_left: BTreeMap::new() }
    }

    /// Returns a lease with the time that is left until `deadline`, and adds it to `leases`.
    fn ending_at(&mut self, deadline: SystemTime, leases: &mut Ttls) -> LeaseId {
        let seconds = deadline.duration_since(self.begun).unwrap_or_default().as_secs() + 1;
        *self.by_seconds_left.entry(seconds).or_insert_with(|| {
            let mut lease = LeaseId(DEADLINE_LEASE_IDS + seconds);
            while leases.contains_key(&lease) {
                lease.0 += 1;
            }
            leases.insert(lease, Duration::from_secs(seconds));
            lease
        })
    }
}

fn changed() -> Failure {
    FailureCode::Condition
        .because("Axon changed during the export: a client wrote to it, or a lease expired")
        .hint("stop all clients, and run the command again")
}

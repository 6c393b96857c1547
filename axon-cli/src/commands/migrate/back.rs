//! `migrate back`: keeps etcd equal to Axon after the switch, so that clients can return to it.

use super::copy::verify_source;
use super::etcd::Etcd;
use super::etcd_side::WRITER_LEASE;
use super::mirror::{Mirror, MirrorSide, retry_transient};
use crate::connection::Axon;
use crate::failure::{FailureCode, Result};
use crate::interrupt;
use axon_core::{LeaseId, Revision};
use axon_server::wire::migration::MigrationPhase;
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often the command looks for leases that are new or due. The shortest lease lasts 2 s.
const LEASE_INTERVAL: Duration = Duration::from_millis(400);
/// The time to live of the [`WRITER_LEASE`]: how long the successor of a killed command waits.
const WRITER_TTL: Duration = Duration::from_secs(3);
/// How long it waits for that lease to end.
const WRITER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command that fails waits for etcd.
const FENCE_TIMEOUT: Duration = Duration::from_secs(2);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(etcd: &Etcd, axon: &Axon) -> Result {
    let status = axon.migration().await?;
    if status.phase != MigrationPhase::Switched {
        let text = "Axon has not taken over from etcd";
        return Err(FailureCode::Condition
            .because(text)
            .hint("run this after `axon migrate switch`"));
    }
    verify_source(etcd, &status).await?;

    interrupt::set_state(
        "etcd no longer follows Axon; run the command again before one of etcd's leases expires, \
         or the rollback window closes",
    );

    // etcd's leases are renewed even before this command is the writer. Otherwise a short one could
    // expire while it waits for the `WRITER_LEASE`.
    let mirroring = async {
        tokio::select! {
            result = retry_transient(async || keep_leases_alive(etcd).await) => result,
            result = write(etcd, axon) => result,
        }
    };
    let mut taken_over = interrupt::take_over()?;
    let followed = tokio::select! {
        _ = taken_over.signals.next() => Err(FailureCode::Interrupted.because("interrupted")),
        followed = Box::pin(axon.follow_during(MigrationPhase::Switched, mirroring)) => followed,
    };
    drop(taken_over);

    // The mirror may have been stopped in the middle of a batch, or just after the switch back.
    if let Err(failure) = followed {
        let _ = timeout(FENCE_TIMEOUT, etcd.fence.restore()).await;
        return Err(failure);
    }
    etcd.fence.remove().await?;

    axon.done(&json!({ "primary": "etcd" }), "etcd now accepts writes and no longer follows Axon")
}

/// Becomes the only writer of etcd, and applies Axon's revisions and compactions.
async fn write(etcd: &Etcd, axon: &Axon) -> Result {
    retry_transient(async || become_writer(etcd).await).await?;

    // Check for divergence first, so that nothing is compacted in an etcd that has diverged.
    let mut mirror = Mirror::new(axon, etcd);
    retry_transient(async || mirror.verified_position().await.map(drop)).await?;

    tokio::select! {
        result = retry_transient(async || mirror.follow().await) => result,
        result = retry_transient(async || stay_writer(etcd).await) => result,
        result = retry_transient(async || compact(etcd, axon).await) => result,
    }
}

/// Takes the [`WRITER_LEASE`], waiting for an existing one to expire. That may be the lease of a
/// killed command, or this command's own, from an attempt whose response was lost.
async fn become_writer(etcd: &Etcd) -> Result {
    let deadline = Instant::now() + WRITER_TIMEOUT;

    while !etcd.grant(WRITER_LEASE, WRITER_TTL).await? {
        if Instant::now() >= deadline {
            return Err(FailureCode::Condition
                .because("another `axon migrate back` is already writing to this etcd cluster"));
        }
        sleep(LEASE_INTERVAL).await;
    }

    // A killed command may have left the fence lifted.
    Ok(etcd.fence.raise().await?)
}

async fn stay_writer(etcd: &Etcd) -> Result {
    loop {
        sleep(LEASE_INTERVAL).await;

        // The lease may have expired while etcd was unreachable.
        let renewed = etcd.keep_alive(&BTreeSet::from([WRITER_LEASE])).await?;
        if !renewed.contains_key(&WRITER_LEASE) {
            become_writer(etcd).await?;
        }
    }
}

/// Keeps all of etcd's leases alive. If one expired, etcd would delete its keys in a revision that
/// Axon does not have, and the stores would diverge.
async fn keep_leases_alive(etcd: &Etcd) -> Result {
    // When each lease must be renewed next: after a tenth of its TTL.
    let mut renewals: HashMap<LeaseId, Instant> = HashMap::new();

    loop {
        let leases = etcd.renewable_leases().await?;

        // Forget the leases that have ended or are due. Those without an entry are then renewed,
        // which includes the new ones.
        let now = Instant::now();
        renewals.retain(|lease, due| leases.contains(lease) && *due > now);

        let due = leases.into_iter().filter(|lease| !renewals.contains_key(lease)).collect();
        for (lease, ttl) in etcd.keep_alive(&due).await? {
            renewals.insert(lease, now + ttl / 10);
        }
        sleep(LEASE_INTERVAL).await;
    }
}

/// Compacts etcd as far as Axon is compacted. The clients that used to do that have left.
async fn compact(etcd: &Etcd, axon: &Axon) -> Result {
    let mut compacted = Revision::INITIAL;

    loop {
        sleep(COMPACTION_INTERVAL).await;

        // If etcd has not reached that revision, Axon has compacted changes that etcd still needs.
        // The mirror fails on that, and etcd keeps its history.
        let due = axon.migration().await?.compacted_revision;
        if compacted < due && due <= etcd.revision().await? {
            etcd.compact(due).await?;
            compacted = due;
        }
    }
}

//! `migrate status`.

use super::copy::verify_source;
use super::etcd::Etcd;
use super::etcd_side::WRITER_LEASE;
use super::mirror::{Mirror, MirrorSide};
use crate::connection::Axon;
use crate::failure::Result;
use crate::terminal::{self, Table, cell};
use crate::values::counted;
use axon_server::wire::migration::MigrationPhase;
use serde_json::json;

pub async fn run(etcd: &Etcd, axon: &Axon) -> Result {
    // Axon alone knows where the writes go, so that is shown even if etcd is down.
    let status = axon.migration().await?;
    let etcd_revision = etcd.revision().await;

    let known = etcd_revision.as_ref().ok();
    let lag = known.map(|revision| revision.0.abs_diff(status.revision.0));
    let phase = json!(status.phase);
    let primary = match status.phase {
        // Both take writes, and neither follows the other.
        MigrationPhase::None => None,
        MigrationPhase::Copying | MigrationPhase::Following => Some("etcd"),
        MigrationPhase::Switched => Some("axon"),
    };

    if axon.json {
        terminal::json(&json!({
            "phase": phase,
            "primary": primary,
            "etcd_revision": known,
            "axon_revision": status.revision,
            "lag": lag,
        }))?;
    } else {
        let row = [
            cell(phase.as_str()),
            cell(primary),
            cell(known),
            status.revision.to_string(),
            cell(lag.map(|lag| counted(lag, "revision"))),
        ];
        Table::new(["PHASE", "WRITES GO TO", "ETCD REVISION", "AXON REVISION", "LAG"], [row])
            .print()?;
    }

    // Only now does an unreachable etcd fail the command.
    etcd_revision?;
    verify_source(etcd, &status).await?;
    if status.phase == MigrationPhase::Switched && etcd.ttl(WRITER_LEASE).await?.is_none() {
        terminal::say(
            "warning: `axon migrate back` is not running, so the rollback window may close",
        );
    }

    // A lag means nothing if both have taken writes, so fail if the stores have diverged.
    match status.phase {
        MigrationPhase::Following => compare(&Mirror::new(etcd, axon)).await,
        MigrationPhase::Switched => compare(&Mirror::new(axon, etcd)).await,
        MigrationPhase::None | MigrationPhase::Copying => Ok(()),
    }
}

/// Fails unless both stores have the same keys at the revision that the target has reached.
async fn compare(mirror: &Mirror<'_, impl MirrorSide, impl MirrorSide>) -> Result {
    let position = mirror.verified_position().await?;
    mirror.compare_keys(position).await
}

//! `upgrade`.

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::terminal::{self, Table, cell};
use crate::values::escaped;
use axon_core::serve::CLUSTER_VERSION;
use axon_server::wire::{self, Members};
use clap::Subcommand;
use serde_json::json;

/// Monitor and finish a rolling upgrade
///
/// Restart the nodes with the new binary, one at a time. You can roll any node back to the old
/// binary until you finish the upgrade.
#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Show each member's version and anything that is blocking the upgrade
    Status,
    /// Enable the new data formats. After this, nodes can no longer be rolled back
    Finish(Consent),
    /// Raise the minimum version of your service. After this, its older builds are refused
    Service {
        /// The version that every member and client must have from now on
        version: u32,
        #[command(flatten)]
        consent: Consent,
    },
}

impl UpgradeCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        let status = async || axon.get::<wire::Upgrade>("/v1/upgrade").await;
        match self {
            Self::Status => print_status(axon, &status().await?).await,
            Self::Finish(consent) => finish(axon, &status().await?, &consent).await,
            Self::Service { version, consent } => raise_minimum(axon, version, &consent).await,
        }
    }
}

async fn raise_minimum(axon: &Axon, version: u32, consent: &Consent) -> Result {
    let change = format_args!("permanently refuse the service's builds below version {version}");
    if !consent.confirm(axon, change).await? {
        return Ok(());
    }

    let done =
        axon.send("POST", "/v1/upgrade/service", Some(&json!({ "minimum": version }))).await?;
    axon.done(&done, format_args!("the service needs at least version {version}"))
}

async fn print_status(axon: &Axon, status: &wire::Upgrade) -> Result {
    if axon.json {
        return terminal::json(status);
    }

    // A member that is down may come back with another version.
    let Members { members, .. } = axon.get("/v1/members").await?;
    let rows = members.into_iter().map(|member| {
        let version = if member.alive { member.version } else { None };
        [member.name, cell(version)]
    });
    Table::new(["NAME", "VERSION"], rows).print()?;

    terminal::line(describe(status))
}

async fn finish(axon: &Axon, status: &wire::Upgrade, consent: &Consent) -> Result {
    let wire::Upgrade { current, target, obstacles } = status;
    if current == target {
        return axon.done(status, summary(status));
    }
    if !obstacles.is_empty() {
        return Err(FailureCode::Condition.because(describe(status)));
    }

    if !consent
        .confirm(axon, format_args!("permanently raise the cluster version to {target}"))
        .await?
    {
        return Ok(());
    }
    let done = axon.send("POST", "/v1/upgrade", None).await?;
    axon.done(&done, format_args!("the cluster version is {}", done["current"]))
}

fn summary(status: &wire::Upgrade) -> String {
    let wire::Upgrade { current, target, obstacles } = status;
    if current == target && *current < CLUSTER_VERSION {
        format!(
            "cluster version {current}: no member supports version {CLUSTER_VERSION} yet; restart \
             the nodes with the new binary"
        )
    } else if current == target {
        format!("cluster version {current}: there is nothing to finish")
    } else if obstacles.is_empty() {
        format!("cluster version {current}: run `axon upgrade finish` to raise it to {target}")
    } else {
        format!("cluster version {current}: the upgrade to {target} is blocked")
    }
}

/// Returns the summary, and a line for each obstacle.
fn describe(status: &wire::Upgrade) -> String {
    let mut lines = vec![summary(status)];
    lines.extend(status.obstacles.iter().map(escaped));
    lines.join("\n")
}

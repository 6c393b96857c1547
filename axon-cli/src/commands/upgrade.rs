//! `upgrade`.

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::terminal::{self, Table, cell};
use crate::values::escaped;
use axon_server::wire::{self, Members};
use clap::Subcommand;

/// Follow and finish an upgrade
///
/// Restart the nodes with the new program, one at a time. Until the upgrade is finished, each can
/// go back to the old one.
#[derive(Subcommand)]
pub enum UpgradeCommand {
    /// Show what each member runs, and what holds the upgrade up
    Status,
    /// Let the cluster use new formats; no node can go back afterwards
    Finish(Consent),
}

impl UpgradeCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        let status: wire::Upgrade = axon.get("/v1/upgrade").await?;
        match self {
            Self::Status => print_status(axon, &status).await,
            Self::Finish(consent) => finish(axon, &status, &consent).await,
        }
    }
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
        .confirm(axon, format_args!("raise the cluster version to {target} for good"))
        .await?
    {
        return Ok(());
    }
    let done = axon.send("POST", "/v1/upgrade", None).await?;
    axon.done(&done, format_args!("the cluster version is {}", done["current"]))
}

fn summary(status: &wire::Upgrade) -> String {
    let wire::Upgrade { current, target, obstacles } = status;
    if current == target {
        format!("cluster version {current}: there is nothing to finish")
    } else if obstacles.is_empty() {
        format!("cluster version {current}: `axon upgrade finish` raises it to {target}")
    } else {
        format!("cluster version {current}: {target} is held up")
    }
}

/// Returns the summary, and a line for each obstacle.
fn describe(status: &wire::Upgrade) -> String {
    let mut lines = vec![summary(status)];
    lines.extend(status.obstacles.iter().map(escaped));
    lines.join("\n")
}

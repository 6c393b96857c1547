//! `upgrade`.

use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Result};
use crate::terminal::{self, Table, cell};
use crate::values::escaped;
use axon_server::wire::{self, Members};
use clap::Subcommand;

/// Follow and finish an upgrade
///
/// Restart the nodes with the new program, one at a time. Until the upgrade is finished, each can go back to the old one.
#[derive(Subcommand)]
pub enum Upgrade {
    /// Show what each member runs, and what holds the upgrade up
    Status,
    /// Let the cluster use new formats; no node can go back afterwards
    Finish(Consent),
}

impl Upgrade {
    pub async fn run(self, axon: &Axon) -> Result {
        let status: wire::Upgrade = axon.get("/v1/upgrade").await?;
        let wire::Upgrade { current, target, obstacles } = &status;
        let summary = if current == target {
            format!("cluster version {current}: there is nothing to finish")
        } else if obstacles.is_empty() {
            format!("cluster version {current}: `axon upgrade finish` raises it to {target}")
        } else {
            format!("cluster version {current}: {target} is held up")
        };
        let mut lines = [&summary].into_iter().chain(obstacles).map(escaped);
        match self {
            Self::Status if axon.json => terminal::json(&status),
            Self::Status => {
                let members = axon.get::<Members>("/v1/members").await?.members.into_iter();
                let rows = members.map(|it| [it.name, cell(it.version.filter(|_| it.alive))]);
                Table::new(["NAME", "VERSION"], rows).print()?;
                lines.try_for_each(terminal::line)
            }
            Self::Finish(_) if current == target => axon.done(&status, &summary),
            Self::Finish(_) if !obstacles.is_empty() => {
                Err(Exit::Condition.because(lines.collect::<Vec<_>>().join("\n")))
            }
            Self::Finish(consent) => {
                if !consent
                    .allows(axon, format_args!("raise the cluster version to {target} for good"))?
                {
                    return Ok(());
                }
                let done = axon.send("POST", "/v1/upgrade", None).await?;
                axon.done(&done, format_args!("the cluster version is {}", done["current"]))
            }
        }
    }
}

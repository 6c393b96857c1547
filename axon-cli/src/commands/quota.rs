//! `quota`.

use super::scope::ImpliedPrefix;
use crate::connection::Axon;
use crate::failure::{Result, malformed};
use crate::terminal::{self, Table, cell};
use crate::values::{Raw, counted, encoded, key_text, size};
use axon_server::cli::notation::{format_key, parse_prefix};
use axon_server::wire::settings::{self as wire, QuotaRequest, Quotas};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;

/// Limit the size of a prefix or of the whole store
///
/// A quota counts keys and their current values, but not their history. A write that would exceed a
/// quota fails with exit code 4. Deletes are always allowed. `axon doctor` and the dashboard warn
/// you when a quota is 80% full.
#[derive(Subcommand)]
pub enum QuotaCommand {
    /// List the quotas and their usage
    Ls,
    /// Create or replace a quota
    #[command(group(ArgGroup::new("limit").required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        subject: QuotaScope,
        #[command(flatten)]
        _implied: ImpliedPrefix,
        /// Maximum total size of keys and values
        #[arg(long, value_name = "SIZE", value_parser = axon_server::cli::input::parse_size, group = "limit")]
        bytes: Option<u64>,
        /// Maximum number of keys
        #[arg(long, value_name = "N", group = "limit")]
        keys: Option<u64>,
    },
    /// Remove a quota
    Rm {
        #[command(flatten)]
        subject: QuotaScope,
        #[command(flatten)]
        _implied: ImpliedPrefix,
    },
}

#[derive(Args)]
#[command(about = None, long_about = None)]
#[group(required = true, multiple = false)]
pub struct QuotaScope {
    /// The prefix that the quota applies to, written as for `axon role`
    #[arg(value_parser = non_empty)]
    prefix: Option<Raw>,
    /// Select the quota for the whole store
    #[arg(long)]
    all: bool,
}

/// An empty variable in a script must not limit the whole store.
fn non_empty(text: &str) -> Result<Raw, String> {
    if text.is_empty() || text == "*" {
        return Err("the prefix is empty; pass --all to select the whole store".into());
    }
    parse_prefix(text).map(Raw)
}

/// Formats a prefix as these commands take it from a shell.
fn prefix_text(prefix: impl AsRef<[u8]>) -> String {
    key_text(format_key(prefix.as_ref()))
}

impl QuotaScope {
    fn target(&self) -> String {
        format!("/v1/quotas?prefix={}", encoded(self.prefix.as_deref().unwrap_or_default()))
    }

    fn name(&self) -> String {
        self.prefix.as_ref().map_or_else(|| "the store".into(), prefix_text)
    }
}

impl QuotaCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => list(axon).await,
            Self::Set { subject, bytes, keys, .. } => {
                let request = json!(QuotaRequest { bytes_max: bytes, keys_max: keys });
                let answer = axon.send("PUT", &subject.target(), Some(&request)).await?;

                let bytes = bytes.map_or("any size".into(), size);
                let keys = keys.map_or("any number of keys".into(), |keys| counted(keys, "key"));
                axon.done(
                    &answer,
                    format_args!("set the quota for {}: {bytes}, {keys}", subject.name()),
                )
            }
            Self::Rm { subject, .. } => {
                let answer = axon.send("DELETE", &subject.target(), None).await?;
                axon.done(&answer, format_args!("removed the quota for {}", subject.name()))
            }
        }
    }
}

async fn list(axon: &Axon) -> Result {
    let Quotas { quotas } = axon.get("/v1/quotas").await?;
    if axon.json {
        return quotas.iter().try_for_each(terminal::json);
    }

    let rows = quotas.into_iter().map(row).collect::<Result<Vec<_>>>()?;
    Table::new(["FULL", "SIZE", "MAX SIZE", "KEYS", "MAX KEYS", "PREFIX"], rows).print()
}

fn row(quota: wire::Quota<'_>) -> Result<[String; 6]> {
    let prefix = quota.prefix.decode("prefix", quota.key_encoding).map_err(malformed)?;
    let name = if prefix.is_empty() { "(the store)".into() } else { prefix_text(prefix) };

    let percent = (100.0 * quota.share).floor();
    let full = if quota.counting { "counting".into() } else { format!("{percent}%") };

    let bytes_max = cell(quota.bytes_max.map(size));
    Ok([full, size(quota.bytes), bytes_max, quota.keys.to_string(), cell(quota.keys_max), name])
}

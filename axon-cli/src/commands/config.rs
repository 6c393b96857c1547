//! `config`.

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result, malformed};
use crate::terminal::{self, Table};
use crate::values::{self, escaped};
use axon_server::cli::args::format_size;
use axon_server::cli::input::parse_size;
use axon_server::wire::settings::{ClusterSettings, SettingsChange};
use clap::{Subcommand, ValueEnum};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// Show and change cluster settings
///
/// These settings apply to all members and take effect immediately. The corresponding axon-server
/// flags only set the initial values for a new cluster.
#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Show one or all settings
    Get {
        /// The name of the setting
        setting: Option<SettingName>,
    },
    /// Change a setting
    ///
    /// Asks for confirmation before shortening the history or the archive, because what is deleted
    /// cannot be recovered.
    Set {
        /// The name of the setting
        setting: SettingName,
        /// The new value
        value: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum SettingName {
    /// The cluster's display name
    Name,
    /// Maximum size of a new key
    KeyBytesMax,
    /// Maximum size of a new value
    ValueBytesMax,
    /// Maximum size of the history
    HistoryBytes,
    /// Maximum age of the history; 0 keeps only the latest version of each key
    HistoryAge,
    /// Maximum size of the idempotency keys of each user who may not write all keys
    IdempotencyBytes,
    /// Maximum number of leases per user
    LeasesPerUser,
    /// Whether to warn when a node has no archive: true or false
    ArchiveExpected,
    /// Minimum period that the archive covers
    ArchiveRetention,
    /// Number of voting members; additional nodes become standbys
    Voters,
}

impl SettingName {
    fn name(self) -> String {
        self.to_possible_value().expect("none is skipped").get_name().into()
    }

    /// Returns its value in the form that [`parse`](Self::parse) reads.
    fn show(self, settings: &ClusterSettings) -> String {
        match self {
            Self::Name => escaped(&settings.name),
            Self::KeyBytesMax => format_size(settings.key_bytes_max as u64),
            Self::ValueBytesMax => format_size(settings.value_bytes_max as u64),
            Self::HistoryBytes => format_size(settings.history_bytes),
            Self::HistoryAge => format_period(settings.history_age_seconds),
            Self::ArchiveRetention => format_period(settings.archive_retention_seconds),
            Self::IdempotencyBytes => format_size(settings.idempotency_bytes),
            Self::LeasesPerUser => settings.leases_per_user.to_string(),
            Self::ArchiveExpected => settings.archive_expected.to_string(),
            Self::Voters => settings.voters.to_string(),
        }
    }

    /// Returns the change that gives it the value `text`.
    fn parse(self, text: &str) -> Result<SettingsChange, String> {
        let mut change = SettingsChange::default();
        match self {
            Self::Name => change.name = Some(text.into()),
            Self::KeyBytesMax => change.key_bytes_max = Some(parse_size(text)? as usize),
            Self::ValueBytesMax => change.value_bytes_max = Some(parse_size(text)? as usize),
            Self::HistoryBytes => change.history_bytes = Some(parse_size(text)?),
            Self::HistoryAge => change.history_age_seconds = Some(parse_period(text)?),
            Self::ArchiveRetention => change.archive_retention_seconds = Some(parse_period(text)?),
            Self::IdempotencyBytes => change.idempotency_bytes = Some(parse_size(text)?),
            Self::LeasesPerUser => {
                change.leases_per_user = Some(text.parse().map_err(|_| "expected a number")?);
            }
            Self::Voters => change.voters = Some(text.parse().map_err(|_| "expected a number")?),
            Self::ArchiveExpected => {
                change.archive_expected = Some(text.parse().map_err(|_| "expected true or false")?);
            }
        }
        Ok(change)
    }
}

fn format_period(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// Parses how long something is kept, in seconds.
fn parse_period(text: &str) -> Result<u64, String> {
    // Taking 7 as seconds when days were meant would delete almost all of it.
    if text.trim().parse::<u64>().is_ok_and(|number| number > 0) {
        return Err("add a unit, as in 12h or 7d".into());
    }

    // Rounded up, so that only 0 means that nothing is kept.
    let millis = values::duration(text)?.as_millis() as u64;
    Ok(millis.div_ceil(1_000))
}

impl ConfigCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        let settings: ClusterSettings = axon.get("/v1/settings").await?;

        match self {
            Self::Get { .. } if axon.json => terminal::json(&settings),
            Self::Get { setting: Some(setting) } => terminal::line(setting.show(&settings)),
            Self::Get { setting: None } => {
                let all = SettingName::value_variants().iter();
                let rows = all.map(|setting| [setting.name(), setting.show(&settings)]);
                Table::new(["SETTING", "VALUE"], rows).print()
            }
            Self::Set { setting, value, consent } => {
                set(axon, &settings, setting, &value, &consent).await
            }
        }
    }
}

async fn set(
    axon: &Axon,
    before: &ClusterSettings,
    setting: SettingName,
    value: &str,
    consent: &Consent,
) -> Result {
    let name = setting.name();
    let invalid = |reason| FailureCode::Usage.because(format!("{name}: {reason}"));
    let change = setting.parse(value).map_err(invalid)?;

    let lowers = |new: Option<u64>, old: u64| new.is_some_and(|new| new < old);
    let effect = if lowers(change.archive_retention_seconds, before.archive_retention_seconds) {
        " and delete any part of the archive beyond that limit"
    } else if lowers(change.history_bytes, before.history_bytes)
        || lowers(change.history_age_seconds, before.history_age_seconds)
    {
        " and delete any history beyond that limit"
    } else {
        ""
    };

    let action = format!("set {name} to {}{effect}", escaped(value));
    // Other changes need no confirmation, but `confirm` also prints a dry run and ends it.
    if (!effect.is_empty() || consent.dry_run) && !consent.confirm(axon, action).await? {
        return Ok(());
    }

    let after = axon.send("PATCH", "/v1/settings", Some(&json!(change))).await?;
    let settings = ClusterSettings::deserialize(&after).map_err(malformed)?;
    axon.done(&after, format_args!("{name} is now {}", setting.show(&settings)))
}

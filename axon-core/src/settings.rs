//! The settings and quotas that belong to the cluster.
//!
//! They are replicated like the store, so all members agree on them, and backups contain them. Read
//! them with [`Cluster::settings`](crate::Cluster::settings) and
//! [`Cluster::quotas`](crate::Cluster::quotas), and change them at run time with
//! [`Cluster::change_settings`](crate::Cluster::change_settings). [`Config`](crate::Config) only
//! seeds those of a new cluster.

use self::AllowedValues::{AtLeast, Between};
use crate::access::{Fingerprint, Precondition};
use crate::error::{ConfigError, Rejection};
use crate::sizes::KEY_BYTES_MAX;
use crate::types::Limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest display name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The maximum number of voters.
pub const VOTERS_MAX: usize = 32;
/// The maximum number of quotas.
pub const QUOTAS_MAX: usize = 1_000;
/// The longest prefix of a quota, in bytes.
pub const PREFIX_BYTES_MAX: usize = 1 << 10;
/// The share of a quota from which a replica warns of it.
const QUOTA_WARNING_SHARE: f64 = 0.8;
/// The bytes of a command that are left for what is neither key nor value, such as its request id.
const COMMAND_OVERHEAD_BYTES: u64 = 1 << 10;

/// The settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster's display name. Default empty.
    pub name: String,
    /// The size limits for new keys and values. Existing keys and values remain readable.
    pub limits: Limits,
    /// The maximum total size of superseded versions and change records. Default 1 GiB.
    pub history_bytes: u64,
    /// How long a superseded version is retained, if `history_bytes` and the free disk space allow.
    /// Zero keeps only the latest version of each key. Default 24 h.
    pub history_age: Duration,
    /// The maximum size of the idempotency keys of a user who may not write all keys, with their
    /// results. Above it, that user's writes with a new idempotency key are rejected. Default 128
    /// MiB, or about a million short keys.
    pub idempotency_bytes: u64,
    /// The maximum number of leases per user. Default 100,000.
    pub leases_per_user: u64,
    /// Whether a replica without an archive reports `archive_missing`. It becomes true once all
    /// members have an archive.
    pub archive_expected: bool,
    /// How many members vote: 1 to [`VOTERS_MAX`]. Additional replicas are standbys, which replace
    /// voters that stop or fail. Default 3.
    pub voters: usize,
    /// How far the archive reaches back at least, from its newest entry. Until you change it, it is
    /// the longest [`archive_retention`](crate::Config::archive_retention) that any replica with an
    /// archive has had. Default 7 days.
    // The stored form of the settings is older than this one, which `StoredSettings` appends.
    #[serde(skip, default = "Settings::archive_retention_default")]
    pub archive_retention: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: String::new(),
            limits: Limits::default(),
            history_bytes: Self::HISTORY_BYTES_DEFAULT,
            history_age: Self::HISTORY_AGE_DEFAULT,
            idempotency_bytes: 128 << 20,
            leases_per_user: 100_000,
            archive_expected: false,
            voters: Self::VOTERS_DEFAULT,
            archive_retention: Self::archive_retention_default(),
        }
    }
}

impl Settings {
    /// The default of [`voters`](Self::voters).
    pub const VOTERS_DEFAULT: usize = 3;
    /// The default of [`history_bytes`](Self::history_bytes).
    pub const HISTORY_BYTES_DEFAULT: u64 = 1 << 30;
    /// The default of [`history_age`](Self::history_age).
    pub const HISTORY_AGE_DEFAULT: Duration = Duration::from_hours(24);

    pub(crate) const fn archive_retention_default() -> Duration {
        Duration::from_hours(7 * 24)
    }

    /// Applies `change`, unless it concerns a quota.
    pub(crate) fn apply(&mut self, change: &Change) {
        match *change {
            Change::Name(ref name) => self.name.clone_from(name),
            Change::KeyBytesMax(bytes) => self.limits.key_bytes_max = bytes,
            Change::ValueBytesMax(bytes) => self.limits.value_bytes_max = bytes,
            Change::HistoryBytes(bytes) => self.history_bytes = bytes,
            Change::HistoryAge(age) => self.history_age = age,
            Change::IdempotencyBytes(bytes) => self.idempotency_bytes = bytes,
            Change::LeasesPerUser(leases) => self.leases_per_user = leases,
            Change::ArchiveExpected(is_expected) => self.archive_expected = is_expected,
            Change::Voters(count) => self.voters = count,
            Change::ArchiveRetention(period) => self.archive_retention = period,
            Change::SetQuota { .. } | Change::RemoveQuota(_) | Change::CheckQuota { .. } => {}
        }
    }

    /// Checks that the largest key and the largest value fit into one command together.
    pub(crate) fn check_fits_command(&self) -> Result<(), Rejection> {
        let bytes = self.limits.key_bytes_max.saturating_add(self.limits.value_bytes_max);
        if bytes as u64 > Limits::COMMAND_BYTES_MAX as u64 - COMMAND_OVERHEAD_BYTES {
            return Err(Rejection::LimitsExceedCommand);
        }
        Ok(())
    }

    /// Rejects values with which a cluster would do little else than housekeeping, or refuse every
    /// write.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        check_label("name", &self.name)?;

        let key_bytes = self.limits.key_bytes_max as u64;
        let value_bytes = self.limits.value_bytes_max as u64;
        let command_bytes = Limits::COMMAND_BYTES_MAX as u64;
        check_size("key_bytes_max", key_bytes, Between(1, KEY_BYTES_MAX as u64))?;
        check_size("value_bytes_max", value_bytes, Between(1, command_bytes))?;
        check_size("history_bytes", self.history_bytes, AtLeast(1 << 20))?;
        check_size("idempotency_bytes", self.idempotency_bytes, AtLeast(64 << 10))?;
        if let Err(rejection) = self.check_fits_command() {
            return invalid("value_bytes_max", rejection.to_string());
        }

        // The ages of revisions have a resolution of about a second.
        if !self.history_age.is_zero() && self.history_age < Duration::from_secs(1) {
            return invalid("history_age", "must be at least 1s");
        }
        check_duration(
            "archive_retention",
            self.archive_retention,
            AtLeast(Duration::from_secs(1)),
        )?;
        if self.leases_per_user == 0 {
            return invalid("leases_per_user", "must be at least 1");
        }
        check_range("voters", self.voters, Between(1, VOTERS_MAX), |count| count.to_string())
    }
}

/// A change of one of the [`Settings`], or of one quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// Sets [`Settings::name`].
    Name(String),
    /// Sets [`Limits::key_bytes_max`].
    KeyBytesMax(usize),
    /// Sets [`Limits::value_bytes_max`].
    ValueBytesMax(usize),
    /// Sets [`Settings::history_bytes`].
    HistoryBytes(u64),
    /// Sets [`Settings::history_age`].
    HistoryAge(Duration),
    /// Sets [`Settings::idempotency_bytes`].
    IdempotencyBytes(u64),
    /// Sets [`Settings::leases_per_user`].
    LeasesPerUser(u64),
    /// Sets [`Settings::archive_expected`].
    ArchiveExpected(bool),
    /// Creates or replaces the quota of a prefix. It may be lower than what is stored already.
    SetQuota {
        /// The prefix; empty for the whole store.
        prefix: Bytes,
        /// Its limits.
        quota: Quota,
    },
    /// Removes the quota of a prefix, if it has one.
    RemoveQuota(Bytes),
    /// Rejects all changes, unless the quota of a prefix
    /// is as `precondition` expects. Put it before the change of that quota.
    #[doc(hidden)]
    CheckQuota {
        /// The prefix; empty for the whole store.
        prefix: Bytes,
        /// What must hold.
        precondition: Precondition,
    },
    /// Sets [`Settings::voters`].
    Voters(usize),
    /// Sets [`Settings::archive_retention`]. Needs cluster version 3.
    ArchiveRetention(Duration),
}

/// The limits for the keys with a prefix. History does not count.
///
/// A write that would raise the usage above a limit fails with
/// [`Rejection::QuotaExceeded`], and changes nothing. Any other write
/// passes, also while the usage is above the limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The most bytes of keys and their current values; `None` for no limit.
    pub bytes: Option<u64>,
    /// The most keys; `None` for no limit.
    pub keys: Option<u64>,
}

impl Quota {
    /// Creates a quota of at most `bytes` and `keys`. `None` means no limit.
    #[must_use]
    pub const fn new(bytes: Option<u64>, keys: Option<u64>) -> Self {
        Self { bytes, keys }
    }
}

impl Fingerprint {
    /// Returns the fingerprint of a quota's limits.
    #[must_use]
    pub fn of_quota(quota: &Quota) -> Self {
        Self::of(quota)
    }
}

/// A quota with its usage.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaStatus {
    /// Its prefix; empty for the whole store.
    pub prefix: Bytes,
    /// Its limits.
    pub quota: Quota,
    /// The bytes of the keys and their current values.
    pub bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// Whether the keys that existed before the quota are still being counted. Until then the usage
    /// is too low, and the quota holds only for the keys that are counted.
    pub is_counting: bool,
}

impl QuotaStatus {
    /// Returns how full it is by the limit that is nearer: 0 if it is empty, 1 at the limit.
    #[must_use]
    pub fn share(&self) -> f64 {
        let share = |used: u64, limit: Option<u64>| match limit {
            None => 0.0,
            Some(0) => 1.0,
            Some(limit) => used as f64 / limit as f64,
        };
        share(self.bytes, self.quota.bytes).max(share(self.keys, self.quota.keys))
    }

    /// Reports whether it is at least 80% full. That is the finding `quota_nearly_full`.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.share() >= QUOTA_WARNING_SHARE
    }
}

/// Rejects `setting`.
pub(crate) fn invalid(setting: &'static str, reason: impl Into<String>) -> Result<(), ConfigError> {
    Err(ConfigError::new(setting, reason))
}

/// The values that a setting may have, bounds included.
#[derive(Clone, Copy)]
pub(crate) enum AllowedValues<T> {
    AtLeast(T),
    Between(T, T),
}

impl Change {
    /// Rejects a name that is invisible, but not empty.
    pub(crate) fn check_name(&self) -> Result<(), ConfigError> {
        match self {
            Self::Name(name) if !name.is_empty() && name.trim().is_empty() => {
                invalid("name", "must not consist of spaces only")
            }
            _ => Ok(()),
        }
    }
}

/// Checks a short text that is shown to people.
pub(crate) fn check_label(setting: &'static str, text: &str) -> Result<(), ConfigError> {
    if text.len() > NAME_BYTES_MAX || text.contains(char::is_control) {
        return invalid(setting, "must be at most 64 bytes long and contain no control characters");
    }
    Ok(())
}

pub(crate) fn check_size(
    setting: &'static str,
    bytes: u64,
    allowed: AllowedValues<u64>,
) -> Result<(), ConfigError> {
    check_range(setting, bytes, allowed, format_size)
}

pub(crate) fn check_duration(
    setting: &'static str,
    duration: Duration,
    allowed: AllowedValues<Duration>,
) -> Result<(), ConfigError> {
    check_range(setting, duration, allowed, |duration| format!("{duration:?}"))
}

fn check_range<T: Copy + Ord>(
    setting: &'static str,
    value: T,
    allowed: AllowedValues<T>,
    show: fn(T) -> String,
) -> Result<(), ConfigError> {
    let reason = match allowed {
        AtLeast(min) if value < min => format!("must be at least {}", show(min)),
        Between(min, max) if value < min || value > max => {
            format!("must be between {} and {}", show(min), show(max))
        }
        _ => return Ok(()),
    };
    Err(ConfigError::new(setting, reason))
}

/// Writes `bytes` in the largest unit that divides it.
fn format_size(bytes: u64) -> String {
    for (unit, size) in [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes > 0 && bytes.is_multiple_of(size) {
            return format!("{}{unit}", bytes / size);
        }
    }
    bytes.to_string()
}

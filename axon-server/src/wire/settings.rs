//! The settings and the quotas of the cluster.

use super::etag;
use super::text::{Encoding, Text};
use axon_core::access::Fingerprint;
use axon_core::settings::{self, Change, QuotaStatus};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The settings of the cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterSettings {
    /// The cluster's display name; may be empty.
    pub name: String,
    /// The maximum size of a new key, in bytes.
    pub key_bytes_max: usize,
    /// The maximum size of a new value, in bytes.
    pub value_bytes_max: usize,
    /// The maximum size of the history, in bytes.
    pub history_bytes: u64,
    /// How long history is retained, if the size limit and disk space allow. 0 keeps only the
    /// latest version of each key.
    pub history_age_seconds: u64,
    /// The maximum size of the idempotency keys of a user who may not write all keys, in bytes.
    /// Above it, that user's writes with a new idempotency key are rejected.
    pub idempotency_bytes: u64,
    /// The maximum number of leases per user.
    pub leases_per_user: u64,
    /// Whether a node without an archive reports `archive_missing`.
    pub archive_expected: bool,
    /// The number of voters. Additional nodes are standbys.
    pub voters: usize,
    /// How far the archive reaches back at least.
    pub archive_retention_seconds: u64,
}

impl From<settings::Settings> for ClusterSettings {
    fn from(settings: settings::Settings) -> Self {
        Self {
            name: settings.name,
            key_bytes_max: settings.limits.key_bytes_max,
            value_bytes_max: settings.limits.value_bytes_max,
            history_bytes: settings.history_bytes,
            history_age_seconds: settings.history_age.as_secs(),
            idempotency_bytes: settings.idempotency_bytes,
            leases_per_user: settings.leases_per_user,
            archive_expected: settings.archive_expected,
            voters: settings.voters,
            archive_retention_seconds: settings.archive_retention.as_secs(),
        }
    }
}

/// The body of `PATCH /v1/settings`: the settings to change. Omitted settings are left unchanged.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    /// Up to 64 bytes, without control characters.
    pub name: Option<String>,
    /// From 1 byte to 1 MiB.
    pub key_bytes_max: Option<usize>,
    /// At least 1 byte. A key and its value together must be less than 16 MiB.
    pub value_bytes_max: Option<usize>,
    /// At least 1 MiB. Lowering this limit compacts the history immediately.
    pub history_bytes: Option<u64>,
    /// Lowering this limit compacts the history immediately.
    pub history_age_seconds: Option<u64>,
    /// At least 64 KiB.
    pub idempotency_bytes: Option<u64>,
    /// At least 1.
    pub leases_per_user: Option<u64>,
    /// Whether a node without an archive reports `archive_missing`.
    pub archive_expected: Option<bool>,
    /// From 1 to 32. The cluster promotes or demotes members to match it.
    pub voters: Option<usize>,
    /// At least 1. Lowering it deletes the older part of the archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_retention_seconds: Option<u64>,
}

impl SettingsChange {
    /// Returns a change for each setting that it has.
    pub(crate) fn changes(self) -> Vec<Change> {
        let changes = [
            self.name.map(Change::Name),
            self.key_bytes_max.map(Change::KeyBytesMax),
            self.value_bytes_max.map(Change::ValueBytesMax),
            self.history_bytes.map(Change::HistoryBytes),
            self.history_age_seconds.map(Duration::from_secs).map(Change::HistoryAge),
            self.idempotency_bytes.map(Change::IdempotencyBytes),
            self.leases_per_user.map(Change::LeasesPerUser),
            self.archive_expected.map(Change::ArchiveExpected),
            self.voters.map(Change::Voters),
            self.archive_retention_seconds.map(Duration::from_secs).map(Change::ArchiveRetention),
        ];
        changes.into_iter().flatten().collect()
    }
}

/// The response to `GET /v1/quotas`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Quotas<'a> {
    /// The quotas, ordered by prefix.
    pub quotas: Vec<Quota<'a>>,
}

/// A quota with its usage.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Quota<'a> {
    /// The prefix; empty for the whole store.
    #[schema(value_type = String)]
    pub prefix: Text<'a>,
    /// The encoding of `prefix` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key_encoding: Option<Encoding>,
    /// The maximum total size of the keys and their current values, in bytes; null for no limit.
    #[schema(required = true)]
    pub bytes_max: Option<u64>,
    /// The maximum number of keys; null for no limit.
    #[schema(required = true)]
    pub keys_max: Option<u64>,
    /// The number of bytes in use.
    pub bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// Usage as a fraction of whichever limit is closer: 0 when empty, 1 at the limit.
    pub share: f64,
    /// Whether usage is high enough to trigger `quota_nearly_full`.
    pub nearly_full: bool,
    /// Whether keys that predate the quota are still being counted. If so, the reported usage is
    /// too low.
    pub counting: bool,
    /// The value for `If-Match`, including its quotes. It depends on the limits, not on the usage.
    pub etag: String,
}

impl<'a> From<&'a QuotaStatus> for Quota<'a> {
    fn from(status: &'a QuotaStatus) -> Self {
        let prefix = Text::new(&status.prefix);
        Self {
            key_encoding: prefix.encoding(),
            prefix,
            bytes_max: status.quota.bytes,
            keys_max: status.quota.keys,
            bytes: status.bytes,
            keys: status.keys,
            share: status.share(),
            nearly_full: status.is_nearly_full(),
            counting: status.is_counting,
            etag: etag(Fingerprint::of_quota(&status.quota).0),
        }
    }
}

/// The body of `PUT /v1/quotas`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaRequest {
    /// The maximum total size of the keys and their current values, in bytes. Default: no limit.
    pub bytes_max: Option<u64>,
    /// The maximum number of keys. Default: no limit.
    pub keys_max: Option<u64>,
}

//! The lines of an import, and its response.

use super::text::{Encoding, Text};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A line of `POST /v1/import`: a key-value in the export format.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportLine {
    /// The key.
    pub key: String,
    /// The encoding of `key` if it is not text.
    pub key_encoding: Option<Encoding>,
    /// The value.
    pub value: String,
    /// The encoding of `value` if it is not text.
    pub encoding: Option<Encoding>,
    /// The lease that the key had. Lines with a lease are skipped.
    pub lease: Option<String>,
    /// When the key expires, in milliseconds since 1970. The line is skipped if that time has
    /// passed.
    pub expires_at: Option<u64>,
    /// Ignored.
    #[schema(value_type = Option<u64>)]
    pub create_revision: Option<IgnoredAny>,
    /// Ignored.
    #[schema(value_type = Option<u64>)]
    pub mod_revision: Option<IgnoredAny>,
    /// Ignored.
    #[schema(value_type = Option<u64>)]
    pub version: Option<IgnoredAny>,
    /// Ignored.
    #[schema(value_type = Option<u64>)]
    pub queue_bytes: Option<IgnoredAny>,
    /// Refused with advice: the line is probably an item of Consul.
    #[schema(ignore, value_type = Option<u64>)]
    pub(crate) flags: Option<IgnoredAny>,
}

/// An item of `consul kv export`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsulLine {
    key: String,
    /// In base64.
    value: String,
    #[serde(rename = "flags")]
    _flags: IgnoredAny,
}

impl From<ConsulLine> for ImportLine {
    fn from(ConsulLine { key, value, .. }: ConsulLine) -> Self {
        Self { key, value, encoding: Some(Encoding::Base64), ..Self::default() }
    }
}

/// A key-value that `etcdctl get -w json` prints. It leaves out the fields that are empty.
#[derive(Debug, Deserialize)]
pub(crate) struct EtcdLine {
    key: String,
    #[serde(default)]
    value: String,
    lease: Option<serde_json::Value>,
}

impl From<EtcdLine> for ImportLine {
    fn from(EtcdLine { key, value, lease }: EtcdLine) -> Self {
        Self {
            key,
            key_encoding: Some(Encoding::Base64),
            value,
            encoding: Some(Encoding::Base64),
            lease: lease.map(|id| id.to_string()),
            ..Self::default()
        }
    }
}

/// What an import has done, or would do. The keys are compared just before they are written.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Imported<'a> {
    /// The revision of the store afterwards.
    pub revision: u64,
    /// The number of keys that did not exist.
    pub created: usize,
    /// The number of keys that had a different value or expiry.
    pub overwritten: usize,
    /// The number of keys that had the same value, and are not written.
    pub unchanged: usize,
    /// The number of lines that were skipped because they have a lease or have expired.
    pub skipped: usize,
    /// The keys of the other lines, in order.
    pub keys: Vec<ImportedKey<'a>>,
    /// The keys of the skipped lines, which stay unchanged. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_keys: Vec<ImportedKey<'a>>,
}

/// A key of an import.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ImportedKey<'a> {
    /// The key.
    #[schema(value_type = String)]
    pub key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key_encoding: Option<Encoding>,
    /// What happens to its value.
    pub action: ImportAction,
    /// Whether the new value is not text. Omitted if it is.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub binary: bool,
}

/// What an import does to the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportAction {
    /// The key does not exist.
    Create,
    /// The key has a different value or expiry.
    Overwrite,
    /// The key already has this value.
    Unchanged,
}

impl<'a> ImportedKey<'a> {
    pub(crate) fn new(key: &'a [u8], value: &[u8], action: ImportAction) -> Self {
        let key = Text::new(key);
        let binary = Text::new(value).encoding().is_some();
        Self { key_encoding: key.encoding(), key, action, binary }
    }
}

impl<'a> Imported<'a> {
    pub(crate) fn new(
        revision: u64,
        keys: Vec<ImportedKey<'a>>,
        skipped: &'a [bytes::Bytes],
    ) -> Self {
        let left_alone =
            |key: &'a bytes::Bytes| ImportedKey::new(key, &[], ImportAction::Unchanged);
        let count = |wanted| keys.iter().filter(|key| key.action == wanted).count();
        Self {
            revision,
            created: count(ImportAction::Create),
            overwritten: count(ImportAction::Overwrite),
            unchanged: count(ImportAction::Unchanged),
            skipped: skipped.len(),
            keys,
            skipped_keys: skipped.iter().map(left_alone).collect(),
        }
    }
}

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
    /// Marks an item of `consul kv export`, whose value is in base64. The flags are not stored.
    #[schema(value_type = Option<u64>)]
    pub flags: Option<IgnoredAny>,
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
    /// The number of keys that had a different value.
    pub overwritten: usize,
    /// The number of keys that had the same value.
    pub unchanged: usize,
    /// The number of lines that were skipped because they have a lease or have expired.
    pub skipped: usize,
    /// The keys that are written, in order.
    pub keys: Vec<ImportedKey<'a>>,
}

/// A key that an import writes.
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
}

/// What an import does to the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportAction {
    /// The key does not exist.
    Create,
    /// The key has a different value.
    Overwrite,
    /// The key already has this value.
    Unchanged,
}

impl<'a> Imported<'a> {
    /// Creates the response for the keys with their `actions`.
    #[must_use]
    pub fn new(revision: u64, actions: &'a [(bytes::Bytes, ImportAction)], skipped: usize) -> Self {
        let count = |wanted| actions.iter().filter(|(_, action)| *action == wanted).count();

        let mut keys = Vec::new();
        for (key, action) in actions {
            let key = Text::new(key);
            keys.push(ImportedKey { key_encoding: key.encoding(), key, action: *action });
        }

        Self {
            revision,
            created: count(ImportAction::Create),
            overwritten: count(ImportAction::Overwrite),
            unchanged: count(ImportAction::Unchanged),
            skipped,
            keys,
        }
    }
}

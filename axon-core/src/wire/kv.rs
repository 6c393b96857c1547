//! The responses of the key routes under `/v1`.

use super::text::{Encoding, Text};
use crate::store::Expiry;
use crate::store::{Child, KeyVersion};
use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::ToSchema;

pub use crate::types::{millis, time};

/// How much of its value an envelope contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueMode {
    /// The complete value.
    Full,
    /// At most this many bytes of the value, and its size.
    Preview(usize),
    /// No value.
    Omitted,
}

/// The envelope: a key with its value and revisions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Envelope<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// The value, unless it is omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    value: Option<Text<'a>>,
    /// The encoding of `value` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    encoding: Option<Encoding>,
    /// With `preview`: the size of the complete value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    value_bytes: Option<usize>,
    /// The revision that created the key.
    create_revision: u64,
    /// The revision of its last change.
    mod_revision: u64,
    /// The number of writes since the key was created, that one included.
    version: u64,
    /// The lease that the key is attached to, in hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    lease: Option<String>,
    /// For a key with a time to live: when it is deleted, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    expires_at: Option<u64>,
    /// For a key in the queue of a lock or an election: how many bytes of the key are its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    queue_bytes: Option<usize>,
    /// In a history: the user who made this version, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<Cow<'a, str>>,
    /// In a history: when this version was made, in milliseconds since 1970, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time: Option<u64>,
}

impl<'a> Envelope<'a> {
    /// Creates an envelope with the complete value.
    #[must_use]
    pub fn new(key_value: &'a KeyValue) -> Self {
        Self::with(key_value, ValueMode::Full)
    }

    /// Creates an envelope with `values` of the value.
    #[must_use]
    pub fn with(key_value: &'a KeyValue, values: ValueMode) -> Self {
        let key = Text::new(&key_value.key);
        let (value, value_bytes) = match values {
            ValueMode::Full => (Some(Text::new(&key_value.value)), None),
            ValueMode::Preview(bytes) => {
                (Some(Text::truncated(&key_value.value, bytes)), Some(key_value.value.len()))
            }
            ValueMode::Omitted => (None, None),
        };

        Self {
            key_encoding: key.encoding(),
            key,
            encoding: value.as_ref().and_then(Text::encoding),
            value,
            value_bytes,
            create_revision: key_value.create_revision.0,
            mod_revision: key_value.mod_revision.0,
            version: key_value.version,
            lease: key_value.lease.map(|lease| lease.to_string()),
            expires_at: key_value.expires_at.map(millis),
            queue_bytes: key_value.queue().map(<[u8]>::len),
            user: None,
            time: None,
        }
    }

    /// Returns the size of the complete value, if the envelope has a preview.
    #[must_use]
    pub fn value_bytes(&self) -> Option<usize> {
        self.value_bytes
    }

    /// Returns the key, or why it cannot be decoded.
    pub fn key(&self) -> Result<Bytes, String> {
        self.key.clone().decode("key", self.key_encoding)
    }

    /// Converts the envelope back to a key-value. An omitted value is empty.
    pub fn into_key_value(self) -> Result<KeyValue, String> {
        let value = self.value.map(|value| value.decode("value", self.encoding)).transpose()?;
        let mut key_value = KeyValue {
            key: self.key.decode("key", self.key_encoding)?,
            value: value.unwrap_or_default(),
            create_revision: Revision(self.create_revision),
            mod_revision: Revision(self.mod_revision),
            version: self.version,
            lease: self.lease.map(|lease| lease.parse()).transpose()?,
            expires_at: self.expires_at.map(time),
            is_data: false,
            is_outer_lock_key: false,
        };
        key_value.is_data = key_value.is_lock_key() && self.queue_bytes.is_none();
        Ok(key_value)
    }
}

/// The deletion of a key, in its history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Tombstone<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// The revision that deleted it.
    mod_revision: u64,
    /// Always true.
    deleted: bool,
    /// The user who deleted it, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<Cow<'a, str>>,
    /// When it was deleted, in milliseconds since 1970, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time: Option<u64>,
}

/// The response to `PUT /v1/kv/{key}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Put {
    /// The revision that stored the value.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The revision of the previous value; null if the key is new.
    #[schema(value_type = Option<u64>, required = true)]
    pub previous_revision: Option<Revision>,
}

/// Parses the `lease` of a put: an id, or `keep`.
pub fn key_lease(text: &str) -> Result<Expiry, String> {
    if text == "keep" { Ok(Expiry::Keep) } else { Ok(Expiry::Lease(text.parse()?)) }
}

/// The response to `POST /v1/add/{key}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Added {
    /// The new value.
    pub value: i64,
    /// The revision that stored it.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The response to `GET /v1/revision`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RevisionTime {
    /// The revision.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// When it was made, in milliseconds since 1970; null for the revision of a new, empty store.
    #[schema(required = true)]
    pub time: Option<u64>,
    /// Whether a write that is made now may soon be impossible to undo, because the disks are nearly
    /// full or the history is turned off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops_history: bool,
}

/// The response to `DELETE /v1/kv/{key}` and `DELETE /v1/kv`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Delete {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The revision of the store after the delete.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The response to `GET /v1/kv`: a page.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Page<'a> {
    /// The key-values, in the requested order.
    pub items: Vec<Envelope<'a>>,
    /// With `delimiter`: the folders.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub prefixes: Option<Vec<Folder<'a>>>,
    /// The cursor of the next page; null on the last page.
    #[schema(required = true)]
    pub next: Option<String>,
    /// The revision of all pages of this listing.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// With `count_only`: the number of keys.
    #[schema(required = true)]
    pub count: Option<u64>,
}

/// A folder of a listing: the keys with a common prefix.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Folder<'a> {
    /// The prefix of all its keys.
    #[schema(value_type = String)]
    prefix: Text<'a>,
    /// The encoding of `prefix` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// The number of keys.
    count: u64,
    /// Whether counting stopped at `count` and there may be more keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    more: Option<bool>,
}

impl<'a> From<&'a Child> for Folder<'a> {
    fn from(child: &'a Child) -> Self {
        let prefix = Text::new(&child.prefix);
        Self {
            key_encoding: prefix.encoding(),
            prefix,
            count: child.count,
            more: if child.count >= Child::COUNT_MAX { Some(true) } else { None },
        }
    }
}

impl Folder<'_> {
    /// Converts the folder back to the child of a listing.
    pub fn into_child(self) -> Result<Child, String> {
        Ok(Child { prefix: self.prefix.decode("prefix", self.key_encoding)?, count: self.count })
    }
}

/// The response to `GET /v1/history/{key}`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct History<'a> {
    /// The versions, newest first.
    pub versions: Vec<HistoryEntry<'a>>,
    /// The value of `before` for the next page; null on the last page.
    #[schema(value_type = Option<u64>, required = true)]
    pub next: Option<Revision>,
}

/// A version in a history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[schema(as = KeyVersion)]
pub enum HistoryEntry<'a> {
    /// The key had a value.
    Present(Envelope<'a>),
    /// The key was deleted.
    Deleted(Tombstone<'a>),
}

impl<'a> HistoryEntry<'a> {
    /// Converts a version of `key`.
    #[must_use]
    pub fn new(key: &'a [u8], version: &'a KeyVersion) -> Self {
        let user = version.user.as_deref().map(Cow::from);
        let time = version.time.map(millis);

        match &version.key_value {
            Some(key_value) => Self::Present(Envelope { user, time, ..Envelope::new(key_value) }),
            None => Self::Deleted(Tombstone {
                key: Text::new(key),
                key_encoding: Text::new(key).encoding(),
                mod_revision: version.revision.0,
                deleted: true,
                user,
                time,
            }),
        }
    }

    /// Converts the entry back to a version.
    pub fn into_version(self) -> Result<KeyVersion, String> {
        Ok(match self {
            Self::Present(mut envelope) => KeyVersion {
                revision: Revision(envelope.mod_revision),
                user: envelope.user.take().map(Into::into),
                time: envelope.time.map(time),
                key_value: Some(envelope.into_key_value()?),
            },
            Self::Deleted(tombstone) => KeyVersion {
                revision: Revision(tombstone.mod_revision),
                user: tombstone.user.map(Into::into),
                time: tombstone.time.map(time),
                key_value: None,
            },
        })
    }
}

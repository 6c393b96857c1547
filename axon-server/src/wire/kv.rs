//! The responses of the key routes under `/v1`.

use super::text::{Encoding, Text};
use axon_core::{Child, KeyLease, KeyValue, KeyVersion, Revision};
use serde::Serialize;
use std::time::{SystemTime, UNIX_EPOCH};
use utoipa::ToSchema;

/// How much of its value an envelope contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// The complete value.
    Full,
    /// At most this many bytes of the value, and its size.
    Preview(usize),
    /// No value.
    Omitted,
}

/// The envelope: a key with its value and revisions.
#[derive(Debug, Serialize, ToSchema)]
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
    /// In a history: the user who made this version, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    user: Option<&'a str>,
    /// In a history: when this version was made, in milliseconds since 1970, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time: Option<u64>,
}

impl<'a> Envelope<'a> {
    /// Creates an envelope with the complete value.
    #[must_use]
    pub fn new(key_value: &'a KeyValue) -> Self {
        Self::with(key_value, Values::Full)
    }

    /// Creates an envelope with `values` of the value.
    #[must_use]
    pub fn with(key_value: &'a KeyValue, values: Values) -> Self {
        let key = Text::new(&key_value.key);
        let (value, value_bytes) = match values {
            Values::Full => (Some(Text::new(&key_value.value)), None),
            Values::Preview(bytes) => {
                (Some(Text::new(&key_value.value).truncate(bytes)), Some(key_value.value.len()))
            }
            Values::Omitted => (None, None),
        };
        Self {
            key,
            key_encoding: key.encoding(),
            value,
            encoding: value.and_then(Text::encoding),
            value_bytes,
            create_revision: key_value.create_revision.0,
            mod_revision: key_value.mod_revision.0,
            version: key_value.version,
            lease: key_value.lease.map(|lease| lease.to_string()),
            user: None,
            time: None,
        }
    }
}

/// The deletion of a key, in its history.
#[derive(Debug, Serialize, ToSchema)]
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
    user: Option<&'a str>,
    /// When it was deleted, in milliseconds since 1970, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time: Option<u64>,
}

/// The response to `PUT /v1/kv/{key}`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Put {
    /// The revision that stored the value.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// The revision of the previous value; null if the key is new.
    #[schema(value_type = Option<u64>, required = true)]
    pub previous_revision: Option<Revision>,
}

/// Parses the `lease` of a put: an id, or `keep`.
pub(crate) fn key_lease(text: &str) -> Result<KeyLease, String> {
    if text == "keep" { Ok(KeyLease::Keep) } else { text.parse().map(KeyLease::Attached) }
}

/// The response to `POST /v1/add/{key}`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Added {
    /// The new value.
    pub value: i64,
    /// The revision that stored it.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The response to `GET /v1/revision`.
#[derive(Debug, Serialize, ToSchema)]
pub struct RevisionTime {
    /// The revision.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// When it was made, in milliseconds since 1970; null for the revision of a new, empty store.
    #[schema(required = true)]
    pub time: Option<u64>,
}

/// Returns the milliseconds from 1970 to `time`.
pub(crate) fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The response to `DELETE /v1/kv/{key}` and `DELETE /v1/kv`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Delete {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The revision of the store after the delete.
    #[schema(value_type = u64)]
    pub revision: Revision,
}

/// The response to `GET /v1/kv`: a page.
#[derive(Debug, Serialize, ToSchema)]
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
#[derive(Debug, Serialize, ToSchema)]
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
            prefix,
            key_encoding: prefix.encoding(),
            count: child.count,
            more: (child.count >= Child::COUNT_MAX).then_some(true),
        }
    }
}

/// The response to `GET /v1/history/{key}`.
#[derive(Debug, Serialize, ToSchema)]
pub struct History<'a> {
    /// The versions, newest first.
    pub versions: Vec<HistoryEntry<'a>>,
    /// The value of `before` for the next page; null on the last page.
    #[schema(value_type = Option<u64>, required = true)]
    pub next: Option<Revision>,
}

/// A version in a history.
#[derive(Debug, Serialize, ToSchema)]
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
        let (user, time) = (version.user.as_deref(), version.time.map(millis));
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
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::tests::assert_json;
    use bytes::Bytes;

    fn pair(key: &'static [u8], value: &'static [u8]) -> KeyValue {
        KeyValue {
            key: Bytes::from_static(key),
            value: Bytes::from_static(value),
            create_revision: Revision(3),
            mod_revision: Revision(17),
            version: 4,
            lease: None,
        }
    }

    #[test]
    fn envelopes_are_encoded_as_documented() {
        let fixture = include_str!("../../tests/fixtures/envelope.json");
        assert_json(&Envelope::new(&pair(b"a", b"..")), fixture);
        let fixture = include_str!("../../tests/fixtures/envelope_base64.json");
        assert_json(&Envelope::new(&pair(b"\xff/", b"\x00\xff")), fixture);
    }

    #[test]
    fn a_preview_has_the_size_of_the_complete_value() {
        let long = pair(b"a", "h\u{e9}llo".as_bytes());
        let fixture = r#"{"key":"a","value":"h","value_bytes":6,"create_revision":3,"mod_revision":17,"version":4}"#;
        assert_json(&Envelope::with(&long, Values::Preview(2)), fixture);
        let binary = pair(b"a", b"\xff\xfe\xfd");
        let fixture = r#"{"key":"a","value":"//4=","encoding":"base64","value_bytes":3,"create_revision":3,"mod_revision":17,"version":4}"#;
        assert_json(&Envelope::with(&binary, Values::Preview(2)), fixture);
        let fixture = r#"{"key":"a","create_revision":3,"mod_revision":17,"version":4}"#;
        assert_json(&Envelope::with(&binary, Values::Omitted), fixture);
    }

    #[test]
    fn responses_to_writes_are_encoded_as_documented() {
        let revision = Revision(18);
        let put = Put { revision, previous_revision: None };
        assert_json(&put, r#"{"revision":18,"previous_revision":null}"#);
        let put = Put { revision, previous_revision: Some(Revision(17)) };
        assert_json(&put, r#"{"revision":18,"previous_revision":17}"#);
        assert_json(&Delete { deleted: 12, revision }, r#"{"deleted":12,"revision":18}"#);
    }

    #[test]
    fn pages_are_encoded_as_documented() {
        let (a, revision) = (pair(b"a", b".."), Revision(40));
        let items = || vec![Envelope::new(&a)];
        let next = Some("c1.AbC".to_owned());
        let page = Page { items: items(), prefixes: None, next, revision, count: None };
        assert_json(&page, include_str!("../../tests/fixtures/page.json"));
        let children = [
            Child { prefix: Bytes::from("a/"), count: 2 },
            Child { prefix: Bytes::from(&b"\xff/"[..]), count: Child::COUNT_MAX },
        ];
        let prefixes = Some(children.iter().map(Folder::from).collect());
        let page = Page { items: items(), prefixes, next: None, revision, count: None };
        assert_json(&page, include_str!("../../tests/fixtures/listing.json"));
        let page = Page { items: vec![], prefixes: None, next: None, revision, count: Some(7) };
        assert_json(&page, r#"{"items":[],"next":null,"revision":40,"count":7}"#);
    }

    #[test]
    fn histories_are_encoded_as_documented() {
        let versions = [
            KeyVersion {
                revision: Revision(21),
                key_value: None,
                user: Some("ada".into()),
                time: Some(UNIX_EPOCH + std::time::Duration::from_secs(9)),
            },
            KeyVersion {
                revision: Revision(17),
                key_value: Some(pair(b"a", b"..")),
                user: None,
                time: None,
            },
        ];
        let versions = versions.iter().map(|version| HistoryEntry::new(b"a", version));
        let history = History { versions: versions.collect(), next: Some(Revision(17)) };
        assert_json(&history, include_str!("../../tests/fixtures/history.json"));
    }
}

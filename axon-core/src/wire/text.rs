//! Bytes in JSON: as text if they are UTF-8 and not mostly control characters, otherwise in base64.
//!
//! A field `encoding` (for a value) or `key_encoding` (for a key or prefix) accompanies the string
//! if and only if it is base64. So a client can send back what it has received.

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use utoipa::ToSchema;

/// Escapes of this size are always tolerated, so that short texts stay readable.
const SHORT_ESCAPE_BYTES: usize = 64;

/// Bytes that are encoded as a JSON string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Text<'a> {
    /// UTF-8 text, or a string as it was received.
    Plain(Cow<'a, str>),
    /// Other bytes, encoded in base64.
    Base64(&'a [u8]),
}

/// The encoding of bytes that are not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// Base64 (RFC 4648, section 4, padded).
    Base64,
}

impl<'a> Text<'a> {
    /// Wraps `bytes`. They take at most about twice their length in JSON.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) if escape_bytes(bytes) <= bytes.len() + SHORT_ESCAPE_BYTES => {
                Self::Plain(text.into())
            }
            _ => Self::Base64(bytes),
        }
    }

    /// Returns the encoding; `None` for text.
    #[must_use]
    pub const fn encoding(&self) -> Option<Encoding> {
        match self {
            Self::Plain(_) => None,
            Self::Base64(_) => Some(Encoding::Base64),
        }
    }

    /// Wraps at most the first `limit` of `bytes`, without splitting a character.
    #[must_use]
    pub fn truncated(bytes: &'a [u8], limit: usize) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Plain(text[..text.floor_char_boundary(limit)].into()),
            Err(_) => Self::Base64(&bytes[..limit.min(bytes.len())]),
        }
    }

    /// Returns the bytes of `field`, which was received with `encoding`.
    pub fn decode(self, field: &str, encoding: Option<Encoding>) -> Result<Bytes, String> {
        match self {
            Self::Plain(text) => decode(field, text, encoding),
            Self::Base64(bytes) => Ok(Bytes::copy_from_slice(bytes)),
        }
    }
}

impl<'de> Deserialize<'de> for Text<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Self::Plain(text.into()))
    }
}

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Plain(text) => serializer.serialize_str(text),
            Self::Base64(bytes) => serializer.collect_str(&Base64Display::new(bytes, &STANDARD)),
        }
    }
}

/// Returns how much longer `text` is in JSON than it is itself.
fn escape_bytes(text: &[u8]) -> usize {
    let of_byte = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        // Other control characters are written as `\u00XX`.
        ..b' ' => 5,
        _ => 0,
    };
    text.iter().map(of_byte).sum()
}

/// Encodes `bytes` as a JSON string in a request. Text is in base64, too, if its escapes would add
/// more than the third that base64 does.
pub(super) fn encode(bytes: &[u8]) -> (String, Option<Encoding>) {
    match std::str::from_utf8(bytes) {
        Ok(text) if escape_bytes(bytes) <= bytes.len() / 3 => (text.to_owned(), None),
        _ => (STANDARD.encode(bytes), Some(Encoding::Base64)),
    }
}

/// The start and the end of a range as JSON strings, which share one encoding.
pub(super) struct EncodedBounds {
    pub(super) start: String,
    pub(super) end: String,
    pub(super) encoding: Option<Encoding>,
}

/// Encodes the bounds of a range: as text if both are UTF-8, and otherwise in base64.
pub(super) fn encode_bounds(start: &[u8], end: &[u8]) -> EncodedBounds {
    match (std::str::from_utf8(start), std::str::from_utf8(end)) {
        (Ok(start), Ok(end)) => {
            EncodedBounds { start: start.to_owned(), end: end.to_owned(), encoding: None }
        }
        _ => EncodedBounds {
            start: STANDARD.encode(start),
            end: STANDARD.encode(end),
            encoding: Some(Encoding::Base64),
        },
    }
}

/// Decodes the JSON string `text` of `field`.
pub fn decode(
    field: &str,
    text: Cow<'_, str>,
    encoding: Option<Encoding>,
) -> Result<Bytes, String> {
    match encoding {
        None => Ok(Bytes::from(text.into_owned())),
        Some(Encoding::Base64) => STANDARD
            .decode(text.as_bytes())
            // Tools such as `base64` wrap long lines.
            .or_else(|_| STANDARD.decode(text.replace(['\r', '\n'], "")))
            .map(Bytes::from)
            .map_err(|error| format!("`{field}` is not valid base64: {error}")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn encoded_bytes_can_be_decoded(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let shown = Text::new(&bytes);
            let json = serde_json::to_string(&shown).unwrap();
            let text: String = serde_json::from_str(&json).unwrap();
            let back = decode("value", Cow::Owned(text), shown.encoding()).unwrap();
            prop_assert_eq!(back, bytes);
        }

        #[test]
        fn truncated_text_is_the_longest_valid_prefix(text in ".{0,12}", bytes in 0usize..40) {
            let Text::Plain(cut) = Text::truncated(text.as_bytes(), bytes) else { unreachable!() };
            prop_assert!(text.starts_with(&*cut) && cut.len() <= bytes);
            let next = text[cut.len()..].chars().next();
            prop_assert!(next.is_none_or(|next| cut.len() + next.len_utf8() > bytes));
        }
    }

    #[test]
    fn no_bytes_take_much_more_than_twice_their_length() {
        for byte in 0..=u8::MAX {
            let json = serde_json::to_string(&Text::new(&[byte; 1_000])).unwrap();
            assert!(json.len() <= 2_002, "{} bytes for 1,000 times {byte}", json.len());
        }
        assert_eq!(Text::new(b"a\0").encoding(), None);
        assert_eq!(Text::new(&[b'\n'; 1_000]).encoding(), None);
    }

    #[test]
    fn truncated_binary_data_stays_binary() {
        assert_eq!(Text::truncated(b"ab\xff", 2), Text::Base64(b"ab"));
        assert_eq!(Text::truncated(b"\xff", 9), Text::Base64(b"\xff"));
    }

    #[test]
    fn rejects_invalid_base64_by_name() {
        for wrong in ["A", "====", "_-8=", "AA", "AA== "] {
            let result = decode("key", Cow::Borrowed(wrong), Some(Encoding::Base64));
            assert!(result.unwrap_err().starts_with("`key` is not valid base64"), "{wrong}");
        }
    }
}

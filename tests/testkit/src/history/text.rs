//! Bytes in readable form, for people and for JSON: the text itself, or `hex:` followed by
//! hexadecimal digits. The module is also an adapter for `#[serde(with)]`.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serializer, de};
use std::fmt::Write as _;

const HEX_PREFIX: &str = "hex:";

/// Formats `bytes`; [`parse`] is the inverse.
pub(super) fn show(bytes: &[u8]) -> String {
    // Text that begins with the prefix is encoded too, or it would be parsed as digits.
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.starts_with(HEX_PREFIX)
    {
        return text.to_owned();
    }

    let mut text = HEX_PREFIX.to_owned();
    for byte in bytes {
        let _ = write!(text, "{byte:02x}");
    }
    text
}

fn parse<E: de::Error>(text: &str) -> Result<Bytes, E> {
    let Some(digits) = text.strip_prefix(HEX_PREFIX) else {
        return Ok(Bytes::from(text.to_owned()));
    };

    let bytes: Option<Bytes> = digits.as_bytes().chunks(2).map(parse_byte).collect();
    bytes.ok_or_else(|| E::custom(format!("not a byte string: {text:?}")))
}

fn parse_byte(digits: &[u8]) -> Option<u8> {
    let &[high, low] = digits else { return None };
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    Some((high * 16 + low) as u8)
}

pub(super) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&show(bytes))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = String::deserialize(deserializer)?;
    parse(&text)
}

/// The same for an optional value.
pub(super) mod option {
    use super::{Bytes, parse, show};
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    #[allow(clippy::ref_option, reason = "serde passes it like this")]
    pub fn serialize<S: Serializer>(bytes: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
        bytes.as_ref().map(|bytes| show(bytes)).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
        let Some(text) = Option::<String>::deserialize(from)? else { return Ok(None) };
        parse(&text).map(Some)
    }
}

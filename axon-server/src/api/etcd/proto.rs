//! Derives the two encodings of a message from one table of its fields: protocol buffers with
//! prost, and the JSON of etcd's gateway with serde.
//!
//! In JSON, 64-bit numbers are strings, bytes are base64, enums are names, and fields with default
//! values are omitted. Requests may also use numbers, and base64 that is URL-safe, unpadded or
//! wrapped into lines.
//! Unknown fields are ignored.

use super::items::CountItems;
use crate::wire::json::{Abridging, abridged, describe};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A message with both encodings.
pub(crate) trait Record:
    prost::Message + CountItems + Serialize + DeserializeOwned + Default
{
}

impl<T: prost::Message + CountItems + Serialize + DeserializeOwned + Default> Record for T {}

/// Declares messages: the tag, the name and the type of each field, and its name in JSON if that
/// differs.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($fields:tt)* })*) => {
        $(message!([$(#[$doc])* $name] [] $($fields)*);)*
    };
}

/// Declares one message, field by field. The second argument collects the finished fields.
///
/// The last rule takes the tag and the name of the next field. An `@type` rule chooses the
/// attributes for its type, and `@add` appends the field. When no field is left, the first rule
/// declares the struct, and how the items of its lists are counted.
///
/// The `@type` rules pass on the head of the struct (`$h`), the finished fields (`$d`), the tag and
/// the names of this field (`$f`), and the remaining fields (`$r`). They add the Rust type, the
/// `[attributes for prost]`, and the `[module for serde's with]`, which may be empty.
macro_rules! message {
    ([$(#[$doc:meta])* $name:ident] [$({$tag:tt $field:ident $type:ty, $($attribute:tt)*})*]) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
        #[serde(default)]
        #[allow(clippy::struct_field_names, reason = "etcd's names")]
        pub struct $name { $($($attribute)* pub $field: $type,)* }

        impl CountItems for $name {
            fn count_items(encoded: &[u8], depth: usize) -> ItemCount {
                count_in_fields(encoded, depth, &[$(($tag, <$type>::count_items)),*])
            }
        }
    };
    (@add $head:tt [$($done:tt)*] [$tag:tt $field:ident $($json:tt)?] $type:ty,
        [$($prost:tt)*] [$($with:tt)?] $($rest:tt)*) => {
        message!($head [
            $($done)*
            {
                $tag $field $type,
                #[prost($($prost)*, tag = $tag)]
                #[serde(skip_serializing_if = "proto::is_default" $(, with = $with)? $(, rename(serialize = $json))?)]
            }
        ] $($rest)*);
    };
    (@type $h:tt $d:tt $f:tt bool, $($r:tt)*) => { message!(@add $h $d $f bool, [bool] [] $($r)*); };
    (@type $h:tt $d:tt $f:tt u32, $($r:tt)*) => { message!(@add $h $d $f u32, [uint32] [] $($r)*); };
    (@type $h:tt $d:tt $f:tt String, $($r:tt)*) => { message!(@add $h $d $f String, [string] [] $($r)*); };
    (@type $h:tt $d:tt $f:tt i64, $($r:tt)*) => { message!(@add $h $d $f i64, [int64] ["proto::quoted"] $($r)*); };
    (@type $h:tt $d:tt $f:tt u64, $($r:tt)*) => { message!(@add $h $d $f u64, [uint64] ["proto::quoted"] $($r)*); };
    (@type $h:tt $d:tt $f:tt Bytes, $($r:tt)*) => {
        message!(@add $h $d $f Bytes, [bytes = "bytes"] ["proto::base64"] $($r)*);
    };
    (@type $h:tt $d:tt $f:tt enum $names:tt, $($r:tt)*) => { message!(@add $h $d $f i32, [int32] [$names] $($r)*); };
    (@type $h:tt $d:tt $f:tt Vec<enum $names:tt>, $($r:tt)*) => {
        message!(@add $h $d $f Vec<i32>, [int32, repeated] [$names] $($r)*);
    };
    (@type $h:tt $d:tt $f:tt Vec<String>, $($r:tt)*) => {
        message!(@add $h $d $f Vec<String>, [string, repeated] [] $($r)*);
    };
    (@type $h:tt $d:tt $f:tt Vec<Bytes>, $($r:tt)*) => {
        message!(@add $h $d $f Vec<Bytes>, [bytes = "bytes", repeated] ["proto::base64_list"] $($r)*);
    };
    (@type $h:tt $d:tt $f:tt Vec<$m:ident>, $($r:tt)*) => {
        message!(@add $h $d $f Vec<$m>, [message, repeated] [] $($r)*);
    };
    (@type $h:tt $d:tt $f:tt Option<$m:ident>, $($r:tt)*) => {
        message!(@add $h $d $f Option<$m>, [message, optional] [] $($r)*);
    };
    ($head:tt $done:tt $tag:tt $field:ident $([$json:tt])?: $($rest:tt)*) => {
        message!(@type $head $done [$tag $field $($json)?] $($rest)*);
    };
}

/// Declares the values of enums, and how serde writes and reads them.
macro_rules! enums {
    ($($name:ident { $($value:ident = $number:literal,)* })*) => {$(
        #[derive(Debug)]
        pub enum $name {}

        impl $name {
            $(pub const $value: i32 = $number;)*
            const NAMES: &[(i32, &str)] = &[$((Self::$value, stringify!($value))),*];

            #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
            fn serialize<S: Serializer>(value: &i32, to: S) -> Result<S::Ok, S::Error> {
                match Self::NAMES.iter().find(|(known, _)| known == value) {
                    Some((_, name)) => name.serialize(to),
                    None => value.serialize(to),
                }
            }

            fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
                proto::number(from, Self::NAMES)
            }
        }
    )*};
}

pub(super) use {enums, message, messages};

/// Parses a message in JSON. The error says what is wrong, and where.
pub(super) fn from_json<T: Record>(text: &[u8]) -> Result<T, String> {
    let parsed = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    let value @ Value::Object(_) = normalize(parsed) else {
        return Err("expected an object".into());
    };
    serde_path_to_error::deserialize(Abridging(value)).map_err(describe)
}

/// Removes the members that are `null`, and converts the other names to those of the fields.
fn normalize(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(normalize).collect(),
        Value::Object(members) => {
            let given = members.into_iter().filter(|(_, value)| !value.is_null());
            given.map(|(name, value)| (snake_case(&name), normalize(value))).collect()
        }
        other => other,
    }
}

/// Converts `rangeEnd` to `range_end`, and `memberID` to `member_id`.
fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    let mut follows_lowercase = false;

    for letter in name.chars() {
        if follows_lowercase && letter.is_uppercase() {
            converted.push('_');
        }
        converted.push(letter.to_ascii_lowercase());
        follows_lowercase = letter.is_lowercase();
    }
    converted
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads a number, its digits in a string, or one of its `names`.
pub(super) fn number<'de, T: std::str::FromStr + Copy, D: Deserializer<'de>>(
    from: D,
    names: &[(T, &str)],
) -> Result<T, D::Error> {
    let text = match Value::deserialize(from)? {
        Value::String(text) => text,
        // This writes `1e1` and `10.0` as `10`.
        Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().to_string(),
        other => other.to_string(),
    };

    if let Some((number, _)) = names.iter().find(|(_, name)| *name == text) {
        return Ok(*number);
    }
    text.parse().map_err(|_| D::Error::custom(format!("unexpected {:?}", abridged(&text))))
}

/// A 64-bit number, as a string.
pub(super) mod quoted {
    use super::{Deserializer, Serializer};
    use std::fmt::Display;
    use std::str::FromStr;

    pub(crate) fn serialize<S: Serializer>(value: &impl Display, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(crate) fn deserialize<'de, T: FromStr + Copy, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        super::number(from, &[])
    }
}

/// Bytes, in base64.
pub(super) mod base64 {
    use super::{Deserialize, Deserializer, Error, Serializer};
    use base64::display::Base64Display;
    use base64::engine::general_purpose::STANDARD;
    use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
    use base64::{Engine, alphabet};
    use bytes::Bytes;

    pub(crate) fn serialize<S: Serializer>(value: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&Base64Display::new(value, &STANDARD))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        decode(&String::deserialize(from)?)
    }

    pub(super) fn decode<E: Error>(text: &str) -> Result<Bytes, E> {
        const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
            .with_decode_padding_mode(DecodePaddingMode::Indifferent)
            .with_decode_allow_trailing_bits(true);
        static PLAIN: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
        static URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

        let engine = if text.contains(['-', '_']) { &URL_SAFE } else { &PLAIN };

        // Go ignores the line breaks that `base64` adds. They are rare, and removing them copies.
        let decoded =
            engine.decode(text).or_else(|_| engine.decode(text.replace(['\r', '\n'], "")));
        decoded.map(Bytes::from).map_err(|_| E::custom("expected base64"))
    }
}

/// A list of bytes, each in base64.
pub(super) mod base64_list {
    use super::{Deserialize, Deserializer, Serializer};
    use crate::wire::Base64;
    use bytes::Bytes;

    pub(crate) fn serialize<S: Serializer>(values: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(values.iter().map(|value| Base64(value.to_vec())))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        Vec::<String>::deserialize(from)?.iter().map(|text| super::base64::decode(text)).collect()
    }
}

/// The filters of a watch: the only list of enums.
pub(super) mod filters {
    use super::{Deserialize, Deserializer, Error, Serializer, Value};

    /// A filter has the number of the type of event that it removes.
    const NAMES: &[(i32, &str)] = &[(0, "NOPUT"), (1, "NODELETE")];

    pub(crate) fn serialize<S: Serializer>(values: &[i32], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(values)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
        let values = Vec::<Value>::deserialize(from)?.into_iter();
        values.map(|value| super::number(value, NAMES).map_err(D::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::api::etcd::messages::{
        Compare, Empty, KeyValue, RangeRequest, RangeResponse, RequestOp, SortOrder, TxnRequest,
        WatchRequest,
    };
    use prost::Message;
    use serde_json::json;

    fn read(value: &Value) -> Result<RangeRequest, String> {
        from_json(value.to_string().as_bytes())
    }

    #[test]
    fn json_and_protocol_buffers_carry_the_same_message() {
        let text = json!({
            "key": "Zm9v", "rangeEnd": "AA==", "limit": "9", "min_mod_revision": 7.0,
            "sort_order": "DESCEND", "sort_target": 1, "serializable": true, "revision": null,
        });
        let request = read(&text).unwrap();
        assert_eq!((&request.key[..], &request.range_end[..]), (&b"foo"[..], &[0][..]));
        assert_eq!((request.limit, request.min_mod_revision), (9, 7));
        assert_eq!(request.sort_order, SortOrder::DESCEND);

        let encoded = request.encode_to_vec();
        assert_eq!(encoded.len(), request.encoded_len());
        assert_eq!(RangeRequest::decode(&encoded[..]).unwrap(), request);
        assert_eq!(
            json!(request),
            json!({
                "key": "Zm9v", "range_end": "AA==", "limit": "9", "sort_order": "DESCEND",
                "sort_target": "VERSION", "serializable": true, "min_mod_revision": "7",
            })
        );
    }

    #[test]
    fn the_bytes_are_those_of_protocol_buffers() {
        let key_value = KeyValue { key: "k".into(), mod_revision: 300, ..KeyValue::default() };
        let response = RangeResponse { kvs: vec![key_value], count: 1, ..RangeResponse::default() };
        let known = [0x12, 6, 0x0a, 1, b'k', 0x18, 0xac, 2, 0x20, 1];
        assert_eq!(response.encode_to_vec(), known);

        // Skips field 99, and keeps an empty variant of a union.
        let request = WatchRequest::decode(&[0x98, 6, 1, 0x1a, 0][..]).unwrap();
        assert_eq!(
            request,
            WatchRequest { progress_request: Some(Empty {}), ..WatchRequest::default() }
        );
        assert_eq!(request.encode_to_vec(), [0x1a, 0]);
    }

    #[test]
    fn the_items_of_all_lists_are_counted() {
        let inner = TxnRequest { compare: vec![Compare::default(); 2], ..TxnRequest::default() };
        let op = RequestOp { request_txn: Some(inner), ..RequestOp::default() };
        let txn = TxnRequest { failure: vec![op; 3], ..TxnRequest::default() };
        assert_eq!(TxnRequest::count_items(&txn.encode_to_vec(), 0), Ok(9));

        // Two packed filters and an unpacked one. The fields of a repeated message are merged.
        let watch = [0x0a, 4, 0x2a, 2, 0, 1, 0x0a, 2, 0x28, 1];
        assert_eq!(WatchRequest::count_items(&watch, 0), Ok(3));

        // The nested transaction reaches beyond the end of its operation.
        assert!(TxnRequest::count_items(&[0x12, 2, 0x22, 2, 0x12, 0], 0).is_err());

        // A field is a group, even if that is only an unknown one.
        assert!(TxnRequest::count_items(&[0x7b, 0x7c], 0).is_err());
    }

    #[test]
    fn rejects_malformed_json_and_endless_nesting() {
        for (text, reason) in [
            (json!([]), "expected an object"),
            (json!({"key": "?"}), "key: expected base64"),
            (json!({"limit": 1.5}), "limit: unexpected"),
            (json!({"sort_order": "UP"}), "sort_order: unexpected"),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }

        let mut nested = TxnRequest::default();
        for _ in 0..200 {
            let inner = RequestOp { request_txn: Some(nested), ..RequestOp::default() };
            nested = TxnRequest { success: vec![inner], ..TxnRequest::default() };
        }
        assert!(TxnRequest::decode(&nested.encode_to_vec()[..]).is_err());
        assert!(TxnRequest::count_items(&nested.encode_to_vec(), 0).is_err());
    }
}

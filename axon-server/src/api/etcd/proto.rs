//! The two encodings of messages: protocol buffers, and the JSON of etcd's gateway.
//!
//! `messages!` declares a message once, as a table of its fields, and derives both encodings from it:
//!
//! * Fields with default values are omitted. Unknown fields are skipped in protocol buffers, and rejected in JSON.
//! * In JSON, 64-bit numbers are strings, bytes are base64, and enums are names. Requests may also use numbers.
//! * The variants of a union are optional fields. On the wire they look the same.

use crate::wire::append;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde_json::{Map, Value};
use std::str::FromStr;

/// A message.
pub(crate) trait Record: Message + Json + Default {}

/// A value in JSON.
pub(crate) trait Json: Sized {
    fn write(&self, out: &mut Vec<u8>);

    /// Converts a parsed value.
    ///
    /// # Errors
    /// What is wrong with it.
    fn read(value: Value) -> Result<Self, String>;
}

/// A field in protocol buffers.
pub(crate) trait Field: Json + Default {
    fn is_default(&self) -> bool;
    fn encode(&self, tag: u32, out: &mut impl BufMut);
    fn encoded_len(&self, tag: u32) -> usize;
    fn merge(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;
}

/// Writes a member of a JSON object that begins with `{`, unless it has its default value.
pub(crate) fn write_member(name: &str, value: &impl Field, out: &mut Vec<u8>) {
    if value.is_default() {
        return;
    }
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    append(out, &name);
    out.push(b':');
    value.write(out);
}

/// Returns the members of a JSON object. `null` means the default value.
pub(crate) fn members(value: Value) -> Result<Map<String, Value>, String> {
    match value {
        Value::Object(mut members) => {
            members.retain(|_, value| !value.is_null());
            Ok(members)
        }
        other => Err(format!("expected an object, found {other}")),
    }
}

/// Reports whether `name` means `field`: clients may also write `rangeEnd` for `range_end`.
pub(crate) fn is_called(name: &str, field: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        let letters = name.bytes().filter(|byte| *byte != b'_');
        letters.map(|byte| byte.to_ascii_lowercase())
    }
    letters(name).eq(letters(field))
}

/// Declares messages: the tag, the name and the type of each field, and its name in JSON if that differs.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:literal $field:ident $([$json:literal])?: $kind:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq)]
        #[allow(clippy::struct_field_names, reason = "etcd's names")]
        pub(crate) struct $name {
            $(pub(crate) $field: $kind,)*
        }

        impl $crate::api::etcd::proto::Record for $name {}

        impl $crate::api::etcd::proto::Json for $name {
            fn write(&self, out: &mut Vec<u8>) {
                out.push(b'{');
                $($crate::api::etcd::proto::write_member(json_name!($field $($json)?), &self.$field, out);)*
                out.push(b'}');
            }

            fn read(value: serde_json::Value) -> Result<Self, String> {
                let mut message = Self::default();
                for (name, value) in $crate::api::etcd::proto::members(value)? {
                    $(if $crate::api::etcd::proto::is_called(&name, json_name!($field $($json)?)) {
                        let read = $crate::api::etcd::proto::Json::read(value);
                        message.$field = read.map_err(|error| format!("{name}: {error}"))?;
                        continue;
                    })*
                    return Err(format!("unknown field {name:?}: {value}"));
                }
                Ok(message)
            }
        }

        impl prost::Message for $name {
            fn encode_raw(&self, out: &mut impl bytes::BufMut) {
                $(if !$crate::api::etcd::proto::Field::is_default(&self.$field) {
                    $crate::api::etcd::proto::Field::encode(&self.$field, $tag, out);
                })*
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: prost::encoding::WireType,
                from: &mut impl bytes::Buf,
                context: prost::encoding::DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                match tag {
                    $($tag => $crate::api::etcd::proto::Field::merge(&mut self.$field, wire_type, from, context),)*
                    _ => prost::encoding::skip_field(wire_type, tag, from, context),
                }
            }

            fn encoded_len(&self) -> usize {
                let mut bytes = 0;
                $(if !$crate::api::etcd::proto::Field::is_default(&self.$field) {
                    bytes += $crate::api::etcd::proto::Field::encoded_len(&self.$field, $tag);
                })*
                bytes
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    )*};
}

/// Returns the name of a field in JSON.
macro_rules! json_name {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $json:literal) => {
        $json
    };
}

/// Declares enums. A number without a name is kept.
macro_rules! enums {
    ($($(#[$doc:meta])* $name:ident { $($value:ident = $number:literal,)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub(crate) struct $name(pub(crate) i32);

        impl $name {
            $(pub(crate) const $value: Self = Self($number);)*
            const NAMES: &'static [(Self, &'static str)] = &[$((Self::$value, stringify!($value)),)*];
        }

        impl $crate::api::etcd::proto::Json for $name {
            fn write(&self, out: &mut Vec<u8>) {
                match Self::NAMES.iter().find(|(known, _)| known == self) {
                    Some((_, name)) => $crate::wire::append(out, name),
                    None => $crate::wire::append(out, &self.0),
                }
            }

            fn read(value: serde_json::Value) -> Result<Self, String> {
                let named = Self::NAMES.iter().find(|(_, name)| value == *name);
                named.map_or_else(|| $crate::api::etcd::proto::Json::read(value).map(Self), |(known, _)| Ok(*known))
            }
        }

        impl $crate::api::etcd::proto::Field for $name {
            fn is_default(&self) -> bool {
                self.0 == 0
            }

            fn encode(&self, tag: u32, out: &mut impl bytes::BufMut) {
                $crate::api::etcd::proto::Field::encode(&self.0, tag, out);
            }

            fn encoded_len(&self, tag: u32) -> usize {
                $crate::api::etcd::proto::Field::encoded_len(&self.0, tag)
            }

            fn merge(
                &mut self,
                wire_type: prost::encoding::WireType,
                from: &mut impl bytes::Buf,
                context: prost::encoding::DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                $crate::api::etcd::proto::Field::merge(&mut self.0, wire_type, from, context)
            }
        }
    )*};
}

pub(crate) use {enums, json_name, messages};

fn parse<T: FromStr>(value: &Value) -> Option<T> {
    match value {
        Value::String(text) => text.parse().ok(),
        Value::Number(number) => number.to_string().parse().ok(),
        _ => None,
    }
}

/// Implements a scalar type: its module in `prost::encoding`, and how JSON is written and read.
macro_rules! scalars {
    ($($kind:ty: $module:ident, $write:expr, $read:expr;)*) => {$(
        impl Json for $kind {
            fn write(&self, out: &mut Vec<u8>) {
                let write: fn(&Self, &mut Vec<u8>) = $write;
                write(self, out);
            }

            fn read(value: Value) -> Result<Self, String> {
                let read: fn(&Value) -> Option<Self> = $read;
                read(&value).ok_or_else(|| format!("unexpected {value}"))
            }
        }

        impl Field for $kind {
            fn is_default(&self) -> bool {
                *self == Self::default()
            }

            fn encode(&self, tag: u32, out: &mut impl BufMut) {
                encoding::$module::encode(tag, self, out);
            }

            fn encoded_len(&self, tag: u32) -> usize {
                encoding::$module::encoded_len(tag, self)
            }

            fn merge(
                &mut self,
                wire_type: WireType,
                from: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                encoding::$module::merge(wire_type, self, from, context)
            }
        }
    )*};
}

scalars! {
    bool: bool, |value, out| append(out, value), Value::as_bool;
    i32: int32, |value, out| append(out, value), parse;
    u32: uint32, |value, out| append(out, value), parse;
    i64: int64, |value, out| append(out, &value.to_string()), parse;
    u64: uint64, |value, out| append(out, &value.to_string()), parse;
    String: string, |value, out| append(out, value), |value| value.as_str().map(str::to_owned);
    Bytes: bytes, |value, out| append(out, &STANDARD.encode(value)),
        |value| STANDARD.decode(value.as_str()?).ok().map(Self::from);
}

/// The message without fields.
impl Record for () {}

impl Json for () {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{}");
    }

    fn read(value: Value) -> Result<Self, String> {
        members(value).map(drop)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(b'[');
        for (at, item) in self.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            item.write(out);
        }
        out.push(b']');
    }

    fn read(value: Value) -> Result<Self, String> {
        match value {
            Value::Array(items) => items.into_iter().map(T::read).collect(),
            other => Err(format!("expected a list, found {other}")),
        }
    }
}

impl<T: Record> Field for Vec<T> {
    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn encode(&self, tag: u32, out: &mut impl BufMut) {
        encoding::message::encode_repeated(tag, self, out);
    }

    fn encoded_len(&self, tag: u32) -> usize {
        encoding::message::encoded_len_repeated(tag, self)
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        encoding::message::merge_repeated(wire_type, self, from, context)
    }
}

/// Implements lists of scalars.
macro_rules! lists {
    ($($kind:ty: $module:ident, $encode:ident, $len:ident;)*) => {$(
        impl Field for Vec<$kind> {
            fn is_default(&self) -> bool {
                self.is_empty()
            }

            fn encode(&self, tag: u32, out: &mut impl BufMut) {
                encoding::$module::$encode(tag, self, out);
            }

            fn encoded_len(&self, tag: u32) -> usize {
                encoding::$module::$len(tag, self)
            }

            fn merge(
                &mut self,
                wire_type: WireType,
                from: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                encoding::$module::merge_repeated(wire_type, self, from, context)
            }
        }
    )*};
}

lists! {
    i32: int32, encode_packed, encoded_len_packed;
    Bytes: bytes, encode_repeated, encoded_len_repeated;
    String: string, encode_repeated, encoded_len_repeated;
}

impl<T: Json> Json for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(out),
            None => out.extend_from_slice(b"null"),
        }
    }

    fn read(value: Value) -> Result<Self, String> {
        T::read(value).map(Some)
    }
}

impl<T: Record> Field for Option<T> {
    fn is_default(&self) -> bool {
        self.is_none()
    }

    fn encode(&self, tag: u32, out: &mut impl BufMut) {
        if let Some(message) = self {
            encoding::message::encode(tag, message, out);
        }
    }

    fn encoded_len(&self, tag: u32) -> usize {
        self.as_ref().map_or(0, |message| encoding::message::encoded_len(tag, message))
    }

    fn merge(
        &mut self,
        wire_type: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        encoding::message::merge(wire_type, self.get_or_insert_default(), from, context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::api::etcd::messages::{
        KeyValue, RangeRequest, RangeResponse, RequestOp, SortOrder, TxnRequest, WatchRequest,
    };
    use serde_json::json;

    fn written(message: &impl Json) -> Value {
        let mut out = Vec::new();
        message.write(&mut out);
        serde_json::from_slice(&out).unwrap()
    }

    #[test]
    fn json_and_protocol_buffers_carry_the_same_message() {
        let text = json!({
            "key": "Zm9v", "rangeEnd": "AA==", "limit": "9", "min_mod_revision": 7,
            "sort_order": "DESCEND", "sort_target": 1, "serializable": true, "revision": null,
        });
        let request = RangeRequest::read(text).unwrap();
        assert_eq!((&request.key[..], &request.range_end[..]), (&b"foo"[..], &[0][..]));
        assert_eq!((request.limit, request.min_mod_revision), (9, 7));
        assert_eq!(request.sort_order, SortOrder::DESCEND);
        let encoded = request.encode_to_vec();
        assert_eq!(encoded.len(), request.encoded_len());
        assert_eq!(RangeRequest::decode(&encoded[..]).unwrap(), request);
        assert_eq!(
            written(&request),
            json!({
                "key": "Zm9v", "range_end": "AA==", "limit": "9", "sort_order": "DESCEND",
                "sort_target": "VERSION", "serializable": true, "min_mod_revision": "7",
            })
        );
    }

    #[test]
    fn the_bytes_are_those_of_protocol_buffers() {
        let pair = KeyValue { key: "k".into(), mod_revision: 300, ..KeyValue::default() };
        let response = RangeResponse { kvs: vec![pair], count: 1, ..RangeResponse::default() };
        let known = [0x12, 6, 0x0a, 1, b'k', 0x18, 0xac, 2, 0x20, 1];
        assert_eq!(response.encode_to_vec(), known);
        // Skips field 99, and keeps an empty variant of a union.
        let request = WatchRequest::decode(&[0x98, 6, 1, 0x1a, 0][..]).unwrap();
        assert_eq!(request, WatchRequest { progress_request: Some(()), ..WatchRequest::default() });
        assert_eq!(request.encode_to_vec(), [0x1a, 0]);
    }

    #[test]
    fn rejects_malformed_json_and_endless_nesting() {
        for (text, reason) in [
            (json!([]), "expected an object"),
            (json!({"kee": "a"}), "unknown field \"kee\""),
            (json!({"key": "?"}), "key: unexpected"),
            (json!({"limit": 1.5}), "limit: unexpected"),
            (json!({"sort_order": "UP"}), "sort_order: unexpected"),
        ] {
            let error = RangeRequest::read(text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        let mut nested = TxnRequest::default();
        for _ in 0..200 {
            let inner = RequestOp { request_txn: Some(nested), ..RequestOp::default() };
            nested = TxnRequest { success: vec![inner], ..TxnRequest::default() };
        }
        assert!(TxnRequest::decode(&nested.encode_to_vec()[..]).is_err());
    }
}

//! Parses the JSON of requests, with errors of a bounded size.
//!
//! serde's errors quote the string that they reject, with escapes, so a body of one long string
//! would make an error of six times its size. [`Abridging`] prevents that: only a type that asks
//! for a string gets to see a long one. Code that parses such a string further must not quote it
//! whole either.

use serde::Deserialize;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;

pub use crate::error::abridge::abridged;

/// Parses `document`, which must be a JSON object.
///
/// # Errors
/// A short description of the first error.
pub fn parse_object<'a, T: Deserialize<'a>>(document: &'a [u8]) -> Result<T, String> {
    check_no_byte_order_mark(document)?;

    // serde also accepts an array for a struct, but the API does not.
    if !document.trim_ascii_start().starts_with(b"{") {
        return Err("not a JSON object".into());
    }

    let mut json = serde_json::Deserializer::from_slice(document);
    let object = T::deserialize(Abridging(&mut json)).map_err(describe)?;
    json.end().map_err(describe)?;
    Ok(object)
}

/// Names what some editors put at the start of a file, and what JSON does not allow.
pub(super) fn check_no_byte_order_mark(document: &[u8]) -> Result<(), String> {
    match encoding_rs::Encoding::for_bom(document) {
        Some(_) => Err("unexpected byte-order mark: send UTF-8 without one".into()),
        None => Ok(()),
    }
}

/// Deserializes an optional field that is present, without treating `null` as a missing field.
/// Use it with `#[serde(default)]`.
///
/// Scripts produce `null` from unset variables. That must not select a default such as all keys.
///
/// # Errors
/// Those of `T`. Most types reject `null`.
pub fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// Returns the message of `error`, which may quote a part of a request, in a bounded length.
pub fn describe(error: impl fmt::Display) -> String {
    abridged(&error.to_string()).into_owned()
}

/// Wraps a deserializer of JSON, so that names and unexpected strings are [`abridged`] before an
/// error quotes them.
///
/// It also wraps each part through which serde reaches nested values.
#[derive(Debug)]
pub struct Abridging<T>(pub T);

/// Implements methods of a deserializer whose visitors have no use for a long string.
///
/// They ask for any type. If `serde_json` were asked for a certain one, it would reject a string
/// itself, and quote it.
macro_rules! abridge_strings {
    ($($method:ident($($unused:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value, D::Error> {
            self.0.deserialize_any(GuardedVisitor { visitor, strings: Strings::Abridged })
        }
    )*};
}

/// Implements methods of a deserializer whose visitors may take a string of any length.
macro_rules! keep_strings {
    ($($method:ident($($argument:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, D::Error> {
            self.0.$method($($argument,)* GuardedVisitor { visitor, strings: Strings::Whole })
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Abridging<D> {
    type Error = D::Error;

    abridge_strings! {
        deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_unit() deserialize_unit_struct(&'static str) deserialize_identifier()
        deserialize_seq() deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize)
        deserialize_map() deserialize_struct(&'static str, &'static [&'static str])
    }

    keep_strings! {
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_any() deserialize_ignored_any() deserialize_option()
        deserialize_newtype_struct(name: &'static str)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(GuardedVisitor {
            visitor: Variant(visitor),
            strings: Strings::Abridged,
        })
    }
}

/// Passes values on to `visitor`, and makes sure that nested ones are guarded, too.
struct GuardedVisitor<V> {
    visitor: V,
    strings: Strings,
}

/// How a [`GuardedVisitor`] passes on a string.
#[derive(Clone, Copy)]
enum Strings {
    Whole,
    Abridged,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for GuardedVisitor<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        match self.strings {
            Strings::Whole => self.visitor.visit_str(text),
            Strings::Abridged => self.visitor.visit_str(&abridged(text)),
        }
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        match self.strings {
            Strings::Whole => self.visitor.visit_borrowed_str(text),
            Strings::Abridged => self.visit_str(text),
        }
    }

    fn visit_string<E: Error>(self, text: String) -> Result<V::Value, E> {
        match self.strings {
            Strings::Whole => self.visitor.visit_string(text),
            Strings::Abridged => self.visit_str(&text),
        }
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<V::Value, E> {
        self.visitor.visit_bytes(bytes)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<V::Value, E> {
        self.visitor.visit_bool(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        self.visitor.visit_i64(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        self.visitor.visit_u64(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<V::Value, E> {
        self.visitor.visit_f64(value)
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_unit()
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.visitor.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_some(Abridging(value))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_newtype_struct(Abridging(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_seq(Abridging(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_map(Abridging(object))
    }
}

/// Presents a name, or an object with one field, to the visitor of an enum.
struct Variant<V>(V);

impl<'de, V: Visitor<'de>> Visitor<'de> for Variant<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name, or an object with one field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<V::Value, E> {
        self.0.visit_enum(StrDeserializer::new(name))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<V::Value, A::Error> {
        let variant = self.0.visit_enum(MapAccessDeserializer::new(&mut object))?;
        if object.next_key::<IgnoredAny>()?.is_some() {
            return Err(Error::custom("expected an object with one field"));
        }
        Ok(variant)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Abridging<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Abridging(value))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Abridging<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Abridging(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Abridging<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Abridging(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Abridging(seed))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct TestRequest {
        text: String,
        number: Option<u64>,
        list: Vec<TestEnum>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum TestEnum {
        Unit,
        Newtype(bool),
        Struct { text: String },
    }

    #[test]
    fn no_error_quotes_a_long_string() {
        let long = "\u{7f}".repeat(100_000);

        for document in [
            r#""LONG""#,
            r#"{"LONG":1}"#,
            r#"{"number":"LONG"}"#,
            r#"{"number":"\nLONG"}"#,
            r#"{"list":"LONG"}"#,
            r#"{"list":["LONG"]}"#,
            r#"{"list":[{"LONG":1}]}"#,
            r#"{"list":[{"Unit":"LONG"}]}"#,
            r#"{"list":[{"Newtype":"LONG"}]}"#,
            r#"{"list":[{"Struct":"LONG"}]}"#,
        ] {
            let text = document.replace("LONG", &long);
            let mut json = serde_json::Deserializer::from_str(&text);
            let error = TestRequest::deserialize(Abridging(&mut json)).unwrap_err().to_string();
            assert!(error.len() < 2_000, "{document}: {} bytes", error.len());
        }
    }

    #[test]
    fn expected_strings_stay_whole() {
        let long = "x".repeat(1_000);
        let document = r#"{"text":"LONG","number":1,"list":["Unit",{"Struct":{"text":"LONG"}}]}"#;

        let parsed: TestRequest = parse_object(document.replace("LONG", &long).as_bytes()).unwrap();
        let list = vec![TestEnum::Unit, TestEnum::Struct { text: long.clone() }];
        assert_eq!(parsed, TestRequest { text: long, number: Some(1), list });
    }
}

//! Finds out what the JSON of a value does not show: which `null` is read back as something else,
//! and which strings are the tags of enums.

use serde::ser::{self, Error as _, Serialize};
use serde_json::Error;
use std::cell::RefCell;
use std::collections::BTreeSet;

type Result<T = ()> = std::result::Result<T, Error>;

/// The JSON of the tags of internally and adjacently tagged enums.
pub(super) type Tags = BTreeSet<String>;

/// Fails at a float that is not finite, and at a `Some` of what is `null` itself.
pub(super) fn check_nulls(value: &impl Serialize) -> Result {
    value.serialize(Inspector { is_in_some: false, tags: None })
}

pub(super) fn tags(value: &impl Serialize) -> Result<Tags> {
    let tags = RefCell::default();
    value.serialize(Inspector { is_in_some: false, tags: Some(&tags) })?;
    Ok(tags.into_inner())
}

/// A serializer that writes nothing.
#[derive(Clone, Copy)]
struct Inspector<'a> {
    /// Whether the value is the content of a `Some`.
    is_in_some: bool,
    tags: Option<&'a RefCell<Tags>>,
}

impl From<Inspector<'_>> for () {
    fn from(_: Inspector<'_>) {}
}

impl Inspector<'_> {
    fn inspect_part<T: Serialize + ?Sized>(self, value: &T, is_key: bool) -> Result {
        // serde passes a tag in one of two types, which a field of a struct cannot have.
        if !is_key && let Some(tags) = self.tags {
            let name = std::any::type_name::<T>();
            if name == "str" || name.ends_with("::AdjacentlyTaggedEnumVariant") {
                tags.borrow_mut().insert(serde_json::to_string(value)?);
            }
        }
        value.serialize(Self { is_in_some: false, ..self })
    }

    fn check_null(self) -> Result {
        if self.is_in_some {
            return Err(Error::custom("JSON cannot tell `Some` of an empty value from `None`"));
        }
        Ok(())
    }
}

/// Implements methods that accept whatever they are given. Each line is the signature of one,
/// without `self` and `Result`. One that returns `Self` begins a compound value, whose parts
/// `check_each!` checks.
macro_rules! accept {
    ($($method:ident($($argument:ty),*) -> $output:ty;)*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$output> {
            Ok(self.into())
        }
    )*};
}

impl ser::Serializer for Inspector<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_i128(i128) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_u128(u128) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_bytes(&[u8]) -> ();
        serialize_unit_variant(&'static str, u32, &'static str) -> ();
        serialize_seq(Option<usize>) -> Self;
        serialize_tuple(usize) -> Self;
        serialize_tuple_struct(&'static str, usize) -> Self;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Self;
        serialize_map(Option<usize>) -> Self;
        serialize_struct(&'static str, usize) -> Self;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Self;
    }

    fn serialize_f32(self, number: f32) -> Result {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result {
        if !number.is_finite() {
            return Err(Error::custom(format_args!("JSON cannot represent {number}")));
        }
        Ok(())
    }

    fn serialize_none(self) -> Result {
        self.check_null()
    }

    fn serialize_unit(self) -> Result {
        self.check_null()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result {
        self.check_null()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        value.serialize(Self { is_in_some: true, ..self })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result {
        value.serialize(Self { is_in_some: false, ..self })
    }
}

/// Checks each value of a sequence, a map or a struct. Each line names one of serde's traits, and
/// its methods that take a value. A type in parentheses is that of the field name before the value.
macro_rules! check_each {
    ($($compound:ident: $($method:ident($($name:ty)?)),+;)*) => {$(
        impl ser::$compound for Inspector<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result {
                self.inspect_part(value, stringify!($method) == "serialize_key")
            })+

            fn end(self) -> Result {
                Ok(())
            }
        }
    )*};
}

check_each! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}

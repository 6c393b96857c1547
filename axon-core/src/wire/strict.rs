//! Converts between JSON objects and the library's types, and accepts nothing else.

use crate::txn::OPERATIONS_MAX;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// A JSON object that stands for a type of the library.
pub(super) trait Convert {
    type Output;

    /// Validates the object, and converts it.
    fn convert(self) -> Result<Self::Output, String>;

    /// Returns the object that converts to `output`, or to something with the same effect.
    fn of(output: &Self::Output) -> Self;
}

/// A value whose JSON is that of `T`. Accepts only objects, while serde also accepts arrays for
/// structs.
pub(super) struct Strict<T: Convert>(pub(super) T::Output);

impl<T: Convert + Serialize> Serialize for Strict<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::of(&self.0).serialize(serializer)
    }
}

impl<'de, T: Convert + Deserialize<'de>> Deserialize<'de> for Strict<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ObjectVisitor<T>(PhantomData<T>);

        impl<'de, T: Convert + Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
            type Value = Strict<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Strict<T>, A::Error> {
                let object = T::deserialize(MapAccessDeserializer::new(map))?;
                object.convert().map(Strict).map_err(A::Error::custom)
            }
        }

        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

/// Deserializes the first items of a list: enough to detect that it is too long.
pub(super) fn bounded_list<'de, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while items.len() <= OPERATIONS_MAX {
                let Some(item) = list.next_element()? else { return Ok(items) };
                items.push(item);
            }

            // The rest must be consumed, but takes no memory.
            while list.next_element::<IgnoredAny>()?.is_some() {}
            Ok(items)
        }
    }

    deserializer.deserialize_seq(Items(PhantomData))
}

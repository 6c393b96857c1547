//! Counts the items in the lists of an encoded message, without decoding it.
//!
//! Only lists make a decoded message much larger than its encoding: an empty operation of a
//! transaction has two bytes, and takes about 400 in memory. The count lets a node charge a request
//! for that memory before it is allocated.
//!
//! [`proto`](super::proto) derives the count from the fields of each message, so no list is missed.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The memory of an item, in all the forms that it takes while its request runs.
pub(super) const ITEM_BYTES: usize = 2 << 10;
/// The most levels of nested messages, as in prost.
const DEPTH_MAX: usize = 100;

/// A number of items, or the reason why the message is malformed.
pub(super) type ItemCount = Result<usize, String>;

/// A message, or the type of one of its fields.
pub(crate) trait CountItems {
    /// Whether one occurrence of a repeated field can hold many values of this type.
    const IS_PACKED: bool = false;

    /// Counts the items at all levels of an `encoded` value, which is nested in `depth` messages.
    fn count_items(_encoded: &[u8], _depth: usize) -> ItemCount {
        Ok(0)
    }
}

macro_rules! numbers {
    ($($type:ty)*) => {$(
        impl CountItems for $type {
            const IS_PACKED: bool = true;
        }
    )*};
}

numbers!(bool i32 u32 i64 u64);

impl CountItems for String {}

impl CountItems for Bytes {}

impl<T: CountItems> CountItems for Option<T> {
    fn count_items(encoded: &[u8], depth: usize) -> ItemCount {
        T::count_items(encoded, depth)
    }
}

impl<T: CountItems> CountItems for Vec<T> {
    fn count_items(encoded: &[u8], depth: usize) -> ItemCount {
        // The first item of a vector allocates space for four.
        const { assert!(4 * size_of::<T>() <= ITEM_BYTES) };

        // A packed number has at least one byte.
        if T::IS_PACKED {
            return Ok(encoded.len());
        }
        Ok(1 + T::count_items(encoded, depth)?)
    }
}

/// The tag of a field, and the [`CountItems::count_items`] of its type.
type Field = (u32, fn(&[u8], usize) -> ItemCount);

/// Counts the items of a `message` with `fields`.
///
/// A malformed message is an error here, because prost may decode much of it before it notices.
pub(super) fn count_in_fields(mut message: &[u8], depth: usize, fields: &[Field]) -> ItemCount {
    if depth > DEPTH_MAX {
        return Err("recursion limit reached".into());
    }

    let mut items = 0;
    while !message.is_empty() {
        let (tag, value) = take_field(&mut message)?;
        if let Some((_, count_items)) = fields.iter().find(|(known, _)| *known == tag) {
            items += count_items(value, depth + 1)?;
        }
    }
    Ok(items)
}

/// Takes the first field of `message`. Returns its tag, and its value without a length prefix.
fn take_field<'a>(message: &mut &'a [u8]) -> Result<(u32, &'a [u8]), String> {
    let describe = |error: prost::DecodeError| error.to_string();
    let (tag, wire_type) = decode_key(message).map_err(describe)?;

    // A group has no length, so nested groups would be scanned once for each level.
    if wire_type == WireType::StartGroup {
        return Err("groups are not supported".into());
    }

    let from_value = *message;
    skip_field(wire_type, tag, message, DecodeContext::default()).map_err(describe)?;

    let mut value = &from_value[..from_value.len() - message.len()];
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut value).map_err(describe)?;
    }
    Ok((tag, value))
}

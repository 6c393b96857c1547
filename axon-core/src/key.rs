//! Typed keys: strings, integers, bytes and tuples of them, encoded as readable text that sorts in
//! their natural order.
//!
//! [`Typed::keys`](crate::Typed::keys) sets the type of a collection's keys. Encoded keys sort as
//! their values do, so a range of values is a range of the store.
//!
//! | value | as the last part | before another part |
//! |---|---|---|
//! | `"ann"` | `ann` | `ann$/` |
//! | `"a b/c"` | `a b/c` | `a%20b/c$/` |
//! | `42_u16` | `00042` | `00042/` |
//! | `-42_i16` | `-99957` | `-99957/` |
//! | `[0xca, 0xfe]` | `cafe` | `cafe/` |
//!
//! * `$` ends a string, because `/` would sort `ann-marie` before `ann`. It and all lower
//!   characters are percent-encoded, as is `%`. So no name can end another one early, and a `/` in
//!   a name is harmless.
//! * An integer has as many digits as the largest one of its type. The digits of a negative one are
//!   subtracted from nine.
//!
//! A type of your own delegates to one of these:
//!
//! ```
//! use axon_core::key::{AsKey, Key, KeyReader, KeyWriter};
//!
//! #[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
//! struct OrderId(u64);
//!
//! impl AsKey<Self> for OrderId {
//!     fn write_key(&self, writer: &mut KeyWriter) {
//!         self.0.write_key(writer);
//!     }
//! }
//!
//! impl Key for OrderId {
//!     fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
//!         u64::read_key(reader).map(Self)
//!     }
//! }
//! ```

use bytes::Bytes;
use std::ops::{Bound, Range, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

/// Follows each part of a key but the last.
const SEPARATOR: u8 = b'/';
/// Ends a string that is not the last part.
const END_OF_STRING: u8 = b'$';
/// Begins an escape in such a string. It and all lower bytes are escaped.
const ESCAPE: u8 = b'%';

/// The type of the keys of a [`Typed`](crate::Typed).
pub trait Key: AsKey<Self> + Ord + Clone + Send + Sync + 'static {
    /// Reads what [`write_key`](AsKey::write_key) has written; `None` if the input is something
    /// else.
    fn read_key(reader: &mut KeyReader<'_>) -> Option<Self>;
}

/// A value that stands for a key of the type `K`: the key itself, a reference to it, or a borrowed
/// form such as `("ann", 7)` for a `(String, u64)`.
pub trait AsKey<K> {
    /// Appends the key.
    fn write_key(&self, writer: &mut KeyWriter);
}

/// A tuple whose first parts are a `P`.
pub trait StartsWith<P> {}

/// A range of keys of the type `K`: `a..b`, `a..=b`, `a..`, `..b`, `..=b`, `..`, or two [`Bound`]s.
pub trait KeyBounds<K> {
    /// Returns the start and the end.
    fn bounds(&self) -> (Bound<&dyn AsKey<K>>, Bound<&dyn AsKey<K>>);
}

/// A key that is being encoded.
#[derive(Debug)]
pub struct KeyWriter {
    bytes: Vec<u8>,
    /// Whether no other part follows the one that is written next.
    is_last: bool,
}

/// A key that is being decoded.
#[derive(Debug)]
pub struct KeyReader<'a> {
    rest: &'a [u8],
    /// Whether no other part follows the one that is read next.
    is_last: bool,
}

/// Returns `prefix` followed by the encoding of `key`.
pub(crate) fn encode<K>(prefix: &[u8], key: &(impl AsKey<K> + ?Sized)) -> Bytes {
    let mut writer = KeyWriter { bytes: prefix.to_vec(), is_last: true };
    key.write_key(&mut writer);
    writer.bytes.into()
}

/// Returns the common prefix of all keys under `prefix` whose first parts are `parts`.
pub(crate) fn encode_prefix<P>(prefix: &[u8], parts: &impl AsKey<P>) -> Bytes {
    let mut writer = KeyWriter { bytes: prefix.to_vec(), is_last: false };
    parts.write_key(&mut writer);
    writer.bytes.into()
}

/// Returns the key whose encoding is `bytes`, if there is one.
pub(crate) fn decode<K: Key>(bytes: &[u8]) -> Option<K> {
    let key = K::read_key(&mut KeyReader { rest: bytes, is_last: true })?;

    // Another spelling, such as `7` for `007`, would be a second key with the same value.
    let is_canonical = encode::<K>(&[], &key) == bytes;
    if is_canonical { Some(key) } else { None }
}

impl KeyWriter {
    /// Appends a part that needs no escaping, because digits sort after the separator.
    fn write_digits(&mut self, digits: impl IntoIterator<Item = u8>) {
        self.bytes.extend(digits);
        if !self.is_last {
            self.bytes.push(SEPARATOR);
        }
    }

    fn write_integer(&mut self, is_negative: bool, magnitude: u128, width: usize) {
        let digits = format!("{magnitude:0width$}").into_bytes();
        if is_negative {
            self.bytes.push(b'-');
            self.write_digits(digits.into_iter().map(complement));
        } else {
            self.write_digits(digits);
        }
    }
}

impl<'a> KeyReader<'a> {
    /// Returns the next part, which ends with `end` unless it is the last one.
    fn read_part(&mut self, end: &[u8]) -> Option<&'a [u8]> {
        if self.is_last {
            return Some(std::mem::take(&mut self.rest));
        }

        let len = self.rest.windows(end.len()).position(|window| window == end)?;
        let part = &self.rest[..len];
        self.rest = &self.rest[len + end.len()..];
        Some(part)
    }

    /// Returns the next integer as decimal text.
    fn read_integer(&mut self) -> Option<String> {
        let mut text = self.read_part(&[SEPARATOR])?.to_vec();
        if let [b'-', digits @ ..] = &mut text[..] {
            for digit in digits.iter_mut().filter(|byte| byte.is_ascii_digit()) {
                *digit = complement(*digit);
            }
        }
        String::from_utf8(text).ok()
    }
}

/// Subtracts a digit from nine, which reverses the order.
fn complement(digit: u8) -> u8 {
    b'9' - (digit - b'0')
}

fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0xf].map(|nibble| b"0123456789abcdef"[usize::from(nibble)])
}

fn parse_hex(digits: &[u8]) -> Option<u8> {
    u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

impl<K, T: AsKey<K> + ?Sized> AsKey<K> for &T {
    fn write_key(&self, writer: &mut KeyWriter) {
        (**self).write_key(writer);
    }
}

impl AsKey<String> for str {
    fn write_key(&self, writer: &mut KeyWriter) {
        if writer.is_last {
            writer.bytes.extend(self.bytes());
            return;
        }

        for byte in self.bytes() {
            if byte <= ESCAPE {
                writer.bytes.push(ESCAPE);
                writer.bytes.extend(hex_digits(byte));
            } else {
                writer.bytes.push(byte);
            }
        }
        writer.bytes.extend([END_OF_STRING, SEPARATOR]);
    }
}

impl AsKey<Self> for String {
    fn write_key(&self, writer: &mut KeyWriter) {
        self.as_str().write_key(writer);
    }
}

impl Key for String {
    fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
        let part = reader.read_part(&[END_OF_STRING, SEPARATOR])?;
        if reader.is_last {
            return Self::from_utf8(part.to_vec()).ok();
        }

        // Each piece but the first begins with the two digits of an escape.
        let mut pieces = part.split(|byte| *byte == ESCAPE);
        let mut bytes = pieces.next()?.to_vec();
        for piece in pieces {
            let (digits, rest) = piece.split_at_checked(2)?;
            bytes.push(parse_hex(digits)?);
            bytes.extend(rest);
        }
        Self::from_utf8(bytes).ok()
    }
}

impl AsKey<Vec<u8>> for [u8] {
    fn write_key(&self, writer: &mut KeyWriter) {
        writer.write_digits(self.iter().copied().flat_map(hex_digits));
    }
}

impl AsKey<Self> for Vec<u8> {
    fn write_key(&self, writer: &mut KeyWriter) {
        self.as_slice().write_key(writer);
    }
}

impl Key for Vec<u8> {
    fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
        reader.read_part(&[SEPARATOR])?.chunks(2).map(parse_hex).collect()
    }
}

impl<const N: usize> AsKey<Self> for [u8; N] {
    fn write_key(&self, writer: &mut KeyWriter) {
        self.as_slice().write_key(writer);
    }
}

impl<const N: usize> Key for [u8; N] {
    fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
        Vec::read_key(reader)?.try_into().ok()
    }
}

/// Implements keys for each of the integer types.
macro_rules! integers {
    ($($integer:ty)*) => {$(
        impl AsKey<Self> for $integer {
            fn write_key(&self, writer: &mut KeyWriter) {
                let width = Self::MAX.ilog10() as usize + 1;
                // The default is 0. A literal would cause a warning for the unsigned types.
                let is_negative = *self < Self::default();
                writer.write_integer(is_negative, self.abs_diff(0).into(), width);
            }
        }

        impl Key for $integer {
            fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
                reader.read_integer()?.parse().ok()
            }
        }
    )*};
}

integers!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128);

/// Implements keys for a tuple. Takes for each part its index, its type in the key, and the type
/// that a caller may pass for it. The last part comes after the semicolon.
macro_rules! tuple {
    ($($index:tt $part:ident $given:ident),*; $last_index:tt $last:ident $last_given:ident) => {
        impl<$($part, $given: AsKey<$part>,)* $last, $last_given: AsKey<$last>>
            AsKey<($($part,)* $last)> for ($($given,)* $last_given)
        {
            fn write_key(&self, writer: &mut KeyWriter) {
                // Only the final part can be the last of the key, and only if the tuple is.
                let is_last = std::mem::replace(&mut writer.is_last, false);
                $(self.$index.write_key(writer);)*

                writer.is_last = is_last;
                self.$last_index.write_key(writer);
            }
        }

        impl<$($part: Key,)* $last: Key> Key for ($($part,)* $last) {
            fn read_key(reader: &mut KeyReader<'_>) -> Option<Self> {
                let is_last = std::mem::replace(&mut reader.is_last, false);
                let first = ($($part::read_key(reader)?,)*);

                reader.is_last = is_last;
                Some(($(first.$index,)* $last::read_key(reader)?))
            }
        }
    };
}

tuple!(0 A W; 1 B X);
tuple!(0 A W, 1 B X; 2 C Y);
tuple!(0 A W, 1 B X, 2 C Y; 3 D Z);

impl<A, B> StartsWith<A> for (A, B) {}
impl<A, B, C> StartsWith<A> for (A, B, C) {}
impl<A, B, C> StartsWith<(A, B)> for (A, B, C) {}
impl<A, B, C, D> StartsWith<A> for (A, B, C, D) {}
impl<A, B, C, D> StartsWith<(A, B)> for (A, B, C, D) {}
impl<A, B, C, D> StartsWith<(A, B, C)> for (A, B, C, D) {}

// There is no blanket implementation for `RangeBounds`, because `..` and `&a..&b` would then need a
// type annotation.
macro_rules! key_bounds {
    ($($range:ty),*) => {$(
        impl<K, Q: AsKey<K>> KeyBounds<K> for $range {
            fn bounds(&self) -> (Bound<&dyn AsKey<K>>, Bound<&dyn AsKey<K>>) {
                let start = std::ops::RangeBounds::<Q>::start_bound(self);
                let end = std::ops::RangeBounds::<Q>::end_bound(self);
                (start.map(|key| key as _), end.map(|key| key as _))
            }
        }
    )*};
}

key_bounds!(Range<Q>, RangeInclusive<Q>, RangeFrom<Q>, RangeTo<Q>, RangeToInclusive<Q>);
key_bounds!((Bound<Q>, Bound<Q>));

impl<K> KeyBounds<K> for RangeFull {
    fn bounds(&self) -> (Bound<&dyn AsKey<K>>, Bound<&dyn AsKey<K>>) {
        (Bound::Unbounded, Bound::Unbounded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::fmt::Debug;

    /// Short, and of the characters around those that have a meaning, so that strings often share
    /// a prefix.
    const TEXT: &str = "[\\x00\\x1f #$%&./02aé]{0,3}";

    fn check<K: Key + Debug>(one: &K, other: &K) -> Result<(), TestCaseError> {
        let encoded = encode::<K>(&[], one);
        prop_assert_eq!(encoded.cmp(&encode::<K>(&[], other)), one.cmp(other));
        prop_assert!(str::from_utf8(&encoded).is_ok());
        prop_assert_eq!(decode::<K>(&encoded), Some(one.clone()));
        Ok(())
    }

    fn pair<S: Strategy + Clone>(strategy: S) -> (S, S) {
        (strategy.clone(), strategy)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_encoded_keys_sort_as_their_values_do(
            texts in pair((TEXT, TEXT)),
            mixed in pair((-1_i8..2, vec(0xfe_u8.., 0..3), (TEXT, any::<i64>()), TEXT)),
            wide in pair((any::<i128>(), any::<u128>())),
            array in pair((any::<[u8; 2]>(), any::<u16>())),
        ) {
            check(&texts.0, &texts.1)?;
            check(&texts.0.0, &texts.1.0)?;
            check(&mixed.0, &mixed.1)?;
            check(&wide.0, &wide.1)?;
            check(&array.0, &array.1)?;
        }

        #[test]
        fn any_prefix_selects_only_the_keys_with_that_part(part in TEXT, key in (TEXT, TEXT)) {
            let is_selected = encode::<(String, String)>(&[], &key)
                .starts_with(&encode_prefix(&[], &part));
            prop_assert_eq!(is_selected, key.0 == part);
        }

        #[test]
        fn any_bytes_are_a_key_or_rejected(text in "[-$%/09af]{0,12}") {
            if let Some(key) = decode::<(i8, String, Vec<u8>)>(text.as_bytes()) {
                prop_assert_eq!(encode::<(i8, String, Vec<u8>)>(&[], &key), text);
            }
        }
    }

    #[test]
    fn all_small_integers_and_the_extremes_are_in_order() -> Result<(), TestCaseError> {
        for number in i8::MIN..i8::MAX {
            check(&number, &(number + 1))?;
        }
        check(&i128::MIN, &i128::MAX)?;
        check(&u128::MAX, &0)
    }

    #[test]
    fn keys_are_readable() {
        let key = encode::<(String, u16, i16, [u8; 2])>(b"p/", &("a b/c", 42, -42, [0xca, 0xfe]));
        assert_eq!(key, "p/a%20b/c$/00042/-99957/cafe");
        assert_eq!(decode::<u8>(b"7"), None);
    }
}

//! Ranges of keys in requests: a `prefix`, or the keys from `start` to before `end`.

use super::json::present;
use super::strict::Convert;
use super::text::{EncodedBounds, Encoding, decode, encode_bounds};
use crate::types::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Bound;
use utoipa::ToSchema;

/// The lowest key.
const FIRST: Bytes = Bytes::from_static(&[0]);

/// The keys that begin with `prefix`, or those from `start` to before `end`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RangeRequest {
    /// The common prefix of the keys.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    prefix: Option<String>,
    /// The first key.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    start: Option<String>,
    /// The end of the range, which is not part of it.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    end: Option<String>,
    /// The encoding of `prefix`, `start` and `end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<Encoding>,
}

impl Convert for RangeRequest {
    type Output = KeyRange;

    fn convert(self) -> Result<KeyRange, String> {
        let encoding = self.key_encoding;
        let decoded = |name, text: Option<String>| {
            text.map(|text| decode(name, Cow::Owned(text), encoding)).transpose()
        };
        let prefix = decoded("prefix", self.prefix)?;
        let start = decoded("start", self.start)?;
        let end = decoded("end", self.end)?;

        let range = range(prefix, start, end).map_err(|(_, reason)| reason)?;
        if range == KeyRange::all() {
            let reason = "a transaction cannot delete every key; use DELETE /v1/kv?confirm=all";
            return Err(reason.into());
        }
        Ok(range)
    }

    fn of(range: &KeyRange) -> Self {
        let (start, end) = bounds(range);
        let EncodedBounds { start, end, encoding } = encode_bounds(&start, &end);
        Self { prefix: None, start: Some(start), end: Some(end), key_encoding: encoding }
    }
}

/// Returns the range of keys that begin with `prefix`, or of those from `start` to before `end`. A
/// missing or empty bound is no limit.
///
/// # Errors
/// The parameter at fault and a description, if they do not form a range.
pub fn range(
    prefix: Option<Bytes>,
    start: Option<Bytes>,
    end: Option<Bytes>,
) -> Result<KeyRange, (&'static str, &'static str)> {
    let non_empty = |text: Option<Bytes>| text.filter(|text| !text.is_empty());
    let start = non_empty(start);
    let end = non_empty(end);

    let has_bounds = start.is_some() || end.is_some();
    if prefix.is_some() && has_bounds {
        return Err(("prefix", "`prefix` cannot be combined with `start` and `end`"));
    }
    if let Some(prefix) = non_empty(prefix) {
        return Ok(KeyRange::prefix(prefix));
    }

    if let (Some(start), Some(end)) = (&start, &end)
        && start >= end
    {
        return Err(("end", "`end` must be greater than `start`"));
    }
    Ok(KeyRange {
        start: start.map_or(Bound::Unbounded, Bound::Included),
        end: end.map_or(Bound::Unbounded, Bound::Excluded),
    })
}

/// The inverse of [`range`]: returns a `start` and an `end` that select `keys`. They are never both
/// empty, because a transaction rejects a range without bounds.
pub(crate) fn bounds(keys: &KeyRange) -> (Bytes, Bytes) {
    let start = match &keys.start {
        Bound::Included(start) if !start.is_empty() => start.clone(),
        Bound::Excluded(start) => KeyRange::key_after(start),
        _ => FIRST,
    };

    match exclusive_end(&keys.end) {
        // `range` would reject these bounds. Express the empty range as the keys before the
        // lowest one.
        Some(end) if end <= start => (Bytes::new(), FIRST),
        end => (start, end.unwrap_or_default()),
    }
}

/// Returns the first key that is beyond `end`, if there is one.
pub(super) fn exclusive_end(end: &Bound<Bytes>) -> Option<Bytes> {
    match end {
        Bound::Included(end) => Some(KeyRange::key_after(end)),
        // An empty `end` would mean no limit.
        Bound::Excluded(end) if end.is_empty() => Some(FIRST),
        Bound::Excluded(end) => Some(end.clone()),
        Bound::Unbounded => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(shortest: usize) -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0..3_u8, shortest..3).prop_map(Bytes::from)
    }

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        let unbounded = Just(Bound::Unbounded);
        prop_oneof![unbounded, key(0).prop_map(Bound::Included), key(0).prop_map(Bound::Excluded)]
    }

    proptest! {
        #[test]
        fn any_range_keeps_its_keys(start in bound(), end in bound(), key in key(1)) {
            let keys = KeyRange { start, end };
            let (start, end) = bounds(&keys);
            let parsed = range(None, Some(start), Some(end)).expect("the bounds are valid");
            prop_assert_eq!(parsed.contains(&key), keys.contains(&key));
        }
    }
}

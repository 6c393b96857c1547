//! Permissions, and whether those that were granted cover one that is needed.

use crate::types::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// What a role allows, and what a request needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Permission {
    /// To read the keys of a range: their values, their history and their changes.
    Read(KeyRange),
    /// To change the keys of a range.
    Write(KeyRange),
    /// To change the members, and all that `Monitor` allows. With `Read` of all keys, to take
    /// backups.
    Operator,
    /// To manage users, roles and tokens.
    Admin,
    /// To see the status, the members, events and metrics.
    Monitor,
}

impl Permission {
    /// Reports whether the `granted` permissions together include this one.
    pub(super) fn is_covered_by<'a>(&self, mut granted: impl Iterator<Item = &'a Self>) -> bool {
        let (Self::Read(needed) | Self::Write(needed)) = self else {
            return granted.any(|permission| permission.implies(self));
        };

        let of_same_kind = granted.filter_map(|permission| match (permission, self) {
            (Self::Read(range), Self::Read(_)) | (Self::Write(range), Self::Write(_)) => {
                Some(range)
            }
            _ => None,
        });
        covers(&of_same_kind.collect::<Vec<_>>(), needed)
    }

    /// Reports whether it includes `needed`, which is not a permission for keys.
    fn implies(&self, needed: &Self) -> bool {
        self == needed || matches!((self, needed), (Self::Operator, Self::Monitor))
    }

    /// Reports whether it may help to cover `needed`: it implies it, or both are of the same kind
    /// and may have a key in common.
    pub(super) fn overlaps(&self, needed: &Self) -> bool {
        match (self, needed) {
            (Self::Read(one), Self::Read(other)) | (Self::Write(one), Self::Write(other)) => {
                !ends_before(one, other) && !ends_before(other, one)
            }
            _ => self.implies(needed),
        }
    }

    /// Reports whether it is for more than a single key.
    pub(crate) fn is_for_range(&self) -> bool {
        let (Self::Read(range) | Self::Write(range)) = self else { return false };
        single_key(range).is_none()
    }

    /// Returns the bytes in the bounds of its range.
    pub(super) fn key_bytes(&self) -> usize {
        let (Self::Read(range) | Self::Write(range)) = self else { return 0 };
        let bytes = |bound: &Bound<Bytes>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => key.len(),
            Bound::Unbounded => 0,
        };
        bytes(&range.start) + bytes(&range.end)
    }
}

/// Reports whether the bounds show that `first` ends before `second` starts.
fn ends_before(first: &KeyRange, second: &KeyRange) -> bool {
    match (&first.end, &second.start) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(end), Bound::Included(start)) => end < start,
        (
            Bound::Included(end) | Bound::Excluded(end),
            Bound::Included(start) | Bound::Excluded(start),
        ) => end <= start,
    }
}

/// Reports whether the ranges of `granted` together contain all of `needed`.
pub(super) fn covers(granted: &[&KeyRange], needed: &KeyRange) -> bool {
    if let Some(key) = single_key(needed) {
        return granted.iter().any(|range| range.contains(key));
    }

    let mut granted: Vec<_> = granted.iter().map(|range| Interval::of(range)).collect();
    granted.sort_unstable();

    // In the order of their starts, the granted ranges cut the front off what is still uncovered.
    // One that starts later leaves a hole that none of the others can fill.
    let mut uncovered = Interval::of(needed);
    for Interval { start, end } in granted {
        if uncovered.is_empty() || start > uncovered.start {
            break;
        }
        let Some(end) = end else { return true };
        uncovered.start = uncovered.start.max(end);
    }
    uncovered.is_empty()
}

fn single_key(range: &KeyRange) -> Option<&Bytes> {
    match (&range.start, &range.end) {
        (Bound::Included(start), Bound::Included(end)) if start == end => Some(start),
        _ => None,
    }
}

/// A range of keys in half-open form.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interval {
    /// The first key in it.
    pub(super) start: Vec<u8>,
    /// The first key after it; `None` if there is none.
    pub(super) end: Option<Vec<u8>>,
}

impl Interval {
    pub(super) fn of(range: &KeyRange) -> Self {
        let mut start = match &range.start {
            Bound::Unbounded => Vec::new(),
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => KeyRange::key_after(key).into(),
        };
        if start.is_empty() {
            // Keys are not empty, so the first one is a zero byte.
            start.push(0);
        }

        let end = match &range.end {
            Bound::Unbounded => None,
            Bound::Included(key) => Some(KeyRange::key_after(key).into()),
            Bound::Excluded(key) => Some(key.to_vec()),
        };
        Self { start, end }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| self.start >= *end)
    }
}

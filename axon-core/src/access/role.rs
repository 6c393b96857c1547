//! Roles, and whether they cover a permission that a request needs.
//!
//! The ranges of a role are sorted and merged once, when the role is stored, so a check is a binary
//! search in each role of the user. Merging them for each user instead would copy a large role for
//! each of its users.

use super::Permission;
use crate::types::KeyRange;
use bytes::Bytes;
use std::ops::Bound;

/// The permissions that users get under one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Role {
    permissions: Vec<Permission>,
    merged: PermissionSet,
}

impl Role {
    pub(crate) fn new(permissions: Vec<Permission>) -> Self {
        Self { merged: PermissionSet::of(&permissions), permissions }
    }

    /// Returns the permissions as they were granted.
    #[must_use]
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }
}

/// Reports whether `roles` together grant `needed`.
pub(super) fn covers(roles: &[&Role], needed: &Permission) -> bool {
    let Some(range) = needed.keys() else {
        let mut granted = roles.iter().flat_map(|role| &role.merged.without_keys);
        return granted.any(|permission| permission.implies(needed));
    };

    let granted_at = |key: &[u8]| {
        roles.iter().find_map(|role| {
            let interval = role.merged.first_ending_after(needed, key)?;
            (*interval.start <= *key).then_some(interval)
        })
    };

    // Each granted interval cuts the front off what is still uncovered.
    let mut uncovered = Interval::of(range);
    while !uncovered.is_empty() {
        let Some(granted) = granted_at(&uncovered.start) else { return false };
        let Some(end) = &granted.end else { return true };
        uncovered.start = end.clone();
    }
    true
}

/// The union of some permissions. Its intervals are sorted, and neither overlap nor touch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PermissionSet {
    read: Vec<Interval>,
    write: Vec<Interval>,
    without_keys: Vec<Permission>,
}

impl PermissionSet {
    pub(super) fn of(permissions: &[Permission]) -> Self {
        let mut read = Vec::new();
        let mut write = Vec::new();
        let mut without_keys = Vec::new();

        for permission in permissions {
            match permission {
                Permission::Read(range) => read.push(Interval::of(range)),
                Permission::Write(range) => write.push(Interval::of(range)),
                _ if without_keys.contains(permission) => {}
                _ => without_keys.push(permission.clone()),
            }
        }
        Self { read: merge(read), write: merge(write), without_keys }
    }

    /// Reports whether `granted` covers a part of the set.
    pub(super) fn overlaps(&self, granted: &Permission) -> bool {
        let Some(range) = granted.keys() else {
            return self.without_keys.iter().any(|needed| granted.implies(needed));
        };

        let keys = Interval::of(range);
        let candidate = self.first_ending_after(granted, &keys.start);
        candidate.is_some_and(|interval| keys.ends_after(&interval.start))
    }

    /// Returns the ranges that the set allows to read, in order and without overlaps.
    pub(super) fn into_read_ranges(self) -> Vec<KeyRange> {
        let ranges = self.read.into_iter().map(|Interval { start, end }| KeyRange {
            start: Bound::Included(start),
            end: end.map_or(Bound::Unbounded, Bound::Excluded),
        });
        ranges.collect()
    }

    /// Returns the first interval that ends after `key`, among those of the same kind as `like`.
    fn first_ending_after(&self, like: &Permission, key: &[u8]) -> Option<&Interval> {
        let intervals = if matches!(like, Permission::Read(_)) { &self.read } else { &self.write };
        intervals.get(intervals.partition_point(|interval| !interval.ends_after(key)))
    }
}

/// Sorts `intervals`, and joins those that overlap or touch.
fn merge(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.retain(|interval| !interval.is_empty());
    intervals.sort_unstable_by(|one, other| one.start.cmp(&other.start));

    let mut merged: Vec<Interval> = Vec::new();
    for next in intervals {
        match merged.last_mut() {
            Some(last) if last.end.as_ref().is_none_or(|end| *end >= next.start) => {
                if last.end.as_ref().is_some_and(|end| next.ends_after(end)) {
                    last.end = next.end;
                }
            }
            _ => merged.push(next),
        }
    }
    merged
}

/// A range of keys in half-open form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interval {
    /// The first key in it.
    pub(super) start: Bytes,
    /// The first key after it; `None` if there is none.
    pub(super) end: Option<Bytes>,
}

impl Interval {
    pub(super) fn of(range: &KeyRange) -> Self {
        let start = match &range.start {
            Bound::Included(key) if !key.is_empty() => key.clone(),
            Bound::Excluded(key) => KeyRange::key_after(key),
            // Keys are not empty, so the first one is a zero byte.
            Bound::Included(_) | Bound::Unbounded => Bytes::from_static(&[0]),
        };
        let end = match &range.end {
            Bound::Unbounded => None,
            Bound::Included(key) => Some(KeyRange::key_after(key)),
            Bound::Excluded(key) => Some(key.clone()),
        };
        Self { start, end }
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| **end > *key)
    }

    fn is_empty(&self) -> bool {
        !self.ends_after(&self.start)
    }
}

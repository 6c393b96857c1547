//! The permissions that roles grant and requests need.

use crate::types::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// What a role allows, and what a request needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(unnameable_types, reason = "a service reaches it only through a hidden variant")]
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
    /// Returns its keys, if it is a permission for keys.
    pub(crate) const fn keys(&self) -> Option<&KeyRange> {
        match self {
            Self::Read(range) | Self::Write(range) => Some(range),
            Self::Operator | Self::Admin | Self::Monitor => None,
        }
    }

    /// Reports whether it includes `needed`, which is not a permission for keys.
    pub(super) fn implies(&self, needed: &Self) -> bool {
        self == needed || matches!((self, needed), (Self::Operator, Self::Monitor))
    }

    /// Reports whether it is for more than a single key.
    pub(crate) fn is_for_range(&self) -> bool {
        self.keys().is_some_and(|range| range.as_key().is_none())
    }

    /// Returns the bytes in the bounds of its range.
    #[must_use]
    pub fn key_bytes(&self) -> usize {
        let Some(range) = self.keys() else { return 0 };
        let bytes = |bound: &Bound<Bytes>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => key.len(),
            Bound::Unbounded => 0,
        };
        bytes(&range.start) + bytes(&range.end)
    }
}

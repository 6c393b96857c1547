//! The permissions that a user needs for a write, for a queue, and for the lease of another user.

use super::Permission;
use crate::store::Write;
use crate::txn::{RawCompare, RawOp, Read, Target, Txn};
use crate::types::KeyRange;
use bytes::Bytes;
use std::ops::Bound;

impl Permission {
    /// Returns the permission to see the queue of the lock or the election `name`.
    #[must_use]
    pub fn read_queue(name: &[u8]) -> Self {
        Self::Read(queue_keys(name))
    }

    /// Returns the permission to join or leave the queue of the lock or the election `name`.
    #[must_use]
    pub fn write_queue(name: &[u8]) -> Self {
        Self::Write(queue_keys(name))
    }

    /// Passes to `require` each permission that it takes to use another user's lease with `keys`:
    /// to write each key, or all keys if the lease has none. Stops at the first error.
    ///
    /// Commands apply this rule at their position in the log, and keepalives on their replica.
    pub(crate) fn require_for_foreign_lease<E>(
        keys: impl Iterator<Item = Result<Bytes, E>>,
        mut require: impl FnMut(Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut has_keys = false;
        for key in keys {
            require(write(&key?))?;
            has_keys = true;
        }

        if has_keys { Ok(()) } else { require(Self::Write(KeyRange::all())) }
    }
}

fn queue_keys(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

impl Write {
    /// Returns the permissions that a user needs for the keys that this write names.
    ///
    /// A revocation names none: [`Cluster::authorize_revoke`](crate::Cluster::authorize_revoke)
    /// finds its keys.
    #[must_use]
    pub fn needed_permissions(&self) -> Vec<Permission> {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => vec![write(key)],
            // One batch of a range delete, which removes the first keys of `range`.
            Self::DeleteBatch(range) => vec![Permission::Write(range.clone())],
            // The lock makes other writers of these keys wait.
            Self::AdvisoryLock(lock) => {
                lock.ranges.iter().cloned().map(Permission::Write).collect()
            }
            Self::Txn(txn) => txn.needed_permissions(),
            Self::Commit(commit) => {
                let mut needed = needed_by_ops(&commit.writes);
                needed.extend(commit.reads.iter().map(Read::range).map(Permission::Read));
                needed
            }
            Self::GrantLease { .. } | Self::RevokeLease(_) => Vec::new(),
        }
    }
}

impl Txn {
    /// Returns the permissions that a user needs for this transaction, whichever branches it
    /// takes. A compare reads its keys.
    #[must_use]
    pub fn needed_permissions(&self) -> Vec<Permission> {
        let mut needed: Vec<_> = self.when.iter().map(needed_by_compare).collect();
        needed.extend(needed_by_ops(self.then.iter().chain(&self.or_else)));
        needed
    }
}

fn needed_by_compare(RawCompare { key, target, .. }: &RawCompare) -> Permission {
    match target {
        Target::Each { end, .. } => {
            Permission::Read(KeyRange { start: Bound::Included(key.clone()), end: end.clone() })
        }
        _ => read(key),
    }
}

fn needed_by_ops<'a>(ops: impl IntoIterator<Item = &'a RawOp>) -> Vec<Permission> {
    let mut needed = Vec::new();
    for op in ops {
        match op {
            RawOp::Get { key } => needed.push(read(key)),
            RawOp::Range { range, .. } => needed.push(Permission::Read(range.clone())),
            RawOp::Put { key, .. }
            | RawOp::PutExpiring { key, .. }
            | RawOp::Delete { key }
            | RawOp::LeaveQueue { key } => {
                needed.push(write(key));
            }
            // An add returns the sum, which reveals the value.
            RawOp::Add { key, .. } => needed.extend([write(key), read(key)]),
            RawOp::DeleteRange { range } | RawOp::DeleteRangeWithLocks { range } => {
                needed.push(Permission::Write(range.clone()));
            }
            RawOp::Txn(inner) => needed.extend(inner.needed_permissions()),
        }
    }
    needed
}

fn read(key: &Bytes) -> Permission {
    Permission::Read(KeyRange::key(key))
}

fn write(key: &Bytes) -> Permission {
    Permission::Write(KeyRange::key(key))
}

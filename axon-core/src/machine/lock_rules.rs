//! Decides which keys become [lock keys](super::lock_keys), and keeps them so for their whole
//! lives.
//!
//! A lock key is named after its lease (`LeaseId::queue_of`). A service may name its registration
//! the same way. So from cluster version 3 on, such a key is
//! [data](super::rows::VersionRow::is_data) unless a lock has created it: see [`check_edits`].
//! A lock creates it in one of two ways:
//!
//! * A transaction asks for it: see [`LockRequest`].
//! * A client grants a lease for a lock, and then stores the key with that lease. In a
//!   [strict](super::commands::Strict) write, this holds only for the first such key of the lease.

use super::kv::{KeyEdit, ValueEdit};
use super::metadata::{VERSION_2, VERSION_3};
use super::rows::VersionRow;
use super::{Metadata, abort};
use crate::error::Rejection;
use crate::txn::{RawCompare, RawExpiry, RawOp, Relation, Target, Txn};
use crate::types::Revision;
use bytes::Bytes;
use std::collections::BTreeSet;

/// How a transaction asks for a lock or joins an election.
pub(super) struct LockRequest {
    pub key: Bytes,
    /// Whether its sender takes an existing key for its lock key, as etcd's clients do.
    pub adopts_key: bool,
}

impl LockRequest {
    /// Recognizes the two ways to enter a queue. Both put a key that is named after its lease.
    /// etcd's recipe does so if the key's create revision is 0, and otherwise reads the key. Axon's
    /// locks compare its lease.
    ///
    /// An ordinary transaction can have either form, and may mean a lock or data. So one that
    /// `is_strict` is rejected, unless it has the operation that only Axon's locks use,
    /// `LeaveQueue`.
    pub fn all_of(txn: &Txn, is_strict: bool) -> abort::Result<Vec<Self>> {
        let reads = |wanted: &Bytes| {
            txn.or_else.iter().any(|op| matches!(op, RawOp::Get { key } if key == wanted))
        };
        let request = |RawCompare { key, target, relation }: &RawCompare| {
            let (adopts_key, branch) = match (target, relation) {
                (Target::CreateRevision(Revision(0)), Relation::Equal) if reads(key) => {
                    (true, &txn.then)
                }
                (Target::Lease(Some(_)), Relation::NotEqual) => (false, &txn.or_else),
                _ => return None,
            };
            puts_lock_key(branch, key).then(|| Self { key: key.clone(), adopts_key })
        };
        let requests: Vec<_> = txn.when.iter().filter_map(request).collect();

        let is_lock_call = matches!(txn.then[..], [RawOp::LeaveQueue { .. }]);
        if is_strict && !is_lock_call && !requests.is_empty() {
            return Err(Rejection::LockKeyCreated.into());
        }
        Ok(requests)
    }
}

fn puts_lock_key(ops: &[RawOp], wanted: &Bytes) -> bool {
    ops.iter().any(|op| match op {
        RawOp::PutExpiring { key, expiry: RawExpiry::Lease(lease), .. } => {
            key == wanted && lease.queue_of(key).is_some()
        }
        RawOp::Txn(inner) => {
            puts_lock_key(&inner.then, wanted) || puts_lock_key(&inner.or_else, wanted)
        }
        _ => false,
    })
}

/// Marks the `edits` of a client that store data under the name of a lock key. `is_for_lock` tells
/// whether a lock makes an edit.
///
/// Rejects them if they could give a lock two holders, or give a holder a fencing token that is not
/// higher than the last one. A token is the revision that created a lock key, and a guarded write
/// compares only that revision. So a key must be a lock key either for its whole life or never, and
/// a revision must not create two lock keys in one queue.
pub(super) fn check_edits(
    metadata: &Metadata,
    edits: &mut [KeyEdit],
    is_for_lock: impl Fn(&KeyEdit) -> abort::Result<bool>,
) -> abort::Result<()> {
    if metadata.cluster_version < VERSION_2 {
        return Ok(());
    }

    let mut entered = BTreeSet::new();
    for edit in edits.iter_mut().filter(|edit| edit.value != ValueEdit::Remove) {
        let key = edit.key.clone();
        let was_lock_key = edit.before.as_ref().map(|before| before.version.is_lock_key(&key));
        let named_queue = edit.lease.and_then(|lease| lease.queue_of(&key));

        let may_be_data = metadata.cluster_version >= VERSION_3 && was_lock_key != Some(true);
        edit.is_data = named_queue.is_some() && may_be_data && !is_for_lock(edit)?;
        let queue = named_queue.filter(|_| !edit.is_data);

        match (was_lock_key, queue) {
            (Some(was_lock_key), _) if was_lock_key != queue.is_some() => {
                return Err(Rejection::LockKeyChanged.into());
            }
            (None, Some(name)) if !entered.insert(key.slice_ref(name)) => {
                return Err(Rejection::QueueEnteredTwice.into());
            }
            _ => {}
        }
    }
    Ok(())
}

/// Rejects a strict delete of `key` if its `version` is a lock key.
pub(super) fn check_deleted(key: &[u8], version: &VersionRow) -> abort::Result<()> {
    if version.is_lock_key(key) { Err(Rejection::LockKeyDeleted.into()) } else { Ok(()) }
}

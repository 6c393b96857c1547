//! Conversions between the messages and core's types.

use super::messages::{self, KeyPermission, PermissionType, ResponseHeader};
use crate::service::Call;
use axon_core::access::Permission::{self, Read, Write};
use axon_core::serve::ReadKeys;
use axon_core::{KeyRange, KeyValue, LeaseId, Revision};
use bytes::Bytes;
use std::ops::Bound;

/// Returns `revision` as messages have it.
pub(super) const fn revision(revision: Revision) -> i64 {
    revision.0.cast_signed()
}

/// Converts the revision in a request. A number below 1 means that none is requested.
pub(super) fn requested_revision(revision: i64) -> Option<Revision> {
    u64::try_from(revision).ok().filter(|revision| *revision > 0).map(Revision)
}

/// Returns the header of a response that shows the revision `at`. Also records `at` as reported, so
/// that later serializable reads and watches on this node wait for it.
#[allow(clippy::unnecessary_wraps, reason = "the fields of messages are optional")]
pub(super) fn header(call: &Call, at: Revision) -> Option<ResponseHeader> {
    call.record_reported(at);

    let origin = call.origin();
    Some(ResponseHeader {
        cluster_id: origin.cluster_id.0 as u64,
        member_id: origin.node_id.0,
        revision: revision(at),
        raft_term: origin.term,
    })
}

/// Returns the header for a result from the leader, which this replica may not have applied yet.
///
/// Its revision includes every earlier write. If the quorum is lost meanwhile, it has the applied
/// revision instead: the response may be that of a write, so it must not fail.
pub(super) async fn latest_header(call: &Call) -> Option<ResponseHeader> {
    match call.latest_snapshot(ReadKeys::None).await {
        Ok(snapshot) => header(call, snapshot.revision()),
        Err(_) => local_header(call).await,
    }
}

/// Returns the header for a result from this replica, with the revision that it has applied.
pub(super) async fn local_header(call: &Call) -> Option<ResponseHeader> {
    match call.local_snapshot().await {
        Ok(snapshot) => header(call, snapshot.revision()),
        Err(_) => header(call, call.origin().revision),
    }
}

/// Returns the keys from `key` to before `end`. If `end` is empty, that is only `key`; if it is a
/// zero byte, all keys from `key` on.
pub(super) fn range(key: &Bytes, end: &Bytes) -> KeyRange {
    let is_smallest_key = key[..] == [0];
    let start = if is_smallest_key { Bound::Unbounded } else { Bound::Included(key.clone()) };

    match &end[..] {
        [] => KeyRange::key(key.clone()),
        [0] => KeyRange { start, end: Bound::Unbounded },
        // An inverted range is empty.
        _ if end <= key => {
            KeyRange { start: Bound::Included(key.clone()), end: Bound::Excluded(key.clone()) }
        }
        _ => KeyRange { start, end: Bound::Excluded(end.clone()) },
    }
}

pub(crate) fn key_value(key_value: KeyValue) -> messages::KeyValue {
    let numbers = numbers(&key_value);
    messages::KeyValue { key: key_value.key, value: key_value.value, ..numbers }
}

/// Converts all of `key_value` except for its key and its value.
pub(super) fn numbers<V, K>(key_value: &KeyValue<V, K>) -> messages::KeyValue {
    messages::KeyValue {
        create_revision: revision(key_value.create_revision),
        mod_revision: revision(key_value.mod_revision),
        version: key_value.version.cast_signed(),
        lease: key_value.lease.map_or(0, |lease| lease.0.cast_signed()),
        ..messages::KeyValue::default()
    }
}

impl From<messages::KeyValue> for KeyValue {
    fn from(message: messages::KeyValue) -> Self {
        let created = Revision(message.create_revision.cast_unsigned());
        let mut key_value = Self::new(message.key, message.value, created);
        key_value.mod_revision = Revision(message.mod_revision.cast_unsigned());
        key_value.version = message.version.cast_unsigned();
        key_value.lease = lease(message.lease);
        key_value
    }
}

/// Returns what `granted` allows; `None` if its type is unknown.
pub(crate) fn permissions(granted: &KeyPermission) -> Option<Vec<Permission>> {
    let keys = range(&granted.key, &granted.range_end);
    match granted.perm_type {
        PermissionType::READ => Some(vec![Read(keys)]),
        PermissionType::WRITE => Some(vec![Write(keys)]),
        PermissionType::READWRITE => Some(vec![Read(keys.clone()), Write(keys)]),
        _ => None,
    }
}

/// Converts the id of a lease in a request. 0 means none.
pub(super) fn lease(id: i64) -> Option<LeaseId> {
    if id == 0 { None } else { Some(LeaseId(id.cast_unsigned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_those_of_etcd() {
        let range = |key: &'static [u8], end: &'static [u8]| {
            range(&Bytes::from_static(key), &Bytes::from_static(end))
        };
        assert_eq!(range(b"a", b""), KeyRange::key("a"));
        assert_eq!(range(b"a/", b"a0"), KeyRange::prefix("a/"));
        assert_eq!(range(b"\0", b"\0"), KeyRange::all());
        assert!(range(b"a", b"\0").contains(b"z") && !range(b"b", b"\0").contains(b"a"));
        for empty in [range(b"b", b"a"), range(b"b", b"b")] {
            assert!(!empty.contains(b"a") && !empty.contains(b"b"));
        }
    }

    #[test]
    fn a_revision_below_1_is_none() {
        assert_eq!(requested_revision(1), Some(Revision::INITIAL));
        assert_eq!((requested_revision(0), requested_revision(-1)), (None, None));
    }
}

//! Random commands on a few keys, so that they affect each other.

use super::{delete, put};
use axon_core::internals::machine::commands::{
    AllocateNode, CheckpointLeases, Command, Compact, Delete, DeleteRange, ExpireKeys,
    ExpireLeases, GrantLease, Idempotent, LoggedCommand, OpenSession, Put, RevokeLease, SettleNode,
    Sweep,
};
use axon_core::internals::sizes::Sizes;
use axon_core::internals::types::{RequestId, SessionId};
use axon_core::serve::{RawCompare, RawExpiry, RawOp as TxnOp, Target, Txn};
use axon_core::status::Member;
use axon_core::{KeyRange, LeaseId, NodeId, Relation, Revision};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::ops::Bound;

/// A put or a delete of any key.
pub fn any_op() -> impl Strategy<Value = Command> {
    let key =
        prop_oneof![vec(any::<u8>(), 1..3), vec(prop_oneof![Just(0_u8), Just(1), Just(255)], 1..4)];
    (key, proptest::option::weighted(0.7, vec(any::<u8>(), 0..20))).prop_map(|(key, value)| {
        match value {
            Some(value) => put(&key, &value),
            None => delete(&key),
        }
    })
}

/// One of a few keys, some of which are direct neighbors.
pub fn any_key() -> impl Strategy<Value = Bytes> {
    let keys: [&[u8]; 7] = [b"a", b"b", b"b\0", b"b\0\0", b"ba", b"c", b"d"];
    proptest::sample::select(keys.to_vec()).prop_map(Bytes::from_static)
}

pub fn any_range() -> impl Strategy<Value = KeyRange> {
    let bound = || {
        prop_oneof![
            any_key().prop_map(Bound::Included),
            any_key().prop_map(Bound::Excluded),
            Just(Bound::Unbounded),
        ]
    };
    let whatever = (bound(), bound()).prop_map(|(start, end)| KeyRange { start, end });
    prop_oneof![1 => whatever, 2 => any_key().prop_map(KeyRange::key)]
}

fn any_value() -> impl Strategy<Value = Bytes> {
    // Some are stored apart.
    let len = prop::sample::select(&[0, 1, 1, Sizes::DEFAULT.inline_value_bytes_max + 1][..]);
    (b'x'..=b'z', len).prop_map(|(byte, len)| vec![byte; len].into())
}

fn any_compare() -> impl Strategy<Value = RawCompare> {
    let target = prop_oneof![
        (0_u64..4).prop_map(Target::Version),
        (0_u64..9).prop_map(|revision| Target::CreateRevision(Revision(revision))),
        (0_u64..9).prop_map(|revision| Target::ModRevision(Revision(revision))),
        any_value().prop_map(Target::Value),
    ];
    let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
    let relation = proptest::sample::select(relations.to_vec());
    (any_key(), target, relation).prop_map(|(key, target, relation)| RawCompare {
        key,
        target,
        relation,
    })
}

/// A transaction; many change a key twice.
pub fn any_txn() -> impl Strategy<Value = Txn> {
    let op = prop_oneof![
        3 => any_key().prop_map(TxnOp::get),
        3 => (any_key(), any_value()).prop_map(|(key, value)| TxnOp::put(key, value)),
        2 => any_key().prop_map(TxnOp::delete),
        1 => any_range().prop_map(TxnOp::delete_range),
    ];
    let txn = |op: BoxedStrategy<TxnOp>| {
        (vec(any_compare(), 0..2), vec(op.clone(), 0..4), vec(op, 0..3))
            .prop_map(|(when, then, or_else)| Txn { when, then, or_else })
    };
    let deeper = move |inner: BoxedStrategy<TxnOp>| txn(inner).prop_map(TxnOp::txn);
    let op = op.prop_recursive(3, 12, 3, deeper);
    txn(op.boxed())
}

/// A write of data: of each kind, and under a few idempotency keys.
pub fn any_write() -> impl Strategy<Value = Command> {
    let write = prop_oneof![
        3 => (any_key(), any_value()).prop_map(|(key, value)| Command::Put(Put { key, value })),
        1 => any_key().prop_map(|key| Command::Delete(Delete { key })),
        3 => any_txn().prop_map(Command::Txn),
        1 => (any_range(), 0_u64..3).prop_map(|(range, limit)| Command::DeleteRange(DeleteRange { range, limit })),
    ];
    let once = (any_key(), 0_u128..2, write.clone()).prop_map(|(key, fingerprint, op)| {
        Command::Idempotent(Idempotent { key, fingerprint, command: Box::new(op) })
    });
    prop_oneof![3 => write, 1 => once]
}

/// One of a few leases.
pub fn any_lease() -> impl Strategy<Value = LeaseId> {
    (1_u64..5).prop_map(LeaseId)
}

/// A write that uses leases or deadlines, or ends them.
pub fn any_lease_write() -> impl Strategy<Value = Command> {
    let expiry = prop_oneof![
        4 => any_lease().prop_map(RawExpiry::Lease),
        1 => Just(RawExpiry::Keep),
        1 => Just(RawExpiry::KeepExisting),
        1 => Just(RawExpiry::Never),
        1 => Just(RawExpiry::After { ttl_millis: 1_000 }),
        1 => any_number().prop_map(|unix_millis| RawExpiry::At { unix_millis }),
    ];
    let value = proptest::option::weighted(0.9, any_value());
    let put = (any_key(), value, expiry).prop_map(|(key, value, expiry)| TxnOp::PutExpiring {
        key,
        value,
        expiry,
    });
    let txn = vec(put, 1..3).prop_map(|then| Command::Txn(Txn { then, ..Txn::default() }));
    let grant =
        |lease| Command::GrantLease(GrantLease { lease, ttl_millis: 2_000, for_lock: false });
    let end_leases = |leases| Command::ExpireLeases(ExpireLeases { leases });
    let checkpoint = |remaining| Command::CheckpointLeases(CheckpointLeases { remaining });
    prop_oneof![
        6 => txn,
        1 => Just(ExpireKeys.into()),
        3 => proptest::option::weighted(0.9, any_lease()).prop_map(grant),
        1 => any_lease().prop_map(|lease| Command::RevokeLease(RevokeLease { lease })),
        1 => vec(any_lease(), 0..4).prop_map(end_leases),
        1 => vec((any_lease(), any_number()), 0..3).prop_map(checkpoint),
    ]
}

/// A small number, or one close to overflow.
fn any_number() -> impl Strategy<Value = u64> {
    prop_oneof![0_u64..5, Just(u64::MAX), Just(u64::MAX - 1)]
}

/// Any command, valid or not.
pub fn any_command() -> impl Strategy<Value = LoggedCommand> {
    let bytes = || vec(any::<u8>(), 0..3).prop_map(Bytes::from);
    let bound = move || {
        prop_oneof![
            bytes().prop_map(Bound::Included),
            bytes().prop_map(Bound::Excluded),
            Just(Bound::Unbounded),
        ]
    };
    let range = (bound(), bound()).prop_map(|(start, end)| KeyRange { start, end });
    let op = prop_oneof![
        Just(Command::OpenSession(OpenSession)),
        (bytes(), bytes()).prop_map(|(key, value)| Command::Put(Put { key, value })),
        bytes().prop_map(|key| Command::Delete(Delete { key })),
        any::<u128>().prop_map(|nonce| Command::AllocateNode(AllocateNode {
            nonce: nonce % 3,
            member: Member::default()
        })),
        any_number().prop_map(|id| Command::SettleNode(SettleNode { id: NodeId(id) })),
        any_txn().prop_map(Command::Txn),
        (range, any_number())
            .prop_map(|(range, limit)| Command::DeleteRange(DeleteRange { range, limit })),
        any_number().prop_map(|upto| Command::Compact(Compact {
            upto: Revision(upto),
            is_requested: true
        })),
        any_number().prop_map(|limit| Command::Sweep(Sweep { limit })),
        any_write(),
        any_lease_write(),
    ];
    let op = op.prop_recursive(2, 4, 1, move |inner| {
        (bytes(), 0_u128..2, inner).prop_map(|(key, fingerprint, op)| {
            Command::Idempotent(Idempotent { key, fingerprint, command: Box::new(op) })
        })
    });
    let request = (1_u64..4, any_number(), any_number()).prop_map(|numbers| RequestId {
        session: SessionId(numbers.0),
        sequence: numbers.1,
        lowest_unacknowledged: numbers.2,
    });
    let cost_limit = prop_oneof![0_u64..3_000, Just(u64::MAX), Just(u64::MAX)];
    (cost_limit, proptest::option::of(request), op)
        .prop_map(|(cost_limit, request, command)| LoggedCommand { cost_limit, request, command })
}

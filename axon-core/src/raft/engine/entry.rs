//! The encoding of a log entry, the same on disk and on the wire.
//!
//! An entry begins with `[version u8][kind u8][term u64]`, in little endian. The rest depends on
//! its kind:
//!
//! * commands: `[cluster time u64][wall clock u64][expiry clock u64][packed commands]`;
//! * a membership: its [`EncodedMembership`];
//! * a blank entry: nothing.
//!
//! The index is stored by the log's record or by the frame. The encoding is written by hand
//! because every replica runs it for every put.

use super::encoding::{EncodedLogId, EncodedMembership};
use super::types::{Entry, LogId, Membership, Proposal};
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::runtime::codec;
use crate::storage::LogRecord;
use bytes::{Buf, Bytes};
use openraft::EntryPayload;

const VERSION: u8 = 1;

const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

const HEADER_BYTES: usize = 10;
const STAMP_BYTES: usize = 24;
/// The estimated size of an encoded membership.
const MEMBERSHIP_BYTES: usize = 1024;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    EncodedLogId { term, index }.into()
}

/// Returns the number of bytes that [`encode_into`] appends. For a membership it is an estimate.
pub(crate) fn encoded_len(entry: &Entry) -> usize {
    let payload_bytes = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(proposal) => STAMP_BYTES + proposal.command.len(),
        EntryPayload::Membership(_) => MEMBERSHIP_BYTES,
    };
    HEADER_BYTES + payload_bytes
}

/// Appends the encoded `entry` to `out`.
pub(crate) fn encode_into(entry: &Entry, out: &mut Vec<u8>) {
    let kind = match &entry.payload {
        EntryPayload::Blank => BLANK,
        EntryPayload::Normal(_) => COMMAND,
        EntryPayload::Membership(_) => MEMBERSHIP,
    };
    out.push(VERSION);
    out.push(kind);
    out.extend_from_slice(&entry.log_id.leader_id.term.to_le_bytes());

    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Normal(proposal) => {
            out.extend_from_slice(&proposal.stamp.cluster_millis.to_le_bytes());
            out.extend_from_slice(&proposal.stamp.wall_millis.to_le_bytes());
            out.extend_from_slice(&proposal.stamp.expiry_millis.to_le_bytes());
            out.extend_from_slice(&proposal.command);
        }
        EntryPayload::Membership(membership) => {
            codec::encode_into(&EncodedMembership::from(membership), out);
        }
    }
}

/// Returns when the leader proposed an encoded entry, if it has commands.
#[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archive"))]
pub(crate) fn stamp(record: &LogRecord) -> Option<Stamp> {
    match decode(record.index.0, record.payload.clone()).ok()?.payload {
        EntryPayload::Normal(proposal) => Some(proposal.stamp),
        _ => None,
    }
}

/// Decodes the entry at `index`; its command is a slice of `bytes`.
pub(crate) fn decode(index: u64, mut bytes: Bytes) -> Result<Entry, StorageError> {
    let corrupt = |reason| StorageError::corrupt("the log", format!("entry {index} {reason}"));
    if bytes.len() < HEADER_BYTES {
        return Err(corrupt(format!("has only {} bytes", bytes.len())));
    }

    match bytes.get_u8() {
        0 => return Err(corrupt("has no version".into())),
        VERSION => {}
        newer => {
            return Err(StorageError::NewerFormat {
                path: format!("log entry {index}"),
                found: newer.into(),
                supported: VERSION.into(),
            });
        }
    }

    let kind = bytes.get_u8();
    let term = bytes.get_u64_le();
    let payload = match kind {
        BLANK => EntryPayload::Blank,
        COMMAND if bytes.len() >= STAMP_BYTES => {
            let cluster_millis = bytes.get_u64_le();
            let wall_millis = bytes.get_u64_le();
            let expiry_millis = bytes.get_u64_le();
            let stamp = Stamp { cluster_millis, wall_millis, expiry_millis };
            EntryPayload::Normal(Proposal { stamp, command: bytes })
        }
        MEMBERSHIP => EntryPayload::Membership(
            codec::decode_from::<EncodedMembership>(&bytes)
                .and_then(Membership::try_from)
                .map_err(|error| corrupt(format!("has an invalid membership: {error}")))?,
        ),
        _ => return Err(corrupt(format!("has the unknown kind {kind}"))),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::types::Member;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn encoded(entry: &Entry) -> Bytes {
        let mut out = Vec::new();
        encode_into(entry, &mut out);
        assert!(out.len() <= encoded_len(entry), "the estimate is not an upper bound");
        out.into()
    }

    proptest! {
        #[test]
        fn a_proposal_round_trips(
            (term, index, cluster_millis, wall_millis, expiry_millis) in any::<(u64, u64, u64, u64, u64)>(),
            command in prop::collection::vec(any::<u8>(), 0..500),
        ) {
            let proposal = Proposal { stamp: Stamp { cluster_millis, wall_millis, expiry_millis }, command: command.into() };
            let entry = Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(proposal) };
            prop_assert_eq!(decode(index, encoded(&entry)).unwrap(), entry);
        }

        #[test]
        fn decoding_any_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode(7, bytes.into());
        }
    }

    #[test]
    fn blanks_and_memberships_round_trip() {
        let member = Member { name: "node1".into(), ..Member::default() };
        let voters = vec![BTreeSet::from([1])];
        let membership = Membership::new(voters, BTreeMap::from([(1, member)])).unwrap();
        for payload in [EntryPayload::Blank, EntryPayload::Membership(membership)] {
            let entry = Entry { log_id: log_id(3, 9), payload };
            assert_eq!(decode(9, encoded(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn a_newer_version_is_reported() {
        let mut bytes =
            encoded(&Entry { log_id: log_id(1, 1), payload: EntryPayload::Blank }).to_vec();
        bytes[0] = VERSION + 1;
        assert!(matches!(decode(1, bytes.into()), Err(StorageError::NewerFormat { .. })));
    }
}

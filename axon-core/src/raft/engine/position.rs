//! Converts between openraft's log id and membership, and the [`Position`] that the state stores.
//! To the state, both are opaque bytes.

use super::encoding::{EncodedLogId, EncodedMembership, encode_log_id};
use super::types::{LogId, StoredMembership};
use crate::error::StorageError;
use crate::mvcc::Position;
use crate::runtime::codec;
use crate::types::LogIndex;
use serde::{Deserialize, Serialize};

/// The last applied membership, and the entry that contains it.
#[derive(Serialize, Deserialize)]
struct AppliedMembership {
    log_id: Option<EncodedLogId>,
    membership: EncodedMembership,
}

/// Encodes a position for the state.
pub(crate) fn encode_position(applied: &LogId, stored: &StoredMembership) -> Position {
    let membership = AppliedMembership {
        log_id: stored.log_id().map(Into::into),
        membership: stored.membership().into(),
    };
    Position {
        index: LogIndex(applied.index),
        log_id: encode_log_id(applied),
        membership: codec::encode(&membership),
    }
}

/// Decodes a position that [`encode_position`] made.
pub(crate) fn decode_position(
    position: &Position,
) -> Result<(Option<LogId>, StoredMembership), StorageError> {
    if position.is_start() {
        return Ok((None, StoredMembership::default()));
    }

    let corrupt =
        |error| StorageError::corrupt("the state", format!("invalid log position: {error}"));
    let applied: EncodedLogId = codec::decode(&position.log_id).map_err(corrupt)?;
    let AppliedMembership { log_id, membership } =
        codec::decode(&position.membership).map_err(corrupt)?;
    let membership = membership.try_into().map_err(corrupt)?;

    Ok((Some(applied.into()), StoredMembership::new(log_id.map(Into::into), membership)))
}

//! Converts between openraft's log ids and the state's position in the log, which the state stores as opaque
//! bytes.

use super::log::encode_log_id;
use super::types::{LogId, StoredMembership};
use crate::error::StorageError;
use crate::mvcc::Position;
use crate::runtime::codec;
use crate::types::LogIndex;

/// Encodes a position for the state.
pub(crate) fn encode_position(applied: &LogId, membership: &StoredMembership) -> Position {
    Position {
        index: LogIndex(applied.index),
        log_id: encode_log_id(applied),
        membership: codec::encode(membership),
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
    let applied = codec::decode(&position.log_id).map_err(corrupt)?;
    let membership = codec::decode(&position.membership).map_err(corrupt)?;
    Ok((Some(applied), membership))
}

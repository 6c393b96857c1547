//! Records which archive the cluster has begun at a location.
//!
//! An archive whose file system is not mounted looks like one that was never begun. This record
//! tells them apart, also on a member that has never seen the archive.
//!
//! The rows, in `system`: the key is `f7` and the location, the row the id encoded by [`codec`].

use super::{CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::runtime::codec;
use crate::storage::Table;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Records the id of the archive at a location, unless that location already has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordArchive {
    /// A digest of the URL of the cluster's folder.
    pub location: u128,
    /// The random id in that folder.
    pub id: u128,
}

impl RecordArchive {
    /// The first byte of the keys of the rows.
    pub(crate) const PREFIX: u8 = 0xf7;

    /// Returns the key of the row of `location`.
    pub(crate) fn row_key(location: u128) -> Bytes {
        std::iter::once(Self::PREFIX).chain(location.to_be_bytes()).collect()
    }
}

impl ReplicatedCommand for RecordArchive {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let key = Self::row_key(self.location);
        if context.rows.get(Table::System, &key)?.is_none() {
            context.batch.change(Table::System, key, None, Some(codec::encode(&self.id)));
        }
        Ok(Outcome::Done.into())
    }
}

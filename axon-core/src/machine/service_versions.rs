//! The versions of the service that embeds the members, and their minimum.
//!
//! Each member records its own version through the log, so the record outlasts its process. The
//! minimum is raised only if the record of every member allows it, and is never lowered.
//!
//! Until some member has a version above 0, nothing is recorded.

use super::corrupt;
use super::rows::{RowReader, put_varint};
use crate::error::Rejection;
use crate::storage::Result;
use crate::types::NodeId;
use bytes::BytesMut;
use std::collections::BTreeMap;

/// See the module documentation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceVersions {
    /// No member or client below this version is served.
    pub minimum: u32,
    /// What each member has last recorded. `None`: it runs no code of the service.
    pub recorded: BTreeMap<NodeId, Option<u32>>,
}

impl ServiceVersions {
    /// Reports whether the cluster keeps track of versions.
    pub(crate) fn is_in_use(&self) -> bool {
        self.minimum > 0 || !self.recorded.is_empty()
    }

    /// Returns the version of the member `id`. One without a record counts as version 0.
    pub(crate) fn of(&self, id: NodeId) -> Option<u32> {
        self.recorded.get(&id).copied().unwrap_or(Some(0))
    }

    /// Like [`of`](Self::of), but `None` while the cluster keeps no track of versions.
    pub(crate) fn shown_for(&self, id: NodeId) -> Option<u32> {
        self.of(id).filter(|_| self.is_in_use())
    }

    /// Reports whether the member `id` could go on with this `minimum`.
    pub(crate) fn allows(&self, id: NodeId, minimum: u32) -> bool {
        self.of(id).is_none_or(|version| version >= minimum)
    }

    /// Rejects `version` if it is below the minimum.
    pub(crate) fn check(&self, version: u32) -> std::result::Result<(), Rejection> {
        if version < self.minimum {
            return Err(Rejection::ServiceTooOld { minimum: self.minimum, version });
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, removed: &[NodeId]) {
        for id in removed {
            self.recorded.remove(id);
        }
    }

    /// Appends the minimum, and each record. `None` is 0, so a version is stored as its successor.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.minimum.into());
        put_varint(out, self.recorded.len() as u64);
        for (id, version) in &self.recorded {
            put_varint(out, id.0);
            put_varint(out, version.map_or(0, |version| u64::from(version) + 1));
        }
    }

    pub(super) fn decode(reader: &mut RowReader) -> Result<Self> {
        let version =
            |number: u64| u32::try_from(number).map_err(|error| corrupt("a version", error));

        let minimum = version(reader.varint()?)?;
        let mut recorded = BTreeMap::new();
        for _ in 0..reader.varint()? {
            let id = NodeId(reader.varint()?);
            recorded.insert(id, reader.varint()?.checked_sub(1).map(version).transpose()?);
        }
        Ok(Self { minimum, recorded })
    }
}

//! Reads the keys of a lease from a snapshot.

use super::LocalSnapshot;
use crate::error::Error;
use crate::machine::leases;
use crate::storage::Space;
use crate::types::LeaseId;
use bytes::Bytes;

impl LocalSnapshot {
    /// Calls `visit` with the keys of `lease`, which are read as it takes them. Leases have no
    /// history: this is the newest state of the snapshot. Blocks on the disk.
    pub(crate) fn with_leased_keys<E: From<Error>>(
        &self,
        lease: LeaseId,
        visit: impl FnOnce(&mut dyn Iterator<Item = Result<Bytes, E>>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (start, end) = leases::key_rows_after(lease, None);
        let start = start.as_ref().map(AsRef::as_ref);
        let end = end.as_ref().map(AsRef::as_ref);

        let view = self.view()?;
        let rows = view.rows(Space::Sessions, start, end).map_err(Error::from)?;
        let mut keys = rows.map(|row| -> Result<Bytes, E> {
            let (row_key, _) = row.map_err(Error::from)?;
            Ok(leases::leased_key(row_key).map_err(Error::from)?)
        });
        visit(&mut keys)
    }
}

//! Makes the rows of `system` consistent again after damage has cost some rows or keys.
//!
//! If nothing was lost, the result is the same rows.

use super::commands::idempotency;
use super::leases::{self, LeaseRow};
use super::rows::VersionRow;
use super::{Metadata, deadlines, key_queues, lock_keys, quotas};
use crate::storage::Result;
use crate::types::LeaseId;
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;

/// The time to live of a lease whose own row is lost.
const FALLBACK_TTL_MILLIS: u64 = 3_600_000;

/// The rows of `system` that are left.
#[derive(Default)]
pub(crate) struct SystemRows(BTreeMap<Bytes, Bytes>);

impl SystemRows {
    /// Adds a stored row, unless [`add_key`](Self::add_key) derives it from a key.
    pub(crate) fn add_row(&mut self, key: Bytes, row: Bytes) {
        if !matches!(
            key.first(),
            Some(&(leases::LEASED_KEY | lock_keys::PREFIX | deadlines::PREFIX))
        ) {
            self.0.insert(key, row);
        }
    }

    /// Adds the rows that the `version` of `key` needs. Call it after all stored rows are added.
    pub(crate) fn add_key(&mut self, key: &[u8], version: &VersionRow) {
        if let Some(deadline) = version.deadline {
            self.0.insert(deadlines::row_key(deadline.due_millis, key), deadlines::ROW);
        }
        if let Some(lease) = version.lease {
            self.attach(lease, key);
        }
        if let Some(indexed) = lock_keys::row_key_of(key, version) {
            self.0.insert(indexed, lock_keys::ROW);
        }
    }

    fn attach(&mut self, lease: LeaseId, key: &[u8]) {
        self.0.insert(leases::prefixed(leases::LEASED_KEY, lease, key), leases::KEY_ROW);

        self.0.entry(leases::row_key(lease)).or_insert_with(|| {
            let ttl_millis = FALLBACK_TTL_MILLIS;
            let owner = Bytes::from_static(leases::SHARED);
            let mut row = BytesMut::new();
            LeaseRow { ttl_millis, remaining_millis: ttl_millis, owner, for_lock: false }
                .encode(&mut row);
            row.freeze()
        });
    }

    /// Builds new queues for the idempotency keys, because a queue cannot have gaps. Their rows
    /// sort last.
    pub(crate) fn requeue_idempotency_keys(&mut self, metadata: &mut Metadata) -> Result<()> {
        let records = self.0.split_off(&[idempotency::PREFIX][..]);
        self.0.split_off(&[key_queues::PREFIX][..]);

        metadata.idempotency_removed = metadata.idempotency_stored - records.len() as u64;
        self.0.extend(idempotency::requeue(records, metadata)?);
        Ok(())
    }

    /// Makes the next leader count the usage of each quota again.
    pub(crate) fn reset_quota_usage(&mut self) -> Result<()> {
        for (key, row) in &mut self.0 {
            if let [quotas::PREFIX, prefix @ ..] = &key[..] {
                *row = quotas::uncounted(prefix, row)?;
            }
        }
        Ok(())
    }

    /// Returns the rows, and corrects their counts in `metadata`.
    pub(crate) fn finish(self, metadata: &mut Metadata) -> BTreeMap<Bytes, Bytes> {
        metadata.leases = self.starting_with(leases::LEASE).count() as u64;
        metadata.leased_keys = self.starting_with(leases::LEASED_KEY).count() as u64;
        metadata.lock_keys = self.starting_with(lock_keys::PREFIX).count() as u64;
        metadata.expiring_keys = self.starting_with(deadlines::PREFIX).count() as u64;
        self.0
    }

    fn starting_with(&self, prefix: u8) -> impl Iterator<Item = &Bytes> {
        self.0.keys().filter(move |key| key.starts_with(&[prefix]))
    }
}

//! Writes keys and leases as a snapshot that etcd can restore.
//!
//! The snapshot is that of an etcd which was just compacted: each key is stored at its mod
//! revision, and there is no other history. etcd continues from the compacted revision.

use super::bolt::BoltEntry;
use super::bolt::builder::BoltBuilder;
use super::{COMPACTION_KEYS, Lease, digest};
use crate::api::etcd::convert;
use axon_core::{KeyValue, LeaseId, Revision};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The other buckets that every database of etcd has.
const EMPTY_BUCKETS: [&str; 7] =
    ["alarm", "auth", "authRoles", "authUsers", "cluster", "members", "members_removed"];

/// Collects the keys of a snapshot, in any order.
///
/// etcd stores keys in the order of their revisions. So they wait in a temporary file, and only an
/// index of 24 bytes for each key is sorted in memory.
#[derive(Debug)]
pub struct SnapshotWriter {
    spool: BufWriter<File>,
    records: Vec<SpillLocation>,
}

/// Where a key-value is in the temporary file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SpillLocation {
    revision: Revision,
    offset: u64,
    bytes: usize,
}

impl SnapshotWriter {
    /// Returns a writer that keeps the keys in `spool`, an empty temporary file.
    #[must_use]
    pub fn new(spool: File) -> Self {
        Self { spool: BufWriter::new(spool), records: Vec::new() }
    }

    /// Adds a key, with its revisions, its version and its lease.
    ///
    /// # Errors
    /// If the temporary file cannot be written.
    pub fn add(&mut self, key_value: KeyValue) -> io::Result<()> {
        let revision = key_value.mod_revision;
        let encoded = convert::key_value(key_value).encode_to_vec();
        self.spool.write_all(&encoded)?;

        let offset = self.records.last().map_or(0, |last| last.offset + last.bytes as u64);
        self.records.push(SpillLocation { revision, offset, bytes: encoded.len() });
        Ok(())
    }

    /// Writes the snapshot into an empty `file`, with the time to live of each lease. etcd will
    /// start at `revision`, with all earlier revisions compacted. No key may be newer.
    ///
    /// # Errors
    /// If one of the files cannot be read or written.
    pub fn finish(
        self,
        file: &File,
        revision: Revision,
        leases: &BTreeMap<LeaseId, Duration>,
    ) -> io::Result<()> {
        let Self { spool, mut records } = self;
        let spool = spool.into_inner()?;
        records.sort_unstable();

        let revisions = records.chunk_by(|one, other| one.revision == other.revision);
        let numbered = revisions.flat_map(|records| records.iter().zip(0..));
        let keys = numbered.map(|(record, position)| {
            let mut value = vec![0; record.bytes];
            spool.read_exact_at(&mut value, record.offset)?;
            Ok(BoltEntry { key: revision_key(record.revision, position), value: value.into() })
        });
        let leases = leases.iter().map(|(lease, ttl)| Ok(lease_entry(*lease, *ttl)));
        let compaction = COMPACTION_KEYS
            .map(|name| Ok(BoltEntry { key: name.into(), value: revision_key(revision, 0) }));

        let mut database = BoltBuilder::new(file);
        database.add_bucket("key", keys)?;
        database.add_bucket("lease", leases)?;
        database.add_bucket("meta", compaction)?;
        for name in EMPTY_BUCKETS {
            database.add_bucket(name, [])?;
        }

        let bytes = database.finish()?;
        file.write_all_at(&digest(file, bytes)?, bytes)
    }
}

/// Encodes a revision, and the position of a change in it.
fn revision_key(revision: Revision, position: u64) -> Bytes {
    [&revision.0.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat().into()
}

fn lease_entry(LeaseId(id): LeaseId, ttl: Duration) -> BoltEntry {
    // Round up, so that no lease ends earlier than its holder expects.
    let lease = Lease { id, ttl_seconds: ttl.as_millis().div_ceil(1_000) as u64 };
    BoltEntry {
        key: Bytes::copy_from_slice(&id.to_be_bytes()),
        value: lease.encode_to_vec().into(),
    }
}

//! The log entries that a replica has received from stopping peers, for the archive.
//!
//! Each batch is a file in the data directory, named `CLUSTER-FIRST-END`. A replica without a
//! directory keeps its batches in memory. All functions that add, read or drop batches block on
//! the disk.

use crate::error::StorageError;
use crate::runtime::lock;
use crate::runtime::private;
use crate::storage::identity::{UNARCHIVED, envelope, sync_dir, write_synced};
use crate::types::ClusterId;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

const MAGIC: [u8; 8] = *b"AXONUNAR";

pub(super) struct Inherited {
    data_dir: Option<PathBuf>,
    cluster_id: ClusterId,
    /// The batches by their first index. They may overlap.
    batches: Mutex<BTreeMap<u64, Batch>>,
}

#[derive(Clone)]
struct Batch {
    /// The index after the last entry.
    end: u64,
    bytes: u64,
    payloads: Payloads,
}

#[derive(Clone)]
enum Payloads {
    File(PathBuf),
    Memory(Vec<Bytes>),
}

impl Inherited {
    /// Lists the batches in `data_dir`. Deletes those of the cluster that it held before a
    /// recovery.
    pub(super) fn open(data_dir: Option<PathBuf>, cluster_id: ClusterId) -> Self {
        let mut batches = BTreeMap::new();
        let files = data_dir.iter().flat_map(|data_dir| fs::read_dir(data_dir.join(UNARCHIVED)));

        for path in files.flatten().flatten().map(|file| file.path()) {
            match (parse_name(&path, cluster_id), path.metadata()) {
                (Some((first, end)), Ok(metadata)) => {
                    let payloads = Payloads::File(path);
                    batches.insert(first, Batch { end, bytes: metadata.len(), payloads });
                }
                _ => drop(fs::remove_file(path)),
            }
        }
        Self { data_dir, cluster_id, batches: Mutex::new(batches) }
    }

    pub(super) fn first(&self) -> Option<u64> {
        lock(&self.batches).keys().next().copied()
    }

    pub(super) fn bytes(&self) -> u64 {
        lock(&self.batches).values().map(|batch| batch.bytes).sum()
    }

    /// Returns the first index from `start` on that no batch has.
    pub(super) fn first_missing(&self, start: u64) -> u64 {
        let mut missing = start;
        for (first, batch) in lock(&self.batches).iter() {
            if *first <= missing {
                missing = missing.max(batch.end);
            }
        }
        missing
    }

    /// Keeps the entries that begin at `first`. They are durable when it returns.
    pub(super) fn add(&self, first: u64, payloads: Vec<Bytes>) -> Result<(), StorageError> {
        let end = first.saturating_add(payloads.len() as u64);
        if self.first_missing(first) >= end {
            return Ok(());
        }

        let bytes = payloads.iter().map(|payload| payload.len() as u64).sum();
        let payloads = match &self.data_dir {
            Some(data_dir) => {
                let name = format!("{}-{first}-{end}", self.cluster_id);
                Payloads::File(write(data_dir, &name, &payloads)?)
            }
            None => Payloads::Memory(payloads),
        };

        lock(&self.batches).insert(first, Batch { end, bytes, payloads });
        Ok(())
    }

    /// Returns the entries from `index` to the end of their batch, or none if it lacks that entry.
    /// A damaged batch is dropped, so that another replica's copy or a base backup is used.
    pub(super) fn read(&self, index: u64) -> Result<Vec<Bytes>, StorageError> {
        let found = lock(&self.batches)
            .range(..=index)
            .rfind(|(_, batch)| batch.end > index)
            .map(|(first, batch)| (*first, batch.payloads.clone()));
        let Some((first, payloads)) = found else { return Ok(Vec::new()) };

        let payloads = match payloads {
            Payloads::Memory(payloads) => payloads,
            Payloads::File(path) => {
                let bytes = fs::read(&path).map_err(StorageError::wrap("cannot read", &path))?;
                envelope::decode(&bytes, MAGIC, &path).unwrap_or_else(|error| {
                    tracing::warn!(%error, "dropping damaged log entries that the archive lacks");
                    self.drop_batches(|start, _| start == first);
                    Vec::new()
                })
            }
        };
        Ok(payloads.into_iter().skip((index - first) as usize).collect())
    }

    /// Drops the batches that have no entry from `needed` on.
    pub(super) fn forget_before(&self, needed: u64) {
        self.drop_batches(|_, end| end <= needed);
    }

    /// Drops the batches for whose first index and end `is_dropped` holds.
    fn drop_batches(&self, is_dropped: impl Fn(u64, u64) -> bool) {
        let dropped: Vec<_> = lock(&self.batches)
            .extract_if(.., |first, batch| is_dropped(*first, batch.end))
            .collect();

        for (_, batch) in dropped {
            // A file that stays is dropped again after the next start.
            if let Payloads::File(path) = batch.payloads {
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// Returns the first index and the end of the batch at `path`, if it is one of `cluster_id`.
fn parse_name(path: &Path, cluster_id: ClusterId) -> Option<(u64, u64)> {
    let indexes = path.file_name()?.to_str()?.strip_prefix(&format!("{cluster_id}-"))?;
    let (first, end) = indexes.split_once('-')?;
    Some((first.parse().ok()?, end.parse().ok()?))
}

/// Stores a batch as the file `name`, and returns its path. If a crash tears the file, its checksum
/// shows that.
fn write(data_dir: &Path, name: &str, payloads: &[Bytes]) -> Result<PathBuf, StorageError> {
    let directory = data_dir.join(UNARCHIVED);
    if private::create_dir(&directory).is_ok() {
        sync_dir(data_dir)?;
    }

    let path = directory.join(name);
    let bytes = envelope::encode(MAGIC, &payloads);
    write_synced(&path, &bytes).map_err(StorageError::wrap("cannot write", &path))?;
    sync_dir(&directory)?;
    Ok(path)
}

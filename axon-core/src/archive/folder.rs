//! Reads and writes the [objects](super::objects) of one cluster: encoded, encrypted, and with
//! deadlines.

use super::Archive;
use super::error::{ArchiveError, Result};
use super::objects::{
    ArchiveSegment, BASE_BACKUPS, BaseBackup, FORK, ORIGIN, Point, SEGMENTS, index_in,
};
use crate::error::Error;
use crate::runtime::{self, codec};
use crate::types::{ClusterId, LogIndex};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

const REQUEST_DEADLINE: Duration = Duration::from_mins(1);
/// The slowest upload that succeeds, in bytes a second. An upload shows no progress.
const UPLOAD_RATE_MIN: u64 = 32 << 10;
/// A listing takes a request for every thousand objects.
const LIST_DEADLINE: Duration = Duration::from_mins(5);

async fn within<T>(deadline: Duration, request: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(deadline, request).await.map_err(|_| timed_out(deadline))?
}

fn upload_deadline(object: &[u8]) -> Duration {
    REQUEST_DEADLINE + Duration::from_secs(object.len() as u64 / UPLOAD_RATE_MIN)
}

fn timed_out(deadline: Duration) -> ArchiveError {
    ArchiveError::Unavailable(format!("no response within {deadline:?}"))
}

/// Separates damage, which the caller can work around, from other errors. Damage is the inner
/// error, so `separate_damage(result)?` passes on only the others.
pub(super) fn separate_damage<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if !error.is_damage() => Err(error),
        result => Ok(result),
    }
}

/// What could be read from a folder that may be damaged.
pub(super) struct ReadableObjects<T> {
    pub(super) found: T,
    /// The damage behind which there may be more.
    pub(super) damage: Option<ArchiveError>,
}

/// A segment, a head, a part or a base backup in a listing.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListedObject {
    /// The log index at the start of its name. A head has its generation there.
    pub(super) index: LogIndex,
    pub(super) name: String,
}

impl ListedObject {
    /// Returns the part of the name that all versions of a base backup share.
    fn stem(&self) -> Option<&str> {
        self.name.split('.').next()
    }
}

/// The folder of one cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct ArchiveFolder {
    pub(super) archive: Archive,
    pub(super) cluster_id: ClusterId,
}

impl ArchiveFolder {
    /// Returns the folders of all clusters in `archive`.
    pub(super) async fn all(archive: &Archive) -> Result<Vec<Self>> {
        let list = || within(REQUEST_DEADLINE, archive.bucket.folders());
        let mut names = archive.patience.read(list).await?;
        names.sort_unstable();
        let ids = names.iter().filter_map(|name| name.parse().ok());
        Ok(ids.map(|cluster_id| Self { archive: archive.clone(), cluster_id }).collect())
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster_id)
    }

    /// Reads an object that must exist.
    pub(super) async fn get<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> Result<T> {
        let path = self.path(name);
        let Some(object) = self.archive.patience.read(|| self.download(&path)).await? else {
            return Err(ArchiveError::Missing(path));
        };

        let encryption = self.archive.encryption.clone();
        let is_origin = name == ORIGIN;
        runtime::blocking(move || {
            let content = match encryption.decrypt(&path, object) {
                // The origin has the format of the folder. Any other object with an unsupported
                // format does not belong here.
                Err(ArchiveError::Local(Error::Storage(_))) if !is_origin => {
                    let reason = "unsupported format (if a newer Axon wrote it, use that version)";
                    return Err(ArchiveError::damaged(&path, reason));
                }
                decrypted => decrypted?,
            };
            codec::decode(&content).map_err(|error| ArchiveError::damaged(&path, error))
        })
        .await
    }

    /// Gets an object. It times out only on silence, since several downloads may share a slow link.
    async fn download(&self, path: &str) -> Result<Option<Bytes>> {
        let bucket = &self.archive.bucket;
        let mut get = bucket.get(path);

        loop {
            let received = bucket.received_bytes();
            match tokio::time::timeout(REQUEST_DEADLINE, &mut get).await {
                Ok(object) => return object,
                Err(_) if bucket.received_bytes() > received => {}
                Err(_) => return Err(timed_out(REQUEST_DEADLINE)),
            }
        }
    }

    async fn encrypt(&self, name: &str, value: impl Serialize + Send + 'static) -> Bytes {
        let path = self.path(name);
        let encryption = self.archive.encryption.clone();
        runtime::blocking(move || {
            let content = codec::encode(&value);

            // An object is large, so at most two copies of it are held at once.
            drop(value);
            encryption.encrypt(&path, &content)
        })
        .await
    }

    pub(super) async fn put(
        &self,
        name: &str,
        value: impl Serialize + Send + 'static,
    ) -> Result<()> {
        let object = self.encrypt(name, value).await;
        within(upload_deadline(&object), self.archive.bucket.put(&self.path(name), object)).await
    }

    /// Creates an object unless it exists. Returns whether it did.
    pub(super) async fn put_new(
        &self,
        name: &str,
        value: impl Serialize + Send + 'static,
    ) -> Result<bool> {
        let object = self.encrypt(name, value).await;
        within(upload_deadline(&object), self.archive.bucket.put_new(&self.path(name), object))
            .await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        within(REQUEST_DEADLINE, self.archive.bucket.delete(&self.path(name))).await
    }

    /// Returns the segments, the heads, the parts or the base backups, in order.
    pub(super) async fn list(&self, kind: &str) -> Result<Vec<ListedObject>> {
        let folder = self.path(kind);
        let list = || within(LIST_DEADLINE, self.archive.bucket.list(&folder));
        let names = self.archive.patience.read(list).await?;

        let parse = |name: String| {
            Some(ListedObject { index: index_in(&name)?, name: format!("{kind}/{name}") })
        };
        let mut listed: Vec<_> = names.into_iter().filter_map(parse).collect();
        listed.sort_unstable();
        Ok(listed)
    }

    /// Returns the first index of each segment, in order.
    pub(super) async fn segments(&self) -> Result<Vec<LogIndex>> {
        let listed = self.list(SEGMENTS).await?;
        let segments =
            listed.iter().filter(|object| object.name == ArchiveSegment::name(object.index));
        Ok(segments.map(|segment| segment.index).collect())
    }

    /// Counts the segments that a replay from the entry `index` does not need. `firsts` has the
    /// first index of each segment, in order.
    pub(super) async fn count_before(&self, firsts: &[LogIndex], index: LogIndex) -> Result<usize> {
        // A name alone proves nothing: a foreign object may follow the segment with that entry.
        let candidates = firsts.partition_point(|first| *first <= index);
        for position in (1..candidates).rev() {
            let segment = self.get::<ArchiveSegment>(&ArchiveSegment::name(firsts[position])).await;
            if separate_damage(segment)?.is_ok() {
                return Ok(position);
            }
        }
        Ok(0)
    }

    /// Reports whether the folder has neither a base backup nor a segment.
    pub(super) async fn is_empty(&self) -> Result<bool> {
        Ok(self.list(BASE_BACKUPS).await?.is_empty() && self.segments().await?.is_empty())
    }

    /// Checks the permission to write to the archive `id`, and that the bucket honors conditional
    /// writes.
    pub(super) async fn probe(&self, id: u128) -> Result<()> {
        // The object exists, so this write must be refused.
        if self.put_new(ORIGIN, id).await? {
            return Err(ArchiveError::UnconditionalWrites);
        }
        Ok(())
    }

    /// Returns the last state that two writers of the log share, if there were two.
    pub(super) async fn fork(&self) -> Result<Option<Point>> {
        Ok(match separate_damage(self.get::<Point>(FORK).await)? {
            Err(ArchiveError::Missing(_)) => None,
            // A damaged mark still shows that there is a fork.
            shared => Some(shared.unwrap_or_default()),
        })
    }

    /// Returns the newest readable version of each base backup, in order. Those that are `known`
    /// are not downloaded again.
    pub(super) async fn backups(
        &self,
        known: &[BaseBackup],
    ) -> Result<ReadableObjects<Vec<BaseBackup>>> {
        let known: BTreeMap<_, _> = known.iter().map(|backup| (backup.name(), backup)).collect();
        let listed = self.list(BASE_BACKUPS).await?;

        let mut backups = Vec::new();
        let mut damage = None;

        // The listing is sorted, so the versions of a base backup are adjacent, and the newest is
        // last.
        for versions in listed.chunk_by(|one, next| one.stem() == next.stem()) {
            for ListedObject { name, .. } in versions.iter().rev() {
                let backup = match known.get(name) {
                    Some(backup) => Ok(BaseBackup::clone(backup)),
                    None => separate_damage(self.get(name).await)?,
                };
                match backup {
                    Ok(backup) => {
                        backups.push(backup);
                        break;
                    }
                    // Retention has just deleted it.
                    Err(ArchiveError::Missing(_)) => {}
                    Err(error) => damage = Some(error),
                }
            }
        }
        Ok(ReadableObjects { found: backups, damage })
    }
}

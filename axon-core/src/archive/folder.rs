//! Reads and writes the [objects](super::objects) of one cluster: encoded, sealed, and with deadlines.

use super::Archive;
use super::error::{ArchiveError, Result};
use super::objects::{BASES, Base, HEAD, Head, ORIGIN, SEGMENTS, Segment, index_in};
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
    tokio::time::timeout(deadline, request).await.map_err(|_| late(deadline))?
}

fn upload_deadline(object: &[u8]) -> Duration {
    REQUEST_DEADLINE + Duration::from_secs(object.len() as u64 / UPLOAD_RATE_MIN)
}

fn late(deadline: Duration) -> ArchiveError {
    ArchiveError::Unavailable(format!("no response within {deadline:?}"))
}

/// Separates damage, which the caller can work around, from other errors.
pub(super) fn tolerate<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if !error.is_damage() => Err(error),
        result => Ok(result),
    }
}

/// The folder of one cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct Folder {
    pub(super) archive: Archive,
    pub(super) cluster_id: ClusterId,
}

impl Folder {
    /// Returns the folders of all clusters in `archive`.
    pub(super) async fn all(archive: &Archive) -> Result<Vec<Self>> {
        let mut names = within(REQUEST_DEADLINE, archive.bucket.folders()).await?;
        names.sort_unstable();
        let ids = names.iter().filter_map(|name| name.parse().ok());
        Ok(ids.map(|cluster_id| Self { archive: archive.clone(), cluster_id }).collect())
    }

    pub(super) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster_id)
    }

    /// Reads an object that must exist.
    pub(super) async fn get<T: DeserializeOwned + Send + 'static>(&self, name: &str) -> Result<T> {
        let (path, encryption) = (self.path(name), self.archive.encryption.clone());
        let object = self.download(&path).await?;
        let Some(object) = object else { return Err(ArchiveError::Missing(path)) };
        runtime::blocking(move || {
            let content = encryption.unseal(&path, object)?;
            codec::decode(&content).map_err(|error| ArchiveError::damaged(&path, error))
        })
        .await
    }

    /// Gets an object. The deadline is for silence: several downloads may share a slow link.
    async fn download(&self, path: &str) -> Result<Option<Bytes>> {
        let bucket = &self.archive.bucket;
        let mut get = bucket.get(path);

        loop {
            let received = bucket.received_bytes();
            match tokio::time::timeout(REQUEST_DEADLINE, &mut get).await {
                Ok(object) => return object,
                Err(_) if bucket.received_bytes() > received => {}
                Err(_) => return Err(late(REQUEST_DEADLINE)),
            }
        }
    }

    async fn seal(&self, name: &str, value: impl Serialize + Send + 'static) -> Bytes {
        let (path, encryption) = (self.path(name), self.archive.encryption.clone());
        runtime::blocking(move || {
            let content = codec::encode(&value);
            drop(value);
            encryption.seal(&path, &content)
        })
        .await
    }

    pub(super) async fn put(
        &self,
        name: &str,
        value: impl Serialize + Send + 'static,
    ) -> Result<()> {
        let object = self.seal(name, value).await;
        within(upload_deadline(&object), self.archive.bucket.put(&self.path(name), object)).await
    }

    /// Creates an object unless it exists. Returns whether it did.
    pub(super) async fn put_new(
        &self,
        name: &str,
        value: impl Serialize + Send + 'static,
    ) -> Result<bool> {
        let object = self.seal(name, value).await;
        within(upload_deadline(&object), self.archive.bucket.put_new(&self.path(name), object))
            .await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<()> {
        within(REQUEST_DEADLINE, self.archive.bucket.delete(&self.path(name))).await
    }

    /// Returns the indexes and names of the segments, the parts or the bases, in order.
    pub(super) async fn list(&self, kind: &str) -> Result<Vec<(LogIndex, String)>> {
        let names = within(LIST_DEADLINE, self.archive.bucket.list(&self.path(kind))).await?;
        let entry = |name: String| Some((index_in(&name)?, format!("{kind}/{name}")));
        let mut listed: Vec<_> = names.into_iter().filter_map(entry).collect();
        listed.sort_unstable();
        Ok(listed)
    }

    /// Returns the first index of each segment, in order.
    pub(super) async fn segments(&self) -> Result<Vec<LogIndex>> {
        let listed = self.list(SEGMENTS).await?;
        let segments = listed.iter().filter(|(first, name)| *name == Segment::name(*first));
        Ok(segments.map(|(first, _)| *first).collect())
    }

    /// Creates the folder if it is new, and returns its random id. Checks the key, the permission to write, and that the
    /// bucket honours conditional writes.
    pub(super) async fn probe(&self) -> Result<u128> {
        let id = match self.get(ORIGIN).await {
            Err(ArchiveError::Missing(_)) => {
                self.put_new(ORIGIN, runtime::random_u128()).await?;
                self.get(ORIGIN).await?
            }
            found => found?,
        };
        if self.put_new(ORIGIN, id).await? {
            Err(ArchiveError::UnconditionalWrites)
        } else {
            Ok(id)
        }
    }

    /// Finds the end of the log. Also returns the damage, if any, behind which there may be more.
    pub(super) async fn find_head(&self) -> Result<(Head, Option<ArchiveError>)> {
        let (head, mut damage) = match tolerate(self.get::<Head>(HEAD).await)? {
            Ok(head) => (head, None),
            Err(damage) => (Head::default(), Some(damage)),
        };
        // A writer may have stopped between a segment and the head.
        for first in self.segments().await?.into_iter().rev().take_while(|it| *it > head.index) {
            match tolerate(self.get::<Segment>(&Segment::name(first)).await)? {
                Ok(segment) => return Ok((segment.head, damage)),
                Err(error) => damage = Some(error),
            }
        }
        Ok((head, damage))
    }

    /// Reads the newest version of each base, in order, unless it is `known`. Also returns why one is unreadable, if any.
    pub(super) async fn bases(&self, known: &[Base]) -> Result<(Vec<Base>, Option<ArchiveError>)> {
        let known: BTreeMap<_, _> = known.iter().map(|base| (base.name(), base)).collect();
        let listed = self.list(BASES).await?;
        let (mut bases, mut damage) = (Vec::new(), None);
        for versions in listed.chunk_by(|(_, a), (_, b)| a.split('.').next() == b.split('.').next())
        {
            for (_, name) in versions.iter().rev() {
                let base = match known.get(name) {
                    Some(base) => Ok(Base::clone(base)),
                    None => tolerate(self.get(name).await)?,
                };
                match base {
                    Ok(base) => {
                        bases.push(base);
                        break;
                    }
                    // Retention has just deleted it.
                    Err(ArchiveError::Missing(_)) => {}
                    Err(error) => damage = Some(error),
                }
            }
        }
        Ok((bases, damage))
    }
}

//! The built-in buckets: S3 and directories. The only module that uses `object_store`.
//!
//! Requests run on a runtime of their own. So signatures and TLS take no time from the threads of a
//! replica, and a network file system that hangs cannot use up its blocking threads.

mod directory;
mod failure;
mod listing;
mod profile;
mod s3;
#[cfg(test)]
mod tests;

use super::bucket::Bucket;
use super::encryption::Encryption;
use super::error::{ArchiveError, Result};
use crate::runtime::{self, AbortOnDrop, TaskRuntime};
use async_trait::async_trait;
use bytes::Bytes;
use directory::Directory;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use std::fs::Metadata;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// More than any object of an archive has.
const OBJECT_BYTES_MAX: u64 = 32 << 20;

type SharedStore = Arc<dyn ObjectStore>;

pub(super) struct ObjectBucket {
    url: String,
    store: SharedStore,
    /// The directory, if the bucket is one.
    directory: Option<Directory>,
    runtime: TaskRuntime,
    received_bytes: Arc<AtomicU64>,
}

impl ObjectBucket {
    /// Describes the bucket at `url`: `s3://BUCKET/PATH`, or the path of a directory.
    pub(super) fn open(url: &str, encryption: &Encryption) -> Result<Self, String> {
        match url.split_once("://") {
            Some(("s3", location)) => {
                let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
                Self::on_s3(url, s3::client(bucket)?, prefix)
            }
            None if !url.is_empty() && !url.starts_with("s3:") => {
                let directory = Directory::new(url, encryption);
                Self::in_directory(directory.map_err(|error| format!("{url}: {error}"))?)
            }
            _ => Err("expected s3://BUCKET/PATH, or the path of a directory".into()),
        }
    }

    fn on_s3(url: &str, client: AmazonS3, prefix: &str) -> Result<Self, String> {
        let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
        Self::new(url.to_owned(), Arc::new(PrefixStore::new(client, prefix)))
    }

    fn in_directory(directory: Directory) -> Result<Self, String> {
        let prefix =
            Path::from_absolute_path(&directory.path).map_err(|error| error.to_string())?;
        let files = LocalFileSystem::new().with_fsync(true);

        let url = directory.path.display().to_string();
        let bucket = Self::new(url, Arc::new(PrefixStore::new(files, prefix)))?;
        Ok(Self { directory: Some(directory), ..bucket })
    }

    fn new(url: String, store: SharedStore) -> Result<Self, String> {
        let threads = 1;
        let runtime = TaskRuntime::start(threads)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self { url, store, directory: None, runtime, received_bytes: Arc::default() })
    }

    /// Returns the path of the directory, if the bucket is one.
    pub(super) fn directory(&self) -> Option<std::path::PathBuf> {
        self.directory.as_ref().map(|directory| directory.path.clone())
    }

    /// Runs `request` on the runtime of the bucket. Dropping the future aborts it.
    async fn send<T, F>(
        &self,
        path: &str,
        request: impl FnOnce(SharedStore, Path) -> F,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let task = AbortOnDrop::new(self.runtime.spawn(request(self.store.clone(), path.into())));
        let result = task.await.map_err(|error| ArchiveError::Unavailable(error.to_string()))?;
        result.map_err(|error| failure::classify(&error))
    }

    /// Runs `operation`, which blocks on `directory`, on the runtime of the bucket.
    async fn access<T: Send + 'static>(
        &self,
        directory: &Directory,
        operation: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let directory = directory.clone();
        let request = |_, _| async move {
            let failed = |error: io::Error| Error::Generic { store: "file", source: error.into() };
            runtime::blocking(move || operation(&directory)).await.map_err(failed)
        };
        self.send("", request).await
    }

    /// Writes an object. Returns `false` if it exists, and `mode` is to create it.
    async fn write(&self, path: &str, object: Bytes, mode: PutMode) -> Result<bool> {
        if let Some(directory) = &self.directory {
            let path = path.to_owned();
            return self.access(directory, move |files| files.write(&path, &object, &mode)).await;
        }

        let put = |store: SharedStore, path| async move {
            match store.put_opts(&path, object.into(), mode.into()).await {
                Err(error) if failure::means_existing(&error) => Ok(false),
                result => result.map(|_| true),
            }
        };
        self.send(path, put).await
    }
}

#[async_trait]
impl Bucket for ObjectBucket {
    fn url(&self) -> String {
        self.url.clone()
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let too_large = ArchiveError::damaged(path, "the object is too large");
        let received_bytes = self.received_bytes.clone();

        // The outer error is the store's, which `send` converts. The inner one is damage.
        let get = |store: SharedStore, path| async move {
            let found = match store.get(&path).await {
                Err(error) if failure::means_absent(&error) => return Ok(Ok(None)),
                Ok(found) if found.meta.size > OBJECT_BYTES_MAX => return Ok(Err(too_large)),
                found => found?,
            };

            let mut object = Vec::with_capacity(found.meta.size as usize);
            let mut chunks = found.into_stream();
            while let Some(chunk) = chunks.try_next().await? {
                received_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
                object.extend_from_slice(&chunk);
            }
            Ok(Ok(Some(object.into())))
        };
        self.send(path, get).await?
    }

    fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    async fn put(&self, path: &str, object: Bytes) -> Result<()> {
        self.write(path, object, PutMode::Overwrite).await.map(drop)
    }

    async fn put_new(&self, path: &str, object: Bytes) -> Result<bool> {
        self.write(path, object, PutMode::Create).await
    }

    async fn delete(&self, path: &str) -> Result<()> {
        let delete = |store: SharedStore, path| async move {
            match store.delete(&path).await {
                Err(error) if failure::means_absent(&error) => Ok(()),
                result => result,
            }
        };
        self.send(path, delete).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        if let Some(directory) = &self.directory {
            let folder = folder.to_owned();
            return self
                .access(directory, move |files| files.list(&folder, Metadata::is_file))
                .await;
        }

        let list = |store: SharedStore, folder| async move {
            let objects = store.list_with_delimiter(Some(&folder)).await?.objects;
            Ok(objects.iter().map(|object| name(&object.location)).collect())
        };
        self.send(folder, list).await
    }

    async fn folders(&self) -> Result<Vec<String>> {
        if let Some(directory) = &self.directory {
            return self.access(directory, |files| files.list("", Metadata::is_dir)).await;
        }

        let list = |store: SharedStore, _| async move { store.list_with_delimiter(None).await };
        Ok(self.send("", list).await?.common_prefixes.iter().map(name).collect())
    }
}

fn name(path: &Path) -> String {
    path.filename().unwrap_or_default().to_owned()
}

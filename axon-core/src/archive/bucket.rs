//! The interface of object stores.

use super::error::ArchiveError;
use async_trait::async_trait;
use bytes::Bytes;

/// An object store. It stores bytes, and core gives them meaning.
///
/// Contract:
///
/// * A path has letters, digits, `-` and `.`, in parts that `/` separates.
/// * An object has at most 32 MiB.
/// * A put is atomic. When it returns, the object is durable, and every get and list sees it.
/// * A call that fails or is dropped may still take effect, also later, and more than once.
/// * Errors are [`ArchiveError::Unavailable`] and [`ArchiveError::Denied`]. Core sets deadlines.
#[async_trait]
pub trait Bucket: Send + Sync + 'static {
    /// Returns its location, which must not contain credentials. The status shows it, and a cluster
    /// begins only one archive at each location.
    fn url(&self) -> String;

    /// Reads an object; `None` if it does not exist.
    async fn get(&self, path: &str) -> Result<Option<Bytes>, ArchiveError>;

    /// Returns how many bytes all gets have received so far. While this grows, no get times out.
    fn received_bytes(&self) -> u64 {
        0
    }

    /// Creates or replaces an object.
    async fn put(&self, path: &str, object: Bytes) -> Result<(), ArchiveError>;

    /// Creates an object unless it exists, atomically. Returns whether it did.
    async fn put_new(&self, path: &str, object: Bytes) -> Result<bool, ArchiveError>;

    /// Deletes an object, if it exists.
    async fn delete(&self, path: &str) -> Result<(), ArchiveError>;

    /// Returns the last part of the path of each object in `folder`, in any order.
    async fn list(&self, folder: &str) -> Result<Vec<String>, ArchiveError>;

    /// Returns the names of the top-level folders, in any order.
    async fn folders(&self) -> Result<Vec<String>, ArchiveError>;
}

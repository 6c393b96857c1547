//! Queries: read a range page by page, as a listing of folders or as a stream, or count its keys.
//!
//! All pages of a listing show the same revision. The first page reads with the consistency of the
//! store's handle, or at a given revision, and its cursor carries that revision to the next page.
//! The content of a revision never changes, so any replica that has applied it can serve the later
//! pages.

use super::stream::ReadLimits;
use super::{
    Cursor, DeletedRange, KeyValueStream, RangeRead, Selection, Store, Watch, check_limit,
};
use crate::error::{ConfigError, Error, Limit};
use crate::txn::at_most;
use crate::types::{KeyValue, Revision, key_bytes};
use bytes::Bytes;
use futures_util::TryStreamExt;
use std::marker::PhantomData;

/// The default number of items in a page.
pub const LIMIT_DEFAULT: usize = 100;
/// The most items in a page.
pub const LIMIT_MAX: usize = 10_000;
/// Bytes of keys and values after which a page ends early. It has at least one item.
pub const PAGE_BYTES_MAX: usize = 4 << 20;

/// A range of keys, and how to read it. Created by [`Store::prefix`] and [`Store::range`].
///
/// Every read obeys every setting. [`delete`](Query::delete) and [`watch`](Query::watch) act on the
/// whole range as it is now. So they are available only on a query without settings, and never on
/// the query of a [`Snapshot`](super::Snapshot). The same holds for [`at`](Query::at). These do not
/// compile:
///
/// ```compile_fail,E0599
/// # fn example(store: axon_core::Store) {
/// store.prefix("log/").limit(10).delete();
/// # }
/// ```
///
/// ```compile_fail,E0599
/// # fn example(snapshot: axon_core::Snapshot) {
/// snapshot.prefix("log/").delete();
/// # }
/// ```
///
/// ```compile_fail,E0599
/// # fn example(snapshot: axon_core::Snapshot) {
/// snapshot.prefix("log/").at(axon_core::Revision(2));
/// # }
/// ```
///
/// To delete a part of a range, read its keys and delete them in a [transaction](Store::transact).
#[derive(Debug, Clone)]
#[must_use = "a query does nothing until it is read"]
pub struct Query<S = ReadOnly> {
    store: Store,
    at: Option<Revision>,
    read: RangeRead,
    /// That of the range: see [`Selection`].
    namespace: Option<Bytes>,
    limits: ReadLimits,
    state: PhantomData<S>,
}

/// Marks a [`Query`] without settings, which can also delete or watch its range.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::exhaustive_enums, reason = "it has no values")]
pub enum WholeRange {}

/// Marks a [`Query`] that may have settings, and can only be read.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::exhaustive_enums, reason = "it has no values")]
pub enum ReadOnly {}

/// A page of the key-values of a range, at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<V = Bytes, K = Bytes> {
    /// The key-values, in the requested order.
    pub items: Vec<KeyValue<V, K>>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<Cursor>,
    /// The revision, the same for all pages of this listing.
    pub revision: Revision,
}

impl<V, K> Page<V, K> {
    /// Creates a page, for example in a test.
    #[must_use]
    pub fn new(items: Vec<KeyValue<V, K>>, next: Option<Cursor>, revision: Revision) -> Self {
        Self { items, next, revision }
    }
}

/// The number of keys in a range, at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counted {
    /// The number of keys.
    pub count: u64,
    /// The revision at which they were counted.
    pub revision: Revision,
}

impl Counted {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(count: u64, revision: Revision) -> Self {
        Self { count, revision }
    }
}

/// A folder of keys: its own key-values, and the folders in it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The key-values whose keys have no further delimiter, in the requested order.
    pub items: Vec<KeyValue>,
    /// The folders, in the requested order.
    pub children: Vec<Child>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<Cursor>,
    /// The revision, the same for all pages of this listing.
    pub revision: Revision,
}

impl Listing {
    /// Creates a listing, for example in a test.
    #[must_use]
    pub fn new(
        items: Vec<KeyValue>,
        children: Vec<Child>,
        next: Option<Cursor>,
        revision: Revision,
    ) -> Self {
        Self { items, children, next, revision }
    }
}

/// A folder inside a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Child {
    /// The common prefix of its keys, including the delimiter.
    pub prefix: Bytes,
    /// The number of its keys, counted up to [`Child::COUNT_MAX`].
    pub count: u64,
}

impl Child {
    /// The highest count: a child with this count may have more keys.
    pub const COUNT_MAX: u64 = 10_000;

    /// Creates a child, for example in a test.
    #[must_use]
    pub fn new(prefix: Bytes, count: u64) -> Self {
        Self { prefix, count }
    }
}

impl<S> Query<S> {
    /// Returns the same query with the type that it has after any setting, for code that applies
    /// settings conditionally or in a loop.
    pub fn read_only(self) -> Query {
        let Self { store, at, read, namespace, limits, .. } = self;
        Query { store, at, read, namespace, limits, state: PhantomData }
    }

    /// Reads at most `items` key-values. A page takes up to [`LIMIT_MAX`], and has
    /// [`LIMIT_DEFAULT`] by default. A stream and a count have no limit by default. Every read
    /// rejects a limit of 0.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// assert_eq!(store.prefix("").limit(1).page().await?.items.len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn limit(mut self, items: usize) -> Query {
        self.limits.items = Some(items);
        self.read_only()
    }

    /// Ends a read before its keys and values exceed `bytes`, though not before the first
    /// key-value. A page also ends at [`PAGE_BYTES_MAX`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", vec![0; 1000]).await?;
    /// store.put("b", vec![0; 1000]).await?;
    /// assert_eq!(store.prefix("").bytes_max(1500).page().await?.items.len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn bytes_max(mut self, bytes: usize) -> Query {
        self.limits.bytes = Some(bytes);
        self.read_only()
    }

    /// Reads in descending order of keys.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// assert_eq!(store.prefix("").reverse().page().await?.items[0].key, "b");
    /// # Ok(()) }
    /// ```
    pub fn reverse(mut self) -> Query {
        self.read.reverse = true;
        self.read_only()
    }

    /// Omits the values: they are empty in the result.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// assert_eq!(store.prefix("").keys_only().page().await?.items[0].value, "");
    /// # Ok(()) }
    /// ```
    pub fn keys_only(mut self) -> Query {
        self.read.keys_only = true;
        self.read_only()
    }

    /// Skips the [keys of locks and elections](KeyValue::is_lock_key). The query then returns the
    /// keys that a delete of the range would remove. Use this to copy or export a range.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let _lock = store.lock("jobs/nightly").await?;
    /// assert_eq!(store.prefix("jobs/").skip_locks().count().await?.count, 0);
    /// # Ok(()) }
    /// ```
    pub fn skip_locks(mut self) -> Query {
        self.read.skip_locks = true;
        self.read_only()
    }

    /// Continues after the page that returned `cursor`, at the same revision. The rest of the query
    /// must be the same, except for the limits. For an `Option`, use
    /// [`resume`](Self::resume).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// let next = store.prefix("").limit(1).page().await?.next.expect("there is more");
    /// store.delete("b").await?;
    /// let second = store.prefix("").cursor(next).page().await?;
    /// assert_eq!(second.items[0].key, "b", "as it was when the first page was read");
    /// # Ok(()) }
    /// ```
    pub fn cursor(mut self, cursor: Cursor) -> Query {
        self.read.cursor = Some(cursor);
        self.read_only()
    }

    /// Like [`cursor`](Self::cursor), but starts at the beginning if there is none. Use it in place
    /// of `if let Some(cursor) = cursor { query = query.cursor(cursor) }`, which changes the type
    /// of the query.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let mut cursor = None;
    /// loop {
    ///     let page = store.prefix("user/").resume(cursor).page().await?;
    ///     println!("{:?}", page.items);
    ///     cursor = page.next;
    ///     if cursor.is_none() {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn resume(mut self, cursor: Option<Cursor>) -> Query {
        self.read.cursor = cursor;
        self.read_only()
    }

    /// Reads a page.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`] once the listing's revision is compacted,
    /// [`Error::FutureRevision`], [`Error::BadCursor`]; [`Rejection::TooMany`](crate::Rejection::TooMany) for a limit beyond
    /// [`LIMIT_MAX`], and [`Error::Config`] for one of 0.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("user/1", "ada").await?;
    /// store.put("user/2", "grace").await?;
    /// let mut query = store.prefix("user/").limit(1);
    /// let mut names = Vec::new();
    /// loop {
    ///     let page = query.clone().page().await?;
    ///     names.extend(page.items.into_iter().map(|key_value| key_value.value));
    ///     let Some(next) = page.next else { break };
    ///     query = query.cursor(next);
    /// }
    /// assert_eq!(names, ["ada", "grace"]);
    /// # Ok(()) }
    /// ```
    pub async fn page(self) -> Result<Page, Error> {
        let Listing { items, next, revision, .. } = self.read_listing(Bytes::new()).await?;
        Ok(Page { items, next, revision })
    }

    /// Counts the keys that [`stream`](Self::stream) would return.
    ///
    /// Cancel safe. Reads the whole range: many millions of keys may need a longer
    /// [timeout](Store::with_timeout). Only the count of all keys at the newest revision is free.
    ///
    /// # Errors
    /// As [`page`](Self::page).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("user/1", "ada").await?;
    /// assert_eq!(store.prefix("user/").count().await?.count, 1);
    /// # Ok(()) }
    /// ```
    pub async fn count(self) -> Result<Counted, Error> {
        if self.limits == ReadLimits::default() {
            let Self { store, at, read, namespace, .. } = self;
            store.check_namespace(namespace.as_ref())?;
            return store.runtime().run(store.backend.count(store.read_options(at), &read)).await;
        }

        // The backend's count knows no limits, but a stream does.
        let mut stream = self.stream().await?;
        let mut count = 0;
        while stream.try_next().await?.is_some() {
            count += 1;
        }
        Ok(Counted { count, revision: stream.revision() })
    }

    /// Lists the range as a folder: keys with a `delimiter` after the range's prefix are grouped
    /// into children. The range must be a prefix, or all keys.
    ///
    /// The limit counts items and children together. Each child's keys are counted up to
    /// [`Child::COUNT_MAX`], so a page of many large children is slow.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`page`](Self::page); [`Error::Config`] for another range, or an empty delimiter.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// for key in ["etc/hosts", "etc/ssh/config", "etc/ssh/known"] {
    ///     store.put(key, "").await?;
    /// }
    /// let listing = store.prefix("etc/").list("/").await?;
    /// assert_eq!(listing.items[0].key, "etc/hosts");
    /// let ssh = &listing.children[0];
    /// assert_eq!((&ssh.prefix[..], ssh.count), (&b"etc/ssh/"[..], 2));
    /// # Ok(()) }
    /// ```
    pub async fn list(self, delimiter: impl AsRef<[u8]>) -> Result<Listing, Error> {
        if delimiter.as_ref().is_empty() {
            return Err(invalid("delimiter", "must not be empty"));
        }
        if self.read.range.as_prefix().is_none() {
            return Err(invalid("range", "must be a prefix, or all keys"));
        }
        self.read_listing(key_bytes(delimiter)).await
    }

    /// Streams the key-values at one revision, in bounded memory. With a
    /// [`cursor`](Self::cursor), it returns the key-values after it.
    ///
    /// Like a [`Snapshot`](super::Snapshot), the stream holds a view of the store until it is
    /// dropped.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`page`](Self::page).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use futures_util::StreamExt;
    ///
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// let mut key_values = store.prefix("").stream().await?;
    /// let mut bytes = 0;
    /// while let Some(key_value) = key_values.next().await {
    ///     bytes += key_value?.value.len();
    /// }
    /// assert_eq!(bytes, 2);
    /// # Ok(()) }
    /// ```
    pub async fn stream(self) -> Result<KeyValueStream, Error> {
        let Self { store, at, read, namespace, limits, .. } = self;
        store.check_namespace(namespace.as_ref())?;
        limits.items.map_or(Ok(()), check_limit)?;

        let opening = store.backend.clone().stream(store.read_options(at), read);
        let stream = store.runtime().run(opening).await?;
        Ok(stream.limited(limits))
    }

    /// Reads a page, which is grouped by `delimiter` unless that is empty.
    async fn read_listing(self, delimiter: Bytes) -> Result<Listing, Error> {
        let Self { store, at, mut read, namespace, limits, .. } = self;
        store.check_namespace(namespace.as_ref())?;

        read.limit = limits.items.unwrap_or(LIMIT_DEFAULT);
        read.bytes_max = limits.bytes.map_or(PAGE_BYTES_MAX, |bytes| bytes.min(PAGE_BYTES_MAX));

        check_page_limit(read.limit)?;
        store.runtime().run(store.backend.list(store.read_options(at), &read, delimiter)).await
    }
}

impl Query<WholeRange> {
    pub(super) fn new(store: Store, selection: Selection) -> Self {
        let Selection { range, namespace } = selection;
        let read = RangeRead {
            range,
            limit: LIMIT_DEFAULT,
            bytes_max: PAGE_BYTES_MAX,
            reverse: false,
            keys_only: false,
            skip_locks: false,
            cursor: None,
        };
        Self { store, at: None, read, namespace, limits: ReadLimits::default(), state: PhantomData }
    }

    /// Reads the range at `revision`. Call this before any other setting.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("a", "1").await?;
    /// store.put("a", "2").await?;
    /// assert_eq!(store.prefix("").at(first.revision).page().await?.items[0].value, "1");
    /// # Ok(()) }
    /// ```
    pub fn at(mut self, revision: Revision) -> Query {
        self.at = Some(revision);
        self.read_only()
    }

    /// Removes the keys of the range atomically, except for lock keys. See [`Store::delete_range`].
    ///
    /// Not cancel safe: if the future is dropped, the keys may still be removed.
    ///
    /// # Errors
    /// As [`Store::delete_range`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("tmp/a", "1").await?;
    /// store.put("tmp/b", "2").await?;
    /// assert_eq!(store.prefix("tmp/").delete().await?.deleted, 2);
    /// # Ok(()) }
    /// ```
    pub async fn delete(self) -> Result<DeletedRange, Error> {
        self.store
            .delete_range(Selection { range: self.read.range, namespace: self.namespace })
            .await
    }

    /// Creates a watch of the range.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::WatchEvent;
    /// use futures_util::StreamExt;
    ///
    /// let mut settings = store.prefix("config/").watch().start().await?;
    /// store.put("weather", "fine").await?;
    /// let written = store.put("config/color", "red").await?;
    /// match settings.next().await.expect("it does not end by itself")? {
    ///     WatchEvent::Batch { revision, .. } => assert_eq!(revision, written.revision),
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(self) -> Watch {
        Watch::new(self.store, Selection { range: self.read.range, namespace: self.namespace })
    }
}

/// Checks the number of keys that one read may return.
pub(crate) fn check_page_limit(limit: usize) -> Result<(), Error> {
    check_limit(limit)?;
    Ok(at_most(Limit::PageItems, limit, LIMIT_MAX)?)
}

fn invalid(setting: &'static str, reason: &str) -> Error {
    ConfigError::new(setting, reason).into()
}

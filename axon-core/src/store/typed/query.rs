//! Ranges of typed keys.

use super::{Codec, Json, Typed, TypedWatch};
use crate::error::Error;
use crate::key::{self, AsKey, Key, KeyBounds, StartsWith};
use crate::store::{
    Counted, Cursor, DeletedRange, Live, LiveStatus, Page, Query, ReadOnly, Selection, WholeRange,
};
use crate::types::{KeyRange, KeyValue};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Bound;

/// A range of a [`Typed`], and how to read it. Created by [`Typed::range`] and [`Typed::prefix`].
///
/// The query leaves out the keys of locks and elections. To read it in a transaction, use
/// [`Transaction::read`](crate::Transaction::read). Like a [`Query`], it can be watched only while
/// it has no settings.
#[must_use = "a query does nothing until it is read"]
pub struct TypedQuery<T, K = String, C = Json, S = ReadOnly> {
    pub(super) typed: Typed<T, K, C>,
    pub(super) range: KeyRange,
    pub(super) reverse: bool,
    pub(super) limit: Option<usize>,
    pub(super) cursor: Option<Cursor>,
    state: PhantomData<fn() -> S>,
}

impl<T, K, C, S> fmt::Debug for TypedQuery<T, K, C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedQuery").field("range", &self.range).finish_non_exhaustive()
    }
}

impl<T, K, C, S> Clone for TypedQuery<T, K, C, S> {
    fn clone(&self) -> Self {
        Self {
            typed: self.typed.clone(),
            range: self.range.clone(),
            cursor: self.cursor.clone(),
            ..*self
        }
    }
}

impl<T: 'static, K: Key, C: Codec<T>> Typed<T, K, C> {
    /// Creates a query of the keys in `range`; `..` selects all.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let squares = store.typed::<u32>("squares/").keys::<u32>();
    /// for number in [3, 9, 10, 27] {
    ///     squares.put(number, &(number * number)).await?;
    /// }
    ///
    /// let page = squares.range(5..20).page().await?;
    /// assert!(page.items.iter().map(|entry| entry.key).eq([9, 10]));
    /// # Ok(()) }
    /// ```
    #[allow(clippy::needless_pass_by_value, reason = "callers write `a..b`")]
    pub fn range(&self, range: impl KeyBounds<K>) -> TypedQuery<T, K, C, WholeRange> {
        let all = KeyRange::prefix(&self.prefix);
        let encode = |bound: Bound<&dyn AsKey<K>>, otherwise| match bound {
            Bound::Unbounded => otherwise,
            bound => bound.map(|key| key::encode(&self.prefix, key)),
        };

        let (start, end) = range.bounds();
        self.query(KeyRange { start: encode(start, all.start), end: encode(end, all.end) })
    }

    /// Creates a query of the keys whose first parts are `parts`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let charges = store.typed::<u32>("charges/").keys::<(String, u64)>();
    /// charges.put(("ann", 1), &250).await?;
    /// charges.put(("ann", 2), &990).await?;
    /// charges.put(("annie", 3), &100).await?;
    ///
    /// let last_five = charges.prefix("ann").reverse().limit(5).page().await?;
    /// assert!(last_five.items.iter().map(|charge| charge.value).eq([990, 250]));
    /// # Ok(()) }
    /// ```
    pub fn prefix<P>(&self, parts: impl AsKey<P>) -> TypedQuery<T, K, C, WholeRange>
    where
        K: StartsWith<P>,
    {
        self.query(KeyRange::prefix(key::encode_prefix(&self.prefix, &parts)))
    }

    fn query(&self, range: KeyRange) -> TypedQuery<T, K, C, WholeRange> {
        let typed = self.clone();
        TypedQuery { typed, range, reverse: false, limit: None, cursor: None, state: PhantomData }
    }
}

impl<T: 'static, C: Codec<T>> Typed<T, String, C> {
    /// Creates a query of the keys that begin with `text`.
    pub fn starts_with(&self, text: &str) -> TypedQuery<T, String, C, WholeRange> {
        self.query(KeyRange::prefix(self.stored_key(text)))
    }
}

impl<T: 'static, K: Key, C: Codec<T>, S> TypedQuery<T, K, C, S> {
    /// Reads in descending order of keys.
    pub fn reverse(self) -> TypedQuery<T, K, C> {
        TypedQuery { reverse: true, ..self.read_only() }
    }

    /// Reads at most `items` entries. See [`Query::limit`].
    pub fn limit(self, items: usize) -> TypedQuery<T, K, C> {
        TypedQuery { limit: Some(items), ..self.read_only() }
    }

    /// Continues after the page that returned `cursor`. See [`Query::cursor`].
    pub fn cursor(self, cursor: Cursor) -> TypedQuery<T, K, C> {
        TypedQuery { cursor: Some(cursor), ..self.read_only() }
    }

    /// Like [`cursor`](Self::cursor), but starts at the beginning if there is none. See
    /// [`Query::resume`].
    pub fn resume(self, cursor: Option<Cursor>) -> TypedQuery<T, K, C> {
        TypedQuery { cursor, ..self.read_only() }
    }

    /// Reads a page.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::page`]; [`Error::Value`] with the key if a key or a value is invalid.
    pub async fn page(self) -> Result<Page<T, K>, Error> {
        let Page { items, next, revision } = self.untyped().page().await?;
        Ok(Page { items: self.typed.entries(&items)?, next, revision })
    }

    /// Streams the entries at one revision, like [`Query::stream`]. An invalid key or value yields
    /// an [`Error::Value`], and the stream continues after it.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::stream`].
    pub async fn stream(self) -> Result<BoxStream<'static, Result<KeyValue<T, K>, Error>>, Error> {
        let stored = self.untyped().stream().await?;
        let typed = self.typed;
        Ok(stored.map(move |item| typed.entry_of(&item?)).boxed())
    }

    /// Returns the same query with the type that it has after any setting.
    pub fn read_only(self) -> TypedQuery<T, K, C> {
        let Self { typed, range, reverse, limit, cursor, .. } = self;
        TypedQuery { typed, range, reverse, limit, cursor, state: PhantomData }
    }

    /// Returns the query of the stored keys.
    fn untyped(&self) -> Query {
        let mut query = self.typed.store.range(self.range.clone()).skip_locks();
        if let Some(items) = self.limit {
            query = query.limit(items);
        }
        if self.reverse {
            query = query.reverse();
        }
        if let Some(cursor) = &self.cursor {
            query = query.cursor(cursor.clone());
        }
        query
    }
}

impl<T: 'static, K: Key, C: Codec<T>> TypedQuery<T, K, C, WholeRange> {
    /// Counts the keys of the range, without reading or decoding them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::count`].
    pub async fn count(self) -> Result<Counted, Error> {
        self.untyped().count().await
    }

    /// Deletes the keys of the range, like [`Query::delete`].
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`Query::delete`].
    pub async fn delete(self) -> Result<DeletedRange, Error> {
        self.typed.store.range(self.range).delete().await
    }

    /// Creates a watch of the range.
    pub fn watch(self) -> TypedWatch<T, K, C> {
        TypedWatch::new(self.typed, self.range)
    }

    /// Reads the range into a map in memory that follows the store; see [`Live`].
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::page`].
    pub async fn live(self) -> Result<Live<T, K>, Error>
    where
        T: Send + Sync,
    {
        self.live_with_progress(drop).await
    }

    /// Like [`live`](Self::live), and calls `on_progress` after each part of the range with what has
    /// been read so far. [`count`](Self::count) tells how many keys there are.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`live`](Self::live).
    pub async fn live_with_progress(
        self,
        on_progress: impl Fn(LiveStatus) + Sync,
    ) -> Result<Live<T, K>, Error>
    where
        T: Send + Sync,
    {
        Live::start(self.typed, self.range, &on_progress).await
    }
}

impl<T, K, C> TypedQuery<T, K, C, WholeRange> {
    /// Returns its keys, spelled like those of [`Typed::stored_key`].
    #[must_use]
    pub fn stored_range(&self) -> KeyRange {
        self.range.clone()
    }
}

/// For [`Store::delete_range`](crate::Store::delete_range) and the like.
impl<T, K, C> From<TypedQuery<T, K, C, WholeRange>> for Selection {
    fn from(query: TypedQuery<T, K, C, WholeRange>) -> Self {
        Self { range: query.range, namespace: Some(query.typed.store.namespace.clone()) }
    }
}

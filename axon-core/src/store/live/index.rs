//! Secondary indexes of a live view.

use super::entries::{SharedMap, copied, within};
use super::state::{Derived, Update};
use super::{Live, catch_panic_for};
use crate::error::Error;
use crate::key::{self, Key};
use crate::runtime::lock;
use bytes::Bytes;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex};

/// The values of a [`Live`] view, ordered by something that is derived from each of them. Created
/// by [`Live::index`]. Cheap to clone.
///
/// An index exists only in memory, and changes in one step with its view. So no expiry, undo or
/// other writer can leave it stale. It keeps following the store after the [`Live`] is dropped.
///
/// An invalid value has no index key, so any lookup might have found it. A lookup therefore yields
/// its matches, and then an [`Error::Value`] for each invalid value of the view.
pub struct Index<I, T, K = String> {
    live: Live<T, K>,
    state: Arc<IndexState<I, T, K>>,
}

/// Returns the index keys of a value.
type Derive<I, T> = dyn Fn(&T) -> Box<[I]> + Send + Sync;

struct IndexState<I, T, K> {
    derive: Box<Derive<I, T>>,
    prefix: Bytes,
    prepared: Mutex<IndexContent<I, T, K>>,
    /// Read and written only while the lock of the view's content is held, so that they agree.
    published: Mutex<IndexEntries<I, T, K>>,
}

struct IndexContent<I, T, K> {
    groups: SharedMap<I, SharedMap<K, Arc<T>>>,
    /// The groups of each key. Deriving them from the old value again might give another result.
    groups_of: BTreeMap<K, Box<[I]>>,
}

/// The content of an [`Index`] at one revision. Like [`Entries`](super::Entries), it never changes,
/// and shares its memory with the index.
pub struct IndexEntries<I, T, K = String> {
    groups: SharedMap<I, SharedMap<K, Arc<T>>>,
    invalid: SharedMap<K, Error>,
}

impl<T: Send + Sync + 'static, K: Key> Live<T, K> {
    /// Creates an index by what `derive` returns for each value. Several values may have the same
    /// index key.
    ///
    /// `derive` is called for all values now, and for each new one before the view shows it, so a
    /// slow function makes the view lag. A value for which it panics is invalid in the whole view.
    ///
    /// ```
    /// # async fn example(users: axon_core::Live<String, u64>) -> Result<(), axon_core::Error> {
    /// let by_name = users.index(|name| name.to_lowercase());
    /// if let Some((id, name)) = by_name.get("ada").next().transpose()? {
    ///     println!("{name} has the id {id}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn index<I>(&self, derive: impl Fn(&T) -> I + Send + Sync + 'static) -> Index<I, T, K>
    where
        I: Ord + Clone + Send + Sync + 'static,
    {
        self.index_many(move |value| [derive(value)])
    }

    /// Like [`index`](Self::index), but a value may have any number of index keys, such as its tags.
    /// A [range](Index::range) of the index has the value once for each of them.
    ///
    /// ```
    /// # async fn example(posts: axon_core::Live<Vec<String>>) -> Result<(), axon_core::Error> {
    /// let by_tag = posts.index_many(|tags| tags.clone());
    /// println!("{} posts are about Rust", by_tag.get("rust").count());
    /// # Ok(()) }
    /// ```
    pub fn index_many<I, M>(
        &self,
        derive: impl Fn(&T) -> M + Send + Sync + 'static,
    ) -> Index<I, T, K>
    where
        I: Ord + Clone + Send + Sync + 'static,
        M: IntoIterator<Item = I>,
    {
        let state = Arc::new(IndexState {
            derive: Box::new(move |value| derive(value).into_iter().collect()),
            prefix: self.view.prefix.clone(),
            prepared: Mutex::new(IndexContent {
                groups: SharedMap::default(),
                groups_of: [].into(),
            }),
            published: Mutex::new(IndexEntries {
                groups: SharedMap::default(),
                invalid: SharedMap::default(),
            }),
        });

        // Updates take this lock too, so none falls between filling and registering the index.
        let mut indexes = lock(&self.view.indexes);
        let entries = self.entries();
        let valid = entries.0.iter().filter(|(_, entry)| entry.value.is_ok());
        let mut update =
            Update::of(valid.map(|(key, entry)| (key.clone(), Some(entry.clone()))).collect());
        state.prepare(&mut update);
        indexes.push(Arc::downgrade(&state) as _);

        // The view and its other indexes learn of the values that have become invalid.
        update
            .changes
            .retain(|(_, entry)| entry.as_ref().is_some_and(|entry| entry.value.is_err()));
        self.view.apply(&mut indexes, update);
        self.view.progress.send_modify(|_| {});
        Index { live: self.clone(), state }
    }
}

impl<I: Ord, T, K: Key> Index<I, T, K> {
    /// Yields the keys and values that have `index_key`, in the order of their keys.
    ///
    /// # Errors
    /// After the matches, an [`Error::Value`] for each invalid value of the view.
    pub fn get<Q: Ord + ?Sized>(
        &self,
        index_key: &Q,
    ) -> impl Iterator<Item = Result<(K, Arc<T>), Error>> + use<I, T, K, Q>
    where
        I: Borrow<Q>,
    {
        let IndexEntries { groups, invalid } = self.entries();
        with_errors(groups.get(index_key).into_iter().flatten().map(copied).collect(), invalid)
    }

    /// Yields the keys and values whose index keys are in `range`, ordered by index key.
    ///
    /// # Errors
    /// After the matches, an [`Error::Value`] for each invalid value of the view.
    pub fn range<R: RangeBounds<I>>(
        &self,
        range: R,
    ) -> impl Iterator<Item = Result<(K, Arc<T>), Error>> + use<I, T, K, R> {
        let IndexEntries { groups, invalid } = self.entries();
        with_errors(
            within(&groups, range).flat_map(|(_, group)| group).map(copied).collect(),
            invalid,
        )
    }

    /// Returns the whole index, of one revision, without copying it: for the first few entries of a
    /// large range, or a reverse order. See [`Live::entries`].
    #[must_use]
    pub fn entries(&self) -> IndexEntries<I, T, K> {
        // An update holds this lock until the view and all its indexes have the new revision.
        let _view = self.live.view.read();
        let published = lock(&self.state.published);
        IndexEntries { groups: published.groups.clone(), invalid: published.invalid.clone() }
    }

    /// Returns the view that this is an index of.
    #[must_use]
    pub fn view(&self) -> &Live<T, K> {
        &self.live
    }
}

/// Yields `matches`, and then the errors. Copies only those errors that are asked for.
fn with_errors<M, K: Key>(
    matches: Vec<M>,
    mut invalid: SharedMap<K, Error>,
) -> impl Iterator<Item = Result<M, Error>> {
    matches.into_iter().map(Ok).chain(std::iter::from_fn(move || {
        let (key, error) = invalid.first().map(|(key, error)| (key.clone(), error.clone()))?;
        invalid.remove_mut(&key);
        Some(Err(error))
    }))
}

impl<I: Ord, T, K: Key> IndexEntries<I, T, K> {
    /// Like [`Index::range`], without copying the entries.
    ///
    /// # Errors
    /// As [`Index::range`].
    pub fn range(
        &self,
        range: impl RangeBounds<I>,
    ) -> impl DoubleEndedIterator<Item = Result<(&K, &Arc<T>), Error>> {
        let matches = within(&self.groups, range).flat_map(|(_, group)| group);
        matches.map(Ok).chain(self.invalid.values().cloned().map(Err))
    }

    /// Iterates over the distinct index keys of the valid values, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &I> {
        self.groups.keys()
    }
}

impl<I, T, K> fmt::Debug for IndexEntries<I, T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexEntries").finish_non_exhaustive()
    }
}

impl<I, T, K> Clone for Index<I, T, K> {
    fn clone(&self) -> Self {
        Self { live: self.live.clone(), state: self.state.clone() }
    }
}

impl<I, T, K: Key> fmt::Debug for Index<I, T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.live).finish()
    }
}

impl<I: Ord + Clone + Send + Sync, T: Send + Sync, K: Key> Derived<T, K> for IndexState<I, T, K> {
    fn prepare(&self, update: &mut Update<T, K>) {
        let mut content = lock(&self.prepared);
        if update.is_complete {
            *content = IndexContent { groups: SharedMap::default(), groups_of: [].into() };
        }

        for (key, entry) in &mut update.changes {
            content.remove(key);
            let Some(entry) = entry else { continue };
            let Ok(value) = &entry.value else { continue };

            let stored_key = || key::encode(&self.prefix, key);
            match catch_panic_for(stored_key, "an index function", || Ok((self.derive)(value))) {
                Ok(index_keys) => content.insert(index_keys, key, value),
                Err(error) => entry.value = Err(error.into()),
            }
        }
    }

    fn publish(&self, update: &Update<T, K>, invalid: &SharedMap<K, Error>) {
        let mut content = lock(&self.prepared);
        for (key, _) in update.invalid() {
            content.remove(key);
        }
        *lock(&self.published) =
            IndexEntries { groups: content.groups.clone(), invalid: invalid.clone() };
    }
}

impl<I: Ord + Clone, T, K: Key> IndexContent<I, T, K> {
    fn insert(&mut self, index_keys: Box<[I]>, key: &K, value: &Arc<T>) {
        for index_key in &index_keys {
            let mut group = self.groups.get(index_key).cloned().unwrap_or_default();
            group.insert_mut(key.clone(), value.clone());
            self.groups.insert_mut(index_key.clone(), group);
        }
        self.groups_of.insert(key.clone(), index_keys);
    }

    fn remove(&mut self, key: &K) {
        for index_key in self.groups_of.remove(key).unwrap_or_default() {
            match self.groups.get(&index_key).map(|group| group.remove(key)) {
                Some(rest) if !rest.is_empty() => self.groups.insert_mut(index_key, rest),
                _ => drop(self.groups.remove_mut(&index_key)),
            }
        }
    }
}

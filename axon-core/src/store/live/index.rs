//! Secondary indexes of a live view.

use super::entries::{SharedMap, copied, within};
use super::{Live, Update};
use crate::key::Key;
use crate::runtime::{catch_panic, lock, read_lock, write_lock};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, RwLock};

/// The values of a [`Live`] view, ordered by something that is derived from each of them. Created
/// by [`Live::index`]. Cheap to clone.
///
/// An index exists only in memory, and changes in one step with its view. So no expiry, undo or
/// other writer can leave it stale. It keeps following the store after the [`Live`] is dropped.
pub struct Index<I, T, K = String> {
    live: Live<T, K>,
    state: Arc<IndexState<I, T, K>>,
}

struct IndexState<I, T, K> {
    derive: Box<dyn Fn(&T) -> I + Send + Sync>,
    /// Read and written only while the lock of the view's content is held, so that they agree.
    content: RwLock<IndexContent<I, T, K>>,
}

struct IndexContent<I, T, K> {
    groups: SharedMap<I, IndexGroup<T, K>>,
    /// The group of each key. Deriving it from the old value again might give another result.
    group_of: BTreeMap<K, I>,
}

/// The content of an [`Index`] at one revision. Like [`Entries`](super::Entries), it never changes,
/// and shares its memory with the index.
pub struct IndexEntries<I, T, K = String>(SharedMap<I, IndexGroup<T, K>>);

/// The entries that have the same index key.
enum IndexGroup<T, K> {
    /// The usual case in a unique index, which needs no map of its own.
    One(K, Arc<T>),
    Many(SharedMap<K, Arc<T>>),
}

/// An index with the type of its index keys erased, so that a view can hold several.
pub(super) trait Derived<T, K>: Send + Sync {
    /// Derives the index keys of `update`, and returns a function that stores them. Only that
    /// function runs while the view is locked.
    fn prepare(&self, update: &Update<T, K>) -> Box<dyn FnOnce() + '_>;
}

impl<T: Send + Sync + 'static, K: Key> Live<T, K> {
    /// Creates an index by what `derive` returns for each value. Several values may have the same
    /// index key.
    ///
    /// `derive` is called for all values now, and for each new one before the view shows it, so a
    /// slow function makes the view lag. A value for which it panics is left out of the index, and
    /// a warning is logged.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct User {
    ///     email: String,
    /// }
    ///
    /// let stored = store.typed::<User>("users/").keys::<u64>();
    /// let users = stored.live().await?;
    /// let by_email = users.index(|user| user.email.clone());
    ///
    /// let written = stored.put(7, &User { email: "ada@example.com".into() }).await?;
    /// users.barrier(written.revision).await?;
    /// let (id, _) = by_email.get("ada@example.com").pop().expect("just stored");
    /// assert_eq!(id, 7);
    /// # Ok(()) }
    /// ```
    pub fn index<I>(&self, derive: impl Fn(&T) -> I + Send + Sync + 'static) -> Index<I, T, K>
    where
        I: Ord + Clone + Send + Sync + 'static,
    {
        let content = RwLock::new(IndexContent::new());
        let state = Arc::new(IndexState { derive: Box::new(derive), content });

        // Updates take this lock too, so none falls between filling and registering the index.
        let mut indexes = lock(&self.view.indexes);
        for (key, value) in self.entries().iter() {
            let entry = state.entry(value);
            write_lock(&state.content).set(key.clone(), entry);
        }
        indexes.push(Arc::downgrade(&state) as _);

        Index { live: self.clone(), state }
    }
}

impl<I: Ord, T, K: Key> Index<I, T, K> {
    /// Returns the keys and values that have `index_key`, in the order of their keys.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, index_key: &Q) -> Vec<(K, Arc<T>)>
    where
        I: Borrow<Q>,
    {
        copied(self.entries().0.get(index_key).into_iter().flat_map(IndexGroup::iter))
    }

    /// Returns the keys and values whose index keys are in `range`, ordered by index key.
    #[must_use]
    pub fn range(&self, range: impl RangeBounds<I>) -> Vec<(K, Arc<T>)> {
        copied(self.entries().range(range))
    }

    /// Returns the whole index, of one revision, without copying it: for the first few entries of a
    /// large range, or a reverse order. See [`Live::entries`].
    #[must_use]
    pub fn entries(&self) -> IndexEntries<I, T, K> {
        // An update holds this lock until the view and all its indexes have the new revision.
        let _view = self.live.view.read();
        IndexEntries(read_lock(&self.state.content).groups.clone())
    }

    /// Returns the view that this is an index of.
    #[must_use]
    pub fn view(&self) -> &Live<T, K> {
        &self.live
    }
}

impl<I: Ord, T, K: Key> IndexEntries<I, T, K> {
    /// Iterates over the keys and values whose index keys are in `range`, ordered by index key.
    pub fn range(
        &self,
        range: impl RangeBounds<I>,
    ) -> impl DoubleEndedIterator<Item = (&K, &Arc<T>)> {
        within(&self.0, range).flat_map(|(_, group)| group.iter())
    }

    /// Iterates over the distinct index keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &I> {
        self.0.keys()
    }
}

impl<I, T, K> fmt::Debug for IndexEntries<I, T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexEntries").finish_non_exhaustive()
    }
}

impl<T, K: Key> IndexGroup<T, K> {
    fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &Arc<T>)> {
        let one = if let Self::One(key, value) = self { Some((key, value)) } else { None };
        let many = if let Self::Many(map) = self { Some(map) } else { None };
        one.into_iter().chain(many.into_iter().flatten())
    }

    fn with(&self, key: K, value: Arc<T>) -> Self {
        let mut map = match self {
            Self::One(key, value) => SharedMap::default().insert(key.clone(), value.clone()),
            Self::Many(map) => map.clone(),
        };
        map.insert_mut(key, value);
        Self::Many(map)
    }

    /// Returns the group without `key`, which it must have; `None` if nothing is left.
    fn without(&self, key: &K) -> Option<Self> {
        match self {
            Self::Many(map) if map.size() > 1 => Some(Self::Many(map.remove(key))),
            _ => None,
        }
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

impl<I, T, K> IndexState<I, T, K> {
    /// Returns `value` with its index key, unless deriving that panics.
    fn entry(&self, value: &Arc<T>) -> Option<(I, Arc<T>)> {
        match catch_panic("an index function", || Ok((self.derive)(value))) {
            Ok(index_key) => Some((index_key, value.clone())),
            Err(panic) => {
                tracing::warn!("{panic}; the value is omitted from the index");
                None
            }
        }
    }
}

impl<I, T, K> Derived<T, K> for IndexState<I, T, K>
where
    I: Ord + Clone + Send + Sync,
    T: Send + Sync,
    K: Key,
{
    fn prepare(&self, update: &Update<T, K>) -> Box<dyn FnOnce() + '_> {
        let mut entries = Vec::new();
        for change in &update.changes {
            if let Some(key) = &change.key {
                let entry = change.valid_value().and_then(|stored| self.entry(&stored.value));
                entries.push((key.clone(), entry));
            }
        }

        let set_all = |content: &mut IndexContent<I, T, K>| {
            for (key, entry) in entries {
                content.set(key, entry);
            }
        };
        if !update.is_complete {
            return Box::new(move || set_all(&mut write_lock(&self.content)));
        }

        // A whole new content can be built before the lock that readers need is taken.
        let mut replacement = IndexContent::new();
        set_all(&mut replacement);
        Box::new(move || *write_lock(&self.content) = replacement)
    }
}

impl<I: Ord + Clone, T, K: Key> IndexContent<I, T, K> {
    fn new() -> Self {
        Self { groups: SharedMap::default(), group_of: BTreeMap::new() }
    }

    /// Moves `key` to the group of `entry`; with `None`, removes it.
    fn set(&mut self, key: K, entry: Option<(I, Arc<T>)>) {
        if let Some(old) = self.group_of.remove(&key) {
            if let Some(rest) = self.groups.get(&old).and_then(|group| group.without(&key)) {
                self.groups.insert_mut(old, rest);
            } else {
                self.groups.remove_mut(&old);
            }
        }

        if let Some((index_key, value)) = entry {
            self.group_of.insert(key.clone(), index_key.clone());
            let group = match self.groups.get(&index_key) {
                Some(group) => group.with(key, value),
                None => IndexGroup::One(key, value),
            };
            self.groups.insert_mut(index_key, group);
        }
    }
}

//! Secondary indexes of a live view.

use super::{Live, Update};
use crate::key::Key;
use crate::runtime::{catch_panic, lock, read_lock, write_lock};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, RwLock};

/// The entries of a view by their index keys.
type Groups<I, T, K> = BTreeMap<I, BTreeMap<K, Arc<T>>>;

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
    /// Copied on write while a reader has it.
    groups: Arc<Groups<I, T, K>>,
    /// The group of each key. Deriving it from the old value again might give another result.
    group_of: BTreeMap<K, I>,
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
    /// `derive` is called for all values now, and for each new one in the task that follows the
    /// store, so it must be quick. A value for which it panics is left out of the index, and a
    /// warning is logged.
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

impl<I: Ord, T, K: Clone> Index<I, T, K> {
    /// Returns the keys and values that have `index_key`, in the order of their keys.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, index_key: &Q) -> Vec<(K, Arc<T>)>
    where
        I: Borrow<Q>,
    {
        self.read(|groups| copied(groups.get(index_key)))
    }

    /// Returns the keys and values whose index keys are in `range`, ordered by index key.
    #[must_use]
    pub fn range(&self, range: impl RangeBounds<I>) -> Vec<(K, Arc<T>)> {
        self.read(|groups| {
            // `BTreeMap::range` panics if the range ends before its start, so pass only the start.
            let from_start = groups.range((range.start_bound(), Bound::Unbounded));
            let within = from_start.take_while(|(index_key, _)| range.contains(index_key));
            copied(within.map(|(_, group)| group))
        })
    }

    /// Returns the whole index, of one revision, without copying it: for the first few entries of a
    /// large range, or a reverse order. See [`Live::entries`].
    #[must_use]
    pub fn entries(&self) -> Arc<Groups<I, T, K>> {
        self.read(Arc::clone)
    }

    /// Returns the view that this is an index of.
    #[must_use]
    pub fn view(&self) -> &Live<T, K> {
        &self.live
    }

    fn read<R>(&self, read: impl FnOnce(&Arc<Groups<I, T, K>>) -> R) -> R {
        // An update holds this lock until the view and all its indexes have the new revision.
        let _view = self.live.view.read();
        read(&read_lock(&self.state.content).groups)
    }
}

fn copied<'a, T: 'a, K: Clone + 'a>(
    groups: impl IntoIterator<Item = &'a BTreeMap<K, Arc<T>>>,
) -> Vec<(K, Arc<T>)> {
    groups.into_iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl<I, T, K> Clone for Index<I, T, K> {
    fn clone(&self) -> Self {
        Self { live: self.live.clone(), state: self.state.clone() }
    }
}

impl<I, T, K> fmt::Debug for Index<I, T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Index").field(&self.live).finish()
    }
}

impl<I, T, K> IndexState<I, T, K> {
    /// Returns `value` with its index key, unless deriving that panics.
    fn entry(&self, value: &Arc<T>) -> Option<(I, Arc<T>)> {
        match catch_panic("the function of an index", || Ok((self.derive)(value))) {
            Ok(index_key) => Some((index_key, value.clone())),
            Err(panic) => {
                tracing::warn!("{panic}; the index leaves the value out");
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
                let entry = change.valid_value().and_then(|value| self.entry(value));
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
        Self { groups: Arc::default(), group_of: BTreeMap::new() }
    }

    /// Moves `key` to the group of `entry`; with `None`, removes it.
    fn set(&mut self, key: K, entry: Option<(I, Arc<T>)>) {
        let groups = Arc::make_mut(&mut self.groups);

        if let Some(old) = self.group_of.remove(&key)
            && let Some(group) = groups.get_mut(&old)
        {
            group.remove(&key);
            if group.is_empty() {
                groups.remove(&old);
            }
        }

        if let Some((index_key, value)) = entry {
            self.group_of.insert(key.clone(), index_key.clone());
            groups.entry(index_key).or_default().insert(key, value);
        }
    }
}

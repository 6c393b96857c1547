//! Elections: one of several processes leads. An election is a lock with a value (`queue.rs`).

use super::queue::{self, LockKeyEdit, QueueHead, QueueRequest};
use super::{Lease, LockGuard, Store, Watcher};
use crate::error::Error;
use crate::types::{KeyValue, LeaseId, Revision, key_bytes};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use std::ops::Deref;
use std::time::Duration;
use tokio::time::sleep;

/// How often an observer looks for a first candidate, if it cannot watch for one.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An election: a queue of candidates, the first of which leads. Created by [`Store::election`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::Op;
///
/// let election = store.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:80").await?;
/// assert_eq!(election.leader().await?.expect("there is one").value, "10.0.0.7:80");
/// // Applied only while this process leads.
/// assert!(leadership.txn().then([Op::put("plan", "v1")]).commit().await?.succeeded);
/// leadership.resign().await?;
/// assert_eq!(election.leader().await?, None);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nobody campaigns until you call `run` or `campaign`"]
pub struct Election {
    pub(super) request: QueueRequest,
}

impl Store {
    /// Returns the election `name`.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election { request: QueueRequest::new(self, name) }
    }
}

impl Election {
    /// Sets how long a leader that has died or whose runtime hangs stays the leader: at least 1 s, default 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request.ttl = ttl;
        self
    }

    /// Lets this process campaign with `lease`, so that both are lost together. By default each
    /// campaign has its own lease.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.request.lease = Some(lease.clone());
        self
    }

    /// Like [`lease`](Self::lease), but with etcd's rule: all requests with this lease share one
    /// lock key, and do not exclude each other.
    pub fn reentrant(mut self, lease: &Lease) -> Self {
        self.request.is_reentrant = true;
        self.lease(lease)
    }

    /// Waits until this process leads. Everybody who observes the election gets `value`, such as an
    /// address.
    ///
    /// A campaign can be [repeated](Store::lock) like a lock. Only the attempt
    /// that creates the candidate stores its value. A change of that value counts as another
    /// attempt, so [resign](Leadership::resign) instead of dropping such a leadership.
    ///
    /// Cancel safe: dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Rejection::TooLarge`](crate::Rejection::TooLarge); and as
    /// [`Store::put`].
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Leadership, Error> {
        self.request.clone().acquire(value.into(), None).await.map(LockGuard).map(Leadership)
    }

    /// Campaigns like [`campaign`](Self::campaign), but waits at most for `wait`.
    ///
    /// Cancel safe: dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// [`Error::Held`] if somebody else still leads; and as [`campaign`](Self::campaign).
    pub async fn campaign_within(
        &self,
        value: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Leadership, Error> {
        self.request.clone().acquire(value.into(), Some(wait)).await.map(LockGuard).map(Leadership)
    }

    /// Returns the leader: a key with its `value`, its token (`create_revision`) and its `lease`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        let head = queue::head(&self.request.store, &self.request.name).await?;
        Ok(head.lock_key)
    }

    /// Returns the leader and the candidates after it, in their order.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge) if their keys and values exceed 4 MiB;
    /// and as [`Store::get`].
    pub async fn candidates(&self) -> Result<Vec<KeyValue>, Error> {
        queue::lock_keys_with_values(&self.request.store, &self.request.name).await
    }

    /// Changes the value of the candidate with `token`, whichever process it is.
    ///
    /// Not cancel safe: if the future is dropped, the value may still change.
    ///
    /// # Errors
    /// [`Error::NotHeld`]; and as [`Store::put`].
    pub async fn proclaim(
        &self,
        token: Revision,
        value: impl Into<Bytes>,
    ) -> Result<Revision, Error> {
        let edit = LockKeyEdit::SetValue(value.into());
        queue::edit_lock_key(&self.request.store, &self.request.name, token, edit).await
    }

    /// Withdraws the candidate with `token`, whichever process it is. If its lease was created for
    /// the campaign, the lease ends too.
    ///
    /// Not cancel safe: if the future is dropped, the candidate may still be withdrawn.
    ///
    /// # Errors
    /// [`Error::NotHeld`]; and as [`Store::put`].
    pub async fn withdraw(&self, token: Revision) -> Result<(), Error> {
        self.request.store.unlock(&self.request.name, token).await
    }

    /// Returns the leader, then each change of the leader or its value. `None` means that nobody
    /// leads. A slow reader may miss a leader in between, but never the latest one.
    ///
    /// # Errors
    /// The stream ends after an error of [`Store::get`] or of [`Watcher`]. Call this again to
    /// continue.
    #[must_use]
    pub fn observe(&self) -> BoxStream<'static, Result<Option<KeyValue>, Error>> {
        let observer = LeaderObserver { election: self.clone(), last: None, has_seen_data: false };
        Box::pin(stream::try_unfold(observer, |mut observer| async move {
            let leader = observer.next().await?;
            Ok(Some((leader, observer)))
        }))
    }
}

/// The state of [`Election::observe`]. It keeps neither a value nor a watch between two calls, so
/// an observer that is not polled takes almost no memory.
struct LeaderObserver {
    election: Election,
    /// The leader that was returned last; `None` before the first call.
    last: Option<Seen>,
    /// Whether ordinary data is written below the election's name. A watch for candidates would
    /// receive all of that data, so the observer polls instead.
    has_seen_data: bool,
}

/// Distinguishes a leader from other leaders, and from itself with another value.
#[derive(PartialEq, Eq)]
enum Seen {
    Nobody,
    Leader { token: Revision, mod_revision: Revision },
}

impl Seen {
    fn of(leader: Option<&KeyValue>) -> Self {
        match leader {
            Some(leader) => {
                Self::Leader { token: leader.create_revision, mod_revision: leader.mod_revision }
            }
            None => Self::Nobody,
        }
    }
}

impl LeaderObserver {
    /// Waits until the leader differs from the one that was returned last, and returns it.
    async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        let QueueRequest { store, name, .. } = &self.election.request;
        loop {
            let QueueHead { lock_key: leader, revision } = queue::head(store, name).await?;
            let seen = Some(Seen::of(leader.as_ref()));
            if self.last != seen {
                self.last = seen;
                return Ok(leader);
            }

            // While there is a leader, only a change of its own key matters. Without one, any new
            // key below the name may be a candidate.
            let is_leaderless = leader.is_none();
            let watch = match leader {
                Some(leader) => store.watch(key_bytes(leader.key)),
                None if self.has_seen_data => {
                    // The block delays creating the timer until it is in the store's runtime.
                    store.runtime().run(async { sleep(POLL_INTERVAL).await }).await;
                    continue;
                }
                None => store.prefix([name, &b"/"[..]].concat()).watch(),
            };

            // Wait for a change after the revision that was read. If that revision is compacted by
            // now, read the queue again.
            let changes = match watch.from(revision.next()).start().await {
                Ok(watcher) => next_changes(watcher).await?,
                Err(Error::Compacted { .. }) => continue,
                Err(error) => return Err(error),
            };
            let has_only_candidates = changes.iter().all(WatchChange::stores_lock_key);
            if is_leaderless && !has_only_candidates {
                self.has_seen_data = true;
            }
        }
    }
}

/// Waits for the next changes. Returns none if `watcher` may have missed some.
async fn next_changes(mut watcher: Watcher) -> Result<Vec<WatchChange>, Error> {
    loop {
        match watcher.next().await.ok_or(Error::ShutDown)?? {
            WatchEvent::Batch { changes, .. } => return Ok(changes),
            WatchEvent::Resync { .. } => return Ok(Vec::new()),
            WatchEvent::Progress { .. } => {}
        }
    }
}

/// The leadership that this process has. Dropping it resigns in the background. If the process dies
/// instead, the next candidate leads after the [`ttl`](Election::ttl).
///
/// It dereferences to a [`LockGuard`], which has the fencing token and reports the loss of the
/// leadership.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(LockGuard);

impl Deref for Leadership {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.0
    }
}

impl From<Leadership> for LockGuard {
    fn from(leadership: Leadership) -> Self {
        leadership.0
    }
}

impl Leadership {
    /// Changes the value that observers get.
    ///
    /// Not cancel safe: if the future is dropped, the value may still change.
    ///
    /// # Errors
    /// [`Error::NotHeld`] if this process does not lead any more; and as [`Store::put`].
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<Revision, Error> {
        let LockGuard(lock_key) = &self.0;
        lock_key.set_value(value.into()).await
    }

    /// Resigns, and returns once the next candidate can lead.
    ///
    /// Cancel safe: if the future is dropped, the leadership ends in the background.
    ///
    /// # Errors
    /// As [`Store::put`]. The leadership then ends in the background, or after its time to live.
    pub async fn resign(self) -> Result<(), Error> {
        self.0.release().await
    }

    /// Gives up this handle without resigning, and returns the leadership's lease. Somebody else
    /// must keep that lease alive from then on.
    #[must_use]
    pub fn detach(self) -> LeaseId {
        self.0.detach()
    }
}

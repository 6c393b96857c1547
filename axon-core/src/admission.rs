//! Admission control: bounds the writes that a replica has in flight, fairly between tenants.
//!
//! Every replica applies the commands of all users one after the other. A write waits for all that
//! precede it in the log, so their cost must be bounded before they get there. What a command costs
//! is known only afterwards, but it cannot exceed its cost limit
//! ([`meter`](crate::machine::meter)).
//!
//! * A command first gets a small cost limit, which is enough for nearly all commands. One that
//!   exceeds it is proposed again with eight times as much, up to the highest cost.
//! * Small, medium and costly commands each have a [`PriorityClass`], which bounds the sum of their
//!   cost limits in flight. So the work ahead of a write is bounded, however many tenants there
//!   are.
//! * A cost limit has a minimum, and grows with the size of its command. So that sum also bounds
//!   the number of commands in flight, and their bytes.
//! * When a class is full, it serves the waiting [tenants](Tenant) round-robin.
//! * A pause follows each costly command, so that the replicas have time for cheaper ones.
//! * A command counts until it has ended, even if its caller is gone.
//!
//! The leader may still delay an admitted write, for reasons that only the leader knows: a majority
//! is low on disk space, or a checkpoint has fallen behind (`raft/leader_writer.rs`).

use crate::error::Error;
use crate::runtime::{self, KeyedMutex, lock};
use crate::sizes::Sizes;
use crate::store::Deadline;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// The first cost limit for each byte of a command: enough to store it, and to return as much.
const BYTE_COST_LIMIT: u64 = 6;
/// The factor from one cost limit to the next. It keeps the work of failed attempts a small share.
const GROWTH: u64 = 8;

/// The most writes of a server's client that may wait in one class.
const QUEUED_WRITES_MAX: usize = 4_096;

/// The longest pause after costly commands.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Returns the first cost limit of a command that has `bytes`, and `parts` operations and compares.
pub(crate) fn first_cost_limit(bytes: usize, parts: usize) -> u64 {
    let Sizes { part_cost_limit, cost_max, .. } = Sizes::current();

    // The command itself counts as one more part.
    let cost_limit = BYTE_COST_LIMIT * bytes as u64 + part_cost_limit * (parts.max(1) as u64 + 1);
    cost_limit.min(cost_max)
}

/// Returns the cost limit after one that was `exceeded`; `None` if that was the highest.
pub(crate) fn next_cost_limit(exceeded: u64) -> Option<u64> {
    let cost_max = Sizes::current().cost_max;
    (exceeded < cost_max).then(|| (exceeded.max(1) * GROWTH).min(cost_max))
}

/// Who gets a share of the writes in flight.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Tenant {
    User(Arc<str>),
    /// Everybody without a user at this address.
    Address(IpAddr),
    /// The replica itself, or the service that holds it, which may write for a user or an address.
    Local(Option<Arc<str>>),
}

impl Tenant {
    /// Returns the tenant of a server's client.
    pub(crate) fn of(user: Option<Arc<str>>, address: Option<IpAddr>) -> Self {
        match (user, address) {
            (Some(user), _) => Self::User(user),
            (None, Some(address)) => Self::Address(address),
            (None, None) => Self::Local(None),
        }
    }

    /// Returns the tenant of a write that the service makes for a user or an address.
    pub(crate) fn local(user: Option<Arc<str>>, address: Option<IpAddr>) -> Self {
        Self::Local(user.or_else(|| Some(address?.to_string().into())))
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) | Self::Local(Some(user)) => user.fmt(f),
            Self::Address(address) => address.fmt(f),
            Self::Local(None) => f.write_str("local"),
        }
    }
}

/// A class of commands. Small ones do not wait in line behind large ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PriorityClass {
    Small,
    Medium,
    Costly,
}

impl PriorityClass {
    const ALL: [Self; 3] = [Self::Small, Self::Medium, Self::Costly];

    fn of(cost_limit: u64) -> Self {
        let Sizes { small_cost_limit_max, medium_cost_limit_max, .. } = Sizes::current();
        if cost_limit <= small_cost_limit_max {
            Self::Small
        } else if cost_limit <= medium_cost_limit_max {
            Self::Medium
        } else {
            Self::Costly
        }
    }

    /// Returns the sum of the cost limits that it may have in flight.
    fn capacity(self) -> u64 {
        match self {
            Self::Small | Self::Medium => Sizes::current().class_capacity,
            Self::Costly => Sizes::current().cost_max,
        }
    }
}

/// The capacity of one [`PriorityClass`], and the writes that wait for it.
struct FairQueue {
    /// One permit for each unit of cost limit.
    capacity: Arc<Semaphore>,
    /// Lets only one write of each tenant wait for `capacity`.
    tenants: KeyedMutex<Tenant>,
}

/// Admits the writes of one replica.
pub(crate) struct Admission {
    queues: [FairQueue; PriorityClass::ALL.len()],
    /// The end of the pause after the last costly commands.
    resume_at: Arc<Mutex<Option<Instant>>>,
}

impl Admission {
    pub(crate) fn new() -> Self {
        let queues = PriorityClass::ALL.map(|class| FairQueue {
            capacity: Arc::new(Semaphore::new(class.capacity() as usize)),
            tenants: KeyedMutex::default(),
        });
        Self { queues, resume_at: Arc::default() }
    }

    /// Waits until `tenant` may propose a command with `cost_limit`. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the tenant's queue is full, or shortly before the deadline.
    pub(crate) async fn admit(
        &self,
        tenant: &Tenant,
        cost_limit: u64,
        deadline: Deadline,
    ) -> Result<AdmissionPermit, Error> {
        let class = PriorityClass::of(cost_limit);
        let queue = &self.queues[class as usize];
        let queued = queue.tenants.queue_len(tenant);
        let permits = cost_limit as u32;

        // Nearly all writes need not wait, and so need no timer. A costly one may have to pause.
        if class != PriorityClass::Costly
            && queued == 0
            && let Ok(permit) = queue.capacity.clone().try_acquire_many_owned(permits)
        {
            return Ok(AdmissionPermit { _pause: None, _cost_limit: permit });
        }

        // The service that holds the replica bounds its own calls, so they may all wait.
        if queued >= QUEUED_WRITES_MAX && !matches!(tenant, Tenant::Local(_)) {
            return Err(Error::queue_full());
        }

        let waiting = self.wait(tenant, class, permits);
        Box::pin(timeout(deadline.left_to_queue(), waiting)).await.map_err(|_| Error::queue_full())
    }

    /// Waits for the tenant's earlier writes, for capacity in `class`, and for the pause after
    /// costly commands.
    async fn wait(&self, tenant: &Tenant, class: PriorityClass, permits: u32) -> AdmissionPermit {
        let queue = &self.queues[class as usize];
        let _first_of_tenant = queue.tenants.lock(tenant.clone()).await;
        let acquiring = queue.capacity.clone().acquire_many_owned(permits);
        let permit = acquiring.await.expect("the semaphore is never closed");
        if class != PriorityClass::Costly {
            return AdmissionPermit { _pause: None, _cost_limit: permit };
        }

        let resume_at = *lock(&self.resume_at);
        if let Some(resume_at) = resume_at
            && resume_at > runtime::now()
        {
            tokio::time::sleep_until(resume_at).await;
        }

        let share = f64::from(permits) / Sizes::current().cost_max as f64;
        let pause = Pause { resume_at: self.resume_at.clone(), share, began: runtime::now() };
        AdmissionPermit { _pause: Some(pause), _cost_limit: permit }
    }
}

/// The admission of a command. Keep it until the command has ended, even if its caller is gone.
pub(crate) struct AdmissionPermit {
    /// Dropped first, so that the next costly command sees the pause.
    _pause: Option<Pause>,
    _cost_limit: OwnedSemaphorePermit,
}

/// Times a costly command. When it is dropped, further costly commands pause for as long as this
/// one has taken, weighted by its share.
struct Pause {
    resume_at: Arc<Mutex<Option<Instant>>>,
    /// The command's share of the bound for all costly commands, from 0 to 1.
    share: f64,
    began: Instant,
}

impl Drop for Pause {
    fn drop(&mut self) {
        let now = runtime::now();
        let pause = (now - self.began).mul_f64(self.share);

        // Pauses add up: this one begins when the current one ends.
        let resume_at = &mut *lock(&self.resume_at);
        let begins = resume_at.unwrap_or(now).max(now);
        *resume_at = Some((begins + pause).min(now + PAUSE_MAX));
    }
}

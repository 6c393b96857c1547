//! Limits the cost of the writes in flight, so that one tenant cannot hold up all others.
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
//! * When a class is full, [tenants](Tenant) take turns in it.
//! * A pause follows each costly command, which leaves the replicas to the other classes.
//! * A command counts until it has ended, even if its caller is gone.

use crate::error::Error;
use crate::runtime::{self, lock};
use crate::sizes::Sizes;
use crate::store::Deadline;
use crate::types::SessionId;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The first cost limit for each byte of a command: enough to store it, and to return as much.
const BYTE_COST_LIMIT: u64 = 6;
/// The factor from one cost limit to the next. It keeps the work of failed attempts a small share.
const GROWTH: u64 = 8;

/// The most writes of one tenant that are in flight or wait.
const TENANT_WRITES_MAX: usize = SessionId::WINDOW as usize;
/// Idle tenants are forgotten when there are more than this many.
const IDLE_TENANTS_MAX: usize = 1024;

/// The longest pause after costly commands.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a caller should wait after [`Error::Overloaded`].
const RETRY_AFTER: Duration = Duration::from_millis(100);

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
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tenant {
    User(Arc<str>),
    /// Everybody without a user at this address.
    Address(IpAddr),
    /// The replica itself, and the service that holds it.
    Local,
}

impl Tenant {
    pub(crate) fn of(user: Option<Arc<str>>, address: Option<IpAddr>) -> Self {
        match (user, address) {
            (Some(user), _) => Self::User(user),
            (None, Some(address)) => Self::Address(address),
            (None, None) => Self::Local,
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

/// A tenant's lock for each class. A command holds it while it waits, so that the tenant has only
/// one command in the class's queue. Each of the tenant's writes holds a reference, which counts
/// it.
type Turns = [tokio::sync::Mutex<()>; PriorityClass::ALL.len()];

/// Admits the writes of one replica.
pub(crate) struct Limiter {
    tenants: Mutex<BTreeMap<Tenant, Arc<Turns>>>,
    /// For each class, one permit for each unit of cost limit.
    classes: [Arc<Semaphore>; PriorityClass::ALL.len()],
    /// The end of the pause after the last costly commands.
    resume_at: Arc<Mutex<Option<Instant>>>,
}

impl Limiter {
    pub(crate) fn new() -> Self {
        let classes =
            PriorityClass::ALL.map(|class| Arc::new(Semaphore::new(class.capacity() as usize)));
        Self { tenants: Mutex::default(), classes, resume_at: Arc::default() }
    }

    /// Returns the share of `tenant` for one write, unless too many of its writes are pending.
    pub(crate) fn share(&self, tenant: Tenant) -> Result<Share<'_>, Error> {
        let mut tenants = lock(&self.tenants);

        // The map holds one reference to a tenant's turns, and each of its writes holds another.
        if tenants.len() > IDLE_TENANTS_MAX && !tenants.contains_key(&tenant) {
            tenants.retain(|_, turns| Arc::strong_count(turns) > 1);
        }

        let turns = tenants.entry(tenant).or_default();
        if Arc::strong_count(turns) > TENANT_WRITES_MAX {
            return Err(Error::Overloaded { retry_after: RETRY_AFTER });
        }
        Ok(Share { limiter: self, turns: turns.clone() })
    }

    fn semaphore(&self, class: PriorityClass) -> Arc<Semaphore> {
        self.classes[class as usize].clone()
    }
}

/// A tenant's access to the limiter, for one write.
pub(crate) struct Share<'a> {
    limiter: &'a Limiter,
    turns: Arc<Turns>,
}

impl Share<'_> {
    /// Waits until a command with `cost_limit` may be proposed. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Overloaded`] at the deadline.
    pub(crate) async fn admit(&self, cost_limit: u64, deadline: Deadline) -> Result<Permit, Error> {
        let class = PriorityClass::of(cost_limit);
        let permits = cost_limit as u32;

        // Nearly all writes need not wait, and so need no timer. A costly one may have to pause.
        if class != PriorityClass::Costly
            && let Ok(_turn) = self.turns[class as usize].try_lock()
            && let Ok(permit) = self.limiter.semaphore(class).try_acquire_many_owned(permits)
        {
            return Ok(Permit { _pause: None, _cost_limit: permit });
        }

        let waiting = tokio::time::timeout(deadline.left(), self.take_turn(class, permits));
        Box::pin(waiting).await.map_err(|_| Error::Overloaded { retry_after: RETRY_AFTER })
    }

    /// Waits for the tenant's turn, for room in `class`, and for the pause after costly commands.
    async fn take_turn(&self, class: PriorityClass, permits: u32) -> Permit {
        let _turn = self.turns[class as usize].lock().await;
        let acquiring = self.limiter.semaphore(class).acquire_many_owned(permits);
        let permit = acquiring.await.expect("the semaphore is never closed");
        if class != PriorityClass::Costly {
            return Permit { _pause: None, _cost_limit: permit };
        }

        let resume_at = *lock(&self.limiter.resume_at);
        if let Some(resume_at) = resume_at
            && resume_at > runtime::now()
        {
            tokio::time::sleep_until(resume_at).await;
        }

        let share = f64::from(permits) / Sizes::current().cost_max as f64;
        let pause =
            Pause { resume_at: self.limiter.resume_at.clone(), share, began: runtime::now() };
        Permit { _pause: Some(pause), _cost_limit: permit }
    }
}

/// The admission of a command. Keep it until the command has ended, even if its caller is gone.
pub(crate) struct Permit {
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

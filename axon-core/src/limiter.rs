//! Limits the cost of the writes in flight, so that one tenant cannot hold up all others.
//!
//! Every replica applies the commands of all users one after the other. A write waits for all that
//! precede it in the log, so their cost must be bounded before they get there. What a command costs
//! is known only afterwards, but it cannot exceed its allowance ([`meter`](crate::machine::meter)).
//!
//! * A command first gets a small allowance, which is enough for nearly all commands. One that
//!   exceeds it is proposed again with eight times as much, up to the highest cost.
//! * Small, medium and costly commands each have a [`Lane`], which bounds the sum of their
//!   allowances in flight. So the work ahead of a write is bounded, however many tenants there are.
//! * When a lane is full, [tenants](Tenant) take turns in it.
//! * A pause follows each costly command, which leaves the replicas to the other lanes.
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

/// The first allowance for each byte of a command: enough to store it, and to return as much.
const BYTE_ALLOWANCE: u64 = 6;
/// The factor from one allowance to the next. It keeps the work of failed attempts a small share.
const GROWTH: u64 = 8;

/// The most writes of one tenant that are in flight or wait.
const TENANT_WRITES_MAX: usize = SessionId::WINDOW as usize;
/// Idle tenants are forgotten when there are more than this many.
const IDLE_TENANTS_MAX: usize = 1024;

/// The longest pause after costly commands.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a caller should wait after [`Error::Overloaded`].
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Returns the first allowance of a command that has `bytes`, and `parts` operations and compares.
pub(crate) fn first_allowance(bytes: usize, parts: usize) -> u64 {
    let Sizes { part_allowance, cost_max, .. } = Sizes::current();

    // The command itself counts as one more part.
    let allowance = BYTE_ALLOWANCE * bytes as u64 + part_allowance * (parts.max(1) as u64 + 1);
    allowance.min(cost_max)
}

/// Returns the allowance after one that was `exceeded`; `None` if that was the highest.
pub(crate) fn next_allowance(exceeded: u64) -> Option<u64> {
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
enum Lane {
    Small,
    Medium,
    Costly,
}

impl Lane {
    const ALL: [Self; 3] = [Self::Small, Self::Medium, Self::Costly];

    fn of(allowance: u64) -> Self {
        let Sizes { small_allowance_max, medium_allowance_max, .. } = Sizes::current();
        if allowance <= small_allowance_max {
            Self::Small
        } else if allowance <= medium_allowance_max {
            Self::Medium
        } else {
            Self::Costly
        }
    }

    /// Returns the sum of the allowances that it may have in flight.
    fn capacity(self) -> u64 {
        match self {
            Self::Small | Self::Medium => Sizes::current().lane_allowance,
            Self::Costly => Sizes::current().cost_max,
        }
    }
}

/// A tenant's lock for each lane. A command holds it while it waits, so that the tenant has only
/// one command in the lane's queue. Each of the tenant's writes holds a reference, which counts it.
type Turns = [tokio::sync::Mutex<()>; Lane::ALL.len()];

/// Admits the writes of one replica.
pub(crate) struct Limiter {
    tenants: Mutex<BTreeMap<Tenant, Arc<Turns>>>,
    /// For each lane, one permit for each unit of allowance.
    lanes: [Arc<Semaphore>; Lane::ALL.len()],
    /// The end of the pause after the last costly commands.
    resume_at: Arc<Mutex<Option<Instant>>>,
}

impl Limiter {
    pub(crate) fn new() -> Self {
        let lanes = Lane::ALL.map(|lane| Arc::new(Semaphore::new(lane.capacity() as usize)));
        Self { tenants: Mutex::default(), lanes, resume_at: Arc::default() }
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

    fn semaphore(&self, lane: Lane) -> Arc<Semaphore> {
        self.lanes[lane as usize].clone()
    }
}

/// A tenant's access to the limiter, for one write.
pub(crate) struct Share<'a> {
    limiter: &'a Limiter,
    turns: Arc<Turns>,
}

impl Share<'_> {
    /// Waits until a command with `allowance` may be proposed. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Overloaded`] at the deadline.
    pub(crate) async fn admit(&self, allowance: u64, deadline: Deadline) -> Result<Permit, Error> {
        let lane = Lane::of(allowance);
        let permits = allowance as u32;

        // Nearly all writes need not wait, and so need no timer. A costly one may have to pause.
        if lane != Lane::Costly
            && let Ok(_turn) = self.turns[lane as usize].try_lock()
            && let Ok(permit) = self.limiter.semaphore(lane).try_acquire_many_owned(permits)
        {
            return Ok(Permit { _pause: None, _allowance: permit });
        }

        let waiting = tokio::time::timeout(deadline.left(), self.take_turn(lane, permits));
        Box::pin(waiting).await.map_err(|_| Error::Overloaded { retry_after: RETRY_AFTER })
    }

    /// Waits for the tenant's turn, for room in `lane`, and for the pause after costly commands.
    async fn take_turn(&self, lane: Lane, permits: u32) -> Permit {
        let _turn = self.turns[lane as usize].lock().await;
        let acquiring = self.limiter.semaphore(lane).acquire_many_owned(permits);
        let permit = acquiring.await.expect("the semaphore is never closed");
        if lane != Lane::Costly {
            return Permit { _pause: None, _allowance: permit };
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
        Permit { _pause: Some(pause), _allowance: permit }
    }
}

/// The admission of a command. Keep it until the command has ended, even if its caller is gone.
pub(crate) struct Permit {
    /// Dropped first, so that the next costly command sees the pause.
    _pause: Option<Pause>,
    _allowance: OwnedSemaphorePermit,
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

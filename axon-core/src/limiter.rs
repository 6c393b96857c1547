//! Limits the cost of the writes in flight, so that the writes of one tenant cannot hold up all others.
//!
//! Every replica applies the commands of all users one after the other. A write waits for all that are
//! before it in the log, so their cost must be bounded before they get there. What a command costs is
//! known only afterwards; but it cannot exceed its allowance (see [`meter`](crate::machine::meter)).
//!
//! * A command first gets a small allowance, which is enough for nearly all of them. One that exceeds it
//!   is proposed again with a higher one.
//! * The sum of the allowances in flight is bounded for each [`Tenant`].
//! * *Costly* commands, which have the highest allowances, share one bound instead. Tenants take turns, and a
//!   pause follows each command.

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
/// The factor from one allowance to the next. A failed attempt wastes at most this share of the next.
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

/// Admits the writes of one replica.
pub(crate) struct Limiter {
    tenants: Mutex<BTreeMap<Tenant, Arc<TenantLimits>>>,
    /// One permit for each unit of allowance of the costly commands in flight.
    costly: Arc<Semaphore>,
    /// The end of the pause after the last costly commands.
    resume_at: Arc<Mutex<Option<Instant>>>,
}

/// The bounds on what one tenant has in flight.
struct TenantLimits {
    /// One permit for each unit of allowance of the other commands in flight.
    ordinary: Arc<Semaphore>,
    /// Held while a costly command waits, so that each tenant has only one of them in the queue.
    turn: tokio::sync::Mutex<()>,
}

impl Limiter {
    pub(crate) fn new() -> Self {
        let costly = Arc::new(Semaphore::new(Sizes::current().cost_max as usize));
        Self { tenants: Mutex::default(), costly, resume_at: Arc::default() }
    }

    /// Returns the share of `tenant` for one write, unless too many of its writes are pending.
    pub(crate) fn share(&self, tenant: Tenant) -> Result<Share<'_>, Error> {
        let mut tenants = lock(&self.tenants);
        if tenants.len() > IDLE_TENANTS_MAX && !tenants.contains_key(&tenant) {
            tenants.retain(|_, limits| {
                Arc::strong_count(limits) > 1 || Arc::strong_count(&limits.ordinary) > 1
            });
        }

        let limits = tenants.entry(tenant).or_insert_with(|| {
            let ordinary = Arc::new(Semaphore::new(Sizes::current().tenant_allowance as usize));
            Arc::new(TenantLimits { ordinary, turn: tokio::sync::Mutex::default() })
        });
        if Arc::strong_count(limits) > TENANT_WRITES_MAX {
            return Err(Error::Overloaded { retry_after: RETRY_AFTER });
        }
        Ok(Share { limiter: self, limits: limits.clone() })
    }
}

/// A tenant's access to the limiter, for one write.
pub(crate) struct Share<'a> {
    limiter: &'a Limiter,
    limits: Arc<TenantLimits>,
}

impl Share<'_> {
    /// Waits until a command with `allowance` may be proposed. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Overloaded`] at the deadline.
    pub(crate) async fn admit(&self, allowance: u64, deadline: Deadline) -> Result<Permit, Error> {
        let is_costly = allowance > Sizes::current().ordinary_allowance_max;
        let permits = allowance as u32;

        // Nearly all writes need not wait, and so need no timer.
        if !is_costly
            && let Ok(permit) = self.limits.ordinary.clone().try_acquire_many_owned(permits)
        {
            return Ok(Permit { _pause: None, _allowance: permit });
        }

        let waiting = async {
            if is_costly {
                return self.take_turn(permits).await;
            }
            Permit { _pause: None, _allowance: acquire(&self.limits.ordinary, permits).await }
        };
        let admitted = Box::pin(tokio::time::timeout(deadline.left(), waiting)).await;
        admitted.map_err(|_| Error::Overloaded { retry_after: RETRY_AFTER })
    }

    async fn take_turn(&self, permits: u32) -> Permit {
        let _turn = self.limits.turn.lock().await;
        let permit = acquire(&self.limiter.costly, permits).await;

        let resume_at = *lock(&self.limiter.resume_at);
        if let Some(resume_at) = resume_at.filter(|resume_at| *resume_at > runtime::now()) {
            tokio::time::sleep_until(resume_at).await;
        }

        let share = f64::from(permits) / Sizes::current().cost_max as f64;
        let pause =
            Pause { resume_at: self.limiter.resume_at.clone(), share, began: runtime::now() };
        Permit { _pause: Some(pause), _allowance: permit }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    semaphore.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed")
}

/// The admission of a command. It must be kept until the command has ended, even if its caller is gone.
pub(crate) struct Permit {
    /// Dropped first, so that the next costly command sees the pause.
    _pause: Option<Pause>,
    _allowance: OwnedSemaphorePermit,
}

/// When it is dropped, other commands have the replicas to themselves for as long as a costly one had.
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

        let resume_at = &mut *lock(&self.resume_at);
        let extended = resume_at.map_or(now, |resume_at| resume_at.max(now)) + pause;
        *resume_at = Some(extended.min(now + PAUSE_MAX));
    }
}

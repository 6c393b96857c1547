//! Shares a limited resource, such as memory or connections, fairly between clients.
//!
//! A [`Budget`] of memory makes clients wait, or refuses their requests:
//!
//! * A client's share is three times what stays free. So one client alone gets three quarters,
//!   busy clients converge on equal parts, and something is left for the next one. This is the
//!   dynamic threshold of Choudhury and Hahne, *Dynamic Queue Length Thresholds for Shared-Memory
//!   Packet Switches*, 1998.
//! * A client that holds next to nothing is always within its share. If the budget is
//!   used up, such light clients are served in the order of their arrival.
//! * A permit that waits for memory holds none meanwhile.
//! * What cannot be refused, such as the response to a write, is charged anyway.
//!
//! It evicts connections in only two cases, and logs them:
//!
//! * The first client in the queue has waited for [`STALL_TIMEOUT`]. This closes the connections
//!   that have left a response unread for all that time.
//! * What could not be refused has exceeded the budget by half. This closes connections of the
//!   heaviest client, and so bounds the memory.
//!
//! Waiting does not help with connections, which clients keep for as long as they like, or against
//! unauthenticated clients. Their budgets are [preemptive](Budget::preemptive).

mod ledger;

pub(super) use ledger::Closer;
pub(crate) use ledger::network;
pub use ledger::{BudgetAccount, ClientId};

use axon_core::serve::KeyedMutex;
use axon_core::serve::LogRateLimiter;
use bytes::Bytes;
use ledger::Ledger;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// The memory that a queued frame takes besides its data.
const FRAME_OVERHEAD_BYTES: usize = 256;
/// The threshold with which any client can be evicted, however little it holds.
const ANY_CLIENT: usize = 0;
/// A client may hold this many times what stays free.
const SHARE_FACTOR: usize = 3;
/// A light client holds less than the capacity divided by this.
const LIGHT_DIVISOR: usize = 64;
/// A small amount is less than the capacity divided by this.
const SMALL_DIVISOR: usize = 256;
/// How long unread responses may hold up the queue.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// An amount that clients share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Budget(Arc<BudgetInner>);

#[derive(Debug)]
struct BudgetInner {
    /// The label in metrics and logs.
    name: &'static str,
    capacity: usize,
    /// The most that one client gets, unless it is forced.
    share_max: usize,
    policy: Policy,
    ledger: Mutex<Ledger>,
    /// Queues the waiting requests of each client, so that only its first competes with others.
    client_queues: KeyedMutex<ClientId>,
    /// Queues the clients that are within their share, while the budget is used up.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
    evictions: AtomicU64,
    eviction_log: LogRateLimiter<()>,
}

/// How a budget that is used up treats a further client.
#[derive(Debug, Clone, Copy)]
enum Policy {
    Queue,
    Preempt,
}

/// Where a request stands in the queue of its budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueuePosition {
    First,
    Outside,
}

/// Why a permit cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shortage {
    /// The client has its share, or its connection was evicted.
    Share,
    /// The budget is used up.
    Capacity,
}

impl Budget {
    /// Creates a budget of `capacity` bytes. `name` identifies it in metrics and logs.
    #[must_use]
    pub fn new(name: &'static str, capacity: usize) -> Self {
        let share_max = capacity / (SHARE_FACTOR + 1) * SHARE_FACTOR;
        Self::with_policy(name, capacity, share_max, Policy::Queue)
    }

    /// Creates a budget of which one client gets up to `share_max`. When it is used up, a client
    /// evicts a connection of the heaviest one, if that holds more than twice as much.
    ///
    /// This is "longest queue drop": Suter et al., *Design Considerations for Supporting TCP with
    /// Per-flow Queueing*, 1998. The margin keeps similar clients from evicting each other.
    pub(crate) fn preemptive(name: &'static str, capacity: usize, share_max: usize) -> Self {
        Self::with_policy(name, capacity, share_max, Policy::Preempt)
    }

    fn with_policy(name: &'static str, capacity: usize, share_max: usize, policy: Policy) -> Self {
        Self(Arc::new(BudgetInner {
            name,
            capacity,
            share_max,
            policy,
            ledger: Mutex::new(Ledger::new(share_max)),
            client_queues: KeyedMutex::default(),
            queue: tokio::sync::Mutex::default(),
            released: Notify::new(),
            evictions: AtomicU64::new(0),
            eviction_log: LogRateLimiter::default(),
        }))
    }

    pub(crate) fn name(&self) -> &'static str {
        self.0.name
    }

    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the amount in use.
    pub(crate) fn used(&self) -> usize {
        self.0.ledger.lock().used()
    }

    /// Returns how many connections were closed to make room.
    pub(crate) fn evictions(&self) -> u64 {
        self.0.evictions.load(Ordering::Relaxed)
    }

    /// Returns since when the connection that would be evicted next holds its part, or `None` if
    /// the budget is not used up.
    pub(super) fn next_victim_since(&self) -> Option<Instant> {
        let ledger = self.0.ledger.lock();
        if ledger.used() < self.0.capacity {
            return None;
        }
        ledger.victim(ANY_CLIENT).map(|victim| victim.since)
    }

    /// Returns an empty permit.
    #[must_use]
    pub fn permit(&self, account: BudgetAccount) -> Permit {
        Permit { budget: self.clone(), account, amount: 0 }
    }
}

impl BudgetInner {
    /// Charges `growth` to `account`, if the policy allows that now.
    fn grant(
        &self,
        account: &BudgetAccount,
        growth: usize,
        position: QueuePosition,
    ) -> Result<(), Shortage> {
        let mut ledger = self.ledger.lock();
        let held = ledger.held_by(&account.client);
        let is_light = held <= self.capacity / LIGHT_DIVISOR;

        // The few bytes of a light client do not count, or it could never get the largest share.
        let wanted = if is_light { growth } else { held + growth };
        if wanted > self.share_max || account.closer.is_closed() {
            return Err(Shortage::Share);
        }

        let used = ledger.used_within_shares() + growth;
        let has_room = match self.policy {
            Policy::Preempt => {
                self.make_room(&mut ledger, self.capacity - growth, 2 * (held + growth))
            }
            // Short requests and health checks must work while others have used the budget up.
            Policy::Queue if is_light && growth < self.capacity / SMALL_DIVISOR => {
                used <= self.capacity + self.capacity / 4
            }
            Policy::Queue => {
                let share = SHARE_FACTOR * self.capacity.saturating_sub(used);
                if !is_light && wanted > share {
                    return Err(Shortage::Share);
                }
                let is_next = position == QueuePosition::First || self.queue.try_lock().is_ok();
                is_next && used <= self.capacity
            }
        };
        if !has_room {
            return Err(Shortage::Capacity);
        }

        self.charge(&mut ledger, account, growth);
        Ok(())
    }

    /// Charges `growth` to `account`, and enforces the hard limit of the budget.
    fn charge(&self, ledger: &mut Ledger, account: &BudgetAccount, growth: usize) {
        let used_max = match self.policy {
            Policy::Queue => self.capacity + self.capacity / 2,
            Policy::Preempt => self.capacity,
        };
        ledger.add(account, growth);
        self.make_room(ledger, used_max, ANY_CLIENT);
    }

    /// Evicts connections until at most `used_max` is in use, but only those of clients that hold
    /// more than `threshold`. Returns whether that was enough.
    fn make_room(&self, ledger: &mut Ledger, used_max: usize, threshold: usize) -> bool {
        while ledger.used() > used_max {
            let Some(victim) = ledger.victim(threshold) else { return false };
            self.evict(ledger, &victim.account, "the client is using the largest share");
        }
        true
    }

    fn evict_stalled(&self) {
        let mut ledger = self.ledger.lock();
        for account in ledger.stalled(STALL_TIMEOUT) {
            self.evict(&mut ledger, &account, "the client is not reading its responses");
        }
    }

    fn evict(&self, ledger: &mut Ledger, account: &BudgetAccount, reason: &str) {
        if let Some(omitted) = self.eviction_log.allow(()) {
            tracing::warn!(
                budget = self.name,
                client = %account.client,
                held = ledger.held_by(&account.client),
                reason,
                omitted,
                "closed a connection because a budget is exhausted"
            );
        }

        account.closer.close();
        ledger.release(account, usize::MAX);
        self.evictions.fetch_add(1, Ordering::Relaxed);
        self.released.notify_waiters();
    }
}

/// A part of a budget; released when dropped.
#[derive(Debug)]
pub struct Permit {
    budget: Budget,
    account: BudgetAccount,
    amount: usize,
}

impl Permit {
    /// Changes the permit's amount without waiting, and returns whether it could.
    ///
    /// Growing fails beyond the client's share, on an evicted connection, and if the budget is used
    /// up.
    #[must_use]
    pub(crate) fn try_resize(&mut self, amount: usize) -> bool {
        self.resize(amount, QueuePosition::Outside).is_ok()
    }

    fn resize(&mut self, amount: usize, position: QueuePosition) -> Result<(), Shortage> {
        if amount <= self.amount {
            self.shrink_to(amount);
            return Ok(());
        }

        self.budget.0.grant(&self.account, amount - self.amount, position)?;
        self.amount = amount;
        Ok(())
    }

    pub(crate) const fn amount(&self) -> usize {
        self.amount
    }

    /// Moves up to `amount` into a new permit, and releases the rest.
    pub(crate) fn take(&mut self, amount: usize) -> Self {
        self.shrink_to(amount);
        let empty = self.budget.permit(self.account.clone());
        std::mem::replace(self, empty)
    }

    /// Waits until the permit holds `amount`, or the largest share if that is less.
    ///
    /// Cancel safe.
    pub(crate) async fn acquire(&mut self, amount: usize) {
        // Otherwise two permits that hold a client's share between them could both wait for more,
        // forever.
        self.shrink_to(0);

        let budget = self.budget.0.clone();
        let amount = amount.min(budget.share_max);
        let _first_of_client = budget.client_queues.lock(self.account.client.clone()).await;

        // A client that has its share waits outside the queue, where it holds up nobody.
        while self.resize_after(Shortage::Share, amount, QueuePosition::Outside).await.is_err() {
            // It queues in a task, because a response that is not read is not polled either.
            // Dropping the set aborts the task.
            let mut task = JoinSet::new();
            task.spawn(self.budget.permit(self.account.clone()).queue_for(amount));
            if let Some(Ok(permit)) = task.join_next().await {
                *self = permit;
            }
        }
    }

    /// Passes through the queue once. Returns the permit, which holds `amount` or is still empty.
    async fn queue_for(mut self, amount: usize) -> Self {
        let budget = self.budget.0.clone();
        let _first = budget.queue.lock().await;

        let waiting = self.resize_after(Shortage::Capacity, amount, QueuePosition::First);
        if timeout(STALL_TIMEOUT, waiting).await.is_err() {
            budget.evict_stalled();
            let _ = self.resize(amount, QueuePosition::First);
        }
        self
    }

    /// Resizes the permit once `shortage` is over. Fails if there is another shortage.
    async fn resize_after(
        &mut self,
        shortage: Shortage,
        amount: usize,
        position: QueuePosition,
    ) -> Result<(), Shortage> {
        let budget = self.budget.0.clone();
        loop {
            // Created before the attempt, so that a release right after it is not missed.
            let released = budget.released.notified();
            let resized = self.resize(amount, position);
            if resized != Err(shortage) {
                return resized;
            }
            released.await;
        }
    }

    /// Changes the permit's amount regardless of the client's share. Beyond the hard limit of the
    /// budget, connections are evicted, possibly this one.
    pub(crate) fn force(&mut self, amount: usize) {
        if amount <= self.amount {
            self.shrink_to(amount);
            return;
        }

        let mut ledger = self.budget.0.ledger.lock();
        if self.account.closer.is_closed() {
            return;
        }

        self.budget.0.charge(&mut ledger, &self.account, amount - self.amount);
        self.amount = amount;
    }

    /// Charges `bytes` of a response until the last slice of them is dropped, even inside a
    /// library's buffer. Until then they count as unread.
    #[must_use]
    pub fn attach(mut self, bytes: Bytes) -> Bytes {
        self.force(bytes.len() + FRAME_OVERHEAD_BYTES);
        let number = self.account.closer.add_unread();
        Bytes::from_owner(UnreadFrame { bytes, number, permit: self })
    }

    /// Releases what the permit holds beyond `amount`.
    fn shrink_to(&mut self, amount: usize) {
        if amount < self.amount {
            self.budget.0.ledger.lock().release(&self.account, self.amount - amount);
            self.amount = amount;
            self.budget.0.released.notify_waiters();
        }
    }
}

impl Clone for Permit {
    /// Charges the same amount again, as [`force`](Self::force) does.
    fn clone(&self) -> Self {
        let mut clone = self.budget.permit(self.account.clone());
        clone.force(self.amount);
        clone
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Bytes of a response, which keep their permit until they are dropped.
struct UnreadFrame {
    bytes: Bytes,
    number: u64,
    permit: Permit,
}

impl AsRef<[u8]> for UnreadFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnreadFrame {
    fn drop(&mut self) {
        self.permit.account.closer.remove_unread(self.number);
    }
}

#[cfg(test)]
pub(crate) mod tests;

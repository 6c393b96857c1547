//! Shares a limited resource, such as memory or connections, fairly between clients.
//!
//! * One client gets at most its share of a [`Budget`], and is refused beyond it.
//! * When the budget is used up, a client is not refused while another one holds more. Instead the
//!   oldest connection of the heaviest client is *evicted*, that is, closed. This is "longest queue
//!   drop": Suter et al., *Design Considerations for Supporting TCP with Per-flow Queueing*, 1998.
//! * What cannot be refused, such as the response to a write, is charged anyway, and evicts
//!   connections in the same way.
//! * A permit that waits for memory holds none meanwhile.
//!
//! Eviction was chosen over fixed shares: one client alone can use most of a node, and yet no
//! client can keep another one out, however long it holds on to what it has.

use super::turns::Turns;
use bytes::Bytes;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The memory that a queued frame takes besides its data.
const FRAME_OVERHEAD_BYTES: usize = 256;
/// The threshold with which any client can be evicted, however little it holds.
const ANY_CLIENT: usize = 0;

/// Who gets a share of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Client {
    /// A user, from any address.
    User(Arc<str>),
    /// Everybody else at a [`network`] address.
    Address(IpAddr),
}

impl Client {
    /// Returns the client at `address`.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self::Address(network(address))
    }
}

/// Returns the address that stands for all addresses of one client: the IPv4 address itself, or
/// the /64 prefix of an IPv6 address.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address @ IpAddr::V4(_) => address,
    }
}

/// The signal with which a budget closes a connection.
#[derive(Debug, Default)]
pub(super) struct Closer {
    is_closed: AtomicBool,
    notify: Notify,
}

impl Closer {
    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.notify.notify_one();
    }

    /// Waits until the connection must close.
    pub(super) async fn closed(&self) {
        self.notify.notified().await;
    }
}

/// A client on one of its connections.
#[derive(Debug, Clone)]
pub struct Account {
    pub(super) client: Client,
    pub(super) closer: Arc<Closer>,
}

/// Identifies a connection by the address of its [`Closer`], which its [`Holding`] keeps alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ConnectionId(usize);

impl Account {
    fn connection(&self) -> ConnectionId {
        ConnectionId(Arc::as_ptr(&self.closer).addr())
    }
}

/// An amount that clients share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: usize,
    /// The most that one client gets, unless it is forced.
    share: usize,
    ledger: Mutex<Ledger>,
    /// Queues the waiting requests of each client, so that only its first waits for `released`.
    turns: Turns<Client>,
    released: Notify,
}

/// Who holds how much of a budget.
#[derive(Debug, Default)]
struct Ledger {
    used: usize,
    evictions: u64,
    clients: HashMap<Client, Holdings>,
}

/// What a client holds, in total and on each connection.
#[derive(Debug, Default)]
struct Holdings {
    amount: usize,
    connections: HashMap<ConnectionId, Holding>,
}

/// What a client holds on one connection.
#[derive(Debug)]
struct Holding {
    amount: usize,
    /// Since when the amount is not zero.
    since: Instant,
    closer: Arc<Closer>,
}

/// The connection to evict next.
struct Victim {
    account: Account,
    since: Instant,
}

impl Ledger {
    fn held_by(&self, client: &Client) -> usize {
        self.clients.get(client).map_or(0, |holdings| holdings.amount)
    }

    fn add(&mut self, account: &Account, amount: usize) {
        let holdings = self.clients.entry(account.client.clone()).or_default();
        let holding = holdings.connections.entry(account.connection()).or_insert_with(|| Holding {
            amount: 0,
            since: Instant::now(),
            closer: account.closer.clone(),
        });

        holding.amount += amount;
        holdings.amount += amount;
        self.used += amount;
    }

    /// Releases up to `amount`. An evicted connection has nothing left to release.
    fn release(&mut self, account: &Account, amount: usize) {
        let Some(holdings) = self.clients.get_mut(&account.client) else { return };
        let Some(holding) = holdings.connections.get_mut(&account.connection()) else { return };

        let amount = amount.min(holding.amount);
        holding.amount -= amount;
        holdings.amount -= amount;
        self.used -= amount;

        if holding.amount == 0 {
            holdings.connections.remove(&account.connection());
        }
        if holdings.amount == 0 {
            self.clients.remove(&account.client);
        }
    }

    /// Returns the oldest connection of the heaviest client, if that holds more than `threshold`.
    fn victim(&self, threshold: usize) -> Option<Victim> {
        let heavier = self.clients.iter().filter(|(_, holdings)| holdings.amount > threshold);
        let candidates = heavier.flat_map(|(client, holdings)| {
            holdings.connections.values().map(move |holding| (client, holdings.amount, holding))
        });
        let (client, _, holding) =
            candidates.max_by_key(|(_, total, holding)| (*total, Reverse(holding.since)))?;

        let account = Account { client: client.clone(), closer: holding.closer.clone() };
        Some(Victim { account, since: holding.since })
    }

    /// Evicts connections until at most `used_max` is in use, but only those of clients that hold
    /// more than `threshold`. Returns whether that was enough.
    fn evict(&mut self, used_max: usize, threshold: usize) -> bool {
        while self.used > used_max {
            let Some(Victim { account, .. }) = self.victim(threshold) else { return false };
            account.closer.close();
            self.release(&account, usize::MAX);
            self.evictions += 1;
        }
        true
    }
}

impl Budget {
    /// Creates a budget of `capacity`, of which one client gets three quarters. If it could take
    /// all, it would lose a connection whenever another client needs a little.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self::with_share(capacity, capacity / 4 * 3)
    }

    pub(super) fn with_share(capacity: usize, share: usize) -> Self {
        Self(Arc::new(Shared {
            capacity,
            share,
            ledger: Mutex::default(),
            turns: Turns::default(),
            released: Notify::new(),
        }))
    }

    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the amount in use.
    pub(crate) fn used(&self) -> usize {
        self.0.ledger.lock().used
    }

    /// Returns how many connections were closed to make room.
    pub(crate) fn evictions(&self) -> u64 {
        self.0.ledger.lock().evictions
    }

    /// Returns since when the connection that would be evicted next holds its part, or `None` if
    /// the budget is not used up.
    pub(super) fn next_victim_since(&self) -> Option<Instant> {
        let ledger = self.0.ledger.lock();
        if ledger.used < self.0.capacity {
            return None;
        }
        ledger.victim(ANY_CLIENT).map(|victim| victim.since)
    }

    /// Returns an empty permit.
    #[must_use]
    pub fn permit(&self, account: Account) -> Permit {
        Permit { budget: self.clone(), account, amount: 0 }
    }
}

/// A part of a budget; released when dropped.
#[derive(Debug)]
pub struct Permit {
    budget: Budget,
    account: Account,
    amount: usize,
}

impl Permit {
    /// Changes the permit's amount, and returns whether it could.
    ///
    /// Growing fails beyond the client's share, on an evicted connection, and if the budget is used
    /// up and no other client holds more than this one would.
    #[must_use]
    pub(crate) fn try_resize(&mut self, amount: usize) -> bool {
        if amount <= self.amount {
            self.shrink_to(amount);
            return true;
        }

        let Shared { capacity, share, ledger, .. } = &*self.budget.0;
        let growth = amount - self.amount;
        let mut ledger = ledger.lock();

        let client_total = ledger.held_by(&self.account.client) + growth;
        if client_total > *share || self.is_closed() {
            return false;
        }

        // Make room, but only at the cost of clients that hold more than this one then will.
        let used_max = capacity - growth;
        if !ledger.evict(used_max, client_total) {
            return false;
        }

        ledger.add(&self.account, growth);
        self.amount = amount;
        true
    }

    pub(crate) const fn amount(&self) -> usize {
        self.amount
    }

    /// Waits until the permit holds `amount`, or the client's whole share if that is less. Cancel
    /// safe.
    pub(crate) async fn acquire(&mut self, amount: usize) {
        // Otherwise two permits that hold a client's share between them could both wait for more,
        // forever.
        self.shrink_to(0);

        let budget = self.budget.0.clone();
        let amount = amount.min(budget.share);
        let _turn = budget.turns.take(self.account.client.clone()).await;

        loop {
            // Created before the attempt, so that a release right after it is not missed.
            let released = pin!(budget.released.notified());
            if self.try_resize(amount) {
                return;
            }
            released.await;
        }
    }

    /// Changes the permit's amount regardless of the client's share. If that exceeds the budget,
    /// connections are evicted, possibly this one.
    pub(crate) fn force(&mut self, amount: usize) {
        if amount <= self.amount {
            self.shrink_to(amount);
            return;
        }

        let mut ledger = self.budget.0.ledger.lock();
        if self.is_closed() {
            return;
        }

        ledger.add(&self.account, amount - self.amount);
        self.amount = amount;
        ledger.evict(self.budget.0.capacity, ANY_CLIENT);
    }

    /// Charges `bytes` until the last slice of them is dropped, even inside a library's buffer.
    #[must_use]
    pub fn attach(mut self, bytes: Bytes) -> Bytes {
        self.force(bytes.len() + FRAME_OVERHEAD_BYTES);
        Bytes::from_owner(ChargedBytes { bytes, _permit: self })
    }

    /// Releases what the permit holds beyond `amount`.
    fn shrink_to(&mut self, amount: usize) {
        if amount < self.amount {
            self.budget.0.ledger.lock().release(&self.account, self.amount - amount);
            self.amount = amount;
            self.budget.0.released.notify_waiters();
        }
    }

    fn is_closed(&self) -> bool {
        self.account.closer.is_closed.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Bytes that keep their permit until they are dropped.
struct ChargedBytes {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::time::Duration;

    /// Returns an empty permit on a new connection of `user`.
    pub(in crate::net) fn permit(budget: &Budget, user: &str) -> Permit {
        budget.permit(Account { client: Client::User(user.into()), closer: Arc::default() })
    }

    async fn take(budget: &Budget, user: &str, amount: usize) -> Option<Permit> {
        tokio::time::advance(Duration::from_millis(1)).await;
        let mut permit = permit(budget, user);
        permit.try_resize(amount).then_some(permit)
    }

    fn closed<const N: usize>(permits: &[Option<Permit>; N]) -> [bool; N] {
        permits.each_ref().map(|permit| permit.as_ref().is_some_and(Permit::is_closed))
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_keeps_out_a_client_that_holds_less() {
        let budget = Budget::new(100);
        let greedy = [take(&budget, "a", 40).await, take(&budget, "a", 35).await];
        assert!(take(&budget, "a", 1).await.is_none(), "it has its share");

        let modest = [take(&budget, "b", 25).await];
        assert_eq!(closed(&greedy), [false; 2]);

        let late = [take(&budget, "c", 40).await];
        assert_eq!((closed(&greedy), closed(&modest)), ([true, false], [false]));
        assert!(take(&budget, "a", 10).await.is_none(), "nobody holds more than it would");
        assert_eq!(((budget.used(), budget.evictions()), closed(&late)), ((100, 1), [false]));
        drop((greedy, modest, late));
        assert_eq!(budget.used(), 0);
        assert!(budget.0.ledger.lock().clients.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_are_charged_until_their_last_part_is_dropped() {
        let budget = Budget::new(4_000);
        let greedy = [take(&budget, "a", 3_000).await];
        let part = permit(&budget, "b").attach(vec![0; 1_000].into()).slice(..1);
        assert_eq!((budget.used(), closed(&greedy)), (1_256, [true]));
        drop(part);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_their_own_client_only() {
        let budget = Budget::new(100);
        let held = take(&budget, "a", 70).await;
        let mut first = permit(&budget, "a");
        let mut second = permit(&budget, "a");

        let mut first = pin!(first.acquire(50));
        let mut second = pin!(second.acquire(1));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        assert!(permit(&budget, "b").acquire(10).now_or_never().is_some());

        drop(held);
        tokio::join!(first, second);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let network = |text: &str| text.parse().map(network);
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8:0:1::1"), network("2001:db8::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
    }
}

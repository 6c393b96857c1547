//! Shares a limited resource, such as memory or connections, fairly between clients.
//!
//! * One client gets at most its share of a [`Budget`], and is refused beyond it.
//! * A client that holds less than another one is not refused because the budget is used up. Instead, the oldest
//!   connection of the client that holds most is closed ("longest queue drop": Suter et al., *Design Considerations for
//!   Supporting TCP with Per-flow Queueing*, 1998). So nobody keeps others out, however long it holds on to what it has.
//! * What cannot be refused, such as the response to a write, is charged anyway, and closes connections in the same way.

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

/// Who gets a share of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Client {
    /// A user, from whichever addresses.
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

/// Returns the address that stands for all addresses of one client: IPv6 networks have 64 bits.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        address @ IpAddr::V4(_) => address,
    }
}

/// Closes a connection.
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

impl Account {
    fn connection(&self) -> usize {
        Arc::as_ptr(&self.closer).addr()
    }
}

/// An amount that clients share. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    capacity: usize,
    share: usize,
    ledger: Mutex<Ledger>,
    /// Of the requests of a client that wait, only the first one watches for `released`.
    turns: Turns<Client>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Ledger {
    used: usize,
    evictions: u64,
    clients: HashMap<Client, Holdings>,
}

/// What a client holds, in all and on each connection.
#[derive(Debug, Default)]
struct Holdings {
    amount: usize,
    connections: HashMap<usize, Holding>,
}

#[derive(Debug)]
struct Holding {
    amount: usize,
    since: Instant,
    closer: Arc<Closer>,
}

impl Ledger {
    fn held_by(&self, client: &Client) -> usize {
        self.clients.get(client).map_or(0, |holdings| holdings.amount)
    }

    fn add(&mut self, account: &Account, amount: usize) {
        let holdings = self.clients.entry(account.client.clone()).or_default();
        let new = || Holding { amount: 0, since: Instant::now(), closer: account.closer.clone() };
        holdings.connections.entry(account.connection()).or_insert_with(new).amount += amount;
        holdings.amount += amount;
        self.used += amount;
    }

    /// Releases up to `amount`. An evicted connection holds nothing any more.
    fn release(&mut self, account: &Account, amount: usize) {
        let Some(holdings) = self.clients.get_mut(&account.client) else { return };
        let Some(holding) = holdings.connections.get_mut(&account.connection()) else { return };
        let amount = amount.min(holding.amount);
        holding.amount -= amount;
        if holding.amount == 0 {
            holdings.connections.remove(&account.connection());
        }
        holdings.amount -= amount;
        if holdings.amount == 0 {
            self.clients.remove(&account.client);
        }
        self.used -= amount;
    }

    /// Returns the oldest connection of the client that holds most, if that is more than `amount`.
    fn victim(&self, amount: usize) -> Option<(Account, Instant)> {
        let heavier = self.clients.iter().filter(|(_, holdings)| holdings.amount > amount);
        let candidates = heavier.flat_map(|(client, holdings)| {
            holdings.connections.values().map(move |holding| (client, holdings.amount, holding))
        });
        let (client, _, holding) =
            candidates.max_by_key(|(_, amount, holding)| (*amount, Reverse(holding.since)))?;
        Some((Account { client: client.clone(), closer: holding.closer.clone() }, holding.since))
    }

    /// Evicts clients that hold more than `amount` until at most `limit` is used. Returns whether that is so.
    fn evict(&mut self, limit: usize, amount: usize) -> bool {
        while self.used > limit {
            let Some((victim, _)) = self.victim(amount) else { return false };
            victim.closer.close();
            self.release(&victim, usize::MAX);
            self.evictions += 1;
        }
        true
    }
}

impl Budget {
    /// Creates a budget of `capacity`, of which one client gets three quarters. The rest spares it an eviction whenever
    /// another client needs a little.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self::with_share(capacity, capacity / 4 * 3)
    }

    pub(super) fn with_share(capacity: usize, share: usize) -> Self {
        let (ledger, turns, released) = Default::default();
        Self(Arc::new(Shared { capacity, share, ledger, turns, released }))
    }

    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the amount in use, and how many connections were closed to make room.
    pub(crate) fn statistics(&self) -> (usize, u64) {
        let ledger = self.0.ledger.lock();
        (ledger.used, ledger.evictions)
    }

    /// If the budget is used up, returns since when the connection that would be evicted next holds its part.
    pub(super) fn next_eviction(&self) -> Option<Instant> {
        let ledger = self.0.ledger.lock();
        (ledger.used >= self.0.capacity).then(|| ledger.victim(0)).flatten().map(|(_, since)| since)
    }

    /// Returns a permit for nothing yet.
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
    /// Changes its amount, unless that exceeds the client's share. Returns whether it did.
    #[must_use]
    pub(crate) fn try_resize(&mut self, amount: usize) -> bool {
        let Some(more) = self.shrink(amount) else { return true };
        let Shared { capacity, share, ledger, .. } = &*self.budget.0;
        let mut ledger = ledger.lock();
        let own = ledger.held_by(&self.account.client) + more;
        let fits = own <= *share && !self.is_closed() && ledger.evict(capacity - more, own);
        if fits {
            ledger.add(&self.account, more);
            self.amount = amount;
        }
        fits
    }

    /// Returns its amount.
    pub(crate) const fn amount(&self) -> usize {
        self.amount
    }

    /// Waits until `amount` is free, or else the client's whole share. It releases what it has first, so that nobody waits
    /// for those who wait. Cancel safe.
    pub(crate) async fn acquire(&mut self, amount: usize) {
        self.shrink(0);
        let budget = self.budget.0.clone();
        let amount = amount.min(budget.share);
        let _turn = budget.turns.take(self.account.client.clone()).await;
        loop {
            let released = pin!(budget.released.notified());
            if self.try_resize(amount) {
                return;
            }
            released.await;
        }
    }

    /// Changes its amount, whatever the client's share. If that exceeds the budget, connections are closed.
    pub(crate) fn force(&mut self, amount: usize) {
        let Some(more) = self.shrink(amount) else { return };
        let mut ledger = self.budget.0.ledger.lock();
        if !self.is_closed() {
            ledger.add(&self.account, more);
            self.amount = amount;
            ledger.evict(self.budget.0.capacity, 0);
        }
    }

    /// Charges `bytes` for as long as a part of them is in memory, in whichever buffer of a library.
    #[must_use]
    pub fn attach(mut self, bytes: Bytes) -> Bytes {
        /// What it takes to queue a frame.
        const OVERHEAD_BYTES: usize = 256;
        struct Charged(Bytes, #[allow(dead_code, reason = "it is only dropped")] Permit);
        impl AsRef<[u8]> for Charged {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        self.force(bytes.len() + OVERHEAD_BYTES);
        Bytes::from_owner(Charged(bytes, self))
    }

    /// Releases what it has beyond `amount`. Returns what is missing instead, if anything.
    fn shrink(&mut self, amount: usize) -> Option<usize> {
        if amount < self.amount {
            self.budget.0.ledger.lock().release(&self.account, self.amount - amount);
            self.amount = amount;
            self.budget.0.released.notify_waiters();
        }
        (amount > self.amount).then(|| amount - self.amount)
    }

    fn is_closed(&self) -> bool {
        self.account.closer.is_closed.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink(0);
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
        assert_eq!((budget.statistics(), closed(&late)), ((100, 1), [false]));
        drop((greedy, modest, late));
        assert_eq!(budget.statistics().0, 0);
        assert!(budget.0.ledger.lock().clients.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_are_charged_until_their_last_part_is_dropped() {
        let budget = Budget::new(4_000);
        let greedy = [take(&budget, "a", 3_000).await];
        let part = permit(&budget, "b").attach(vec![0; 1_000].into()).slice(..1);
        assert_eq!((budget.statistics().0, closed(&greedy)), (1_256, [true]));
        drop(part);
        assert_eq!(budget.statistics().0, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_their_own_client_only() {
        let budget = Budget::new(100);
        let held = take(&budget, "a", 70).await;
        let (mut first, mut second) = (permit(&budget, "a"), permit(&budget, "a"));
        let (mut first, mut second) = (pin!(first.acquire(50)), pin!(second.acquire(1)));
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

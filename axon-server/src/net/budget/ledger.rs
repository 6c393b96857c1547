//! Records who holds how much of a budget, and on which connection.

use foldhash::HashMap;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Who gets a share of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClientId {
    /// A user, from any address.
    User(Arc<str>),
    /// Everybody else at a [`network`] address.
    Address(IpAddr),
}

impl ClientId {
    /// Returns the client at `address`.
    #[must_use]
    pub fn at(address: IpAddr) -> Self {
        Self::Address(network(address))
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Address(address) => address.fmt(f),
        }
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

/// The signal with which a budget closes a connection, and what the client has yet to read on it.
#[derive(Debug, Default)]
pub(in crate::net) struct Closer {
    is_closed: AtomicBool,
    notify: Notify,
    /// When each unread frame of a response was ready to be sent, oldest first.
    unread: Mutex<BTreeMap<u64, Instant>>,
}

impl Closer {
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.notify.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Waits until the connection must close.
    pub(in crate::net) async fn closed(&self) {
        self.notify.notified().await;
    }

    /// Records a frame that is ready to be sent, and returns its number.
    pub(super) fn add_unread(&self) -> u64 {
        let mut unread = self.unread.lock();
        let frame = unread.last_key_value().map_or(0, |(last, _)| last + 1);
        unread.insert(frame, Instant::now());
        frame
    }

    pub(super) fn remove_unread(&self, frame: u64) {
        self.unread.lock().remove(&frame);
    }

    /// Returns the age of the oldest unread frame, or zero if there is none.
    fn unread_for(&self) -> Duration {
        self.unread.lock().values().next().map_or(Duration::ZERO, Instant::elapsed)
    }
}

/// A client on one of its connections.
#[derive(Debug, Clone)]
pub struct BudgetAccount {
    pub(in crate::net) client: ClientId,
    pub(in crate::net) closer: Arc<Closer>,
}

/// Identifies a connection by the address of its [`Closer`], which its [`Allocation`] keeps alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct ConnectionId(usize);

impl BudgetAccount {
    fn connection(&self) -> ConnectionId {
        ConnectionId(Arc::as_ptr(&self.closer).addr())
    }
}

/// Who holds how much of a budget.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The most that one client is granted.
    share_max: usize,
    used: usize,
    /// The part of `used` that clients hold beyond `share_max`.
    overdraft: usize,
    clients: HashMap<ClientId, Holdings>,
}

/// What a client holds, in total and on each connection.
#[derive(Debug, Default)]
struct Holdings {
    amount: usize,
    connections: HashMap<ConnectionId, Allocation>,
}

/// What a client holds on one connection.
#[derive(Debug)]
struct Allocation {
    amount: usize,
    /// Since when the amount is not zero.
    since: Instant,
    closer: Arc<Closer>,
}

/// The connection to evict next.
pub(super) struct Victim {
    pub(super) account: BudgetAccount,
    pub(super) since: Instant,
}

impl Ledger {
    pub(super) fn new(share_max: usize) -> Self {
        Self { share_max, ..Self::default() }
    }

    pub(super) const fn used(&self) -> usize {
        self.used
    }

    /// Returns the amount in use, without what clients hold beyond the largest share. Grants depend
    /// on this, so that one client's overdraft takes nothing from the others.
    pub(super) const fn used_within_shares(&self) -> usize {
        self.used - self.overdraft
    }

    pub(super) fn held_by(&self, client: &ClientId) -> usize {
        self.clients.get(client).map_or(0, |holdings| holdings.amount)
    }

    pub(super) fn add(&mut self, account: &BudgetAccount, amount: usize) {
        let holdings = self.clients.entry(account.client.clone()).or_default();
        let holding = holdings.connections.entry(account.connection()).or_insert_with(|| {
            Allocation { amount: 0, since: Instant::now(), closer: account.closer.clone() }
        });

        holding.amount += amount;
        holdings.amount += amount;
        self.used += amount;
        self.overdraft += amount.min(holdings.amount.saturating_sub(self.share_max));
    }

    /// Releases up to `amount`. An evicted connection has nothing left to release.
    pub(super) fn release(&mut self, account: &BudgetAccount, amount: usize) {
        let Some(holdings) = self.clients.get_mut(&account.client) else { return };
        let Some(holding) = holdings.connections.get_mut(&account.connection()) else { return };

        let amount = amount.min(holding.amount);
        self.overdraft -= amount.min(holdings.amount.saturating_sub(self.share_max));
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

    /// Returns the heaviest connection of the heaviest client, if that client holds more than
    /// `threshold`. Among equal connections it is the oldest.
    pub(super) fn victim(&self, threshold: usize) -> Option<Victim> {
        let heavier = self.clients.iter().filter(|(_, holdings)| holdings.amount > threshold);
        let candidates = heavier.flat_map(|(client, holdings)| {
            holdings.connections.values().map(move |holding| (client, holdings.amount, holding))
        });
        let (client, _, holding) = candidates
            .max_by_key(|(_, total, holding)| (*total, holding.amount, Reverse(holding.since)))?;

        let account = BudgetAccount { client: client.clone(), closer: holding.closer.clone() };
        Some(Victim { account, since: holding.since })
    }

    /// Returns the connections on which a frame has been unread for at least `age`.
    pub(super) fn stalled(&self, age: Duration) -> Vec<BudgetAccount> {
        let mut stalled = Vec::new();
        for (client, holdings) in &self.clients {
            for Allocation { closer, .. } in holdings.connections.values() {
                if closer.unread_for() >= age {
                    stalled.push(BudgetAccount { client: client.clone(), closer: closer.clone() });
                }
            }
        }
        stalled
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.used == 0 && self.overdraft == 0
    }
}

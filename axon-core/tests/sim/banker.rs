//! Clients that transfer money between accounts in transactions.
//!
//! * The sum of all accounts never changes. An account exists only while its balance is not 0, so that reads of the range
//!   meet inserts and deletes.
//! * Each transfer is applied once. It is repeated under its idempotency key, on any replica, until there is an answer, and
//!   it counts itself in the ledger of its client.

use crate::world::World;
use axon_core::internals::Rng;
use axon_core::{Error, Store, Transaction};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const ACCOUNTS: u64 = 24;
/// No account goes below this.
const OVERDRAFT: i64 = -3;

pub struct Banker {
    pub world: Arc<World>,
    pub number: u64,
    pub rng: Rng,
    pub stop: Arc<AtomicBool>,
}

enum Failure {
    Overdrawn,
    Store,
}

impl From<Error> for Failure {
    fn from(_: Error) -> Self {
        Self::Store
    }
}

impl Banker {
    pub async fn run(mut self) {
        let (mut transfers, mut round) = (0, 0);
        let ledger = format!("ledger/{}", self.number);
        while !self.stop.load(Ordering::Relaxed) {
            round += 1;
            let id = format!("{ledger}/{round}");
            let accounts = [(); 2].map(|()| self.rng.below(ACCOUNTS).to_string());
            let transfer = |store| transfer(store, id.clone(), ledger.clone(), accounts.clone());
            let Some(counted) = self.world.until_answered(&mut self.rng, transfer).await else {
                return;
            };
            transfers += i64::from(counted.is_some());
            self.check(counted.is_none_or(|it| it == transfers), || {
                format!("{id} is transfer {counted:?}, not {transfers}")
            });
            if self.rng.once_in(4) {
                Box::pin(self.audit(&ledger, transfers)).await;
            }
        }
        Box::pin(self.audit(&ledger, transfers)).await;
        self.world.trace.note(format!("{ledger}: {transfers} transfers"));
    }

    async fn audit(&mut self, ledger: &str, transfers: i64) {
        let audit = |store| audit(store, ledger.to_owned());
        let Some(found) = self.world.until_answered(&mut self.rng, audit).await else { return };
        self.check(found == (0, transfers), || {
            format!("sum and {ledger} are {found:?} after {transfers} transfers")
        });
    }

    fn check(&self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.world.fail("bank", text());
        }
    }
}

/// Returns the count in the ledger after the transfer; `None` if it is refused.
async fn transfer(
    store: Store,
    id: String,
    ledger: String,
    [from, to]: [String; 2],
) -> Result<Option<i64>, Failure> {
    let (accounts, counts) = (store.typed::<i64>("account/"), store.typed::<i64>(""));
    let body = async |tx: &Transaction| {
        let accounts = tx.typed(&accounts);
        for (name, amount) in [(&from, -1), (&to, 1)] {
            match accounts.get(name).await?.unwrap_or(0) + amount {
                0 => accounts.delete(name),
                ..OVERDRAFT => return Err(Failure::Overdrawn),
                balance => drop(accounts.put(name, &balance)?),
            }
        }
        tx.add(&ledger, 1)?;
        Ok(tx.typed(&counts).get(&ledger).await?)
    };
    match store.with_idempotency_key(id)?.transact(body).await {
        Err(Failure::Overdrawn) => Ok(None),
        result => result,
    }
}

/// Returns the sum of all accounts, and the count in `ledger`.
async fn audit(store: Store, ledger: String) -> Result<(i64, i64), Failure> {
    let (accounts, counts) = (store.typed::<i64>("account/"), store.typed::<i64>(""));
    let body = async |tx: &Transaction| {
        let all = tx.read(accounts.range(..)).await?;
        let count = tx.typed(&counts).get(&ledger).await?.unwrap_or(0);
        Ok((all.iter().map(|account| account.value).sum(), count))
    };
    store.transact(body).await
}

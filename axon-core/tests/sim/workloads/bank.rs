//! Clients that transfer money between accounts in transactions.
//!
//! * The sum of all balances stays 0. An account exists only while its balance is not 0, so that
//!   reads of the range conflict with inserts and deletes.
//! * Each transfer is applied once. It is retried under its idempotency key, on any replica, until
//!   there is a response, and it increments a counter of its client: the ledger.

use crate::simulation::Simulation;
use axon_core::internals::Rng;
use axon_core::{Error, Store, Transaction};
use std::sync::Arc;

const ACCOUNTS: u64 = 24;
/// No account goes below this.
const OVERDRAFT: i64 = -3;

pub struct Banker {
    pub sim: Arc<Simulation>,
    pub number: u64,
    pub rng: Rng,
}

/// Why a transaction did not commit.
enum AbortReason {
    /// The transfer would exceed the overdraft.
    Overdrawn,
    /// The store has returned an error, so the transaction is retried.
    Store,
}

impl From<Error> for AbortReason {
    fn from(_: Error) -> Self {
        Self::Store
    }
}

/// What one transaction has read.
struct BalanceAudit {
    /// The sum of all balances.
    total: i64,
    /// The count in the ledger of one client.
    recorded: i64,
}

impl Banker {
    pub async fn run(mut self) {
        let ledger = format!("ledger/{}", self.number);
        let mut transfers = 0;
        let mut round = 0;

        while !self.sim.are_clients_stopped() {
            round += 1;
            let id = format!("{ledger}/{round}");
            let from = self.rng.below(ACCOUNTS).to_string();
            let to = self.rng.below(ACCOUNTS).to_string();

            let attempt =
                |store| transfer(store, id.clone(), ledger.clone(), from.clone(), to.clone());
            let Some(recorded) = self.sim.retry(&mut self.rng, attempt).await else { return };
            if recorded.is_some() {
                transfers += 1;
                if recorded != Some(transfers) {
                    let text = format!("{id} is transfer {recorded:?}, not {transfers}");
                    self.sim.fail("bank", text);
                }
            }

            if self.rng.once_in(4) {
                Box::pin(self.check_books(&ledger, transfers)).await;
            }
        }

        Box::pin(self.check_books(&ledger, transfers)).await;
        self.sim.trace.note(format!("{ledger}: {transfers} transfers"));
    }

    /// Checks that no money was created or lost, and that `ledger` has counted `transfers`.
    async fn check_books(&mut self, ledger: &str, transfers: i64) {
        let attempt = |store| audit(store, ledger.to_owned());
        let Some(BalanceAudit { total, recorded }) = self.sim.retry(&mut self.rng, attempt).await
        else {
            return;
        };

        if total != 0 || recorded != transfers {
            let text =
                format!("sum and {ledger} are ({total}, {recorded}) after {transfers} transfers");
            self.sim.fail("bank", text);
        }
    }
}

/// Moves one unit between two accounts. Returns the count in the ledger afterwards, or `None` if
/// the transfer would exceed the overdraft.
async fn transfer(
    store: Store,
    id: String,
    ledger: String,
    from: String,
    to: String,
) -> Result<Option<i64>, AbortReason> {
    let accounts = store.typed::<i64>("account/");
    let counts = store.typed::<i64>("");

    let body = async |tx: &Transaction| {
        let accounts = tx.typed(&accounts);
        for (name, amount) in [(&from, -1), (&to, 1)] {
            match accounts.get(name).await?.unwrap_or(0) + amount {
                0 => accounts.delete(name),
                ..OVERDRAFT => return Err(AbortReason::Overdrawn),
                balance => drop(accounts.put(name, &balance)?),
            }
        }

        tx.add(&ledger, 1)?;
        Ok(tx.typed(&counts).get(&ledger).await?)
    };

    match store.with_idempotency_key(id)?.transact(body).await {
        Err(AbortReason::Overdrawn) => Ok(None),
        result => result,
    }
}

/// Reads all accounts and `ledger` in one transaction.
async fn audit(store: Store, ledger: String) -> Result<BalanceAudit, AbortReason> {
    let accounts = store.typed::<i64>("account/");
    let counts = store.typed::<i64>("");

    let body = async |tx: &Transaction| {
        let all = tx.read(accounts.range(..)).await?;
        let total: i64 = all.iter().map(|account| account.value).sum();
        let recorded = tx.typed(&counts).get(&ledger).await?.unwrap_or(0);
        Ok::<_, AbortReason>((total, recorded))
    };

    let (total, recorded) = store.transact(body).await?;
    Ok(BalanceAudit { total, recorded })
}

//! Two builds of a service share a cluster while its replicas crash and are cut off. Their typed
//! updates, live views and registrations are compared with a model.

use axon_core::testing::TestCluster;
use axon_core::{Error, Expiry, Live, Rejection, Store};
use axon_testkit::{DEADLINE, seeds, size, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ACCOUNTS: u8 = 4;
const BONUS: u64 = 50;
const TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
struct OldAccount {
    cents: u64,
    /// Retired: the first update moves it into `cents`.
    #[serde(default, skip_serializing)]
    bonus: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct NewAccount {
    cents: u64,
    #[serde(default, skip_serializing)]
    bonus: u64,
    #[serde(default)]
    visits: u64,
}

/// The sums of the acknowledged updates, by account.
type Model = BTreeMap<u8, NewAccount>;

/// Repeats `call` for as long as its error says that this is safe.
async fn retry<T>(call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match call().await {
            Err(error) if error.is_retryable() => sleep(Duration::from_millis(20)).await,
            result => return result,
        }
    }
}

/// Runs one process of the service until `end`. Returns what it has added to each account.
async fn serve(store: &Store, name: &str, mut random: StdRng, end: Instant) -> Model {
    let key = format!("workers/{name}");
    let registration = retry(async || store.register(&key, "0", TTL).await).await.unwrap();
    let mut added = Model::new();

    for number in 0.. {
        let id = random.random_range(0..ACCOUNTS);
        let cents = random.random_range(1..100);
        let once = store.with_idempotency_key(format!("{name}/{number}")).unwrap();

        if name == "old" {
            let accounts = once.typed::<OldAccount>("accounts/").keys::<u8>();
            let deposit = |account: &mut OldAccount| account.cents += cents + account.bonus;
            retry(async || accounts.update(id, deposit).await).await.unwrap().unwrap();
        } else {
            let accounts = once.typed::<NewAccount>("accounts/").keys::<u8>();
            let deposit = |account: &mut NewAccount| {
                account.cents += cents + account.bonus;
                account.visits += 1;
            };
            retry(async || accounts.update(id, deposit).await).await.unwrap().unwrap();
            added.entry(id).or_default().visits += 1;
        }
        added.entry(id).or_default().cents += cents;

        // The registration may have expired during a fault. This put must not make it permanent.
        let report = store.put(&key, number.to_string()).expiry(Expiry::Keep).await;
        if let Err(Error::Rejected(rejection)) = report {
            assert_eq!(rejection, Rejection::KeyNotFound);
        }
        if Instant::now() >= end {
            break;
        }
    }

    until("the process is registered", async || registration.is_registered().then_some(())).await;
    added
}

async fn caught_up<T>(view: &Live<T, u8>, store: &Store)
where
    T: Send + Sync + 'static,
{
    let revision = store.snapshot().await.unwrap().revision();
    until("the view catches up", async || view.barrier(revision).await.ok()).await;
    assert!(view.invalid().keys().eq(["accounts/099"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_builds_agree_with_a_model_despite_chaos() {
    for seed in seeds(size(1, 20)) {
        let cluster = TestCluster::start().await.unwrap();
        let [old, new, other] = [0, 1, 2].map(|number| cluster.store(number));
        for id in 0..ACCOUNTS {
            let legacy = format!(r#"{{"cents":0,"bonus":{BONUS}}}"#);
            other.put(format!("accounts/{id:03}"), legacy).await.unwrap();
        }

        let old_view = old.typed::<OldAccount>("accounts/").keys::<u8>().live().await.unwrap();
        let new_view = new.typed::<NewAccount>("accounts/").keys::<u8>().live().await.unwrap();
        other.put("accounts/099", "a typo").await.unwrap();

        let chaos = cluster.chaos(seed);
        let end = Instant::now() + Duration::from_secs(4);
        let random = |process| StdRng::seed_from_u64(2 * seed + process);
        let (by_old, by_new) =
            tokio::join!(serve(&old, "old", random(0), end), serve(&new, "new", random(1), end));
        let faults = chaos.stop().await.unwrap();

        let other = other.with_timeout(DEADLINE);
        caught_up(&old_view, &other).await;
        caught_up(&new_view, &other).await;
        for id in 0..ACCOUNTS {
            let added: Vec<_> =
                [&by_old, &by_new].iter().filter_map(|model| model.get(&id)).collect();
            let cents = BONUS + added.iter().map(|account| account.cents).sum::<u64>();
            let visits = added.iter().map(|account| account.visits).sum();

            let by_new = new_view.get(&id).unwrap().unwrap();
            let by_old = old_view.get(&id).unwrap().unwrap();
            let found = (by_new.cents + by_new.bonus, by_old.cents + by_old.bonus, by_new.visits);
            assert_eq!(found, (cents, cents, visits), "seed {seed}, account {id}: {faults:?}");
        }

        let workers = async || other.prefix("workers/").count().await.unwrap().count;
        until("no worker stays registered", async || (workers().await == 0).then_some(())).await;
    }
}

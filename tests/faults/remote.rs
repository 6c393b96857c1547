//! The Rust client, through proxies that lose responses, while leaders are killed.

use crate::{TestRun, consistency};
use axon_core::{Bytes, Error, ErrorOutcome, Expect, KeyRange, Revision, Store};
use axon_testkit::ensure;
use axon_testkit::harness::Check;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::lossy::LossyProxy;
use axon_testkit::history::{
    ClientAction, ClientOutcome, ClientResponse, History, KeyCondition, RecordedStart,
};
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use std::cell::RefCell;
use std::time::{Duration, Instant};

const TASKS: u64 = 16;
const KEYS: u32 = 4;
/// One in so many parts of responses is lost.
const LOSS: u32 = 20;
const KILL_INTERVAL: Duration = Duration::from_secs(2);
/// So short that some calls end with an unknown outcome.
const HASTY: Duration = Duration::from_millis(150);

pub async fn run(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let proxies = try_join_all(cluster.addresses().into_iter().map(LossyProxy::start)).await;
        let proxies = proxies.map_err(|error| error.to_string())?;
        let store = Store::connect(proxies.iter().map(|it| it.address.to_string())).without_discovery();
        let store = store.timeout(Duration::from_secs(20)).await.map_err(|error| error.to_string())?;
        for proxy in &proxies {
            proxy.drop_one_in(LOSS);
        }
        let stores: Vec<_> = (0..TASKS).map(|task| if task % 4 == 0 { store.with_timeout(HASTY) } else { store.clone() }).collect();

        // The checker must know every write, and does not know adds.
        let (history, begun) = (RefCell::new(History::new()), Instant::now());
        let end = begun + run.time() / 2;
        let tasks = (0..).zip(&stores).map(|(task, store)| operate(store, task, &history, (begun, end)));
        let kills = tokio::select! {
            (_, kills) = async { tokio::join!(join_all(tasks), kill_leaders(cluster, end)) } => kills?,
            error = watch(&store, &history, begun) => return Err(format!("the watch has failed: {error}")),
        };
        let history = history.into_inner();
        let verdict = consistency::check(cluster.root(), &history)?;

        let end = Instant::now() + run.time() / 2;
        let adds = join_all((0..TASKS).map(|_| add(&store, end)));
        let (adds, more_kills) = tokio::join!(adds, kill_leaders(cluster, end));
        let kills = kills + more_kills?;
        let counters = check_adds(&store, adds).await?;
        let lost: u32 = proxies.iter().map(LossyProxy::dropped).sum();
        ensure!(kills >= 2 && lost > 0, "{kills} leaders killed and {lost} responses lost: run it for longer");
        let (operations, events) = (history.operations.len(), history.watches[0].events.len());
        Ok(format!(
            "{kills} leaders killed, {lost} responses lost; {operations} operations and {events} events: {verdict}; {counters}"
        ))
    })
    .await
}

async fn kill_leaders(cluster: &mut Cluster, end: Instant) -> Check<u32> {
    let mut kills = 0;
    while Instant::now() + KILL_INTERVAL < end {
        tokio::time::sleep(KILL_INTERVAL).await;
        let leader = cluster.until_leader().await?;
        cluster.kill(leader).await?;
        cluster.until_leader().await?;
        cluster.start_node(leader)?;
        kills += 1;
    }
    Ok(kills)
}

async fn operate(
    store: &Store,
    task: u64,
    history: &RefCell<History>,
    (begun, end): (Instant, Instant),
) {
    let now = || begun.elapsed().as_nanos() as u64;
    let mut seen = Revision(0);
    for number in (0_u64..).take_while(|_| Instant::now() < end) {
        let key = Bytes::from(format!("key{}", rand::random_range(0..KEYS)));
        let value = Bytes::from(format!("{task}-{number}"));
        let record = |action| history.borrow_mut().begin(task, now(), action);
        let (operation, result): (_, Result<ClientResponse, Error>) = match rand::random_range(0..8)
        {
            0 | 1 => (
                record(ClientAction::Put { key: key.clone(), value: value.clone() }),
                store.put(key, value).await.map(Into::into),
            ),
            2 => (
                record(ClientAction::Delete { key: key.clone() }),
                store.delete(key).await.map(Into::into),
            ),
            3 | 4 => (
                record(ClientAction::PutIf {
                    when: KeyCondition::mod_revision(key.clone(), seen),
                    value: value.clone(),
                }),
                store.put_if(key, Expect::ModRevision(seen), value).await.map(Into::into),
            ),
            _ => {
                let (operation, found) =
                    (record(ClientAction::Get { key: key.clone() }), store.get(key).await);
                seen = found.iter().flatten().next().map_or(seen, |it| it.mod_revision);
                (operation, found.map(Into::into))
            }
        };
        history.borrow_mut().end(
            operation,
            now(),
            result.map_or_else(|error| (&error).into(), ClientOutcome::Ok),
        );
    }
}

/// Records the events of a watch until it fails.
async fn watch(store: &Store, history: &RefCell<History>, begun: Instant) -> Error {
    let first = Revision::INITIAL.next();
    let id = history.borrow_mut().watch(KeyRange::all(), RecordedStart::From(first));
    let mut watcher = match store.prefix("").watch().from(first).start().await {
        Ok(watcher) => watcher,
        Err(error) => return error,
    };
    loop {
        match watcher.next().await.unwrap_or(Err(Error::ShutDown)) {
            Ok(event) => {
                history.borrow_mut().deliver(id, begun.elapsed().as_nanos() as u64, event.into());
            }
            Err(error) => return error,
        }
    }
}

/// Returns the sums that its adds have returned.
async fn add(store: &Store, end: Instant) -> Result<Vec<i64>, Error> {
    let mut sums = Vec::new();
    while Instant::now() < end {
        match store.add("count", 1).await {
            Err(error) if error.outcome() == ErrorOutcome::NotApplied => {}
            sum => sums.push(sum?),
        }
    }
    Ok(sums)
}

/// Each number up to the counter must have been returned once.
async fn check_adds(store: &Store, adds: Vec<Result<Vec<i64>, Error>>) -> Check<String> {
    let adds = adds.into_iter().collect::<Result<Vec<_>, _>>();
    let mut sums = adds.map_err(|error| format!("an add has failed: {error}"))?.concat();
    sums.sort_unstable();
    let count = store.add("count", 0).await.map_err(|error| error.to_string())?;
    ensure!(
        sums.iter().copied().eq(1..=count),
        "{} adds were acknowledged, the counter is {count}",
        sums.len()
    );
    Ok(format!("{count} adds applied once each"))
}

//! A service that is upgraded from version 1 to 2 while it runs, with a new variant in a stored enum.
//!
//! Every process takes orders, and the leader finishes them. Version 1 calls a finished order
//! `Closed`. Version 2 calls it `Shipped`, which version 1 cannot read. So version 2 writes that only
//! once the cluster's minimum version is 2, and then converts the older orders.
//!
//! Run each process as `rolling_upgrade VERSION DIRECTORY ADDRESS MEMBER...`, and create the cluster
//! with `axon-server create-cluster`. `SIGUSR1` makes a process raise the minimum to its own version.

use axon_core::{Cluster, Error, ErrorKind, Leadership, Op, Store, Transaction};
use futures_util::TryStreamExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

/// How long the job pauses at most when its process dies or hangs.
const TTL: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_millis(100);

// A real service has one of these types in each build.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum OrderV1 {
    Open,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
enum OrderV2 {
    Open,
    Closed,
    Shipped,
}

trait Order: Copy + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl Order for OrderV1 {}
impl Order for OrderV2 {}

/// Takes orders, and fails if this process meets one that it cannot read.
async fn take_orders<T: Order>(store: &Store, open: T) -> Result<(), Error> {
    let orders = store.wait_for_cluster(Duration::MAX).typed::<T>("orders/");
    let view = orders.live().await?;

    for number in 0_u64.. {
        let id = format!("{}-{number}", std::process::id());
        match orders.put(&id, &open).await {
            Ok(_) => println!("took {id}"),
            Err(error) if error.kind() == ErrorKind::Unavailable => println!("{id}: {error}"),
            Err(error) => return Err(error),
        }

        view.entries().iter().try_for_each(|entry| entry.map(drop))?;
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// Replaces each order that is `from` by what `to` returns for the cluster's minimum version.
async fn convert<T: Order>(
    store: &Store,
    term: &Leadership,
    from: T,
    to: fn(u32) -> T,
) -> Result<(), Error> {
    let orders = store.typed::<T>("orders/");
    let mut entries = orders.range(..).stream().await?;

    while let Some(entry) = entries.try_next().await? {
        let change = async |tx: &Transaction| {
            term.fence(tx).await?;
            if tx.typed(&orders).get(&entry.key).await? == Some(from) {
                // If the minimum is raised meanwhile, this runs again. So no `Closed` is written
                // after the backfill has begun.
                tx.typed(&orders).replace(&entry.key, &to(tx.minimum_version()))?;
            }
            Ok::<_, Error>(())
        };
        if entry.value == from {
            store.transact(change).await?;
        }
    }
    Ok(())
}

/// Converts the closed orders once no process of version 1 can run, unless a leader has done so.
async fn backfill(store: &Store, term: &Leadership) -> Result<(), Error> {
    store.wait_for_minimum_version(2).await?;
    if store.get("backfills/2").await?.is_none() {
        convert(store, term, OrderV2::Closed, |_| OrderV2::Shipped).await?;
        let recorded = term.txn().then([Op::put("backfills/2", "done")]).commit().await?;
        println!("{}", if recorded.succeeded { "backfilled" } else { "no longer the leader" });
    }
    Ok(())
}

async fn finish_orders<T: Order>(
    store: &Store,
    term: &Leadership,
    open: T,
    finished: fn(u32) -> T,
) -> Result<(), Error> {
    println!("leading");
    loop {
        convert(store, term, open, finished).await?;
        sleep(INTERVAL).await;
    }
}

async fn serve(store: &Store, version: u32) -> Result<((), ()), Error> {
    // If this process hangs, its leadership ends, although its replica goes on.
    let election = store.election("shipping").ttl(TTL);

    if version == 1 {
        let closed = |_| OrderV1::Closed;
        let job = async |term: &Leadership| finish_orders(store, term, OrderV1::Open, closed).await;
        return tokio::try_join!(take_orders(store, OrderV1::Open), election.run("", job));
    }

    let finished = |minimum| if minimum >= 2 { OrderV2::Shipped } else { OrderV2::Closed };
    let job = async |term: &Leadership| {
        let finishing = finish_orders(store, term, OrderV2::Open, finished);
        tokio::try_join!(finishing, backfill(store, term)).map(drop)
    };
    tokio::try_join!(take_orders(store, OrderV2::Open), election.run("", job))
}

async fn raise_on_request(replica: Cluster, version: u32, mut requests: Signal) {
    while requests.recv().await.is_some() {
        match replica.raise_minimum_version(version).await {
            Ok(()) => println!("raised"),
            Err(error) => println!("not raised: {error}"),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [version, directory, address, members @ ..] = &arguments[..] else {
        return Err("usage: rolling_upgrade VERSION DIRECTORY ADDRESS MEMBER...".into());
    };
    let version = version.parse()?;
    let requests = signal(SignalKind::user_defined1())?;

    let builder = Cluster::builder().name(address.replace(['.', ':'], "-")).data_dir(directory);
    let replica = builder.listen(address).members(members).service_version(version).start().await?;
    tokio::spawn(raise_on_request(replica.clone(), version, requests));
    Ok(Box::pin(serve(&replica.store(), version)).await.map(drop)?)
}

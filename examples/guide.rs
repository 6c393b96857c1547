//! All Rust snippets of `docs/guide.md`, run in the same order. A test checks that the guide quotes this file
//! exactly. Run it with `cargo run --example guide [directory]`.

use axon_core::{
    Cluster, Compare, Error, ErrorOutcome, Expect, Op, ReadConsistency, Relation, Store, Swap,
    WatchChange, WatchEvent,
};
use futures_util::StreamExt;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let replicas = start_three(&root).await?;
    let store = replicas[1].store();
    data_model(&store).await?;
    consistency(&store).await?;
    compare_and_swap(&store).await?;
    transaction(&store).await?;
    outcomes(&store).await?;
    idempotency(&store).await?;
    ranges(&store).await?;
    watching(&store).await?;
    coordination(&store).await?;
    println!("all examples of the guide work");
    for replica in replicas {
        replica.shutdown().await?;
    }
    Ok(())
}

async fn start_three(root: &Path) -> Result<[Cluster; 3], Error> {
    // In production each replica is on its own machine, with a known address.
    let free = || TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr());
    let [a, b, c] = [free(), free(), free()].map(|free| free.expect("a free port").to_string());
    let members = [&a, &b, &c];
    let (one, two, three) = tokio::try_join!(
        start(root, "orders-1", &a, members),
        start(root, "orders-2", &b, members),
        start(root, "orders-3", &c, members),
    )?;
    Ok([one, two, three])
}

async fn start(
    root: &Path,
    name: &str,
    address: &str,
    members: [&String; 3],
) -> Result<Cluster, Error> {
    let replica = Cluster::builder()
        .name(name)
        .data_dir(root.join(name))
        .listen(address)
        .members(members)
        .start()
        .await?;
    replica.wait_ready(Duration::from_secs(30)).await?;
    Ok(replica)
}

async fn data_model(store: &Store) -> Result<(), Error> {
    let first = store.put("color", "red").await?;
    let second = store.put("color", "blue").await?;

    let color = store.get("color").await?.expect("just stored");
    assert_eq!(color.value, "blue");
    assert_eq!(color.create_revision, first.revision);
    assert_eq!(color.mod_revision, second.revision);
    assert_eq!(color.version, 2);

    let then = store.snapshot_at(first.revision).await?;
    assert_eq!(then.get(b"color")?.expect("it was there").value, "red");
    Ok(())
}

async fn consistency(store: &Store) -> Result<(), Error> {
    let written = store.put("profile/ann", "likes pears").await?;

    let up_to_date = store.with_consistency(ReadConsistency::AtLeast(written.revision));
    assert!(up_to_date.get("profile/ann").await?.is_some());

    let local = store.with_consistency(ReadConsistency::Local);
    println!("this replica has {:?}", local.get("profile/ann").await?);
    Ok(())
}

async fn compare_and_swap(store: &Store) -> Result<(), Error> {
    let mut found = store.get("visits").await?;
    loop {
        let (count, expected) = match &found {
            None => (0, Expect::Absent),
            Some(found) => (parse(&found.value), Expect::ModRevision(found.mod_revision)),
        };
        match store.put_if("visits", expected, (count + 1).to_string()).await? {
            Swap::Done(_) => break,
            Swap::Conflict(now) => found = now,
        }
    }
    assert_eq!(store.get("visits").await?.expect("just counted").value, "1");
    Ok(())
}

fn parse(value: &[u8]) -> u64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

async fn transaction(store: &Store) -> Result<(), Error> {
    let ann = store.put("account/ann", "100").await?.revision;
    let bob = store.put("account/bob", "50").await?.revision;

    let result = store
        .txn()
        .when([
            Compare::mod_revision("account/ann", Relation::Equal, ann),
            Compare::mod_revision("account/bob", Relation::Equal, bob),
        ])
        .then([Op::put("account/ann", "70"), Op::put("account/bob", "80")])
        .or_else([Op::get("account/ann"), Op::get("account/bob")])
        .commit()
        .await?;
    assert!(result.succeeded);
    Ok(())
}

async fn outcomes(store: &Store) -> Result<(), Error> {
    match store.put("order/17", "paid").await {
        Ok(written) => println!("paid, at revision {}", written.revision),
        Err(error) if error.outcome() == ErrorOutcome::NotApplied => {
            println!("not paid, and will not be: {error}");
        }
        Err(error) => println!("possibly paid; check before you retry: {error}"),
    }
    Ok(())
}

async fn idempotency(store: &Store) -> Result<(), Error> {
    let once = store.with_idempotency_key("payment-7f3a")?;
    let first = once.put("payment/7f3a", "100").await?;

    // Later, after a crash, in another process:
    let once = store.with_idempotency_key("payment-7f3a")?;
    let again = once.put("payment/7f3a", "100").await?;
    assert_eq!(first, again);
    Ok(())
}

async fn ranges(store: &Store) -> Result<(), Error> {
    for name in ["ann", "bob", "cid"] {
        store.put(format!("user/{name}"), "…").await?;
    }

    let mut page = store.prefix("user/").limit(2).page().await?;
    while let Some(cursor) = page.next {
        page = store.prefix("user/").limit(2).cursor(cursor).page().await?;
    }
    assert_eq!(page.items[0].key, "user/cid");

    let mut users = store.prefix("user/").stream().await?;
    while let Some(user) = users.next().await {
        println!("{:?}", user?.key);
    }

    assert_eq!(store.prefix("user/").count().await?.count, 3);
    assert_eq!(store.prefix("user/").delete().await?.deleted, 3);
    Ok(())
}

async fn coordination(store: &Store) -> Result<(), Error> {
    let lease = store.lease(Duration::from_secs(10)).await?;
    store.put("services/web/1", "10.0.0.7:80").lease(&lease).await?;
    store.put("cache/42", "rendered").ttl(Duration::from_mins(1)).await?;

    let lock = store.lock("jobs/nightly").await?;
    let done = lock.txn().then([Op::put("report", "done")]).commit().await?;
    assert!(done.succeeded, "otherwise the lock was lost, and nothing was written");
    lock.release().await?;

    let leadership = store.election("scheduler").campaign("10.0.0.7:80").await?;
    let leader = store.election("scheduler").leader().await?.expect("there is one");
    assert_eq!(leader.value, "10.0.0.7:80");
    assert_eq!(leader.create_revision, leadership.token());
    Ok(())
}

async fn watching(store: &Store) -> Result<(), Error> {
    store.put("config/limit", "100").await?;

    let mut watcher = store.prefix("config/").watch().with_initial_state().start().await?;
    let mut seen = None;
    while let Some(event) = watcher.next().await {
        match event? {
            WatchEvent::Batch { changes, .. } => {
                for change in changes {
                    match change {
                        WatchChange::Put { key_value, .. } => println!("{:?}", key_value.key),
                        WatchChange::Delete { key, .. } => println!("{key:?} is gone"),
                    }
                }
            }
            WatchEvent::Progress(revision) => {
                seen = Some(revision);
                break;
            }
            WatchEvent::Resync { .. } => println!("too slow: read the whole range again"),
        }
    }

    let seen = seen.expect("the initial state ends with its revision");
    let mut later = store.prefix("config/").watch().from(seen.next()).start().await?;
    store.put("config/limit", "200").await?;
    assert!(matches!(later.next().await, Some(Ok(WatchEvent::Batch { .. }))));
    Ok(())
}

//! The Rust snippets of `docs/guide.md` and `docs/typed.md`. A test checks that they quote this
//! file exactly. Run it with `cargo run --example guide [directory]`.

use axon_core::{
    Cluster, Compare, Error, ErrorOutcome, Expect, Expiry, Op, OpResult, ReadConsistency, Store,
    Swap, Transaction, Undo, WatchChange, WatchEvent,
};
use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The calls that a user may make in a minute.
const CALLS_MAX: i64 = 100;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);

    let replicas = start_three(&root).await?;
    let store = replicas[1].store();

    data_model(&store).await?;
    consistency(&store).await?;
    transaction(&store).await?;
    counters(&store).await?;
    compare_and_swap(&store).await?;
    outcomes(&store).await?;
    idempotency(&store).await?;
    ranges(&store).await?;
    batches(&store).await?;
    watching(&store).await?;
    typed_keys(&store).await?;
    indexes(&store).await?;
    add_a_field(&store).await?;
    change_a_key(&store).await?;
    coordination(&store).await?;
    undo(&store).await?;

    println!("all examples of the guide work");
    for replica in replicas {
        replica.shutdown().await?;
    }
    Ok(())
}

async fn start_three(root: &Path) -> Result<[Cluster; 3], Error> {
    // In production each replica is on its own machine, with a known address.
    let [a, b, c] = axon_examples::free_addresses().expect("three free ports");
    let members = [&a, &b, &c];

    let (one, two, three) = tokio::try_join!(
        start(root, "orders-1", &a, members),
        start(root, "orders-2", &b, members),
        start(root, "orders-3", &c, members),
    )?;
    one.create_cluster(Duration::from_secs(30)).await?;

    let replicas = [one, two, three];
    for replica in &replicas {
        replica.wait_ready(Duration::from_secs(30)).await?;
    }
    Ok(replicas)
}

async fn start(
    root: &Path,
    name: &str,
    address: &str,
    members: [&String; 3],
) -> Result<Cluster, Error> {
    Cluster::builder()
        .name(name)
        .data_dir(root.join(name))
        .listen(address)
        .members(members)
        .start()
        .await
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
    assert_eq!(then.get("color").await?.expect("it was there").value, "red");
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

async fn transaction(store: &Store) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    store.put("account/ann", "100").await?;

    let accounts = store.typed::<u64>("account/");
    let left = store
        .transact(async |tx| {
            let accounts = tx.typed(&accounts);
            let ann = accounts.get("ann").await?.unwrap_or(0);
            let bob = accounts.get("bob").await?.unwrap_or(0);
            let left = ann.checked_sub(30).ok_or("insufficient funds")?;
            accounts.put("ann", &left)?;
            accounts.put("bob", &(bob + 30))?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(left)
        })
        .await?;
    assert_eq!(left, 70);
    Ok(())
}

async fn counters(store: &Store) -> Result<(), Error> {
    assert_eq!(store.add("visits", 1).await?, 1);
    Ok(())
}

async fn compare_and_swap(store: &Store) -> Result<(), Error> {
    match store.put_if("name/ann", Expect::Absent, "user 17").await? {
        Swap::Done(written) => println!("taken at revision {}", written.revision),
        Swap::Conflict(current) => println!("somebody was faster: {current:?}"),
    }

    let calls = store.typed::<i64>("rate/").get("ann").await?.unwrap_or(0);
    let is_allowed = calls < CALLS_MAX && {
        let result = store
            .txn()
            .when([Compare::absent("rate/ann")])
            .then([Op::put_expiring("rate/ann", "1", Expiry::after(Duration::from_mins(1)))])
            .or_else([Op::add("rate/ann", 1)])
            .commit()
            .await?;
        !matches!(result.results[0], OpResult::Add { value, .. } if value > CALLS_MAX)
    };
    assert!(is_allowed);
    Ok(())
}

async fn undo(store: &Store) -> Result<(), Error> {
    let since = SystemTime::now() - Duration::from_mins(10);
    let plan = store.undo(Undo::since(since).prefix("config/")).await?;
    println!("{} keys to restore; skipped: {:?}", plan.restore.len(), plan.skipped);
    let done = plan.apply().await?;
    println!("skipped {} keys that have changed since", done.skipped.len());
    assert_eq!(store.get("config/limit").await?, None);
    Ok(())
}

async fn outcomes(store: &Store) -> Result<(), Error> {
    match store.put("order/17", "paid").await {
        Ok(written) => println!("paid, at revision {}", written.revision),
        Err(error) if error.outcome() == ErrorOutcome::NotApplied => {
            println!("not paid, and will not be: {error}");
        }
        Err(error) => println!("possibly paid, now or later: {error}"),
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

async fn batches(store: &Store) -> Result<(), Error> {
    store.put_many((0..2_000).map(|number| (format!("seat/{number}"), "free"))).await?;
    let seats = store.get_many(["seat/7", "seat/2000"]).await?;
    assert!(seats.items[0].is_some() && seats.items[1].is_none());

    let tenant = store.namespace("tenants/7/");
    tenant.put("color", "red").await?;
    assert!(store.get("tenants/7/color").await?.is_some());
    Ok(())
}

async fn typed_keys(store: &Store) -> Result<(), Error> {
    let charges = store.typed::<u32>("charges/").keys::<(String, u64)>();
    charges.put(("ann", 41), &250).await?;

    let last_five = charges.prefix("ann").reverse().limit(5).page().await?;
    let some = charges.range(("ann", 40)..("ann", 50)).page().await?;
    assert_eq!(last_five.items, some.items);
    assert!(store.get("charges/ann$/00000000000000000041").await?.is_some());

    let order_id = 42;
    store
        .transact(async |tx| {
            let last = tx.read(charges.prefix("ann").reverse().limit(1)).await?;
            if last.first().is_none_or(|charge| charge.value != 990) {
                tx.typed(&charges).put(("ann", order_id), &990)?;
            }
            Ok(())
        })
        .await
}

#[derive(Serialize, Deserialize)]
struct User {
    email: String,
}

async fn indexes(store: &Store) -> Result<(), Error> {
    let users = store.typed::<User>("users/").keys::<u64>();
    let by_email = users.live().await?.index(|user| user.email.clone());

    let ann = User { email: "ann@example.com".into() };
    let emails = store.typed::<u64>("emails/");
    let registered = store
        .transact_with_revision(async |tx| {
            if tx.typed(&emails).get(&ann.email).await?.is_some() {
                return Ok(false);
            }
            tx.typed(&emails).put(&ann.email, &7)?;
            tx.typed(&users).put(7, &ann)?;
            Ok::<_, Error>(true)
        })
        .await?;

    by_email.view().barrier(registered.revision).await?;
    let (id, user) = by_email.get("ann@example.com").next().expect("just registered")?;
    assert_eq!((id, &user.email), (7, &ann.email));
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Device {
    name: String,
}

#[derive(Serialize, Deserialize)]
struct NewDevice {
    name: String,
    #[serde(default)]
    firmware: u32,
}

async fn add_a_field(store: &Store) -> Result<(), Error> {
    let old_build = store.typed::<Device>("devices/");
    let new_build = store.typed::<NewDevice>("devices/");
    old_build.put("7", &Device { name: "door".into() }).await?;

    new_build.update("7", |device| device.firmware = 3).await?;
    old_build.update("7", |device| device.name = "porch".into()).await?;

    let rename = async |tx: &Transaction| {
        let Some(mut device) = tx.typed(&old_build).get("7").await? else { return Ok(()) };
        device.name = "gate".into();
        tx.typed(&old_build).edit("7", &device).map(drop)
    };
    store.transact(rename).await?;

    let device = new_build.get("7").await?.expect("just stored");
    assert_eq!((&*device.name, device.firmware), ("gate", 3));
    Ok(())
}

async fn change_a_key(store: &Store) -> Result<(), Error> {
    let old = store.typed::<String>("orders/").keys::<u32>();
    let new = store.typed::<String>("orders-v2/").keys::<u64>();

    old.put_many([(1, "pears".to_owned()), (2, "plums".to_owned())]).await?;

    let mut orders = old.range(..).stream().await?;
    while let Some(entry) = orders.next().await {
        let id = entry?.key;
        let move_order = async |tx: &Transaction| {
            if let Some(order) = tx.typed(&old).entry(id).await? {
                tx.typed(&new).put(u64::from(id), &order.value)?.expiry(Expiry::of(&order));
                tx.typed(&old).delete(id);
            }
            Ok::<_, Error>(())
        };
        store.transact(move_order).await?;
    }

    assert!(new.range(..).page().await?.items.iter().map(|entry| entry.key).eq([1, 2]));
    Ok(())
}

async fn coordination(store: &Store) -> Result<(), Error> {
    let lease = store.lease(Duration::from_secs(10)).await?;
    store.put("services/web/1", "10.0.0.7:80").lease(&lease).await?;

    let ttl = Duration::from_secs(10);
    let starting = store.wait_for_cluster(Duration::MAX);
    let registration = starting.register("services/web/2", "10.0.0.8:80", ttl).await?;
    assert!(registration.is_registered());

    store.put("session/7", "ann").ttl(Duration::from_mins(30)).await?;
    store.set_ttl("session/7", Duration::from_hours(1)).await?;
    let deadline = store.get("session/7").await?.and_then(|session| session.expires_at);
    assert!(deadline.is_some());

    let lock = store.lock("jobs/nightly").await?;
    store
        .transact(async |tx| {
            lock.fence(tx).await?; // Fails with `NotHeld` if the lock was lost.
            tx.put("report", "done");
            Ok::<_, Error>(())
        })
        .await?;
    lock.release().await?;

    let leadership = store.election("scheduler").campaign("10.0.0.7:80").await?;
    let leader = store.election("scheduler").leader().await?.expect("there is one");
    assert_eq!(leader.value, "10.0.0.7:80");
    assert_eq!(leader.create_revision, leadership.token());

    let election = store.election("reports");
    let reporting = election.run("10.0.0.7:80", async |term| {
        let report = async |tx: &Transaction| {
            term.fence(tx).await?;
            tx.add("reports", 1)
        };
        store.transact(report).await
    });
    reporting.await?;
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
            WatchEvent::Progress { revision, .. } => {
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

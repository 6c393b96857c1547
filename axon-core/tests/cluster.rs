//! Clusters of real replicas, with real disks and sockets, in one process.

use axon_core::config::Origin;
use axon_core::status::{EventKind, Status};
use axon_core::storage::StorageError;
use axon_core::{Cluster, ClusterId, Config, Error, NodeId, Revision};
use axon_testkit::fill;
use axon_testkit::replicas::{self, config, converge, restart};
use axon_testkit::until;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

/// Starts three replicas; the first one creates the cluster.
async fn start_three(root: &Path) -> Vec<Cluster> {
    crate::capture_log();
    replicas::start(3, |number| replicas::on_disk(root, number)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_replica_keeps_acknowledged_writes() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path()).await.unwrap();
    let store = cluster.store();
    let written = store.put("greeting", "hello").await.unwrap();
    assert_eq!(store.get("greeting").await.unwrap().unwrap().mod_revision, written.revision);
    let id = cluster.status().unwrap().cluster_id;
    cluster.shutdown().await.unwrap();
    drop((cluster, store));

    let cluster = Cluster::open(dir.path()).await.unwrap();
    assert_eq!(cluster.status().unwrap().cluster_id, id);
    let found = cluster.store().get("greeting").await.unwrap().unwrap();
    assert_eq!(found.value.as_ref(), b"hello");
    assert_eq!(found.mod_revision, written.revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_can_restart_at_its_address_immediately_after_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three(dir.path()).await;
    let id = cluster[2].status().unwrap().node_id;
    let members = cluster[0].members().unwrap();
    let address = members.into_iter().find(|member| member.id == id).unwrap().member.peer_address;
    // The runtime is busy: aborted tasks do not end immediately.
    let writers: Vec<_> = (0..64)
        .map(|writer| {
            let store = cluster[0].store();
            tokio::spawn(async move {
                loop {
                    store.put(format!("{writer}"), "value").await.unwrap();
                }
            })
        })
        .collect();
    for _ in 0..axon_testkit::size(5, 20) {
        cluster[2].shutdown().await.unwrap();
        let same = config(dir.path(), "node3", Origin::Resume);
        let same = fill!(Config { listen: Some(address.clone()), ..same });
        cluster[2] = Cluster::builder().config(same).start().await.unwrap();
    }
    for writer in writers {
        writer.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_serves_the_writes_of_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_three(dir.path()).await;
    for (number, replica) in cluster.iter().enumerate() {
        let key = format!("key {number}");
        replica.store().put(key.clone(), format!("value {number}")).await.unwrap();
        for other in &cluster {
            let found = other.store().get(&key).await.unwrap().unwrap();
            assert_eq!(found.value, format!("value {number}"));
        }
    }
    // The second and the third replica may join in any order.
    let ids: BTreeSet<NodeId> = cluster.iter().map(|r| r.status().unwrap().node_id).collect();
    assert_eq!(ids, BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_everything_after_all_replicas_crashed() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_three(dir.path()).await;
    for number in 0..50 {
        let through = &cluster[number % cluster.len()];
        through.store().put(format!("key {number}"), format!("value {number}")).await.unwrap();
    }
    let before: Vec<Status> = cluster.iter().map(|replica| replica.status().unwrap()).collect();
    let addresses: BTreeMap<NodeId, String> = cluster[0]
        .members()
        .unwrap()
        .into_iter()
        .map(|member| (member.id, member.member.peer_address))
        .collect();
    drop(cluster);

    let mut cluster = Vec::new();
    for status in &before {
        let listen = Some(addresses[&status.node_id].clone());
        let config = config(dir.path(), &status.name, Origin::Resume);
        cluster.push(restart(fill!(Config { listen, ..config })).await);
    }
    for (replica, before) in cluster.iter().zip(&before) {
        replica.wait_ready(DEADLINE).await.unwrap();
        let status = replica.status().unwrap();
        assert_eq!((status.node_id, status.cluster_id), (before.node_id, before.cluster_id));
        for number in 0..50 {
            let found = replica.store().get(format!("key {number}")).await.unwrap().unwrap();
            assert_eq!(found.value, format!("value {number}"));
        }
    }
    assert_eq!(converge(&cluster).await.revision, Revision(51));
    let written = cluster[2].store().put("one more", "x").await.unwrap();
    assert_eq!(written.revision, Revision(52));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_catches_up_by_snapshot_during_writes() {
    let dir = tempfile::tempdir().unwrap();
    crate::capture_log();
    let small = |name: &str, origin| {
        fill!(Config {
            voters: Some(2),
            log_retention_bytes: 4 << 20,
            log_cache_bytes: 64 << 10,
            memory_bytes: Some(1 << 20),
            checkpoint_interval: Duration::from_millis(200),
            ..config(dir.path(), name, origin)
        })
    };
    Cluster::builder().config(small("node1", Origin::Resume)).create_cluster().await.unwrap();
    let first = Cluster::builder().config(small("node1", Origin::Resume)).start().await.unwrap();
    first.wait_ready(DEADLINE).await.unwrap();

    // Writing 10 MiB to a log that retains 4 MiB deletes its first segments.
    let filling = (0..640).map(|number| {
        let store = first.store();
        async move { store.put(format!("fill {number}"), vec![b'x'; 16 << 10]).await.unwrap() }
    });
    futures_util::future::join_all(filling).await;
    until("the log's beginning is purged", async || {
        (first.status().unwrap().purged_index.0 > 0).then_some(())
    })
    .await;

    // Writes continue at a steady rate until after the promotion of the joining node.
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(640)));
    let writers = (0..2).map(|writer| {
        let (store, stop, written) = (first.store(), stop.clone(), written.clone());
        tokio::spawn(async move {
            let mut pace = tokio::time::interval(Duration::from_millis(5));
            while !stop.load(Ordering::Relaxed) {
                pace.tick().await;
                let number = written.load(Ordering::Relaxed) % 50;
                store.put(format!("{writer}/{number}"), vec![b'y'; 512]).await.unwrap();
                written.fetch_add(1, Ordering::Relaxed);
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    let address = first.members().unwrap()[0].member.peer_address.clone();
    let joining = small("node2", Origin::Join(vec![address]));
    let second = Cluster::builder().config(joining).start().await.unwrap();
    until("the joining node is a voter", async || {
        let status = first.status().unwrap();
        (status.voters.len() == 2).then_some(())
    })
    .await;
    let at_promotion = written.load(Ordering::Relaxed);
    until("writes continue with it", async || {
        (written.load(Ordering::Relaxed) > at_promotion + 20).then_some(())
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.unwrap();
    }

    second.wait_ready(DEADLINE).await.unwrap();
    assert!(second.metrics().snapshot_receipts.micros.count() >= 1, "{:?}", second.metrics());
    assert!(first.metrics().snapshot_sends.micros.count() >= 1, "{:?}", first.metrics());
    let count_events = |replica: &Cluster, kind| {
        let events = replica.events(0).unwrap().events;
        events.iter().filter(|event| event.kind == kind).count()
    };
    assert!(count_events(&second, EventKind::SnapshotInstalled) >= 1);
    assert!(count_events(&first, EventKind::SnapshotSent) >= 1);
    assert_eq!(count_events(&first, EventKind::LogPurged), 1, "at most one event a minute");
    let status = converge(&[first, second]).await;
    assert_eq!(status.revision, Revision(written.load(Ordering::Relaxed) + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_replica_can_be_extended_to_a_cluster() {
    crate::capture_log();
    let dir = tempfile::tempdir().unwrap();
    let alone = Cluster::open(dir.path().join("node1")).await.unwrap();
    alone.store().put("since", "the first day").await.unwrap();
    let cluster_id = alone.status().unwrap().cluster_id;
    assert_eq!(alone.members().unwrap()[0].member.peer_address, "", "it has no network");
    alone.shutdown().await.unwrap();
    drop(alone);

    // Its address is correct before it is ready, so that no client gets a wrong one.
    let first = restart(config(dir.path(), "node1", Origin::Resume)).await;
    first.wait_ready(DEADLINE).await.unwrap();
    let address = first.members().unwrap()[0].member.peer_address.clone();
    assert!(address.starts_with("127.0.0.1:"), "{address:?}");

    let mut cluster = vec![first];
    for name in ["node2", "node3"] {
        let joining = config(dir.path(), name, Origin::Join(vec![address.clone()]));
        let joined = Cluster::builder().config(joining).start().await.unwrap();
        joined.wait_ready(DEADLINE).await.unwrap();
        let members = joined.members().unwrap();
        let known = members.iter().map(|member| member.member.peer_address.as_str());
        assert!(known.clone().all(|address| address.starts_with("127.0.0.1:")), "{members:?}");
        cluster.push(joined);
    }
    until("three voters", async || {
        let has_three_voters =
            |replica: &Cluster| replica.status().is_ok_and(|it| it.voters.len() == 3);
        cluster.iter().all(has_three_voters).then_some(())
    })
    .await;
    assert_eq!(converge(&cluster).await.cluster_id, cluster_id);
    let found = cluster[2].store().get("since").await.unwrap().unwrap();
    assert_eq!((found.value.as_ref(), found.mod_revision), (&b"the first day"[..], Revision(2)));

    // Any of them can be missing now, including the first one.
    cluster.remove(0).shutdown().await.unwrap();
    cluster[0].store().put("since", "then").await.unwrap();
}

/// Returns every file below `path` with its bytes, except the lock file, which names its last holder.
fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if path.file_name().is_some_and(|name| name != "lock") {
            let bytes = fs::read(&path).unwrap();
            found.insert(path, bytes);
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mismatched_directory_is_rejected_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("first");
    let fitting = || config(dir.path(), "first", Origin::Resume);
    Cluster::builder().config(fitting()).create_cluster().await.unwrap();
    let replica = Cluster::builder().config(fitting()).start().await.unwrap();
    replica.wait_ready(DEADLINE).await.unwrap();
    replica.store().put("k", "v").await.unwrap();
    let start_error = async |config: Config| match Cluster::builder().config(config).start().await {
        Ok(_) => panic!("it was not rejected"),
        Err(Error::Storage(error)) => error,
        Err(error) => panic!("rejected for another reason: {error}"),
    };

    let locked = start_error(fitting()).await;
    assert!(matches!(locked, StorageError::Locked { .. }), "{locked}");
    replica.shutdown().await.unwrap();
    drop(replica);

    let before = contents(&path);
    let another = config(dir.path(), "node2", Origin::Resume);
    let another = fill!(Config { data_dir: Some(path.clone()), ..another });
    let text = start_error(another).await.to_string();
    assert!(text.contains("belongs to first"), "{text}");

    let another = config(dir.path(), "first", Origin::Init(Some(ClusterId(7))));
    let text = start_error(another).await.to_string();
    assert!(text.contains("belongs to cluster"), "{text}");
    assert_eq!(contents(&path), before);

    // A missing log is not created again: its acknowledged writes would be lost.
    let (log, aside) = (path.join("log"), dir.path().join("aside"));
    fs::rename(&log, &aside).unwrap();
    let without_log = contents(&path);
    let missing = start_error(fitting()).await;
    assert!(matches!(missing, StorageError::Mismatch { .. }), "{missing}");
    assert_eq!(contents(&path), without_log);

    fs::rename(&aside, &log).unwrap();
    let replica = Cluster::builder().config(fitting()).start().await.unwrap();
    replica.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(replica.store().get("k").await.unwrap().unwrap().value.as_ref(), b"v");
}

#[tokio::test]
async fn a_store_with_the_default_name_can_be_renamed() {
    let dir = tempfile::tempdir().unwrap();
    Cluster::open(dir.path()).await.unwrap().shutdown().await.unwrap();

    let renamed = Cluster::builder().name("orders-0").data_dir(dir.path()).start().await.unwrap();
    renamed.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(renamed.members().unwrap()[0].member.name, "orders-0");
    renamed.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moved_is_found_at_its_new_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three(dir.path()).await;
    let moving = cluster.pop().unwrap();
    let id = moving.status().unwrap().node_id;
    let address = |seen_by: &Cluster| {
        let members = seen_by.members().unwrap().into_iter();
        let member = members.filter(|member| member.id == id).map(|member| member.member).next();
        member.unwrap().peer_address
    };
    let old = address(&cluster[0]);
    // Something else takes the old port, and never answers.
    moving.shutdown().await.unwrap();
    drop(moving);
    let _taken = until("the port is free", async || std::net::TcpListener::bind(&old).ok()).await;
    cluster[0].store().put("k", "meanwhile").await.unwrap();

    let moved = restart(config(dir.path(), "node3", Origin::Resume)).await;
    moved.wait_ready(DEADLINE).await.unwrap();
    let new = until("the membership has the new address", async || {
        Some(address(&cluster[0])).filter(|address| *address != old)
    })
    .await;
    cluster.push(moved);
    for replica in &cluster {
        until("all replicas have the new address", async || {
            (address(replica) == new).then_some(())
        })
        .await;
    }
    assert_eq!(cluster[2].status().unwrap().node_id, id);
    cluster[2].store().put("k", "moved").await.unwrap();
    converge(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_does_not_guess_the_lag_of_a_member_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three(dir.path()).await;
    for number in 0..30 {
        cluster[0].store().put("counter", number.to_string()).await.unwrap();
    }
    let down = cluster.pop().unwrap();
    let id = down.status().unwrap().node_id;
    down.shutdown().await.unwrap();
    let next = cluster[1].status().unwrap().node_id;
    cluster[0].transfer_leadership(Some(next)).await.unwrap();
    cluster[1].store().put("counter", "one more").await.unwrap();
    let status = cluster[1].status().unwrap();
    let peer = status.peers.iter().find(|peer| peer.id == id).unwrap();
    // It was up to date; the whole log would be a wrong answer.
    assert_eq!((peer.matched, peer.lag), (None, None), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_is_applied_once_while_leadership_moves() {
    let transfers = axon_testkit::size(10, 100);
    let dir = tempfile::tempdir().unwrap();
    let cluster = start_three(dir.path()).await;
    let leaders: Vec<NodeId> =
        cluster[..2].iter().map(|replica| replica.status().unwrap().node_id).collect();
    let mover = cluster[0].clone();
    let moving = tokio::spawn(async move {
        let mut done = 0;
        let mut interval = tokio::time::interval(Duration::from_millis(50));
        for to in leaders.iter().cycle().take(100 * transfers) {
            interval.tick().await;

            // A transfer during another one may fail; the next one follows.
            done += usize::from(mover.transfer_leadership(Some(*to)).await.is_ok());
            if done == transfers {
                break;
            }
        }
        done
    });

    let store = cluster[2].store();
    let mut puts = 0;
    while !moving.is_finished() {
        puts += 1;
        let written = store.put("counter", puts.to_string()).await.unwrap();
        assert_eq!(written.revision, Revision(puts + 1), "one put, one revision");
    }

    assert_eq!(moving.await.unwrap(), transfers, "leadership moves");
    assert_eq!(converge(&cluster).await.revision, Revision(puts + 1));
    let found = store.get("counter").await.unwrap().unwrap();
    assert_eq!((found.version, found.value.as_ref()), (puts, puts.to_string().as_bytes()));
}

#[tokio::test]
async fn users_and_authors_are_known_on_every_replica_and_after_a_restart() {
    use axon_core::access::{Edit, Permission};
    let root = tempfile::tempdir().unwrap();
    Cluster::builder()
        .config(config(root.path(), "one", Origin::Init(None)))
        .create_cluster()
        .await
        .unwrap();
    let one = Cluster::builder()
        .config(config(root.path(), "one", Origin::Resume))
        .start()
        .await
        .unwrap();
    one.wait_ready(DEADLINE).await.unwrap();
    let join = Origin::Join(vec![one.members().unwrap()[0].member.peer_address.clone()]);
    let two = Cluster::builder().config(config(root.path(), "two", join)).start().await.unwrap();
    two.wait_ready(DEADLINE).await.unwrap();
    let known = one.access().unwrap();
    let permissions = vec![Permission::Operator];
    two.edit_access(Edit::SetRole { name: "operator".into(), permissions }).await.unwrap();
    let changed = one.access_after(&known).await.unwrap();
    assert!(changed.roles.contains_key("operator"));
    two.store().as_user("ada").put("k", "v").await.unwrap();
    one.checkpoint().await.unwrap();
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();

    let one = Cluster::builder()
        .config(config(root.path(), "one", Origin::Resume))
        .start()
        .await
        .unwrap();
    assert_eq!(one.access().unwrap(), changed);
    let local = one.store().with_consistency(axon_core::ReadConsistency::Local);
    let versions = local.snapshot().await.unwrap().history(b"k", None, 1).await.unwrap();
    assert_eq!(versions[0].user.as_deref(), Some("ada"));
}

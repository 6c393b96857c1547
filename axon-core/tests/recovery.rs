//! Creating a new cluster from the remaining replicas of a lost one: what is recovered, what is rejected, and
//! which replicas stay out.

use axon_core::backup::RestoreOptions;
use axon_core::config::Origin;
use axon_core::recovery::{Recovered, Survey};
use axon_core::storage::StorageError;
use axon_core::{Cluster, ClusterId, Config, Error, NodeId};
use axon_testkit::fill;
use axon_testkit::replicas::{self, leader};
use axon_testkit::until;
use futures_util::future::join_all;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

fn config(root: &Path, name: &str, origin: Origin) -> Config {
    fill!(Config {
        // Everything after the last checkpoint is only in the log.
        checkpoint_interval: Duration::from_hours(1),
        ..replicas::config(root, name, origin)
    })
}

/// Starts three voters; returns them and the cluster's id.
async fn start_three(root: &Path) -> (Vec<Cluster>, ClusterId) {
    let config = |number| config(root, &format!("node{number}"), Origin::Resume);
    let cluster = replicas::start(3, |number| Cluster::builder().config(config(number))).await;
    // Returns once no membership change is in progress: during one, the previous voters still count.
    cluster[0].promote(NodeId(3)).await.unwrap();
    let id = cluster[0].status().unwrap().cluster_id;
    (cluster, id)
}

/// Surveys directories of replicas that have just crashed, once their locks are released.
async fn surveyed(paths: &[PathBuf]) -> Survey {
    until("the crashed replicas release their locks", async || {
        match Cluster::builder().survey(paths) {
            Err(Error::Storage(StorageError::Locked { .. })) => None,
            surveyed => Some(surveyed.unwrap()),
        }
    })
    .await
}

/// Returns every file below `path` with its bytes, except lock files.
fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else if path.file_name().unwrap() != "lock" {
            found.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    found.sort();
    found
}

async fn resumed(root: &Path, name: &str) -> Cluster {
    let resumed = until("the directory is free", async || {
        match Cluster::builder().config(config(root, name, Origin::Resume)).start().await {
            Err(Error::Storage(StorageError::Locked { .. })) => None,
            started => Some(started.unwrap()),
        }
    })
    .await;
    resumed.wait_ready(DEADLINE).await.unwrap();
    resumed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_recovers_its_whole_log_including_unacknowledged_writes() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, lost) = start_three(root.path()).await;
    let survivor = cluster.remove(leader(&cluster).await);
    let name = survivor.status().unwrap().name;
    let store = survivor.store();
    let mut acknowledged = Vec::new();
    for number in 0..50 {
        let key = format!("k{number}");
        store.put(key.clone(), "v").await.unwrap();
        acknowledged.push(key);
    }

    // A dropped replica may still acknowledge a write before it stops.
    join_all(cluster.iter().map(Cluster::kill)).await;

    // It is only in this replica's log, but cannot be distinguished from an acknowledged write.
    let alone = store.with_timeout(Duration::from_secs(1)).put("alone", "v").await;
    assert!(alone.is_err());
    let (end, before) =
        (survivor.status().unwrap().last_log_index, survivor.status().unwrap().revision);
    drop((survivor, store));

    let path = root.path().join(&name);
    let survey = surveyed(std::slice::from_ref(&path)).await;
    let status = survey.best().unwrap().status.clone().unwrap();
    assert_eq!(status.last_index, end);
    assert!(status.committed_index < end && status.checkpoint_index < end);
    assert_eq!((survey.cluster_id(), survey.missing().count()), (lost, 2));
    assert!(!survey.has_majority());
    let recovered = survey.recover(lost, false).await.unwrap();
    assert_eq!(recovered.name, name);
    assert_eq!(recovered.node_id, NodeId(4), "ids are not reused");

    let again = resumed(root.path(), &name).await;
    let status = again.status().unwrap();
    assert_eq!(status.cluster_id, recovered.cluster_id);
    assert_eq!((status.voters, status.learners), (vec![NodeId(4)], Vec::new()));
    for key in acknowledged.iter().map(String::as_str).chain(["alone"]) {
        assert!(again.store().get(key).await.unwrap().is_some(), "{key}");
    }
    // The other replicas may have committed something else with its original revision.
    let alone = again.store().get("alone").await.unwrap().unwrap();
    assert_eq!(
        (alone.create_revision, alone.mod_revision),
        (recovered.revision, recovered.revision)
    );
    assert!(recovered.revision > before);
    let error = again.store().snapshot_at(before.next()).await.err();
    assert!(matches!(error, Some(Error::Compacted { .. })), "{error:?}");
    assert_eq!(again.store().put("after", "v").await.unwrap().revision, recovered.revision.next());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survey_changes_nothing_and_finds_the_replica_with_the_latest_entry() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, lost) = start_three(root.path()).await;
    let behind = (leader(&cluster).await + 1) % 3;
    let behind = cluster.remove(behind);
    let names: Vec<String> =
        cluster.iter().chain([&behind]).map(|replica| replica.status().unwrap().name).collect();
    behind.shutdown().await.unwrap();
    drop(behind);
    let at = leader(&cluster).await;
    cluster[at].store().put("later", "v").await.unwrap();
    let lagging = cluster.remove(1 - at);
    drop(lagging);
    drop(cluster);

    let paths: Vec<PathBuf> = names.iter().map(|name| root.path().join(name)).collect();
    drop(surveyed(&paths).await);
    let before = contents(root.path());
    let survey = surveyed(&paths).await;
    assert_eq!(survey.replicas().len(), 3);
    let best = survey.best().unwrap();
    let end = best.status.as_ref().unwrap().last_index;
    let behind = survey.replicas()[2].status.as_ref().unwrap().last_index;
    assert!(end > behind, "{end} is later than {behind}");
    assert!(survey.has_majority() && survey.missing().next().is_none());
    let error = survey.recover(lost, false).await.unwrap_err().to_string();
    assert!(error.contains("form a majority of the cluster"), "{error}");
    let error = surveyed(&paths[2..]).await.recover(ClusterId(7), false).await.unwrap_err();
    assert!(error.to_string().contains(&lost.to_string()), "{error}");
    assert!(contents(root.path()) == before, "all files are unchanged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_a_running_replica_another_cluster_and_an_empty_directory() {
    let root = tempfile::tempdir().unwrap();
    let one = Cluster::open(root.path().join("one")).await.unwrap();
    let two = Cluster::open(root.path().join("two")).await.unwrap();
    let survey_error =
        |paths: &[PathBuf]| Cluster::builder().survey(paths).err().unwrap().to_string();
    assert!(survey_error(&[]).contains("at least one"));

    let (path_one, path_two) = (root.path().join("one"), root.path().join("two"));
    let running = survey_error(std::slice::from_ref(&path_one));
    assert!(running.contains(&format!("process {}", std::process::id())), "{running}");
    one.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
    drop((one, two));
    let mixed = until("both locks are released", async || {
        let error = survey_error(&[path_one.clone(), path_two.clone()]);
        (!error.contains("in use")).then_some(error)
    })
    .await;
    assert!(mixed.contains("recover one cluster at a time"), "{mixed}");
    let empty = root.path().join("empty");
    fs::create_dir(&empty).unwrap();
    assert!(survey_error(std::slice::from_ref(&empty)).contains("contains no replica"));
    assert!(fs::read_dir(empty).unwrap().next().is_none());
    assert!(survey_error(&[root.path().join("missing")]).contains("missing"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_survivor_is_reported_and_skipped() {
    let root = tempfile::tempdir().unwrap();
    let (cluster, lost) = start_three(root.path()).await;
    cluster[0].store().put("k", "v").await.unwrap();
    for replica in &cluster {
        replica.shutdown().await.unwrap();
    }
    drop(cluster);
    fs::remove_dir_all(root.path().join("node1/log")).unwrap();
    let paths = ["node1", "node2"].map(|name| root.path().join(name));
    let survey = surveyed(&paths).await;
    let damage = survey.replicas()[0].damage().unwrap().cause.to_string();
    assert!(damage.contains("log"), "{damage}");
    assert_eq!(survey.best().unwrap().data_dir, fs::canonicalize(&paths[1]).unwrap());
    assert!(!survey.has_majority());
    survey.recover(lost, false).await.unwrap();
    let again = resumed(root.path(), "node2").await;
    assert!(again.store().get("k").await.unwrap().is_some());

    // Alone, node1 still has its checkpoint. Without that, nothing can be recovered.
    assert!(surveyed(&paths[..1]).await.best().unwrap().damage().unwrap().has_lost_writes);
    fs::remove_file(paths[0].join("state.redb")).unwrap();
    let survey = surveyed(&paths[..1]).await;
    assert!(survey.best().is_none());
    let error = survey.recover(lost, true).await.unwrap_err().to_string();
    assert!(error.contains("no directory"), "{error}");
}

/// A replica has a checkpoint but no log entries after it installed a snapshot, and after a restore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_works_without_log_entries_and_repeatedly() {
    let root = tempfile::tempdir().unwrap();
    let first = Cluster::open(root.path().join("first")).await.unwrap();
    first.store().put("k", "v").await.unwrap();
    let (mut backup, mut file) = (first.backup().await.unwrap(), Vec::new());
    while let Some(part) = backup.next().await.unwrap() {
        file.extend_from_slice(&part);
    }
    let path = root.path().join("node1");
    let target = Cluster::builder().data_dir(&path);
    let mut lost = target.restore(&file[..], RestoreOptions::default()).unwrap().cluster_id;
    for number in 1..=2 {
        let survey = surveyed(std::slice::from_ref(&path)).await;
        assert!(survey.has_majority(), "one of one");
        let recovered = survey.recover(lost, true).await.unwrap();
        let Recovered { kept, cluster_id, node_id, .. } = recovered;
        assert_eq!(node_id, NodeId(2 + number));
        assert!(kept.ends_with(format!("before-recovery-{number}")));
        lost = cluster_id;
    }
    let again = resumed(root.path(), "node1").await;
    assert_eq!(again.store().get("k").await.unwrap().unwrap().value, "v");
    assert_eq!(again.status().unwrap().cluster_id, lost);
}

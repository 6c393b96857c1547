//! Runs the custom storage engine in `engine.rs`: first the conformance suites, which Axon's own
//! engines pass as well, and then replicas, with a backup, an archive and a recovery.
//!
//! Run it with `cargo run --example custom_storage [directory]`.

mod engine;

use axon_core::archive::{Archive, Key, RestorePoint, Selection};
use axon_core::backup::RestoreOptions;
use axon_core::testing::TestCluster;
use axon_core::{Builder, Cluster};
use engine::{JournalEngine, check};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Outcome {
    let scratch = tempfile::tempdir()?;
    let path = std::env::args().nth(1).map_or_else(|| scratch.path().join("data"), PathBuf::from);
    check(scratch.path());
    println!("the journal engine conforms");

    let replica = builder(&path).init().start().await?;
    let written = replica.store().put("greeting", "hello from a journal").await?;
    replica.shutdown().await?;
    drop(replica);

    let replica = builder(&path).init().start().await?;
    let found = replica.store().get("greeting").await?.ok_or("the value must be there")?;
    println!("after a restart: {:?} at revision {}", found.value, found.mod_revision);
    assert_eq!(found.mod_revision, written.revision);
    replica.shutdown().await?;
    drop(replica);

    // Another engine does not treat the directory as a new one.
    let error = Cluster::open(&path).await.err().ok_or("it must be rejected")?;
    println!("another engine is rejected: {error}");

    restore(&path, scratch.path()).await?;
    recover(&path).await?;
    replicate().await
}

fn builder(path: &Path) -> Builder {
    Cluster::builder().data_dir(path).storage(Arc::new(JournalEngine))
}

async fn assert_has_greeting(builder: Builder) -> Outcome {
    let replica = builder.start().await?;
    assert!(replica.store().get("greeting").await?.is_some());
    Ok(replica.shutdown().await?)
}

/// Restores the replica in `path` twice: from a backup, and from an archive.
async fn restore(path: &Path, scratch: &Path) -> Outcome {
    let folder = scratch.join("archive");
    fs::create_dir(&folder)?;
    let key = Key::new("5e1b09c4d7a2f38686a3f7d0c1e95b24d1e0937ab5c2f8460c7d19e4b8a35f62")?;
    let archive = Archive::open(&folder.to_string_lossy(), key)?;

    // A real archive is on another volume, and needs no such setting.
    let local = builder(path).configure(|config| config.archive_local = true);
    let replica = local.archive(archive.clone()).start().await?;
    replica.wait_ready(Duration::from_secs(30)).await?;
    let mut parts = replica.backup().await?;
    let mut file = Vec::new();
    while let Some(part) = parts.next().await? {
        file.extend_from_slice(&part);
    }
    while replica.status()?.archive.is_none_or(|archive| archive.windows.is_empty()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    replica.shutdown().await?;

    let from_backup = builder(&scratch.join("from-backup"));
    from_backup.restore(&file[..], RestoreOptions::default())?;
    assert_has_greeting(from_backup).await?;

    let from_archive = builder(&scratch.join("from-archive"));
    let latest = Selection::from(RestorePoint::Latest);
    from_archive.restore_archive(&archive, latest, None, RestoreOptions::default(), drop).await?;
    assert_has_greeting(from_archive).await
}

/// Makes a new cluster of the replica in `path`, as after the loss of a majority.
async fn recover(path: &Path) -> Outcome {
    let survey = builder(path).survey(&[path.into()])?;
    let lost = survey.cluster_id();

    // A single replica is its own majority.
    let force = true;
    survey.recover(lost, force).await?;
    assert_has_greeting(builder(path)).await
}

async fn replicate() -> Outcome {
    let cluster = TestCluster::start_with_storage(Arc::new(JournalEngine), |_| {}).await?;
    cluster.crash(2).await;
    cluster.store(0).put("greeting", "hello").await?;
    cluster.restart(2).await?;
    assert!(cluster.store(2).get("greeting").await?.is_some());
    Ok(())
}

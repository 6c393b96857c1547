//! Runs the scenario on a new cluster, and saves its data directory, its archive and two backups.
//!
//! The replicas use an in-memory network, so the files contain no real host names or ports.

use super::scenario::{self, Round};
use super::{ARCHIVE, BACKUP, DATA, ENCRYPTED_BACKUP, archive_at, archive_key, replica_at, start};
use crate::archive::archived;
use axon_core::access::{Amendment, Edit};
use axon_core::archive::Encryptor;
use axon_core::config::{Promotion, Secret};
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::{Builder, Cluster};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// Writes the fixtures into the directory `target`.
pub(super) async fn record(target: &Path) {
    let data = tempfile::tempdir().unwrap();
    let bucket = tempfile::tempdir().unwrap();
    let network = MemNetwork::new();
    let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
    let connect = |builder: Builder, name: &str| {
        builder.name(name).secret(secret.clone()).transport(Arc::new(network.transport(name)))
    };

    // The only voter can open its directory without the other members.
    replica_at(data.path()).create_cluster().await.unwrap();
    let cluster = start(connect(replica_at(data.path()), "node1")).await;
    let mut read_replicas = Vec::new();
    for name in ["reader", "removed-first", "removed-second"] {
        let builder = Cluster::builder().in_memory().join(["node1"]).zone("west");
        let builder = builder.configure(|config| config.promotion = Promotion::Never);
        read_replicas.push(start(connect(builder, name)).await);
    }

    scenario::prepare(&cluster).await;
    remove_member(&cluster, "removed-first").await;
    scenario::compact(&cluster, scenario::FIRST_COMPACTION).await;
    Round::STATE.write(&cluster).await;

    // This flag has a row of its own, which the next round removes by adding a user.
    cluster.edit_access(Edit::Amend(Amendment::Enforce(false))).await.unwrap();
    cluster.shutdown().await.unwrap();

    // The archive starts here, so that its base backup contains the first round. Taking the base
    // backup also writes the last checkpoint.
    let builder = replica_at(data.path()).archive(archive_at(bucket.path())).configure(|config| {
        config.archive_interval = Duration::from_millis(100);
        config.checkpoint_interval = Duration::from_hours(1);
    });
    let cluster = start(connect(builder, "node1")).await;
    archived(&cluster).await;

    remove_member(&cluster, "removed-second").await;
    scenario::compact(&cluster, scenario::SECOND_COMPACTION).await;
    Round::LOG.write(&cluster).await;
    archived(&cluster).await;

    // An orderly shutdown would write another checkpoint.
    cluster.kill().await;
    drop(read_replicas);
    pack(data.path(), &target.join(DATA));
    pack(bucket.path(), &target.join(ARCHIVE));

    let cluster = start(replica_at(data.path())).await;
    save_backups(&cluster, target).await;
    cluster.shutdown().await.unwrap();
}

async fn remove_member(cluster: &Cluster, name: &str) {
    let id = cluster.member_id(name).await.unwrap();
    cluster.remove(id).await.unwrap();
}

async fn save_backups(cluster: &Cluster, target: &Path) {
    let mut backup = cluster.backup().await.unwrap();
    let mut encryptor = Encryptor::new(archive_key());
    let mut plain = Vec::new();
    let mut encrypted = Vec::new();
    while let Some(part) = backup.next().await.unwrap() {
        plain.extend_from_slice(&part);
        encrypted.extend_from_slice(&encryptor.encrypt(&part));
    }

    fs::write(target.join(BACKUP), plain).unwrap();
    fs::write(target.join(ENCRYPTED_BACKUP), encrypted).unwrap();
}

/// Compresses `directory` into `file`, without user names and without the files that hold no data.
fn pack(directory: &Path, file: &Path) {
    let mut tar = Command::new("tar");
    tar.args(["--numeric-owner", "--exclude=lock", "--exclude=reserve", "-czf"]).arg(file);
    assert!(tar.arg("-C").arg(directory).arg(".").status().unwrap().success());
}

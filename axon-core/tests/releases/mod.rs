//! The data directory, the archive and the backups of every release open in this build.
//!
//! Each release has a directory in `fixtures`, which is named after its version. `recorder` creates
//! it by running `scenario`. Never change the fixtures of 0.1.0 or of a later release.

mod recorder;
mod scenario;

use crate::formats::{fixtures, restore, unpack};
use axon_core::archive::{Archive, Decryptor, Key, RestorePoint, Selection};
use axon_core::backup::RestoreOptions;
use axon_core::config::Secret;
use axon_core::internals::machine::access;
use axon_core::internals::storage::redb::RedbState;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::storage::disk::RealDisk;
use axon_core::storage::{Direction, StateStore, Table};
use axon_core::{Builder, Cluster, Config, Error, KeyRange, ReadConsistency};
use axon_testkit::{ARCHIVE_KEY, DEADLINE, replicas};
use scenario::Round;
use std::fs;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DATA: &str = "data.tar.gz";
const ARCHIVE: &str = "archive.tar.gz";
const BACKUP: &str = "backup.axon";
const ENCRYPTED_BACKUP: &str = "backup-encrypted.axon";

#[tokio::test]
async fn the_data_directory_of_every_release_opens() {
    for release in releases() {
        check_data_directory(&release).await;
    }
}

#[tokio::test]
async fn the_archive_of_every_release_restores() {
    for release in releases() {
        check_archive(&release).await;
    }
}

#[tokio::test]
async fn the_backups_of_every_release_restore() {
    for release in releases() {
        check_backups(&release).await;
    }
}

#[tokio::test]
async fn an_archive_that_spans_an_upgrade_replays_the_rules_of_each_version() {
    let data = unpack(fixtures().join("0.2.0").join(DATA));
    let bucket = tempfile::tempdir().unwrap();
    let archive = archive_at(bucket.path());
    let builder = replica_at(data.path()).archive(archive.clone());
    let often = |config: &mut Config| config.archive_interval = Duration::from_millis(100);
    let cluster = start(builder.configure(often)).await;
    crate::archive::archived(&cluster).await;

    let store = cluster.store();
    let lease = store.leases().grant(None, Duration::from_hours(1)).await.unwrap();
    let register = async |name: &str| {
        let once = store.with_idempotency_key(format!("axon-retry-{name}")).unwrap();
        once.put(format!("services/{name}/{lease}"), "").lease(lease).await.unwrap();
    };
    register("before").await;
    finish_upgrade(&cluster).await;
    register("after").await;
    crate::archive::archived(&cluster).await;

    let scratch = tempfile::tempdir().unwrap();
    let restored = archive.read(RestorePoint::Latest.into(), scratch.path(), drop).await.unwrap();
    let keys = restored.range(&KeyRange::prefix("services/")).unwrap();
    let are_locks: Vec<_> = keys.map(|key| key.unwrap().is_lock_key()).collect();
    assert_eq!(are_locks, [false, true]);
}

#[tokio::test]
async fn a_ttl_below_a_second_is_refused_until_the_upgrade_is_finished() {
    let data = unpack(fixtures().join("0.2.0").join(DATA));
    let cluster = start(replica_at(data.path())).await;
    let store = cluster.store();
    let save = async || store.put("last second", "").ttl(Duration::from_millis(999)).await;

    let refusal = save().await.unwrap_err();
    assert!(matches!(refusal, Error::UpgradeNeeded { version: 3, .. }), "{refusal}");

    finish_upgrade(&cluster).await;
    save().await.unwrap();
}

#[tokio::test]
async fn a_later_page_hides_an_expired_key_before_the_upgrade_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    restore(&fs::read(fixtures().join("0.3.0").join(BACKUP)).unwrap()[..], dir.path()).unwrap();

    let network = MemNetwork::new();
    let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
    let first = replica_at(dir.path()).transport(Arc::new(network.transport("n1")));
    let first = start(first.secret(secret.clone())).await;
    let second = start(replicas::in_memory(&network, 2).secret(secret).join(["n1"])).await;
    assert_eq!(first.upgrade_status().unwrap().current, 3);

    let store = second.store();
    store.put("page/1", "").await.unwrap();
    store.put("page/2", "").await.unwrap();
    store.put("page/3", "").ttl(Duration::from_secs(2)).await.unwrap();
    store.get("page/3").await.unwrap();
    network.isolate("n2", Some(Cut::Stall));
    tokio::time::sleep(Duration::from_millis(2_200)).await;

    let query = store.with_consistency(ReadConsistency::Local).prefix("page/");
    let cursor = query.clone().limit(1).page().await.unwrap().next.unwrap();
    assert_eq!(query.cursor(cursor).page().await.unwrap().items.len(), 1);
}

#[test]
fn the_fixtures_of_this_version_have_every_kind_of_row() {
    assert!(this_version().is_dir(), "this version has no fixtures: see CONTRIBUTING.md");
    assert_has_every_kind_of_row(&this_version());
}

/// Keeps the recorder working between releases. If `RECORD_FIXTURES` is set, the recording becomes
/// the fixtures of this version.
#[tokio::test]
async fn a_new_recording_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    Box::pin(recorder::record(dir.path())).await;
    assert_has_every_kind_of_row(dir.path());

    if std::env::var_os("RECORD_FIXTURES").is_some() {
        fs::create_dir(this_version()).expect("existing fixtures are never overwritten");
        for name in [DATA, ARCHIVE, BACKUP, ENCRYPTED_BACKUP] {
            fs::copy(dir.path().join(name), this_version().join(name)).unwrap();
        }
    }
}

fn this_version() -> PathBuf {
    fixtures().join(env!("CARGO_PKG_VERSION"))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Returns the directory of each release, and prints it so that a failure names the release.
fn releases() -> impl Iterator<Item = PathBuf> {
    let mut releases = entries(&fixtures());
    releases.retain(|path| path.is_dir());
    assert!(!releases.is_empty(), "there are no fixtures");
    releases.into_iter().inspect(|release| println!("checking {}", release.display()))
}

fn archive_key() -> Key {
    Key::new(ARCHIVE_KEY).unwrap()
}

fn archive_at(path: &Path) -> Archive {
    Archive::open(path.to_str().unwrap(), archive_key()).unwrap()
}

fn replica_at(path: &Path) -> Builder {
    Cluster::builder().data_dir(path).configure(|config| {
        config.disk_reserve_bytes = 0;
        config.request_timeout = DEADLINE;
        config.archive_local = true;
    })
}

async fn start(builder: Builder) -> Cluster {
    let cluster = builder.start().await.unwrap();
    cluster.wait_ready(DEADLINE).await.unwrap();
    cluster
}

/// Takes the cluster of the 0.2.0 fixture to the newest version. Its other member never ran this
/// build.
async fn finish_upgrade(cluster: &Cluster) {
    let reader =
        cluster.members().unwrap().into_iter().find(|entry| entry.member.name == "reader").unwrap();
    cluster.remove(reader.id).await.unwrap();
    assert_eq!(cluster.finish_upgrade().await, Ok(4));
}

async fn check_data_directory(release: &Path) {
    let dir = unpack(release.join(DATA));

    let survey = Cluster::builder().survey(&[dir.path().into()]).unwrap();
    let names: Vec<&str> = survey.members().iter().map(|entry| &*entry.member.name).collect();
    assert_eq!(names, ["node1", "reader"]);
    drop(survey);

    // The `peers` file has a copy of the identity, which is only used if the original is damaged.
    let damaged = unpack(release.join(DATA));
    fs::write(damaged.path().join("identity"), "damaged").unwrap();
    start(replica_at(damaged.path())).await.shutdown().await.unwrap();

    // Only a data directory has a history, because a restore drops it.
    let cluster = start(replica_at(dir.path())).await;
    scenario::check_history(&cluster.store()).await;
    Box::pin(check_and_continue(cluster, dir.path())).await;
}

async fn check_archive(release: &Path) {
    let bucket = unpack(release.join(ARCHIVE));
    let archive = archive_at(bucket.path());
    let dir = tempfile::tempdir().unwrap();
    let latest = Selection::from(RestorePoint::Latest);
    let target = replica_at(dir.path());
    target.restore_archive(&archive, latest, None, RestoreOptions::default(), drop).await.unwrap();
    let cluster = start(target).await;

    // A revision in the middle of the archived log can be restored, too.
    let key = Round::LOG.key("versions");
    let created = cluster.store().get(&key).await.unwrap().unwrap().create_revision;
    let earlier = Selection::from(RestorePoint::Revision(created));
    let scratch = tempfile::tempdir().unwrap();
    let store = archive.read(earlier, scratch.path(), drop).await.unwrap();
    assert_eq!(store.range(&KeyRange::key(key)).unwrap().next().unwrap().unwrap().value, "1");

    Box::pin(check_and_continue(cluster, dir.path())).await;
}

async fn check_backups(release: &Path) {
    for name in [BACKUP, ENCRYPTED_BACKUP] {
        let dir = tempfile::tempdir().unwrap();
        let file = fs::read(release.join(name)).unwrap();
        if name == ENCRYPTED_BACKUP {
            restore(Decryptor::new(archive_key(), &file[..]), dir.path()).unwrap();
        } else {
            restore(&file[..], dir.path()).unwrap();
        }

        let cluster = start(replica_at(dir.path())).await;
        Box::pin(check_and_continue(cluster, dir.path())).await;
    }
}

/// Checks the recorded data, removes some old rows, adds new ones, and reopens the directory.
async fn check_and_continue(cluster: Cluster, path: &Path) {
    scenario::check_settings(&cluster);
    Round::STATE.check(&cluster).await;
    Round::LOG.check(&cluster).await;

    Round::STATE.remove_keys(&cluster.store()).await;
    let revision = cluster.store().snapshot().await.unwrap().revision();
    scenario::compact(&cluster, revision).await;
    Round::UPGRADED.write(&cluster).await;
    cluster.shutdown().await.unwrap();

    // Opening the directory verifies the counts and the hash of all rows.
    let cluster = start(replica_at(path)).await;
    Round::LOG.check(&cluster).await;
    Round::UPGRADED.check(&cluster).await;
    cluster.shutdown().await.unwrap();
}

fn assert_has_every_kind_of_row(release: &Path) {
    let dir = unpack(release.join(DATA));
    let state = RedbState::open(Arc::new(RealDisk), dir.path(), 1 << 20).unwrap();
    let view = state.view().unwrap();
    let has_row = |table: Table, prefix: &[u8]| {
        let mut rows = view.scan(table, Unbounded, Unbounded, Direction::Forward).unwrap();
        rows.any(|row| row.unwrap().0.starts_with(prefix))
    };

    let advice = "extend the scenario, and record the fixtures as CONTRIBUTING.md describes";
    for table in Table::ALL {
        assert!(has_row(table, b""), "the table {table:?} is empty: {advice}");
    }

    // Version 0.1.0 has 15 prefixes. Finding fewer means that the search has stopped working.
    let prefixes = system_prefixes(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/machine"));
    assert!(prefixes.len() >= 15, "some prefixes were not found in the source: {prefixes:x?}");
    for prefix in prefixes {
        assert!(has_row(Table::System, &prefix), "no system row starts with {prefix:x?}: {advice}");
    }

    let is_checkpointed = has_row(Table::Kv, Round::LOG.key("").as_bytes());
    assert!(!is_checkpointed, "the second round must exist only in the log");
}

/// Finds the key prefixes of the `system` table in the source, so that a new kind of row is noticed
/// without anyone adding it to a list. A prefix is a hexadecimal `u8` constant. The access rows
/// share one prefix, which is followed by a letter.
fn system_prefixes(source: &Path) -> Vec<Vec<u8>> {
    if source.is_dir() {
        return entries(source).iter().flat_map(|path| system_prefixes(path)).collect();
    }

    let mut prefixes = Vec::new();
    for line in String::from_utf8_lossy(&fs::read(source).unwrap()).lines() {
        if let Some((_, digits)) = line.split_once(": u8 = 0x") {
            prefixes.push(vec![u8::from_str_radix(&digits[..2], 16).unwrap()]);
        } else if let Some((_, letter)) = line.split_once(": u8 = b'") {
            prefixes.push(vec![access::PREFIX, letter.as_bytes()[0]]);
        }
    }
    prefixes
}

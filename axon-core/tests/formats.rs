//! Files from before the first release: backups are restored, and data directories and archives are
//! refused. The `releases` module tests the current formats.
//!
//! The backups must restore in every later build. Never regenerate them.

use axon_core::access::Permission;
use axon_core::archive::{Archive, Decryptor, Key, RestorePoint, Selection};
use axon_core::backup::RestoreOptions;
use axon_core::config::Origin;
use axon_core::settings::Change;
use axon_core::{Cluster, Config, Error, LeaseId, Revision};
use axon_testkit::{ARCHIVE_KEY, fill};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use tempfile::TempDir;

const BACKUP: &[u8] = include_bytes!("fixtures/backup-1.axon");
const EARLIER_BACKUP: &[u8] = include_bytes!("fixtures/backup-earlier-build.axon");

pub(crate) fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

/// Extracts a tar file, whose path is either absolute or relative to [`fixtures`].
pub(crate) fn unpack(fixture: impl AsRef<Path>) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = fixtures().join(fixture);
    let tar = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status();
    assert!(tar.unwrap().success());
    dir
}

/// Returns `path` and everything in it: the bytes, the time of the last change, and the permissions.
fn contents(path: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime, Permissions)> {
    let metadata = fs::metadata(path).unwrap();
    let bytes = if metadata.is_dir() { Vec::new() } else { fs::read(path).unwrap() };
    let own = (path.to_owned(), (bytes, metadata.modified().unwrap(), metadata.permissions()));
    let entries = fs::read_dir(path).into_iter().flatten();
    entries.flat_map(|entry| contents(&entry.unwrap().path())).chain([own]).collect()
}

pub(crate) fn restore(file: impl Read, path: &Path) -> Result<(), Error> {
    let target = Cluster::builder().data_dir(path);
    target.restore(file, fill!(RestoreOptions { accept_old_users: true })).map(drop)
}

#[test]
fn the_users_of_a_backup_are_restored_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let file: &[u8] = include_bytes!("fixtures/backup-1-encrypted.axon");
    let file = Decryptor::new(Key::new(ARCHIVE_KEY).unwrap(), file);

    let refused = Cluster::builder().data_dir(dir.path()).restore(file, RestoreOptions::default());
    assert!(refused.unwrap_err().to_string().contains("--users then"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Error>) {
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains("an earlier build of Axon"), "{error}");
}

#[tokio::test]
async fn an_encrypted_backup_of_format_1_restores_its_keys_leases_and_users() {
    let dir = tempfile::tempdir().unwrap();
    let file: &[u8] = include_bytes!("fixtures/backup-1-encrypted.axon");
    restore(Decryptor::new(Key::new(ARCHIVE_KEY).unwrap(), file), dir.path()).unwrap();

    let cluster = Cluster::open(dir.path()).await.unwrap();
    let store = cluster.store();
    let [large, leased, small] = store.prefix("").page().await.unwrap().items.try_into().unwrap();
    assert_eq!(large.value, "x".repeat(20_000));
    assert_eq!(small.value, "2");
    assert_eq!((small.version, small.mod_revision), (2, Revision(3)));

    let lease = store.leases().get(LeaseId(0x2a)).await.unwrap();
    assert_eq!(lease.ttl.as_secs(), 3_600);
    assert_eq!(leased.lease, Some(lease.id));

    let access = cluster.access().unwrap();
    assert!(access.is_enforced() && access.allows("ada", &Permission::Admin));
    cluster.shutdown().await.unwrap();
}

/// The fixture has no settings, and three idempotency keys that belong to no user.
#[tokio::test]
async fn a_backup_of_format_1_gets_settings_and_its_idempotency_keys_make_room_for_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let file: &[u8] = include_bytes!("fixtures/backup-1-idempotency-keys.axon");
    restore(file, dir.path()).unwrap();

    let cluster = Cluster::open(dir.path()).await.unwrap();
    cluster.change_settings([Change::IdempotencyBytes(64 << 10)]).await.unwrap();
    let adds = (0..500).map(async |number| {
        let store = cluster.store().with_idempotency_key(format!("{number:0100}")).unwrap();
        store.add("counter", 1).await.unwrap();
    });
    futures_util::future::join_all(adds).await;
    cluster.shutdown().await.unwrap();

    // Opening it compares the counts of all rows.
    let cluster = Cluster::open(dir.path()).await.unwrap();
    assert_eq!(cluster.settings().unwrap().idempotency_bytes, 64 << 10);
    assert_eq!(cluster.store().get("counter").await.unwrap().unwrap().value, "505");
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_backup_of_format_1_keeps_its_settings_and_gets_a_number_of_voters() {
    let dir = tempfile::tempdir().unwrap();
    restore(&include_bytes!("fixtures/backup-1-settings.axon")[..], dir.path()).unwrap();

    for voters in [3, 5] {
        // Opening it compares the hash of all rows.
        let cluster = Cluster::open(dir.path()).await.unwrap();
        let settings = cluster.settings().unwrap();
        assert_eq!((&*settings.name, settings.leases_per_user), ("shop", 7));
        assert_eq!(settings.voters, voters);

        cluster.change_settings([Change::Voters(5)]).await.unwrap();
        cluster.shutdown().await.unwrap();
    }
}

/// In this backup, a key with a time to live has a lease of its own.
#[tokio::test]
async fn a_key_with_a_time_to_live_in_a_backup_of_format_2_keeps_its_lease() {
    let dir = tempfile::tempdir().unwrap();
    restore(&include_bytes!("fixtures/backup-2-ttl.axon")[..], dir.path()).unwrap();

    let store = Cluster::open(dir.path()).await.unwrap().store();
    let lease = store.get("session").await.unwrap().unwrap().lease.unwrap();
    assert_eq!(store.leases().get(lease).await.unwrap().ttl.as_secs(), 3_600);
}

/// A session in this backup holds the sentence with which the removal of a role was rejected.
#[tokio::test]
async fn a_backup_of_format_2_restores_despite_a_stored_rejection() {
    let dir = tempfile::tempdir().unwrap();
    restore(&include_bytes!("fixtures/backup-2-rejection.axon")[..], dir.path()).unwrap();

    let store = Cluster::open(dir.path()).await.unwrap().store();
    let repeated = store.with_idempotency_key("once").unwrap().put("key", "value").await.unwrap();
    assert_eq!(repeated.revision, Revision(2));
}

/// The backup has the key of a held lock, but no index of such keys.
#[tokio::test]
async fn a_lock_in_a_backup_of_format_1_is_still_held() {
    let dir = tempfile::tempdir().unwrap();
    restore(&include_bytes!("fixtures/backup-1-lock.axon")[..], dir.path()).unwrap();

    let cluster = Cluster::open(dir.path()).await.unwrap();
    let store = cluster.store();
    assert!(matches!(store.try_lock("jobs/nightly").await, Err(Error::Held { .. })));

    store.unlock("jobs/nightly", Revision(2)).await.unwrap();
    store.try_lock("jobs/nightly").await.unwrap().release().await.unwrap();
    cluster.shutdown().await.unwrap();

    // Opening it compares the counts of all rows.
    Cluster::open(dir.path()).await.unwrap();
}

#[tokio::test]
async fn an_archive_of_an_older_format_is_refused_with_the_way_out() {
    let dir = unpack("archive-11.tar.gz");
    let before = contents(dir.path());

    let key = Key::new(ARCHIVE_KEY).unwrap();
    let archive = Archive::open(dir.path().to_str().unwrap(), key).unwrap();
    let latest = Selection::from(RestorePoint::Latest);
    let scratch = tempfile::tempdir().unwrap();
    let error = archive.read(latest, scratch.path(), drop).await.map(drop).unwrap_err();

    assert!(error.to_string().contains("axon backup save"), "{error}");
    assert!(contents(dir.path()) == before, "the archive has changed");
}

#[tokio::test]
async fn a_directory_of_an_older_format_is_refused_with_the_way_out() {
    let dir = unpack("data-11.tar.gz");
    assert_refused_untouched(dir.path()).await;

    let error = Cluster::check_data_dir(dir.path()).unwrap_err();
    assert!(error.to_string().contains("axon backup save"), "{error}");
}

#[tokio::test]
async fn a_directory_of_an_earlier_build_is_refused_untouched() {
    assert_refused_untouched(unpack("data-earlier-build.tar.gz").path()).await;
}

async fn assert_refused_untouched(path: &Path) {
    for has_lock in [true, false] {
        if !has_lock {
            fs::remove_file(path.join("lock")).unwrap();
        }
        let before = contents(path);
        let config = fill!(Config { data_dir: Some(path.into()) });
        let listen = Some("127.0.0.1:0".into());
        let origin = Origin::Join(vec!["127.0.0.1:1".into()]);
        assert_refused(Cluster::open(path).await);
        assert_refused(
            Cluster::builder()
                .config(fill!(Config { origin, listen, ..config.clone() }))
                .start()
                .await,
        );
        assert_refused(Cluster::builder().config(config).create_cluster().await);
        assert_refused(Cluster::builder().survey(&[path.into()]));
        assert_refused(restore(BACKUP, path));
        assert!(contents(path) == before, "the directory has changed");
    }
}

#[test]
fn a_backup_of_an_earlier_build_is_refused_and_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let before = contents(dir.path());
    assert_refused(restore(EARLIER_BACKUP, dir.path()));
    assert_refused(restore(EARLIER_BACKUP, &dir.path().join("new")));
    assert_eq!(contents(dir.path()), before);
}

#[test]
fn a_recovery_does_not_pass_over_a_directory_of_a_newer_axon() {
    let dirs = ["0.1.0/data.tar.gz"; 2].map(unpack);
    let mut identity = [&b"AXONIDEN"[..], &u32::MAX.to_le_bytes()].concat();
    identity.extend(crc32c::crc32c(&identity).to_le_bytes());
    fs::write(dirs[1].path().join("identity"), identity).unwrap();
    let error =
        Cluster::builder().survey(&dirs.each_ref().map(|dir| dir.path().into())).unwrap_err();
    assert!(error.to_string().contains("use a newer version"), "{error}");
}

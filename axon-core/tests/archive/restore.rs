//! What a restore returns, and what it refuses.

use super::failures::start;
use super::*;
use axon_core::access::Authorization;
use axon_core::archive::{Archive, Decryptor, Encryption, Encryptor, Key, Progress};
use axon_core::backup::{self, RestoreOptions};
use axon_core::migration::{Migration, SourceChange, Step};
use axon_core::{Error, KeyValue, Rejection};
use axon_testkit::bucket::Behavior;
use axon_testkit::{ARCHIVE_KEY, copy_directory, fill, simulate};
use futures_util::future::join_all;
use std::path::Path;
use std::sync::Arc;
use tokio::time::sleep;

fn select_latest() -> Selection {
    RestorePoint::Latest.into()
}

fn other_key() -> Key {
    Key::new(ARCHIVE_KEY.replace('5', "6")).unwrap()
}

#[test]
fn every_revision_is_restored_also_inside_an_entry_or_a_command() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        archived(replica).await;
        let (store, before) = (replica.store(), replica.status().unwrap());
        // The puts share an entry, and their leases expire in one command.
        let expiring = async |number| {
            let lease = store.leases().grant(None, Duration::from_secs(2)).await.unwrap();
            store.put(format!("k{number}"), "v").lease(lease).await.unwrap();
        };
        join_all((0..8).map(expiring)).await;
        sleep(Duration::from_secs(5)).await;
        let after = replica.status().unwrap();
        assert_eq!(after.revision.0 - before.revision.0, 16);
        assert!(after.applied_index.0 - before.applied_index.0 < 8);
        archived(replica).await;
        for revision in before.revision.0..=after.revision.0 {
            assert_restores(&bucket, replica, Revision(revision)).await;
        }
    });
}

#[test]
fn a_time_is_restored_to_the_millisecond_and_only_within_the_window() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        archived(replica).await;
        let revision = replica.store().put("k", "v").await.unwrap().revision;
        let history = replica.store().snapshot().await.unwrap().history("k", None, 1).await;
        let (written, millisecond) = (history.unwrap()[0].time.unwrap(), Duration::from_millis(1));
        sleep(Duration::from_mins(3)).await;
        let (window, bucket) = (archived(replica).await.windows[0], bucket.fork());
        let at = async |time| read(&bucket, RestorePoint::Time(time)).await.map(|it| it.0);
        assert_eq!(at(written - millisecond).await.unwrap().next(), revision);
        assert_eq!(at(written).await, Ok(revision));
        assert_eq!(
            at(written + Duration::from_mins(1)).await,
            Ok(revision),
            "the cluster was idle"
        );
        for time in [window.from.time - millisecond, window.to.time + millisecond] {
            assert_eq!(at(time).await, Err(ArchiveError::OutsideWindow(vec![window])));
        }
    });
}

#[test]
fn any_missing_damaged_or_swapped_object_is_named_or_not_needed() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |config| {
            config.archive_base_backup_interval = Duration::from_secs(18);
        })
        .await[0];
        for _ in 0..6 {
            archived(replica).await;
            put(replica).await;
        }
        archived(replica).await;
        let bucket = bucket.fork();
        assert!(bucket.objects().values().all(|it| !it.windows(6).any(|it| it == b"secret")));
        let (latest, paths) =
            (read(&bucket, RestorePoint::Latest).await.unwrap(), bucket.paths(""));
        assert_eq!(bucket.paths("/part/").len(), 2, "each base backup replaces the other");
        let mut refused = Vec::new();
        for (path, other) in paths.iter().zip(paths.iter().cycle().skip(1)) {
            for fault in ["is missing", "is damaged", "was swapped"] {
                let broken = bucket.fork();
                match fault {
                    "is missing" => drop(broken.objects().remove(path)),
                    "is damaged" => flip(&broken, path),
                    _ => {
                        broken.objects().insert(path.clone(), bucket.objects()[other].clone());
                    }
                }
                match read(&broken, RestorePoint::Latest).await {
                    Err(ArchiveError::Incomplete { reached, cause }) => {
                        assert!(
                            cause.to_string().starts_with(&format!("{path} {fault}")),
                            "{cause}"
                        );
                        assert_restores(&broken, replica, reached).await;
                        refused.push(path);
                    }
                    restored => assert_eq!(restored.as_ref(), Ok(&latest), "{path} {fault}"),
                }
            }
        }
        assert!(refused.contains(&bucket.paths("/log/").last().unwrap()), "{refused:?}");

        let keys = [
            (other_key().into(), ArchiveError::WrongKey),
            (Encryption::Plaintext, ArchiveError::KeyRequired),
        ];
        for (key, error) in keys {
            let archive = Archive::new(Arc::new(bucket.clone()), key);
            assert_eq!(
                archive.read(select_latest(), Path::new("unused"), drop).await.err(),
                Some(error)
            );
        }
    });
}

#[test]
fn a_foreign_object_does_not_stop_a_restore() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        for _ in 0..2 {
            archived(replica).await;
            put(replica).await;
            put(replica).await;
        }
        archived(replica).await;
        let bucket = bucket.fork();
        let latest = read(&bucket, RestorePoint::Latest).await.unwrap();

        // Every unused name of a segment, except the next one: that could be the end of the log.
        let status = replica.status().unwrap();
        let folder = status.cluster_id;
        let indexes = (0..=status.applied_index.0).chain([999]);
        let mut paths: Vec<_> = indexes.map(|index| format!("{folder}/log/{index:020}")).collect();
        paths.retain(|path| !bucket.objects().contains_key(path));
        paths.push(format!("{folder}/base/{:020}", 999));
        paths.push(format!("{folder}/origin"));
        paths.push(format!("{:032x}/notes", 7));

        // The checksum is valid, so that the header is believed.
        let with_other_header_byte = |at: usize| {
            let mut object = bucket.objects()[&format!("{folder}/origin")].to_vec();
            object.truncate(object.len() - 4);
            object[at] ^= 0x40;
            object.extend(crc32c::crc32c(&object).to_le_bytes());
            object
        };
        let objects = [
            ("text", b"text".to_vec()),
            ("another format", with_other_header_byte(4)),
            ("another key", with_other_header_byte(5)),
        ];

        let mut obstacles = Vec::new();
        for path in &paths {
            for (kind, object) in &objects {
                let cluttered = bucket.fork();
                cluttered.objects().insert(path.clone(), object.clone().into());
                match read(&cluttered, RestorePoint::Latest).await {
                    Ok(restored) => assert_eq!(restored, latest, "{kind} at {path}"),
                    Err(error) => obstacles.push(format!("{kind} at {path}: {error}")),
                }
            }
        }
        assert!(obstacles.is_empty(), "{obstacles:#?}");
    });
}

#[test]
fn a_restore_waits_for_a_slow_bucket_but_not_for_a_silent_one() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        put(replica).await;
        archived(replica).await;

        for (behavior, succeeds) in [(Behavior::Trickles, true), (Behavior::Hangs, false)] {
            let copy = bucket.fork();
            copy.set(behavior);

            let scratch = tempfile::tempdir().unwrap();
            let restored = copy.archive().read(select_latest(), scratch.path(), drop).await;
            assert_eq!(restored.is_ok(), succeeds, "{behavior:?}: {:?}", restored.err());
        }
    });
}

#[test]
fn a_restore_waits_out_minutes_of_throttling_and_says_so() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        let revision = put(replica).await;
        archived(replica).await;

        let copy = bucket.fork();
        copy.set(Behavior::Throttles);
        let begun = tokio::time::Instant::now();
        let recover = |progress| {
            if matches!(progress, Progress::Waiting(_)) && begun.elapsed() > Duration::from_mins(5)
            {
                copy.set(Behavior::Flaky);
            }
        };

        let scratch = tempfile::tempdir().unwrap();
        let restored = copy.archive().read(select_latest(), scratch.path(), recover).await;
        assert_eq!(restored.unwrap().contents().revision, revision);
    });
}

#[tokio::test]
async fn a_start_without_the_volume_creates_no_cluster_beside_the_archive() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = FaultyBucket::default();
    let old = open(&dir.path().join("old"), &bucket).await;
    archived(&old).await;
    old.shutdown().await.unwrap();

    let unmounted = dir.path().join("unmounted");
    let builder = Cluster::builder().data_dir(&unmounted).init().archive(bucket.archive());
    let refusal = builder.start().await.unwrap_err();
    assert!(refusal.to_string().contains("axon-server restore"), "{refusal}");
    assert!(!unmounted.exists());
}

#[tokio::test]
async fn no_cluster_is_restored_into_the_directory_of_a_quarantined_replica() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = FaultyBucket::default();
    let old = open(&dir.path().join("old"), &bucket).await;
    archived(&old).await;

    // A replica that has yet to rejoin has no identity, only the record of its quarantine. This
    // record is unreadable, so that the start ends there.
    let data_dir = dir.path().join("quarantined");
    std::fs::create_dir(&data_dir).unwrap();
    std::fs::write(data_dir.join("quarantine"), "").unwrap();

    let builder = Cluster::builder().data_dir(&data_dir).init().archive(bucket.archive());
    let error = builder.start().await.unwrap_err();
    assert!(!data_dir.join("identity").exists(), "a cluster was created");
    assert!(!error.to_string().contains("archive"), "{error}");

    let target = Cluster::builder().data_dir(&data_dir);
    let refusal = target
        .restore_archive(&bucket.archive(), select_latest(), None, RestoreOptions::default(), drop)
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("about to rejoin"), "{refusal}");
}

pub async fn open(path: &Path, bucket: &FaultyBucket) -> Cluster {
    let builder = Cluster::builder().data_dir(path).init().archive(bucket.archive());
    let builder = builder.configure(|config| config.archive_interval = Duration::from_millis(100));
    builder.start().await.unwrap()
}

#[tokio::test]
async fn a_restored_cluster_has_the_leases_of_then_and_a_folder_of_its_own() {
    let (dir, bucket) = (tempfile::tempdir().unwrap(), FaultyBucket::default());
    let old = open(&dir.path().join("old"), &bucket).await;
    archived(&old).await;
    let lease = old.store().leases().grant(None, Duration::from_hours(1)).await.unwrap();
    let once =
        |it: &Cluster| it.store().with_idempotency_key("once").unwrap().put("k", "v").lease(lease);
    let written = once(&old).await.unwrap();
    old.store().leases().revoke(lease).await.unwrap();
    archived(&old).await;

    let (data_dir, archive) = (dir.path().join("new"), bucket.archive());
    let target = Cluster::builder().data_dir(&data_dir);
    let at = |revision| Selection::from(RestorePoint::Revision(revision));
    target
        .restore_archive(&archive, at(Revision(99)), None, RestoreOptions::default(), drop)
        .await
        .unwrap_err();
    assert!(!data_dir.exists());
    let restored = target
        .restore_archive(&archive, at(written.revision), None, RestoreOptions::default(), drop)
        .await
        .unwrap();
    assert_eq!(restored.contents.revision, written.revision);
    let new = open(&data_dir, &bucket).await;
    assert_eq!(once(&new).await.unwrap(), written);
    new.store().leases().keep_alive(lease).await.unwrap();

    assert_eq!(archived(&new).await.windows[0].from.revision, restored.revision);
    let ambiguous = read(&bucket, RestorePoint::Latest).await;
    assert!(matches!(ambiguous, Err(ArchiveError::SeveralClusters(all)) if all.len() == 2));
    for (cluster_id, keys) in [(restored.contents.cluster_id, 0), (Some(restored.cluster_id), 1)] {
        let store = archive
            .read(fill!(Selection { cluster_id, ..select_latest() }), dir.path(), drop)
            .await;
        assert_eq!(store.unwrap().contents().keys, keys);
    }
}

#[test]
fn a_copy_of_a_cluster_stops_archiving_and_cannot_be_spliced_in() {
    simulate(1, async {
        let (dir, bucket) = (tempfile::tempdir().unwrap(), FaultyBucket::default());
        let [original, behind, ahead] =
            ["original", "behind", "ahead"].map(|it| dir.path().join(it));
        let replica = open(&original, &bucket).await;
        archived(&replica).await;
        replica.shutdown().await.unwrap();
        for copy in [&behind, &ahead] {
            copy_directory(&original, copy);
        }
        let (elsewhere, common) = (bucket.fork(), bucket.paths("/log/").len());
        for (path, bucket, value) in
            [(&original, &bucket, "original"), (&ahead, &elsewhere, "copy")]
        {
            // Without an archive first, so that the same indexes end up in one segment.
            let replica = Cluster::open(path).await.unwrap();
            replica.store().put("k", value).await.unwrap();
            replica.shutdown().await.unwrap();
            let replica = open(path, bucket).await;
            archived(&replica).await;
            put(&replica).await;
            archived(&replica).await;
            replica.shutdown().await.unwrap();
        }
        let before = bucket.objects().clone();
        let outdated = Cluster::builder().data_dir(&behind).archive(bucket.archive());
        let outdated = outdated.start().await.unwrap();
        until_found(&outdated, "archive_ahead").await;
        outdated.shutdown().await.unwrap();

        // It writes while it is cut off from the archive.
        let replica = Cluster::open(&behind).await.unwrap();
        for _ in 0..20 {
            put(&replica).await;
        }
        replica.shutdown().await.unwrap();

        for copy in [&behind, &ahead] {
            let replica = open(copy, &bucket).await;
            assert!(until_found(&replica, "archive_error").await.contains("a copy"));
            put(&replica).await;
            replica.shutdown().await.unwrap();

            let mark = bucket.paths("/fork").pop().expect("the fork is marked");
            let error = read(&bucket, RestorePoint::Latest).await.unwrap_err().to_string();
            assert!(error.contains("two copies of the cluster"), "{error}");
            bucket.objects().remove(&mark);
            assert!(*bucket.objects() == before);
        }
        // Each object is authentic: only the state hash tells.
        let path = &elsewhere.paths("/log/")[common];
        bucket.objects().insert(path.clone(), elsewhere.objects()[path].clone());
        let error = read(&bucket, RestorePoint::Latest).await.unwrap_err().to_string();
        assert!(error.contains("state hash differs"), "{error}");
    });
}

#[test]
fn an_encrypted_backup_needs_its_key_and_all_its_blocks_in_order() {
    let (key, plain) =
        (Key::new(ARCHIVE_KEY).unwrap(), include_bytes!("../fixtures/backup-1.axon"));
    let mut encryptor = Encryptor::new(key.clone());
    let mut blocks: Vec<_> = plain.chunks(200).map(|part| encryptor.encrypt(part)).collect();
    let file = blocks.concat();
    let inspect = |key: &Key, file: &[u8]| backup::inspect(Decryptor::new(key.clone(), file));
    assert_eq!(inspect(&key, &file).unwrap(), backup::inspect(&plain[..]).unwrap());
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        assert!(inspect(&key, &damaged).is_err() && inspect(&key, &file[..at]).is_err(), "{at}");
    }
    blocks.swap(1, 2);
    let errors = [
        (inspect(&key, &blocks.concat()), "swapped"),
        (inspect(&other_key(), &file), "wrong key"),
        (inspect(&key, plain), "not encrypted"),
        (backup::inspect(&file[..]), "is encrypted"),
    ];
    for (result, reason) in errors {
        assert!(result.unwrap_err().to_string().contains(reason), "{reason}");
    }
}

#[test]
fn a_step_of_a_migration_is_restored_whole_or_not_at_all() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        archived(replica).await;
        let step = async |step| replica.migrate(Authorization::TRUSTED, step).await;

        let put = |revision: u64| {
            let revision = Revision(revision);
            SourceChange::Put(KeyValue::new(
                revision.to_string().into(),
                "migrated".into(),
                revision,
            ))
        };
        let apply = |changes: Vec<SourceChange>| Step::Apply {
            after: Revision(changes[0].revision().0 - 1),
            upto: changes[1].revision(),
            changes,
        };

        let migration = Migration { source: 1, start_revision: Revision::INITIAL };
        step(Step::Begin { migration, revision: Revision::INITIAL }).await.unwrap();
        step(apply(vec![put(2), put(3)])).await.unwrap();
        let error = step(apply(vec![put(4), put(6)])).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::RevisionMissing { .. })), "{error}");
        step(Step::Abort).await.unwrap();
        replica.store().put("own", "1").await.unwrap();
        archived(replica).await;

        let inside = read(&bucket, RestorePoint::Revision(Revision(2))).await;
        assert_eq!(inside.err(), Some(ArchiveError::Migrated(Revision(3))));
        assert_restores(&bucket, replica, Revision(3)).await;
        assert_restores(&bucket, replica, Revision(4)).await;
    });
}

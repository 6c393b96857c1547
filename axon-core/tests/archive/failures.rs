//! Replicas and a bucket that fail, in simulated time.

use super::restore::open;
use super::*;
use axon_core::Config;
use axon_core::archive::{Archive, Encryption};
use axon_core::config::History;
use axon_core::internals::Rng;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::settings::Change;
use axon_testkit::bucket::Behavior;
use axon_testkit::{replicas, simulate};
use std::path::Path;
use tokio::time::{Instant, sleep};

pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// Starts a replica with each connection. The first one leads.
pub async fn start(buckets: &[&FaultyBucket], settings: fn(&mut Config)) -> Vec<Cluster> {
    let network = MemNetwork::new();
    let describe = |number| {
        let archive = buckets[number as usize - 1].archive();
        replicas::in_memory(&network, number).configure(settings).archive(archive)
    };
    replicas::start(buckets.len() as u64, describe).await
}

/// Writes `megabytes` that cannot be compressed, and returns the revision.
pub(super) async fn fill(replica: &Cluster, megabytes: u64) -> Revision {
    let mut rng = Rng::new(megabytes);
    let noise: Vec<u8> = (0..125_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    for _ in 0..megabytes {
        replica.store().put("noise", noise.clone()).await.unwrap();
    }
    put(replica).await
}

#[test]
fn leaders_that_change_or_wake_up_continue_one_chain() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replicas = start(&[&bucket; 3], |_| {}).await;
        archived(&replicas[0]).await;
        bucket.set(Behavior::Flaky);
        for _ in 0..6 {
            let leader = replicas::leader(&replicas).await;
            put(&replicas[leader]).await;
            simulation::pause(leader as u64 + 1);
            let revision = put(&replicas[(leader + 1) % 3]).await;
            archived(&replicas[(leader + 1) % 3]).await;
            simulation::resume(leader as u64 + 1);
            assert_eq!(archived(&replicas[leader]).await.windows.len(), 1);
            assert_restores(&bucket, &replicas[leader], revision).await;
        }
    });
}

#[test]
#[ignore = "expensive"]
fn a_follower_writes_for_a_leader_that_cannot() {
    for (behavior, intervals) in [(Behavior::Denies, 3), (Behavior::Hangs, 9)] {
        simulate(1, async {
            let bucket = FaultyBucket::default();
            let leaders = bucket.connect();
            let replicas = start(&[&leaders, &bucket, &bucket], |_| {}).await;
            archived(&replicas[0]).await;
            leaders.set(behavior);
            let (revision, begun) = (put(&replicas[0]).await, Instant::now());
            archived(&replicas[2]).await;
            assert!(begun.elapsed() < intervals * INTERVAL, "{behavior:?}: {:?}", begun.elapsed());
            assert_restores(&bucket, &replicas[0], revision).await;
            until_found(&replicas[0], "archive_error").await;
        });
    }
}

#[test]
#[ignore = "expensive"]
fn a_follower_uploads_the_entries_that_the_leader_has_purged() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replicas = start(&[&bucket; 3], |config| {
            config.log_retention_bytes = 0;
            config.archive_backlog_bytes = if config.name == "node2" { 1 << 30 } else { 0 };
        })
        .await;
        archived(&replicas[0]).await;
        bucket.set(Behavior::Denies);
        let (revision, index) =
            (put(&replicas[0]).await, replicas[0].status().unwrap().applied_index);
        sleep(Duration::from_mins(2)).await;
        assert!(replicas[0].status().unwrap().purged_index >= index);
        bucket.set(Behavior::Healthy);
        assert_eq!(archived(&replicas[0]).await.windows.len(), 1);
        assert_restores(&bucket, &replicas[0], revision).await;
    });
}

#[test]
fn a_bucket_that_hangs_slows_no_put_and_gets_the_backlog_later() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |config| config.log_retention_bytes = 0).await[0];
        archived(replica).await;
        bucket.set(Behavior::Hangs);
        let revision = fill(replica, 10).await;
        for _ in 0..60 {
            sleep(2 * INTERVAL).await;
            tokio::time::timeout(Duration::from_millis(20), put(replica)).await.unwrap();
        }
        assert!(finding(replica, "archive_lag").is_some());
        until_status(replica, |it| it.lag >= Duration::from_mins(10)).await;
        let segments = bucket.paths("/log/").len();
        bucket.set(Behavior::Healthy);
        assert_eq!(archived(replica).await.windows.len(), 1);
        assert!(bucket.paths("/log/").len() >= segments + 2, "segments are bounded");
        assert_restores(&bucket, replica, revision).await;
        until_status(replica, |_| is_healthy(replica)).await;
    });
}

#[test]
fn an_upload_has_the_time_that_a_slow_link_needs() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        archived(replica).await;

        bucket.set(Behavior::SlowUploads);
        let revision = fill(replica, 4).await;
        sleep(Duration::from_mins(3)).await;
        assert_restores(&bucket, replica, revision).await;
    });
}

#[test]
fn an_outage_beyond_the_backlog_leaves_a_gap_that_is_reported_and_refused() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let settings =
            |it: &mut Config| (it.log_retention_bytes, it.archive_backlog_bytes) = (0, 0);
        let replica = &start(&[&bucket], settings).await[0];
        let before = archived(replica).await.windows[0].to.revision;
        bucket.set(Behavior::Denies);
        let lost = put(replica).await;
        let after = fill(replica, 5).await;
        sleep(4 * INTERVAL).await;
        bucket.set(Behavior::Healthy);
        let windows = archived(replica).await.windows;
        assert_eq!(windows.len(), 2);
        until_found(replica, "archive_gap").await;
        assert_eq!(
            read(&bucket, RestorePoint::Revision(lost)).await,
            Err(ArchiveError::OutsideWindow(windows))
        );
        assert_restores(&bucket, replica, before).await;
        assert_restores(&bucket, replica, after).await;

        let backups = bucket.paths("/base/");
        let without_new_backup = bucket.fork();
        without_new_backup.objects().retain(|path, _| !backups[1..].contains(path));
        let latest = read(&without_new_backup, RestorePoint::Latest).await;
        assert!(
            matches!(latest, Err(ArchiveError::OutsideWindow(_))),
            "it must not end before the gap"
        );
    });
}

#[test]
fn an_archive_that_vanishes_is_reported_and_an_older_copy_is_continued() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket; 3], |_| {}).await[0];
        archived(replica).await;
        let older = bucket.objects().clone();
        for vanishes in [false, true] {
            put(replica).await;
            archived(replica).await;
            if vanishes {
                bucket.objects().clear();
                put(replica).await;
                assert!(until_found(replica, "archive_error").await.contains("was replaced"));
                assert!(bucket.objects().is_empty());
            }
            bucket.objects().clone_from(&older);
            let revision = put(replica).await;
            assert_eq!(archived(replica).await.windows.len(), 1);
            assert_restores(&bucket, replica, revision).await;
        }
    });
}

#[test]
fn a_replica_that_starts_without_the_mount_of_its_archive_begins_no_other() {
    simulate(1, async {
        let dir = tempfile::tempdir().unwrap();
        let bucket = FaultyBucket::default();
        let replica = open(dir.path(), &bucket).await;
        archived(&replica).await;
        replica.shutdown().await.unwrap();

        let mounted = std::mem::take(&mut *bucket.objects());
        let replica = open(dir.path(), &bucket).await;
        let revision = put(&replica).await;
        sleep(INTERVAL).await;
        assert_eq!(bucket.paths(""), [""; 0]);
        assert!(until_found(&replica, "archive_error").await.contains("was replaced"));

        *bucket.objects() = mounted;
        assert_eq!(archived(&replica).await.windows.len(), 1);
        assert_restores(&bucket, &replica, revision).await;
    });
}

#[test]
fn members_that_see_different_directories_at_one_path_write_one_archive() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let unmounted = FaultyBucket::default();
        let replicas = start(&[&bucket, &bucket, &unmounted], |_| {}).await;
        archived(&replicas[0]).await;

        assert!(until_found(&replicas[2], "archive_error").await.contains("was replaced"));
        assert_eq!(unmounted.paths(""), [""; 0]);
    });
}

#[tokio::test]
async fn another_path_begins_a_new_archive_that_cannot_replace_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    let start_with = async |path: &Path| {
        let archive = Archive::open(path.to_str().unwrap(), Encryption::Plaintext).unwrap();
        let builder = Cluster::builder().data_dir(dir.path().join("data")).init();
        let builder = builder.configure(|config| {
            config.archive_interval = Duration::from_millis(100);
            config.archive_local = true;
        });
        builder.archive(archive).start().await.unwrap()
    };

    for path in [&first, &second] {
        let replica = start_with(path).await;
        archived(&replica).await;
        replica.shutdown().await.unwrap();
    }

    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&second, &first).unwrap();
    let replica = start_with(&first).await;
    assert!(until_found(&replica, "archive_error").await.contains("replaced"));
}

#[tokio::test]
async fn a_directory_beside_the_data_is_no_backup_unless_that_is_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("not mounted");

    for (is_asked_for, exists) in [(false, false), (true, true), (false, true)] {
        let archive = Archive::open(path.to_str().unwrap(), Encryption::Plaintext).unwrap();
        let builder = Cluster::builder().data_dir(dir.path().join("data")).init().archive(archive);
        let builder = builder.configure(|config| {
            config.archive_interval = Duration::from_millis(100);
            config.archive_local = is_asked_for;
        });
        let replica = builder.start().await.unwrap();

        if !is_asked_for {
            assert!(until_found(&replica, "archive_error").await.contains("mount its volume"));
        }
        if exists {
            put(&replica).await;
            archived(&replica).await;
        }
        assert_eq!(path.exists(), exists);
        replica.shutdown().await.unwrap();
    }
}

#[test]
#[ignore = "expensive"]
fn a_shorter_retention_of_one_replica_deletes_nothing() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replicas = start(&[&bucket; 3], |config| {
            config.archive_base_backup_interval = 4 * INTERVAL;
            if config.name == "node3" {
                config.archive_retention = INTERVAL;
            }
        })
        .await;
        let oldest_after_a_while = async || {
            for _ in 0..8 {
                put(&replicas[0]).await;
                sleep(4 * INTERVAL).await;
            }
            archived(&replicas[2]).await.windows[0].from.revision
        };

        let first = archived(&replicas[2]).await.windows[0].from.revision;
        assert_eq!(oldest_after_a_while().await, first);

        replicas[0].change_settings([Change::ArchiveRetention(INTERVAL)]).await.unwrap();
        assert!(oldest_after_a_while().await > first);
    });
}

#[test]
fn a_time_that_the_clock_has_jumped_over_is_refused() {
    for step_millis in [40_000, -40_000] {
        simulate(1, async {
            let bucket = FaultyBucket::default();
            let replica = &start(&[&bucket], |_| {}).await[0];
            sleep(20 * INTERVAL).await;
            put(replica).await;
            let before = archived(replica).await.windows[0].to.time;
            for shift in [step_millis, -step_millis] {
                simulation::shift_wall_clock(1, shift);
                put(replica).await;
                sleep(2 * INTERVAL).await;
                put(replica).await;
            }
            archived(replica).await;
            let restored = read(&bucket, RestorePoint::Time(before + INTERVAL)).await;
            assert!(matches!(restored, Err(ArchiveError::WrongClock(_))), "{restored:?}");
        });
    }
}

#[tokio::test]
async fn an_archive_that_is_turned_on_later_is_expected_from_then_on() {
    let dir = tempfile::tempdir().unwrap();
    let without = Cluster::builder().data_dir(dir.path());

    // A cluster records its settings in the background, but no later than with its first write.
    let first = without.clone().init().start().await.unwrap();
    put(&first).await;
    first.shutdown().await.unwrap();

    let with = without.clone().archive(FaultyBucket::default().archive()).start().await.unwrap();
    let is_expected = async || with.settings().ok()?.archive_expected.then_some(());
    axon_testkit::until("the archive is expected", is_expected).await;
    with.shutdown().await.unwrap();

    until_found(&without.start().await.unwrap(), "archive_missing").await;
}

#[test]
fn a_bucket_that_ignores_conditional_writes_is_refused() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        bucket.set(Behavior::Overwrites);
        let replica = &start(&[&bucket], |_| {}).await[0];
        put(replica).await;
        assert!(until_found(replica, "archive_error").await.contains("conditional"));
        assert_eq!(bucket.paths(""), bucket.paths("/origin"));
    });
}

#[test]
fn verification_finds_damage_and_a_new_base_backup_covers_it() {
    for kind in ["/log/", "/part/"] {
        simulate(1, async {
            let bucket = FaultyBucket::default();
            let replica =
                &start(&[&bucket], |config| config.archive_base_backup_interval = 12 * INTERVAL)
                    .await[0];
            archived(replica).await;
            let revision = put(replica).await;
            archived(replica).await;
            let path = bucket.paths(kind).pop().unwrap();
            let intact = bucket.objects()[&path].clone();
            flip(&bucket, &path);
            assert!(until_found(replica, "archive_unverified").await.contains(&path));
            assert_eq!(archived(replica).await.windows.last().unwrap().from.revision, revision);
            assert_restores(&bucket, replica, revision).await;

            bucket.objects().insert(path, intact);
            sleep(14 * INTERVAL).await;
            assert!(is_healthy(replica), "the object was repaired");
            assert_eq!(archived(replica).await.windows.len(), 1);
        });
    }
}

#[test]
#[ignore = "expensive"]
fn retention_that_is_interrupted_at_any_step_leaves_the_window_restorable() {
    const RETENTION: Duration = Duration::from_secs(30);
    simulate(1, async {
        let bucket = FaultyBucket::default();
        bucket.set(Behavior::Deletes(0));
        let settings = |it: &mut Config| {
            (it.archive_base_backup_interval, it.archive_retention) = (RETENTION, RETENTION);
            it.history = History::Keep { bytes: 1 << 30, age: Duration::from_hours(24) };
        };
        let replica = &start(&[&bucket], settings).await[0];
        let mut written = Vec::new();
        for _ in 0..8 {
            sleep(RETENTION / 2).await;
            written.push(put(replica).await);
        }
        let (mut steps, oldest) = (0, archived(replica).await.windows[0].from.revision);
        while bucket.behavior() == Behavior::Deletes(0) {
            let refused = read(&bucket, RestorePoint::Revision(Revision(0))).await;
            let Err(ArchiveError::OutsideWindow(windows)) = refused else { panic!("{refused:?}") };
            assert!(windows.len() == 1 && windows[0].from.revision <= written[5], "{windows:?}");
            for revision in windows[0].from.revision.0..=written[7].0 {
                assert_restores(&bucket, replica, Revision(revision)).await;
            }
            bucket.set(Behavior::Deletes(1));
            sleep(70 * INTERVAL).await;
            steps += 1;
        }
        assert!(steps > 10, "only {steps} steps");
        assert!(archived(replica).await.windows[0].from.revision > oldest);
    });
}

#[test]
fn retention_deletes_nothing_behind_a_damaged_base_backup_or_for_a_wrong_clock() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let settings = |it: &mut Config| {
            (it.archive_base_backup_interval, it.archive_retention) = (INTERVAL, 12 * INTERVAL);
        };
        let replica = &start(&[&bucket], settings).await[0];
        let first = archived(replica).await.windows[0].from.revision;
        let (intact, begun) = (bucket.paths("/part/"), Instant::now());
        let lose_new_parts = async {
            while begun.elapsed() < 20 * INTERVAL {
                bucket
                    .objects()
                    .retain(|path, _| !path.contains("/part/") || intact.contains(path));
                sleep(Duration::from_millis(2)).await;
            }
        };
        let write = async {
            for _ in 0..18 {
                sleep(INTERVAL).await;
                put(replica).await;
            }
        };
        tokio::join!(lose_new_parts, write);
        assert!(finding(replica, "archive_unverified").is_some());
        for _ in 0..4 {
            simulation::shift_wall_clock(1, 86_400_000);
            put(replica).await;
            sleep(2 * INTERVAL).await;
        }
        assert_restores(&bucket, replica, first).await;
        let after_the_jump = archived(replica).await.windows[0].from.time + 26 * INTERVAL;
        let restored = read(&bucket, RestorePoint::Time(after_the_jump)).await;
        assert!(matches!(restored, Err(ArchiveError::WrongClock(_))), "{restored:?}");
    });
}

#[test]
fn a_replica_that_stops_uploads_its_last_writes() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let replica = &start(&[&bucket], |_| {}).await[0];
        archived(replica).await;
        let revision = put(replica).await;
        replica.shutdown().await.unwrap();
        assert_eq!(read(&bucket, RestorePoint::Latest).await.unwrap().0, revision);
    });
}

#[test]
#[ignore = "expensive"]
fn the_head_moves_before_its_name_is_used_up() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let cut_off = bucket.connect();
        let replicas = start(&[&bucket, &bucket, &cut_off], |_| {}).await;
        archived(&replicas[2]).await;

        cut_off.set(Behavior::Denies);
        let mut revision = Revision(0);
        while !bucket.paths("/head").iter().all(|path| path.contains("/heads/")) {
            revision = put(&replicas[0]).await;
            assert!(revision < Revision(1_000), "{:?}", bucket.paths("/head"));
            sleep(INTERVAL).await;
        }

        cut_off.set(Behavior::Healthy);
        for replica in &replicas {
            assert_eq!(archived(replica).await.windows.len(), 1);
        }
        assert_restores(&bucket, &replicas[0], revision).await;
        assert_eq!(bucket.paths("/head").len(), 2);

        // The head still shows that the end of the log is gone.
        let last = bucket.paths("/log/").pop().unwrap();
        bucket.objects().remove(&last);
        let shortened = read(&bucket, RestorePoint::Latest).await;
        assert!(matches!(shortened, Err(ArchiveError::Incomplete { .. })), "{shortened:?}");
    });
}

//! A cluster follows another store. Here that is another cluster, which says what is right.

use axon_core::ReadConsistency::AtLeast;
use axon_core::access::{Accounts, Authorization};
use axon_core::archive::{Archive, Encryption, RestorePoint};
use axon_core::backup::RestoreOptions;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::migration::{Migration, SourceChange, Step};
use axon_core::{
    Cluster, Error, KeyRange, KeyValue, LeaseId, Op, Rejection, Revision, Store, WatchEvent,
};
use axon_testkit::{fill, replicas, simulate, until};
use futures_util::{StreamExt, TryStreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(5);

async fn start(count: u64) -> Vec<Cluster> {
    let network = MemNetwork::default();
    replicas::start(count, |number| replicas::in_memory(&network, number)).await
}

async fn step(cluster: &Cluster, step: Step) -> Result<(), Error> {
    cluster.migrate(Authorization::TRUSTED, step).await
}

fn begin(start_revision: u64, revision: u64) -> Step {
    let migration = Migration { source: 7, start_revision: Revision(start_revision) };
    Step::Begin { migration, revision: Revision(revision) }
}

fn apply(after: u64, upto: u64, changes: impl Into<Vec<SourceChange>>) -> Step {
    Step::Apply { after: Revision(after), upto: Revision(upto), changes: changes.into() }
}

fn finish(revision: u64) -> Step {
    Step::Finish { revision: Revision(revision), accounts: Accounts::default() }
}

fn stored(key: &'static str, created: u64, modified: u64, version: u64) -> KeyValue {
    fill!(KeyValue {
        mod_revision: Revision(modified),
        version,
        ..KeyValue::new(key.into(), "value".into(), Revision(created))
    })
}

fn put(key: &'static str, created: u64, modified: u64, version: u64) -> SourceChange {
    SourceChange::Put(stored(key, created, modified, version))
}

fn delete(key: &'static str, revision: u64) -> SourceChange {
    SourceChange::Delete { key: key.into(), revision: Revision(revision) }
}

/// Makes random revisions, with small and large values, and with leases that end.
async fn write_randomly(store: &Store, random: &mut StdRng) {
    let mut lease = store.leases().grant(None, 1_000 * TTL).await.unwrap();

    for _ in 0..80 {
        let key = format!("key{}", random.random_range(0..9));
        let value = vec![random.random::<u8>(); [3, 2_000][random.random_range(0..2)]];

        let ops = match random.random_range(0..10) {
            0 => vec![Op::delete_range(KeyRange::from(key.as_str().."key7"))],
            1 => vec![Op::delete(key), Op::put("other", value)],
            2 | 3 => vec![Op::put_expiring(key, value, lease)],
            4 => {
                store.leases().revoke(lease).await.unwrap();
                lease = store.leases().grant(None, 1_000 * TTL).await.unwrap();
                continue;
            }
            _ => vec![Op::put(key, value)],
        };
        store.txn().then(ops).commit().await.unwrap();
    }
}

/// Returns all changes from one revision up to another.
async fn changes(store: &Store, from: Revision, upto: Revision) -> Vec<SourceChange> {
    let mut watcher = store.range(KeyRange::all()).watch().from(from).start().await.unwrap();
    let mut all: Vec<SourceChange> = Vec::new();

    while all.last().is_none_or(|last| last.revision() < upto) {
        match watcher.next().await.unwrap().unwrap() {
            WatchEvent::Batch { changes, .. } => {
                all.extend(changes.into_iter().map(SourceChange::from));
            }
            other => panic!("{other:?}"),
        }
    }
    all
}

async fn keys(store: &Store, at: Revision) -> Vec<KeyValue> {
    let keys = store.range(KeyRange::all()).at(at).stream().await.unwrap();
    keys.try_collect().await.unwrap()
}

#[test]
fn a_cluster_gets_the_keys_and_the_history_of_its_source() {
    for seed in 0..axon_testkit::size(4, 100) {
        simulate(seed, async move {
            let mut random = StdRng::seed_from_u64(seed);
            let source = start(1).await.remove(0);
            let source = source.store();
            write_randomly(&source, &mut random).await;

            let last = source.snapshot().await.unwrap().revision();
            let start_revision = Revision(random.random_range(2..=last.0));
            let mut all = changes(&source, Revision(2), last).await;

            // The source may not have finished its compaction.
            let compacted = Revision(random.random_range(1..=start_revision.0));
            let survivors = keys(&source, compacted).await;
            all.retain(|change| {
                let survives = change.stored().is_some_and(|stored| survivors.contains(stored));
                survives || change.revision() >= compacted
            });

            let target = start(3).await;
            step(&target[0], begin(start_revision.0, 1)).await.unwrap();

            let revisions: Vec<_> =
                all.chunk_by(|one, other| one.revision() == other.revision()).collect();
            let mut after = 1;
            for batch in revisions.chunks(random.random_range(1..20)) {
                let upto = batch.last().unwrap()[0].revision().0;

                // The second one repeats the step.
                for replica in &target[1..] {
                    step(replica, apply(after, upto, batch.concat())).await.unwrap();
                }
                let copy = target[0].store().with_consistency(AtLeast(Revision(upto)));
                let counted = copy.range(KeyRange::all()).count().await;
                if upto < start_revision.0 {
                    assert_eq!(counted.unwrap_err(), Rejection::Migrating.into());
                } else {
                    let copied = keys(&target[0].store(), Revision(upto)).await;
                    assert_eq!(counted.unwrap().count, copied.len() as u64);
                }
                after = upto;
            }
            step(&target[0], finish(last.0)).await.unwrap();

            let store = target[2].store();
            for at in (start_revision.0..=last.0).map(Revision) {
                assert_eq!(keys(&store, at).await, keys(&source, at).await, "seed {seed} at {at}");
            }
            assert_eq!(
                changes(&store, start_revision, last).await,
                changes(&source, start_revision, last).await
            );

            let older = store.snapshot_at(Revision(start_revision.0 - 1)).await;
            assert!(matches!(older, Err(Error::Compacted { .. })), "{older:?}");
            assert_eq!(store.put("next", "1").await.unwrap().revision, last.next());
            assert_nothing_is_left_behind(&target).await;
        });
    }
}

/// Checks that all rows go when the keys and their history go.
async fn assert_nothing_is_left_behind(replicas: &[Cluster]) {
    let store = replicas[0].store();
    store.range(KeyRange::all()).delete().await.unwrap();
    store.compact(store.put("last", "1").await.unwrap().revision).await.unwrap();

    let is_swept = async || (replicas[0].metrics().state_row_bytes < 1_900).then_some(());
    until("no large value is left", is_swept).await;
    replicas::converge(replicas).await;
}

#[test]
fn a_step_that_does_not_follow_changes_nothing() {
    simulate(1, async {
        let cluster = start(1).await.remove(0);
        let migration = Migration { source: 8, start_revision: Revision(11) };
        let begin_other_source = Step::Begin { migration, revision: Revision(11) };
        let script = [
            (apply(1, 2, [put("a", 2, 2, 1)]), "no migration is in progress"),
            (begin(10, 2), "the store is at revision 1, not at 2"),
            (begin(u64::MAX, 1), "out of range"),
            (begin(10, 1), ""),
            (apply(1, 5, [put("a", 2, 6, 1)]), "out of order"),
            (apply(1, 5, [put("a", 4, 3, 1)]), "impossible"),
            (apply(1, 5, [put("a", 3, 3, 0)]), "impossible"),
            (apply(1, 5, [put("a", 2, 4, 3)]), ""),
            (apply(6, 10, []), "the store is at revision 5, not at 6"),
            (apply(5, 12, [put("a", 2, 12, 4)]), "revision 11 is missing"),
            (apply(5, 12, [put("a", 2, 11, 4)]), "revision 12 is missing"),
            (apply(5, 11, [put("a", 2, 11, 5)]), "revision 11 does not follow"),
            (apply(5, 11, [put("a", 11, 11, 1)]), "revision 11 does not follow"),
            (apply(5, 11, [delete("b", 11)]), "revision 11 does not follow"),
            (apply(5, 11, [put("a", 2, 11, 4), delete("a", 11)]), "changes a key twice"),
            (apply(5, 11, [put("a", 2, 11, 4)]), ""),
            (finish(10), "the store is at revision 11, not at 10"),
            (finish(11), ""),
            (finish(11), ""),
            (begin(20, 11), "the store has already been written to"),
            (Step::Abort, "no migration is in progress"),
            (begin_other_source.clone(), "the store has already been written to"),
            (begin(11, 11), ""),
            (begin(11, 11), ""),
            (begin_other_source, "the store has already been written to"),
            (Step::Abort, ""),
            (Step::Abort, ""),
            (finish(11), "no migration is in progress"),
            (begin(11, 11), "the store has already been written to"),
        ];

        for (next, reason) in script {
            let before = cluster.status().unwrap().revision;
            let result = step(&cluster, next.clone()).await;

            let error = result.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                error.contains(reason) && error.is_empty() == reason.is_empty(),
                "{next:?}: {error}"
            );
            assert!(reason.is_empty() || cluster.status().unwrap().revision == before);
        }
        assert_eq!(cluster.store().get("a").await.unwrap(), Some(stored("a", 2, 11, 4)));
    });
}

#[test]
fn only_the_migration_writes_and_leases_get_their_time_after_it() {
    simulate(1, async {
        let replicas = start(3).await;
        let store = replicas[1].store();
        let lease = LeaseId(42);
        let leased =
            SourceChange::Put(fill!(KeyValue { lease: Some(lease), ..stored("lock", 9, 9, 1) }));
        let granted = BTreeMap::from([(lease, TTL.as_millis() as u64), (LeaseId(43), 1_000)]);

        for next in [
            begin(9, 1),
            apply(1, 9, [leased]),
            Step::Leases { granted, ended: [].into() },
            Step::Leases { granted: [].into(), ended: [lease, LeaseId(43)].into() },
        ] {
            step(&replicas[0], next).await.unwrap();
        }

        let rejected = [
            store.put("key", "value").await.map(drop),
            store.delete("lock").await.map(drop),
            store.leases().grant(None, TTL).await.map(drop),
            store.leases().revoke(lease).await.map(drop),
            // These change nothing, but only the source knows their results.
            store.leases().keep_alive(lease).await.map(drop),
            store.get("lock").await.map(drop),
            store.range(KeyRange::all()).count().await.map(drop),
            store.txn().then([Op::get("lock")]).commit().await.map(drop),
            store.delete("absent").await.map(drop),
            store.prefix("absent").delete().await.map(drop),
        ];
        assert!(
            rejected.iter().all(|result| *result == Err(Error::Rejected(Rejection::Migrating))),
            "{rejected:?}"
        );

        sleep(3 * TTL).await;
        replicas[0].transfer_leadership(None).await.unwrap();
        sleep(3 * TTL).await;

        let findings = replicas[1].health().unwrap().findings;
        assert!(findings.iter().any(|finding| finding.kind == "migrating"), "{findings:?}");
        let listed = store.leases().list(None, 10).await.unwrap();
        assert_eq!(listed.iter().map(|one| (one.id, one.ttl)).collect::<Vec<_>>(), [(lease, TTL)]);

        step(&replicas[0], finish(9)).await.unwrap();
        sleep(TTL.mul_f32(0.95)).await;
        assert!(store.get("lock").await.unwrap().is_some(), "it has its full time");
        sleep(TTL / 2).await;
        assert!(store.get("lock").await.unwrap().is_none(), "it expires");
    });
}

#[test]
fn a_lease_is_lost_when_the_cluster_returns_to_its_source() {
    simulate(1, async {
        let replicas = start(3).await;
        step(&replicas[0], begin(1, 1)).await.unwrap();
        step(&replicas[0], finish(1)).await.unwrap();

        let store = replicas[1].store();
        let lease = store.lease(TTL).await.unwrap();
        store.txn().then([Op::put_expiring("lock", "", lease.id())]).commit().await.unwrap();
        step(&replicas[0], begin(2, 2)).await.unwrap();

        // By then, the source may have given the lock to another client.
        sleep(TTL).await;
        assert!(lease.is_lost());
    });
}

#[test]
fn no_read_sees_a_part_of_the_keys_while_they_are_copied() {
    simulate(1, async {
        let cluster = start(1).await.remove(0);
        let local = cluster.store().with_consistency(axon_core::ReadConsistency::Local);
        step(&cluster, begin(20, 1)).await.unwrap();
        step(&cluster, apply(1, 5, [put("a", 5, 5, 1)])).await.unwrap();

        let migrating = Err(Rejection::Migrating.into());
        assert_eq!(local.get("b").await.map(drop), migrating);
        assert_eq!(local.prefix("").count().await.map(drop), migrating);
        assert_eq!(local.prefix("").at(Revision(5)).page().await.map(drop), migrating);
        assert_eq!(local.typed::<u32>("").live().await.map(drop), migrating);
        assert_eq!(local.election("job").leader().await.map(drop), migrating);
        assert_eq!(cluster.backup().await.map(drop), migrating);

        step(&cluster, apply(5, 20, [put("b", 9, 9, 1)])).await.unwrap();
        assert_eq!(local.prefix("").count().await.unwrap().count, 2);
    });
}

#[tokio::test]
async fn an_archive_with_a_part_of_the_keys_is_not_restored() {
    let [data, bucket, target] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let archive = Archive::open(bucket.path().to_str().unwrap(), Encryption::Plaintext).unwrap();
    let builder = Cluster::builder().data_dir(data.path()).archive(archive.clone()).init();
    let builder = builder.configure(|config| {
        config.archive_local = true;
        config.archive_interval = Duration::from_millis(100);
    });

    let cluster = builder.start().await.unwrap();
    step(&cluster, begin(20, 1)).await.unwrap();
    step(&cluster, apply(1, 5, [put("a", 5, 5, 1)])).await.unwrap();
    let is_archived = async || {
        let window = cluster.status().unwrap().archive?.windows.pop()?;
        (window.to.revision >= Revision(5)).then_some(())
    };
    until("the keys are archived", is_archived).await;

    let target = Cluster::builder().data_dir(target.path());
    let options = RestoreOptions::default();
    let restoring =
        target.restore_archive(&archive, RestorePoint::Latest.into(), None, options, drop);
    assert!(restoring.await.unwrap_err().to_string().contains("only a part"));
}

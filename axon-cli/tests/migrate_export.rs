//! Moves the keys and leases of Axon to a new etcd with `migrate export`.

use crate::migrate::contents;
use crate::shell::Shell;
use axon_core::migration::SourceChange;
use axon_core::{Expiry, KeyRange, KeyValue, LeaseId, Op, Store};
use axon_server::etcd_snapshot::EtcdSnapshot;
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::TryStreamExt;
use std::fs::File;
use std::time::Duration;

const EXPORT: &str = "axon migrate export etcd.db";

/// Makes the revisions up to 9, with enough keys for two levels of branch pages.
async fn fill(store: &Store) {
    let ttl = Duration::from_hours(1);
    let lease = store.leases().grant(Some(LeaseId(7)), ttl).await.unwrap();
    store.leases().grant(Some(LeaseId(8)), 2 * ttl).await.unwrap();
    store.txn().then([Op::put_expiring("lock", "", lease)]).commit().await.unwrap();

    for part in 0..4 {
        let puts = (0..64).map(|key| Op::put(format!("key{key}/{part}"), vec![key; 1_500]));
        store.txn().then(puts).commit().await.unwrap();
    }
    store.put("large", vec![0xff; 100_000]).await.unwrap();
    store.put("key0/0", "again").await.unwrap();
    store.delete("key1/0").await.unwrap();
}

#[tokio::test]
async fn the_snapshot_has_all_keys_and_leases() {
    let axon = Server::start().await;
    let store = axon.cluster.store();
    fill(&store).await;
    store.leases().grant(Some(LeaseId(9)), Duration::from_millis(900_001)).await.unwrap();

    let shell = Shell::new(axon.address);
    shell.expect("axon migrate export -", 2, "regular file").await;
    shell.expect(EXPORT, 0, "not exported: the history, users, roles").await;
    let file = File::open(shell.directory.path().join("etcd.db")).unwrap();
    let snapshot = EtcdSnapshot::open(file).unwrap();

    let keys = store.range(KeyRange::all()).stream().await.unwrap();
    let mut keys: Vec<KeyValue> = keys.try_collect().await.unwrap();
    keys.sort_by_key(|key_value| key_value.mod_revision);
    assert!(
        snapshot.changes().unwrap().map(Result::unwrap).eq(keys.into_iter().map(SourceChange::Put))
    );

    let leases = [(LeaseId(7), 3_600_000), (LeaseId(8), 7_200_000), (LeaseId(9), 901_000)];
    assert_eq!(snapshot.leases().unwrap(), leases.into());
}

#[tokio::test]
async fn a_deadline_becomes_a_lease() {
    let axon = Server::start().await;
    let shell = Shell::new(axon.address);
    shell.expect(&format!("axon put k v --ttl 1h && {EXPORT}"), 0, "1 key and 1 lease").await;

    let file = File::open(shell.directory.path().join("etcd.db")).unwrap();
    let snapshot = EtcdSnapshot::open(file).unwrap();
    let change = snapshot.changes().unwrap().next().unwrap().unwrap();
    let ttl_millis = snapshot.leases().unwrap()[&change.stored().unwrap().lease.unwrap()];
    assert!((3_000_000..=3_600_000).contains(&ttl_millis), "{ttl_millis}");
}

#[tokio::test]
async fn keys_may_expire_during_an_export() {
    let axon = Server::start().await;
    let puts = (10..100).map(|tenths| {
        let expiry = Expiry::after(Duration::from_millis(100 * tenths));
        Op::put_expiring(format!("key{tenths}"), "", expiry)
    });
    let store = axon.cluster.store();
    store.txn().then(puts).commit().await.unwrap();

    until("keys expire", async || store.get("key10").await.unwrap().is_none().then_some(())).await;
    Shell::new(axon.address).expect(EXPORT, 0, "exported").await;
}

#[tokio::test]
async fn a_store_that_changes_is_not_exported() {
    let axon = Server::start().await;
    let shell = Shell::new(axon.address);

    let writer = async {
        loop {
            axon.cluster.store().put("busy", "1").await.unwrap();
        }
    };
    // On a busy machine, one put may take as long as a whole export.
    let line = format!("for _ in {{1..20}}; do {EXPORT} || exit; rm etcd.db; done");
    tokio::select! {
        _ = shell.expect(&line, 4, "Axon changed during the export") => {}
        () = writer => {}
    }
    shell.expect("ls -A | grep -c -e etcd.db -e .axon-", 1, "0").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_new_etcd_continues_above_every_revision_of_axon() {
    let axon = Server::start().await;
    fill(&axon.cluster.store()).await;
    let shell = Shell::new(axon.address);
    shell.expect(EXPORT, 0, "257 keys and 2 leases at revision 9").await;

    let mut etcd = EtcdProcess::start().await;
    etcd.restore(&shell.directory.path().join("etcd.db")).await;
    let address = etcd.address;
    let etcdctl = async |arguments: &str, code, part| {
        shell.expect(&format!("etcdctl --endpoints {address} {arguments}"), code, part).await
    };

    let mut expected = contents(axon.address).await;
    expected["header"]["revision"] = "1000000009".into();
    assert!(contents(address).await == expected, "etcd has the same keys and leases");

    // Even a client that has seen every revision of Axon must list again.
    for from in [2, 10] {
        etcdctl(&format!("watch key --prefix --rev {from}"), 5, "has been compacted").await;
    }

    // The result can move to Axon again.
    let other = Server::start().await;
    let copy = Shell::new(other.address);
    let mirror = copy.start(&format!("axon migrate copy --etcd {address}"));
    mirror.until_printed("Axon is following etcd").await;
    let is_copied = async || (contents(other.address).await == expected).then_some(());
    until("the copy has the same keys and leases", is_copied).await;
    drop(mirror);

    // etcd can change every part of the database.
    etcdctl("put large small -w json", 0, r#""revision":1000000010"#).await;
    etcdctl("lease revoke 7", 0, "revoked").await;
    etcdctl("del key --prefix", 0, "255").await;
    etcdctl("compact 1000000012 --physical", 0, "compacted").await;
    etcd.restart(&[]).await;
    let left = etcdctl("get '' --prefix -w json", 0, r#""count":1}"#).await;
    assert!(
        left.contains(r#""create_revision":7,"mod_revision":1000000010,"version":2"#),
        "{left}"
    );
}

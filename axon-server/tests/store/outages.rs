//! Leases, registrations, views and writes in outages.

use super::leaders::{Work, spawn_leader};
use super::request_through;
use axon_core::status::EventKind;
use axon_core::testing::TestCluster;
use axon_core::{Cluster, Codec, Error, ErrorOutcome, ReadConsistency, RegistrationEvent, Store};
use axon_server::Options;
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use axon_testkit::{DEADLINE, until};
use futures_util::StreamExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TTL: Duration = Duration::from_secs(3);
/// The replica that serves the calls.
const SERVING: usize = 2;

/// Declares two tests for each `async fn(is_remote)`.
macro_rules! in_a_cluster {
    ($($test:ident,)*) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn embedded() {
                super::$test(super::Fixture::start(false).await).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn remote() {
                super::$test(super::Fixture::start(true).await).await;
            }
        }
    )*};
}

in_a_cluster! {
    a_registration_outlasts_a_lost_quorum,
    a_registration_that_was_cut_off_comes_back,
    a_lease_and_a_lock_that_had_to_wait_are_not_lost,
    a_leader_that_was_cut_off_stops_its_work_and_leads_again,
    handles_wait_for_a_quorum_on_request,
    the_lag_of_a_view_grows_while_it_is_cut_off,
    a_view_that_is_cut_off_drops_a_key_at_its_deadline,
    a_view_that_reloads_applies_no_older_change_afterwards,
    a_write_that_may_have_been_applied_is_retryable_only_with_an_idempotency_key,
    a_revision_has_the_same_content_on_a_replica_that_is_cut_off,
}

struct Fixture {
    cluster: TestCluster,
    store: Store,
    relay: Relay,
    server: Server,
    is_remote: bool,
}

impl Fixture {
    async fn start(is_remote: bool) -> Self {
        let cluster = TestCluster::start().await.unwrap();
        let server = Server::of(cluster.replica(SERVING), Options::default()).await;
        let relay = Relay::to(server.address);

        let store =
            if is_remote { request_through(&relay).await.unwrap() } else { cluster.store(SERVING) };
        Self { cluster, store: store.with_timeout(DEADLINE), relay, server, is_remote }
    }
}

/// Waits until `replica` has recorded an event of `kind` that contains `part`, and counted it.
async fn until_recorded(replica: &Cluster, kind: EventKind, part: &str, counter: &str) {
    until(kind.as_str(), async || {
        let events = replica.events(0).unwrap().events;
        events.into_iter().find(|event| event.kind == kind && event.text.contains(part))
    })
    .await;
    let page = replica.metrics().to_prometheus();
    assert!(page.contains(&format!("\n{counter} ")) && !page.contains(&format!("\n{counter} 0\n")));
}

async fn a_registration_outlasts_a_lost_quorum(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let registration = store.register("worker", "", 2 * TTL).await.unwrap();
    let mut events = registration.events();
    let before = store.get("worker").await.unwrap();

    cluster.isolate(0);
    cluster.isolate(1);
    let lost = events.next().await;
    assert!(
        matches!(&lost, Some(RegistrationEvent::Lost { reason, .. }) if reason.contains("keepalive")),
        "{lost:?}"
    );
    assert!(!registration.is_registered());

    cluster.heal().await.unwrap();
    let restored = events.next().await;
    assert!(
        matches!(restored, Some(RegistrationEvent::Restored { was_deleted: false, .. })),
        "{restored:?}"
    );
    assert_eq!(store.get("worker").await.unwrap(), before);
}

async fn a_registration_that_was_cut_off_comes_back(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let registration = store.register("worker", "", TTL).await.unwrap();
    let mut events = registration.events();
    let lease = store.get("worker").await.unwrap().unwrap().lease.unwrap();
    store.leases().keep_alive(lease).await.unwrap();

    cluster.isolate(SERVING);
    let majority = cluster.store(0);
    until("the key is gone", async || majority.get("worker").await.ok()?.is_none().then_some(()))
        .await;
    assert!(matches!(events.next().await, Some(RegistrationEvent::Lost { .. })));

    // Both sides say what has happened to the lease.
    let id = lease.to_string();
    let is_leader = |replica: &Cluster| replica.status().unwrap().raft_state.is_leader();
    let leader = [0, 1].map(|number| cluster.replica(number)).into_iter().find(is_leader).unwrap();
    until_recorded(&leader, EventKind::LeaseExpired, &id, "axon_leases_expired_total").await;
    if !fixture.is_remote {
        let holder = cluster.replica(SERVING);
        until_recorded(&holder, EventKind::LeaseLost, &id, "axon_leases_lost_total").await;
    }

    cluster.heal().await.unwrap();
    let restored = events.next().await;
    assert!(matches!(restored, Some(RegistrationEvent::Restored { was_deleted: true, .. })));
    assert!(majority.get("worker").await.unwrap().is_some());
}

async fn a_lease_and_a_lock_that_had_to_wait_are_not_lost(fixture: Fixture) {
    let Fixture { cluster, store, relay, .. } = &fixture;
    cluster.stop(SERVING).await.unwrap();

    let outage = async {
        // The calls must wait for longer than their TTL.
        tokio::time::sleep(TTL).await;
        cluster.restart(SERVING).await.unwrap();
        let server = Server::of(cluster.replica(SERVING), Options::default()).await;
        relay.set_targets(&[server.address]);
        relay.break_connections();
        server
    };
    let lease = async { store.lease(TTL).await.unwrap().is_lost() };
    let lock = async { store.try_lock("free").ttl(TTL).await.map(drop) };

    let (_server, is_lost, locked) = tokio::join!(outage, lease, lock);
    assert_eq!((is_lost, locked), (false, Ok(())));
}

async fn a_leader_that_was_cut_off_stops_its_work_and_leads_again(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let (_task, mut work) = spawn_leader(store.with_timeout(TTL).election("jobs").ttl(TTL));
    let Some(Work::Began(first)) = work.recv().await else { panic!() };

    cluster.isolate(SERVING);
    let successor = cluster.store(0).election("jobs").campaign("other").await.unwrap();
    assert_eq!(work.try_recv(), Ok(Work::Dropped), "before the successor leads");

    cluster.heal().await.unwrap();
    successor.resign().await.unwrap();
    assert!(matches!(work.recv().await, Some(Work::Began(second)) if second > first));
}

async fn handles_wait_for_a_quorum_on_request(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let store = store.with_timeout(Duration::from_secs(1));
    let start = async |store: Store| {
        let view = store.typed::<u32>("limits/");
        let (lease, registration, view) =
            tokio::join!(store.lease(TTL), store.register("worker", "", TTL), view.live());
        [lease.map(drop), registration.map(drop), view.map(drop)]
    };

    cluster.isolate(0);
    cluster.isolate(1);
    let outage = async {
        let failed = start(store.wait_for_cluster(TTL)).await;
        assert!(failed.iter().all(|result| result.as_ref().is_err_and(Error::is_retryable)));
        cluster.heal().await.unwrap();
    };
    let (started, ()) = tokio::join!(start(store.wait_for_cluster(Duration::MAX)), outage);
    assert_eq!(started, [Ok(()), Ok(()), Ok(())]);

    let invalid = store.wait_for_cluster(Duration::MAX).register("", "", TTL).await;
    assert_eq!(invalid.map(drop), Err(Error::EmptyKey));
}

async fn the_lag_of_a_view_grows_while_it_is_cut_off(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let view = store.typed::<u32>("limits/").live().await.unwrap();

    cluster.isolate(SERVING);
    until("it lags", async || (view.status().lag > TTL).then_some(())).await;
    cluster.heal().await.unwrap();
    until("it has caught up", async || (view.status().lag < TTL).then_some(())).await;
}

async fn a_view_that_is_cut_off_drops_a_key_at_its_deadline(fixture: Fixture) {
    let Fixture { cluster, store, .. } = &fixture;
    let sessions = store.typed::<u32>("sessions/");
    sessions.put("later", &2).ttl(DEADLINE * 10).await.unwrap();
    let view = sessions.live().await.unwrap();
    view.barrier(sessions.put("sooner", &1).ttl(TTL).await.unwrap().revision).await.unwrap();

    cluster.isolate(SERVING);
    let has_expired = async || super::views::read(&view, "sooner").ok()?.is_none().then_some(());
    until("the view drops the key", has_expired).await;
    assert_eq!(super::views::read(&view, "later"), Ok(Some(2)));
}

/// Takes [`TTL`] to decode the value `slow`, and records that it has.
struct Slow(Arc<AtomicBool>);

impl Codec<()> for Slow {
    type Error = std::convert::Infallible;

    fn encode(&self, (): &()) -> Result<Vec<u8>, Self::Error> {
        Ok(Vec::new())
    }

    fn decode(&self, bytes: &[u8]) -> Result<(), Self::Error> {
        if bytes == b"slow" {
            std::thread::sleep(TTL);
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

async fn a_view_that_reloads_applies_no_older_change_afterwards(fixture: Fixture) {
    let Fixture { cluster, store, relay, .. } = &fixture;
    let has_decoded = Arc::new(AtomicBool::new(false));
    let view = store.typed::<()>("").codec(Slow(has_decoded.clone())).live().await.unwrap();

    // The store is too slow to confirm an expiry, so the view reloads while it decodes.
    let direct = cluster.store(0);
    let session = direct.put("session", "").ttl(TTL / 5).await.unwrap();
    view.barrier(session.revision).await.unwrap();
    direct.put("rules", "slow").await.unwrap();
    relay.set_round_trip(Duration::from_millis(400));
    direct.delete("rules").await.unwrap();

    until("it is decoded", async || has_decoded.load(Ordering::Relaxed).then_some(())).await;
    view.barrier(direct.put("other", "").await.unwrap().revision).await.unwrap();
    assert_eq!(view.get("rules"), Ok(None));
}

async fn a_write_that_may_have_been_applied_is_retryable_only_with_an_idempotency_key(
    fixture: Fixture,
) {
    let Fixture { cluster, store, .. } = &fixture;
    store.add("plain", 0).await.unwrap();
    let store = store.with_timeout(Duration::from_secs(2));
    let once = store.with_idempotency_key("once").unwrap();

    cluster.isolate(SERVING);
    let (plain, keyed) = tokio::join!(store.add("plain", 5), once.add("keyed", 5));

    // Nearly always, both were sent before the replica noticed that it is cut off.
    let plain = plain.unwrap_err();
    assert_eq!(plain.is_retryable(), plain.outcome() == ErrorOutcome::NotApplied, "{plain:?}");
    assert!(keyed.unwrap_err().is_retryable());
}

async fn a_revision_has_the_same_content_on_a_replica_that_is_cut_off(fixture: Fixture) {
    let Fixture { cluster, store, server, .. } = &fixture;
    store.put("a", "").await.unwrap();
    store.put("b", "").await.unwrap();
    let revision = store.put("session", "").ttl(TTL).await.unwrap().revision;
    store.get("session").await.unwrap();

    cluster.isolate(SERVING);
    cluster.store(0).set_ttl("session", DEADLINE * 10).await.unwrap();

    // A key with a longer TTL shows when the first deadline is long past.
    cluster.store(0).put("timer", "").ttl(TTL + Duration::from_millis(300)).await.unwrap();
    let has_passed = async || cluster.store(0).get("timer").await.ok()?.is_none().then_some(());
    until("the deadline has passed", has_passed).await;

    for store in [&cluster.store(0), store] {
        let then = store.snapshot_at(revision).await.unwrap();
        assert!(then.get("session").await.unwrap().is_some());
        assert_eq!(store.prefix("").at(revision).count().await.unwrap().count, 3);
    }

    // A read of the current state still lacks the key, also if it takes several requests.
    let local = store.with_consistency(ReadConsistency::Local);
    let snapshot = local.snapshot().await.unwrap();
    assert_eq!(snapshot.get("session").await, Ok(None));
    assert_eq!(snapshot.prefix("").count().await.unwrap().count, 2);

    let cursor = local.prefix("").limit(1).page().await.unwrap().next.unwrap();
    let rest = local.prefix("").cursor(cursor.to_string().parse().unwrap());
    assert_eq!(rest.clone().page().await.unwrap().items.len(), 1);
    assert_eq!(rest.count().await.unwrap().count, 1);

    let range = r#"{"key":"AA==","range_end":"AA==","serializable":true}"#;
    let txn = format!(r#"{{"success":[{{"request_range":{range}}}]}}"#);
    let answer = server.call("POST", "/v3/kv/txn", &txn).await.json();
    assert_eq!(answer["responses"][0]["response_range"]["count"], "2", "{answer}");
}

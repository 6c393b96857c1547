//! Leases, locks and elections on three replicas, in simulated time.

mod shutdown;

use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::{Cut, CutScope, Faults, MemNetwork};
use axon_core::transport::Lane;
use axon_core::{Cluster, Error, Lease, NodeId, Op, ReadConsistency, Rejection, Store};
use axon_testkit::replicas;
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(5);

/// Three replicas. Each runs on the simulated node with its number.
struct LeaseCluster {
    network: MemNetwork,
    replicas: Vec<Cluster>,
}

fn simulate<F: Future<Output = ()>>(test: impl Fn(LeaseCluster) -> F) {
    axon_testkit::simulate(1, async { test(LeaseCluster::make().await).await });
}

impl LeaseCluster {
    async fn make() -> Self {
        let network = MemNetwork::new();
        let replicas = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        Self { network, replicas }
    }

    fn store(&self, number: usize) -> Store {
        self.replicas[number - 1].store()
    }
}

/// Runs `future` on the node, with which it ends.
async fn on<F: Future>(node: u64, future: F) -> F::Output {
    simulation::on_node(node, future).await
}

#[test]
fn a_lease_lives_as_long_as_its_handle() {
    simulate(|fixture| async move {
        let store = fixture.store(2);
        let lease = store.lease(TTL).await.unwrap();
        store.put("k", "v").lease(&lease).await.unwrap();
        tokio::time::sleep(TTL * 5).await;
        assert!(!lease.is_lost() && store.get("k").await.unwrap().is_some());
        drop(lease);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(store.get("k").await.unwrap(), None, "dropping it revokes it");

        let lease = store.lease(TTL).await.unwrap();
        store.put("k", "v").lease(&lease).await.unwrap();
        let id = lease.detach();
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(store.get("k").await.unwrap().is_some());
        store.leases().keep_alive(id).await.unwrap();
        tokio::time::sleep(TTL + Duration::from_secs(1)).await;
        assert_eq!(store.get("k").await.unwrap(), None);
        assert_eq!(
            store.leases().get(id).await,
            Err(Error::Rejected(Rejection::LeaseNotFound { lease: id }))
        );
    });
}

#[test]
fn a_revoked_lease_is_lost() {
    simulate(|fixture| async move {
        let lease = fixture.store(1).lease(TTL).await.unwrap();
        fixture.store(3).leases().revoke(lease.id()).await.unwrap();
        timeout(TTL, lease.lost()).await.unwrap();
        assert!(lease.is_lost());
        lease.revoke().await.unwrap();
    });
}

#[test]
fn a_page_of_leases_is_full_although_some_end_while_it_is_read() {
    simulate(|fixture| async move {
        let leases = fixture.store(1).leases();
        let mut ids = Vec::new();
        for _ in 0..4 {
            ids.push(leases.grant(None, TTL).await.unwrap());
        }
        ids.sort();
        assert_eq!(fixture.store(2).leases().list(None, 10).await.unwrap().len(), 4);

        // Replica 2 still has the first lease, but the leader tells it that the lease has ended.
        let scope = CutScope::Lane(Lane::Replication);
        let no_entries = Faults { cut: Some(Cut::Stall), scope, ..Faults::default() };
        fixture.network.set_faults("n1", "n2", no_entries);
        leases.revoke(ids[0]).await.unwrap();

        let lagging = fixture.store(2).with_consistency(ReadConsistency::Local).leases();
        let page = lagging.list(None, 2).await.unwrap();
        assert_eq!(page.iter().map(|status| status.id).collect::<Vec<_>>(), ids[1..3]);
    });
}

/// Keepalives add no log entries, and a thousand of them hardly any rounds of messages.
#[test]
fn leases_are_kept_alive_without_log_entries() {
    simulate(|fixture| async move {
        // The new members compare their hashes first, which takes an entry.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let store = fixture.store(2);
        let leases = store.leases();
        let granted = (0..1_000).map(|_| leases.grant(None, TTL));
        let ids: Vec<_> = join_all(granted).await.into_iter().map(Result::unwrap).collect();
        let applied = fixture.replicas[0].metrics().applied_entries;
        for _ in 0..5 {
            tokio::time::sleep(TTL / 2).await;
            let begun = runtime::now();
            let kept = join_all(ids.iter().map(|id| leases.keep_alive(*id))).await;
            assert!(kept.iter().all(Result::is_ok));
            assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
        }
        assert_eq!(fixture.replicas[0].metrics().applied_entries, applied);
        tokio::time::sleep(TTL + Duration::from_secs(3)).await;
        assert_eq!(store.leases().list(None, 10).await.unwrap(), []);
    });
}

#[test]
fn a_leader_without_a_quorum_keeps_no_lease_alive() {
    simulate(|fixture| async move {
        let lease = fixture.store(1).leases().grant(None, TTL).await.unwrap();
        fixture.store(2).put("k", "v").lease(lease).await.unwrap();
        fixture.network.isolate("n1", Some(Cut::Stall));
        for _ in 0..10 {
            let kept = fixture.store(1).leases().keep_alive(lease).await;
            assert!(kept.is_err(), "{kept:?}");
        }
        tokio::time::sleep(TTL * 2).await;
        assert_eq!(fixture.store(2).get("k").await.unwrap(), None);
    });
}

/// The log gets the remaining time of a lease that was not kept alive for minutes.
#[test]
fn a_long_lease_keeps_its_remaining_time_in_a_new_term() {
    axon_testkit::simulate(1, async {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::open(directory.path()).await.unwrap();
        let leases = cluster.store().leases();
        let ttl = Duration::from_mins(7);
        let unused = leases.grant(None, ttl).await.unwrap();
        let used = leases.grant(None, ttl).await.unwrap();
        // Otherwise the leader may take it for a lease of an earlier term, which it checkpoints
        // sooner.
        leases.keep_alive(unused).await.unwrap();
        tokio::time::sleep(Duration::from_secs(365)).await;
        leases.keep_alive(used).await.unwrap();
        cluster.shutdown().await.unwrap();

        let cluster = Cluster::open(directory.path()).await.unwrap();
        let leases = cluster.store().leases();
        let left = leases.get(unused).await.unwrap().remaining;
        assert!(
            left < Duration::from_secs(125),
            "{left:?} after 365 of 420 s: at most 5 minutes old"
        );
        let left = leases.get(used).await.unwrap().remaining;
        assert!(left.abs_diff(ttl) < Duration::from_secs(5), "{left:?}");
    });
}

#[test]
#[ignore = "slow"]
fn ten_thousand_leases_that_expire_together_do_not_stop_writes() {
    simulate(|fixture| async move {
        let store = fixture.store(2);
        let put = async |key: String| {
            store.put(key, "v").lease(store.leases().grant(None, TTL).await?).await
        };
        for _ in 0..10 {
            let puts = (0..1_000).map(|key| put(format!("{key}")));
            for put in join_all(puts).await {
                put.unwrap();
            }
        }
        let puts = (0..1_000).map(|key| put(format!("other{key}")));
        join_all(puts).await;
        let begun = runtime::now();
        let mut slowest = Duration::ZERO;
        while begun.elapsed() < TTL + Duration::from_secs(3) {
            let put = runtime::now();
            store.put("k", "v").await.unwrap();
            slowest = slowest.max(put.elapsed());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(slowest < Duration::from_millis(100), "{slowest:?}");
        assert_eq!(store.leases().list(None, 10).await.unwrap(), []);
        assert_eq!(store.prefix("").count().await.unwrap().count, 1);
    });
}

#[test]
fn a_lock_passes_on_in_order_with_growing_tokens() {
    simulate(|fixture| async move {
        let fixture = Arc::new(fixture);
        let order = Arc::new(std::sync::Mutex::new(Vec::new()));
        let clients = (0..6).map(|client| {
            let fixture = fixture.clone();
            let order = order.clone();
            async move {
                tokio::time::sleep(Duration::from_millis(50 * client)).await;
                let lock = fixture.store(client as usize % 3 + 1).lock("job").await.unwrap();
                order.lock().unwrap().push((client, lock.token()));
                tokio::time::sleep(Duration::from_secs(1)).await;
                let written =
                    lock.txn().then([Op::put("owner", client.to_string())]).commit().await;
                assert!(written.unwrap().succeeded);
                lock.release().await.unwrap();
            }
        });
        join_all(clients).await;
        let order = order.lock().unwrap().clone();
        assert!(order.is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1), "{order:?}");
    });
}

#[test]
fn the_lock_of_a_killed_process_passes_on_and_its_writes_are_fenced() {
    simulate(|fixture| async move {
        let first = fixture.store(2);
        let second = fixture.store(3);
        let lock = on(2, first.lock("job").ttl(TTL).into_future()).await.unwrap();
        assert!(matches!(second.try_lock("job").await, Err(Error::Held { .. })));
        // It stops, but does not know it: like a virtual machine that is moved.
        simulation::pause(2);
        let begun = runtime::now();
        let next = second.lock("job").await.unwrap();
        assert!(begun.elapsed() < TTL + Duration::from_secs(1), "{:?}", begun.elapsed());
        assert!(next.token() > lock.token());
        simulation::resume(2);
        let late = on(2, lock.txn().then([Op::put("k", "late")]).commit()).await.unwrap();
        assert!(!late.succeeded);
        timeout(TTL, lock.lost()).await.unwrap();
    });
}

#[test]
fn a_lock_outlives_the_leader() {
    simulate(|fixture| async move {
        let lock = fixture.store(2).lock("job").ttl(TTL).await.unwrap();
        simulation::kill(1);
        tokio::time::sleep(TTL * 3).await;
        assert!(!lock.lease().is_lost());
        let other = fixture.store(3).lock_within("job", TTL).await;
        assert!(matches!(other, Err(Error::Held { token, .. }) if token == lock.token()));
        assert!(lock.txn().then([Op::put("k", "v")]).commit().await.unwrap().succeeded);
    });
}

#[test]
fn a_lock_that_somebody_else_released_is_lost() {
    simulate(|fixture| async move {
        let store = fixture.store(1);
        let lock = store.lock("job").await.unwrap();
        fixture.store(2).unlock("job", lock.token()).await.unwrap();
        timeout(Duration::from_secs(1), lock.lost()).await.unwrap();
        assert!(!lock.txn().then([Op::put("k", "v")]).commit().await.unwrap().succeeded);
        let again = fixture.store(2).unlock("job", lock.token()).await;
        assert_eq!(again, Err(Error::not_held(lock.token())));
        assert_eq!(store.lock("").await.err(), Some(Error::EmptyKey));
        assert!(matches!(
            store.lock("x".repeat(5_000)).await.err(),
            Some(Error::Rejected(Rejection::TooLarge { .. }))
        ));
    });
}

/// A lease may have several locks and other keys: releasing one lock keeps the others.
#[test]
fn locks_can_share_a_lease_and_names_do_not_overlap() {
    simulate(|fixture| async move {
        let store = fixture.store(1);
        let lease: Lease = store.lease(TTL).await.unwrap();
        let inner = store.lock("jobs/a").lease(&lease).await.unwrap();
        let outer = store.try_lock("jobs").lease(&lease).await.unwrap();
        assert_eq!(store.lock_queue("jobs").await.unwrap().len(), 1);
        drop(inner);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(store.lock_queue("jobs/a").await.unwrap(), []);
        assert!(!outer.lease().is_lost());
    });
}

#[test]
fn large_values_of_candidates_are_read_only_for_those_who_ask() {
    simulate(|fixture| async move {
        let store = fixture.store(1);
        let mut campaigns = JoinSet::new();
        for number in 0..5 {
            let election = store.election("scheduler");
            campaigns.spawn(async move { election.campaign(vec![number; 1 << 20]).await });
            while store.lock_queue("scheduler").await.unwrap().len() <= usize::from(number) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }

        let election = store.election("scheduler");
        assert_eq!(election.leader().await.unwrap().unwrap().value, vec![0; 1 << 20]);
        assert!(matches!(
            election.candidates().await,
            Err(Error::Rejected(Rejection::TooLarge { .. }))
        ));

        let queue = store.lock_queue("scheduler").await.unwrap();
        assert_eq!(queue.iter().map(|lock_key| lock_key.value.len()).collect::<Vec<_>>(), [0; 5]);
    });
}

#[test]
fn observers_of_an_election_get_each_leader() {
    simulate(|fixture| async move {
        let election = fixture.store(3).election("scheduler").ttl(TTL);
        let mut leaders = election.observe();
        let mut next = async || {
            let leader = leaders.next().await.unwrap().unwrap();
            leader.map(|leader| String::from_utf8(leader.value.to_vec()).unwrap())
        };
        assert_eq!(next().await, None);
        let first = fixture.store(1).election("scheduler").campaign("a").await.unwrap();
        assert_eq!(next().await.as_deref(), Some("a"));
        first.proclaim("b").await.unwrap();
        assert_eq!(next().await.as_deref(), Some("b"));
        let waiting = fixture.store(2);
        let campaign = async { waiting.election("scheduler").campaign("c").await.unwrap() };
        let resign = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(election.candidates().await.unwrap().len(), 2);
            first.resign().await.unwrap();
        };
        let (second, ()) = tokio::join!(campaign, resign);
        assert_eq!(next().await.as_deref(), Some("c"));
        second.resign().await.unwrap();
        assert_eq!(next().await, None);
    });
}

/// How a replica stops serving its handles.
#[derive(Debug, Clone, Copy)]
enum Outage {
    Stopped,
    Removed,
    Partitioned,
}

impl Outage {
    const ALL: [Self; 3] = [Self::Stopped, Self::Removed, Self::Partitioned];

    /// Lets it happen to replica 2.
    async fn begin(self, fixture: &LeaseCluster) {
        match self {
            Self::Stopped => fixture.replicas[1].shutdown().await.unwrap(),
            Self::Removed => fixture.replicas[0].remove(NodeId(2)).await.unwrap(),
            Self::Partitioned => fixture.network.isolate("n2", Some(Cut::Stall)),
        }
    }

    /// Lets it happen once a call that starts now is waiting.
    async fn begin_later(self, fixture: &LeaseCluster) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.begin(fixture).await;
    }
}

#[test]
fn a_leader_learns_of_its_loss_before_the_next_one_leads() {
    for outage in Outage::ALL {
        simulate(|fixture| async move {
            let first = fixture.store(2).election("job").ttl(TTL).campaign("a").await.unwrap();
            outage.begin(&fixture).await;

            let _second = fixture.store(1).election("job").campaign("b").await.unwrap();
            assert!(first.lease().is_lost(), "{outage:?}");
            assert!(first.lost().now_or_never().is_some(), "{outage:?}");
        });
    }
}

#[test]
fn a_foreign_lease_that_cannot_be_confirmed_is_lost() {
    for outage in Outage::ALL {
        simulate(|fixture| async move {
            let own = fixture.store(1).lease(TTL).await.unwrap();
            let foreign = fixture.store(2).foreign_lease(own.id()).await.unwrap();
            assert!(timeout(TTL * 5, foreign.lost()).await.is_err(), "it is kept alive");

            outage.begin(&fixture).await;
            drop(own);
            assert!(timeout(TTL * 3, foreign.lost()).await.is_ok(), "{outage:?}");
        });
    }
}

#[test]
fn a_wait_for_a_lock_ends_in_time_during_an_outage() {
    for outage in Outage::ALL {
        simulate(|fixture| async move {
            let _held = fixture.store(1).lock("job").await.unwrap();
            let waiting = fixture.store(2).lock_within("job", TTL * 2).ttl(TTL * 100);
            let failing = outage.begin_later(&fixture);

            let (waited, ()) = tokio::join!(timeout(TTL * 5, waiting), failing);
            assert!(matches!(waited, Ok(Err(_))), "{outage:?}: {waited:?}");
        });
    }
}

/// Otherwise its lock key would block the queue for as long as its owner keeps the lease alive.
#[test]
fn a_waiter_that_gave_up_on_a_foreign_lease_leaves_the_queue_after_the_outage() {
    simulate(|fixture| async move {
        let _held = fixture.store(1).lock("job").await.unwrap();
        let own = fixture.store(1).lease(TTL).await.unwrap();
        let foreign = fixture.store(2).foreign_lease(own.id()).await.unwrap();
        let waiting = fixture.store(2).lock("job").lease(&foreign);
        drop(foreign);
        let failing = Outage::Partitioned.begin_later(&fixture);

        let (waited, ()) = tokio::join!(timeout(TTL * 5, waiting), failing);
        assert!(waited.unwrap().unwrap_err().is_retryable(), "the lease has not ended");

        tokio::time::sleep(TTL * 3).await;
        fixture.network.heal();
        tokio::time::sleep(TTL * 3).await;
        assert_eq!(fixture.store(1).lock_queue("job").await.unwrap().len(), 1);
        assert!(!own.is_lost(), "a foreign lease is not revoked");
    });
}

/// As a client of etcd's API does: its request fails on one node, and it tries the next one.
#[test]
fn an_abandoned_request_does_not_release_the_lock_that_its_retry_took() {
    simulate(|fixture| async move {
        let held = fixture.store(1).lock("job").await.unwrap();
        let own = fixture.store(1).lease(TTL).await.unwrap();
        let foreign = fixture.store(2).foreign_lease(own.id()).await.unwrap();
        let failing = Outage::Partitioned.begin_later(&fixture);
        let (abandoned, ()) =
            tokio::join!(fixture.store(2).lock("job").reentrant(&foreign), failing);
        abandoned.unwrap_err();

        held.release().await.unwrap();
        let retried = fixture.store(1).lock("job").reentrant(&own).await.unwrap();
        fixture.network.heal();
        assert!(timeout(TTL * 3, retried.lost()).await.is_err(), "the lock is lost");

        let error = fixture.store(2).lock("free").lease(&foreign).await.unwrap_err();
        assert!(matches!(error, Error::Timeout { .. }), "the lease exists: {error}");
    });
}

#[test]
fn a_late_attempt_that_gives_up_leaves_the_lock_key_to_the_earlier_one() {
    simulate(|fixture| async move {
        let held = fixture.store(1).lock("job").await.unwrap();
        let attempt = |node| fixture.store(node).with_idempotency_key("k").unwrap();
        let waiting = attempt(1).lock("job").into_future();

        let giving_up = async {
            while fixture.store(1).lock_queue("job").await.unwrap().len() < 2 {
                tokio::time::sleep(TTL / 100).await;
            }
            let late = attempt(2).try_lock("job").await;
            assert!(matches!(late, Err(Error::Held { .. })), "{late:?}");
            held.release().await.unwrap();
        };

        let (acquired, ()) = tokio::join!(waiting, giving_up);
        acquired.unwrap().release().await.unwrap();
    });
}

#[test]
fn only_a_release_takes_a_lock_from_another_attempt() {
    simulate(|fixture| async move {
        let attempt = |node| fixture.store(node).with_idempotency_key("k").unwrap();
        let first = attempt(1).lock("job").ttl(TTL).await.unwrap();
        let second = attempt(2).lock("job").ttl(TTL).await.unwrap();
        let third = attempt(3).lock("job").ttl(TTL).await.unwrap();
        assert_eq!(first.token(), second.token());

        // The same key for another lock is another request.
        let other = attempt(1).lock("other").ttl(TTL).await.unwrap();
        assert_ne!(other.lease().id(), first.lease().id());

        drop((first, third));
        assert!(timeout(TTL * 3, second.lost()).await.is_err(), "the lock is lost");

        second.release().await.unwrap();
        assert_eq!(fixture.store(1).lock_queue("job").await.unwrap(), []);
    });
}

#[test]
fn a_late_attempt_of_a_campaign_does_not_undo_a_proclaim() {
    simulate(|fixture| async move {
        let store = fixture.store(1);
        let election = store.with_idempotency_key("k").unwrap().election("job");
        let leadership = election.campaign("old").await.unwrap();
        leadership.proclaim("new").await.unwrap();

        let late = election.campaign("old").await.unwrap();
        assert_eq!(late.token(), leadership.token());
        assert_eq!(store.get(leadership.key()).await.unwrap().unwrap().value, "new");
    });
}

#[test]
fn revoking_a_lease_loses_its_clones_at_once() {
    simulate(|fixture| async move {
        let lease = fixture.store(1).lease(TTL).await.unwrap();
        lease.clone().revoke().await.unwrap();
        assert!(lease.is_lost());
    });
}

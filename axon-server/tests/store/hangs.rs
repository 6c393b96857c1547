//! Leases follow the runtime that has taken them.

use axon_core::{RegistrationEvent, Store, block_on};
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::StreamExt;
use std::sync::mpsc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const TTL: Duration = Duration::from_secs(3);

on_both_backends! {
    a_service_that_hangs_loses_its_lease_its_lock_and_its_leadership,
    a_registration_is_gone_while_its_service_hangs,
    a_lease_without_a_runtime_or_that_ignores_stalls_is_renewed,
    a_lease_and_a_registration_end_with_their_runtime,
    a_paused_clock_is_no_stall,
    a_long_queue_of_tasks_is_no_stall,
}

/// The runtime of a service, with one worker.
struct Service(Option<Runtime>);

impl Service {
    fn start() -> Self {
        Self(Some(Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()))
    }

    async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.0.as_ref().unwrap().spawn(work).await.unwrap()
    }

    /// Blocks the worker until the result is dropped.
    fn hang(&self) -> mpsc::Sender<()> {
        let (sender, receiver) = mpsc::channel();
        self.0.as_ref().unwrap().spawn(async move { receiver.recv() });
        sender
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.0.take().unwrap().shutdown_background();
    }
}

async fn until_gone(store: &Store, key: &str) {
    until("the key is gone", async || store.get(key).await.unwrap().is_none().then_some(())).await;
}

/// Waits until a lease that is not renewed from now on has ended.
async fn outlast_a_lease(store: &Store) {
    let lease = store.leases().grant(None, TTL + TTL / 3).await.unwrap();
    store.put("timer", "").lease(lease).await.unwrap();
    until_gone(store, "timer").await;
}

async fn a_service_that_hangs_loses_its_lease_its_lock_and_its_leadership(store: Store) {
    let service = Service::start();
    let own = store.clone();
    let taking = async move {
        let lease = own.lease(TTL).await.unwrap();
        own.put("leased", "").lease(&lease).await.unwrap();
        let lock = own.lock("lock").ttl(TTL).await.unwrap();
        let repeatable = own.with_idempotency_key("once").unwrap().lock("repeatable").ttl(TTL);
        let leadership = own.election("election").ttl(TTL).campaign("old").await.unwrap();
        (lease, [lock, repeatable.await.unwrap(), leadership.into()])
    };
    let (lease, guards) = service.run(taking).await;

    let _hang = service.hang();
    until_gone(&store, "leased").await;
    for name in ["lock", "repeatable", "election"] {
        drop(store.lock_within(name, 10 * TTL).await.unwrap());
    }
    assert!(lease.is_lost() && guards.iter().all(|guard| guard.lease().is_lost()));
}

async fn a_registration_is_gone_while_its_service_hangs(store: Store) {
    let service = Service::start();
    let own = store.clone();
    let registration = service.run(async move { own.register("worker", "", TTL).await }).await;
    let registration = registration.unwrap();
    let mut events = registration.events();

    let hang = service.hang();
    until_gone(&store, "worker").await;
    let lost = events.next().await;
    assert!(
        matches!(&lost, Some(RegistrationEvent::Lost { reason, .. }) if reason.contains("runtime")),
        "{lost:?}"
    );

    outlast_a_lease(&store).await;
    assert_eq!(store.get("worker").await, Ok(None));

    drop(hang);
    let restored = events.next().await;
    assert!(matches!(restored, Some(RegistrationEvent::Restored { was_deleted: true, .. })));
}

async fn a_lease_without_a_runtime_or_that_ignores_stalls_is_renewed(store: Store) {
    let service = Service::start();
    let own = store.ignoring_stalls();
    let ignoring = service.run(async move { own.lock("lock").ttl(TTL).await }).await.unwrap();
    let own = store.clone();
    let without_runtime = std::thread::spawn(move || block_on(own.lease(TTL))).join();

    let _hang = service.hang();
    outlast_a_lease(&store).await;
    assert!(!ignoring.lease().is_lost() && !without_runtime.unwrap().unwrap().is_lost());
}

async fn a_lease_and_a_registration_end_with_their_runtime(store: Store) {
    let service = Service::start();
    let own = store.clone();
    let taking = async move { (own.lease(TTL).await, own.register("worker", "", TTL).await) };
    let (lease, registration) = service.run(taking).await;
    let mut events = registration.as_ref().unwrap().events();

    drop(service);
    lease.unwrap().lost().await;
    assert!(matches!(events.next().await, Some(RegistrationEvent::Lost { .. })));
    assert_eq!(events.next().await, None);
    until_gone(&store, "worker").await;
}

async fn a_paused_clock_is_no_stall(store: Store) {
    let test = move || {
        let paused = Builder::new_current_thread().enable_time().start_paused(true).build();
        paused.unwrap().block_on(async {
            let lease = store.lease(TTL).await.unwrap();
            let timer = store.leases().grant(None, 2 * TTL).await.unwrap();
            let revision = store.put("timer", "").lease(timer).await.unwrap().revision;

            let mut changes = store.watch("timer").from(revision.next()).start().await.unwrap();
            changes.next().await.unwrap().unwrap();
            lease.is_lost()
        })
    };
    assert!(!tokio::task::spawn_blocking(test).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_reports_a_service_that_hangs_and_keeps_serving() {
    let service = Service::start();
    let starting = axon_core::Cluster::builder().in_memory().init().start();
    let replica = service.run(starting).await.unwrap();
    let server = Server::of(replica.clone(), axon_server::Options::default()).await;
    let finding = || {
        let findings = replica.health().unwrap().findings;
        findings.into_iter().find(|finding| finding.kind == "host_stalled")
    };

    let hang = service.hang();
    let found = until("the stall is reported", async || finding()).await;
    assert!(found.text.starts_with("node1 is in a service whose runtime"), "{found:?}");
    super::connect(&server).await.put("key", "value").await.unwrap();

    drop(hang);
    until("the finding ends", async || finding().is_none().then_some(())).await;
}

async fn a_long_queue_of_tasks_is_no_stall(store: Store) {
    let mut holders = Vec::new();
    for (millis, finishes) in [(1, false), (100, true)] {
        let service = Service::start();
        let own = store.clone();
        let lease = service.run(async move { own.lease(TTL).await.unwrap() }).await;

        // Tasks from outside the runtime share one queue with the probes.
        for _ in 0..10 * TTL.as_millis() as u64 / millis {
            service.0.as_ref().unwrap().spawn(async move {
                std::thread::sleep(Duration::from_millis(millis));
                if !finishes {
                    std::future::pending::<()>().await;
                }
            });
        }
        holders.push((service, lease));
    }

    outlast_a_lease(&store).await;
    assert!(holders.iter().all(|(_, lease)| !lease.is_lost()));
}

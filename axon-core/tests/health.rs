//! Conditions that stop writes, now or at the next failure, although all members answer. Time is
//! simulated.

use async_trait::async_trait;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::settings::{Change, Quota};
use axon_core::transport::{Channel, Lane, Transport, TransportError};
use axon_testkit::{replicas, simulate, until};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A transport whose new connections can be blocked, while the established ones keep working.
struct Firewalled<T> {
    inner: T,
    is_blocked: Arc<AtomicBool>,
}

#[async_trait]
impl<T: Transport> Transport for Firewalled<T> {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        if self.is_blocked.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        self.inner.connect(address, lane).await
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        self.inner.accept().await
    }

    fn local_address(&self) -> String {
        self.inner.local_address()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

#[test]
fn a_firewall_that_blocks_only_new_connections_is_noticed_before_the_leader_stops() {
    simulate(1, async {
        let network = MemNetwork::new();
        let is_blocked = Arc::new(AtomicBool::new(false));
        let describe = |number| {
            let inner = network.transport(&format!("firewalled{number}"));
            let transport = Firewalled { inner, is_blocked: is_blocked.clone() };
            replicas::in_memory(&network, number).transport(Arc::new(transport))
        };
        let cluster = replicas::start(3, describe).await;
        let health = || cluster[0].health().unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;

        is_blocked.store(true, Ordering::Relaxed);
        until("a finding", async || health().finding("partial_partition").map(drop)).await;
        assert!(health().writable && health().failures_tolerated == 0, "{:?}", health());

        is_blocked.store(false, Ordering::Relaxed);
        until("no finding", async || health().findings.is_empty().then_some(())).await;
    });
}

#[test]
fn a_store_whose_quota_is_full_is_read_only() {
    simulate(1, async {
        let network = MemNetwork::new();
        let cluster = replicas::start(1, |number| replicas::in_memory(&network, number)).await;
        let health = || cluster[0].health().unwrap();
        let store = cluster[0].store();
        let quota = Quota::new(Some(100_000), None);
        cluster[0].change_settings([Change::SetQuota { prefix: "".into(), quota }]).await.unwrap();

        let mut stored = 0;
        while store.put(stored.to_string(), vec![0; 700]).await.is_ok() {
            stored += 1;
        }
        assert!(!health().writable, "{:?}", health());
        assert!(health().finding("read_only").unwrap().text.contains("quota"));

        for key in 0..10 {
            store.delete(key.to_string()).await.unwrap();
        }
        assert!(health().writable, "{:?}", health());
    });
}

//! Joining through one name that resolves to all processes of a service. Time is simulated.

use async_trait::async_trait;
use axon_core::Error;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::transport::{Channel, Lane, Transport, TransportError};
use axon_testkit::{replicas, simulate};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SERVICE: &str = "service";

/// A transport on which [`SERVICE`] resolves to `records`.
struct WithName<T> {
    transport: T,
    records: Arc<Mutex<Vec<String>>>,
}

#[async_trait]
impl<T: Transport> Transport for WithName<T> {
    async fn resolve(&self, address: &str) -> Vec<String> {
        if address == SERVICE { self.records.lock().unwrap().clone() } else { vec![address.into()] }
    }

    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        self.transport.connect(address, lane).await
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        self.transport.accept().await
    }

    fn local_address(&self) -> String {
        self.transport.local_address()
    }

    async fn close(&self) {
        self.transport.close().await;
    }
}

#[test]
fn empty_replicas_wait_until_their_name_resolves_to_a_member() {
    simulate(1, async {
        let network = MemNetwork::new();
        let mut cluster = replicas::start(1, |number| replicas::in_memory(&network, number)).await;
        let records = Arc::new(Mutex::new(vec!["gone".into(), "n2".into(), "n3".into()]));

        for number in 2..=3 {
            let builder = replicas::in_memory(&network, number).join([SERVICE]);
            let transport = network.transport(&format!("n{number}"));
            let named = Arc::new(WithName { transport, records: records.clone() });
            cluster.push(builder.transport(named).start().await.unwrap());
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        for replica in &cluster[1..] {
            let error = replica.status().expect_err("no second cluster");
            assert!(matches!(error, Error::NotReady { .. }), "{error}");
        }

        records.lock().unwrap().push("n1".into());
        replicas::until_all_vote(&cluster).await;
    });
}

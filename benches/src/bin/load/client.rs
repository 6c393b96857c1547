//! A client of any target. An error is its kind, for counting.

use crate::Check;
use crate::etcd::EtcdClient;
use crate::http::HttpClient;
use crate::work::{BenchRequest, PREFIX, check_count, check_value};
use axon_core::{Cluster, ReadConsistency, Store};
use futures_util::TryStreamExt;
use std::time::Duration;

/// How long a request may take.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// A client of one node.
pub enum BenchClient {
    Http(HttpClient),
    Etcd(EtcdClient),
    Embedded(Box<Embedded>),
}

impl BenchClient {
    /// Sends a request and checks the answer. A request that exceeds its deadline may have been applied.
    pub async fn send(&mut self, request: BenchRequest) -> Check {
        let answer = async {
            match self {
                Self::Http(client) => client.send(request).await,
                Self::Etcd(client) => client.send(request).await,
                Self::Embedded(client) => client.send(request).await,
            }
        };
        tokio::time::timeout(DEADLINE, answer).await.unwrap_or_else(|_| Err("deadline".into()))
    }
}

/// A client that calls the library.
pub struct Embedded {
    store: Store,
    local: Store,
}

impl Embedded {
    pub fn new(cluster: &Cluster) -> Self {
        Self::of(cluster.store())
    }

    pub fn of(store: Store) -> Self {
        let local = store.with_consistency(ReadConsistency::Local);
        Self { store, local }
    }

    async fn send(&self, request: BenchRequest) -> Check {
        // The name of the variant.
        let kind = |error: axon_core::Error| {
            let text = format!("{error:?}");
            text.chars().take_while(|letter| letter.is_alphanumeric()).collect::<String>()
        };
        match request {
            BenchRequest::Put(key, value) => {
                self.store.put(key, value).await.map(drop).map_err(kind)
            }
            BenchRequest::Get { key, local, value_bytes } => {
                let store = if local { &self.local } else { &self.store };
                let found = store.get(key).await.map_err(kind)?;
                check_value(found.map(|pair| pair.value.len()), value_bytes)
            }
            BenchRequest::List(keys) => {
                let pairs = self.store.prefix(PREFIX).stream().await.map_err(kind)?;
                let counted = pairs.try_fold(0, async |count, _| Ok(count + 1));
                check_count(counted.await.map_err(kind)?, keys)
            }
            BenchRequest::Page { .. } | BenchRequest::CompareAndPut { .. } => {
                Err("needs gRPC".into())
            }
        }
    }
}

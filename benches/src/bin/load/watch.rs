//! The time from the start of a put until every watcher of its prefix has the event, through etcd's API.

use crate::Check;
use crate::client::BenchClient;
use crate::grpc::ResponseReceiver;
use crate::report::Figures;
use crate::system::System;
use axon_server::etcd::WatchResponse;
use axon_testkit::ensure;
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::harness::load::Latencies;
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};

/// Puts one key at a time for `length`, while so many watchers are spread over the nodes from `first` on.
pub async fn measure(
    system: &System,
    watchers: usize,
    first: usize,
    length: Duration,
) -> Check<Figures> {
    let clients = system.clients(watchers + 1, first).into_iter().map(|client| match client {
        BenchClient::Etcd(client) => Ok(client),
        _ => Err("watches are compared with `--targets axon-grpc,etcd`"),
    });
    let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
    let writer = clients.remove(0);
    let mut streams = Vec::new();
    for client in &clients {
        streams.push(client.watch("watched/", "watched0").await?);
    }
    let (mut latencies, end) = (Latencies::default(), Instant::now() + length);
    while Instant::now() < end {
        let begun = Instant::now();
        let put = writer.put(format!("watched/{}", latencies.count()), "value".into(), 0);
        let notified = async {
            tokio::try_join!(
                put,
                try_join_all(streams.iter_mut().map(ResponseReceiver::next::<WatchResponse>))
            )
        };
        let notified = tokio::time::timeout(WAIT_MAX, notified).await;
        let ((), responses) = notified.map_err(|_| "not every watcher was notified")??;
        latencies.record(begun.elapsed());
        ensure!(responses.iter().all(|one| one.events.len() == 1), "not one event for one put");
    }
    Ok(vec![
        ("all notified p50 ms".into(), latencies.at(0.5)),
        ("all notified p99 ms".into(), latencies.at(0.99)),
        ("MiB/node".into(), system.memory_mib()?),
    ])
}

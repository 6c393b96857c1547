//! 100,000 leases on three nodes, each with a key and kept alive every ten seconds: their cost for puts, memory and
//! restarts, compared with the same keys without leases.
//!
//! Both clusters run at the same time and get the load alternately. Memory is that of the leader
//! after a restart, so that it does not include the buffers of the writes that filled the cluster.

use super::{KEYS, ScaleArgs, VALUE_BYTES, measure_all};
use crate::Check;
use crate::etcd::EtcdClient;
use crate::grpc::GrpcChannel;
use crate::report::{Figures, Results};
use crate::system::{ClientApi, System};
use crate::work::{BenchOp, RequestSettings};
use axon_server::etcd::{LeaseKeepAliveResponse, LeaseRequest};
use axon_testkit::ensure;
use axon_testkit::harness::binary;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::proc::memory_mib;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

const LEASES: i64 = 100_000;
const TTL_SECONDS: i64 = 600;
/// Each node gets so many keepalives each tick: together 10,000 a second.
const KEEPALIVES_PER_TICK: usize = 100;
const TICK: Duration = Duration::from_millis(30);
/// Keys that are put at the same time.
const PUTS: usize = 256;
const ROUNDS: usize = 7;
/// Longer than a node waits with a checkpoint.
const SETTLE: Duration = Duration::from_secs(7);

pub async fn measure(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    let mut clusters = Vec::new();
    for (name, with_leases) in [("keys without leases", false), ("keys with leases", true)] {
        let server = binary(None, "axon-server")?;
        let mut cluster = Cluster::start(&server, directory, &Setup::default()).await?;
        fill(&cluster, with_leases).await?;
        tokio::time::sleep(SETTLE).await;
        for _ in 0..args.restarts {
            results.add("leases: restart", &LEASES, name, restart(&mut cluster).await?);
        }
        // The most memory is needed once every row was read.
        for node in &mut cluster.nodes {
            node.args.push(format!("--scrub-bytes-max={}", 1_u64 << 40).into());
        }
        for _ in 0..args.restarts {
            results.add(
                "leases: restart with a scrub",
                &LEASES,
                name,
                restart(&mut cluster).await?,
            );
        }
        clusters.push((name, with_leases, cluster));
    }
    let work = RequestSettings::new(KEYS, VALUE_BYTES, 0);
    for (name, with_leases, cluster) in clusters.iter().cycle().take(2 * ROUNDS) {
        let system =
            System::new(ClientApi::Axon { nodes: cluster.addresses(), authorization: None });
        let (answered, begun) = (Cell::new(0), Instant::now());
        let clients = (0..).zip(clients(cluster));
        let keeping =
            try_join_all(clients.map(|(node, client)| keep_alive(client, node, &answered)));
        let mut measured = tokio::select! {
            measured = measure_all(&system, &work, &[("put", BenchOp::Put, 64)], args.seconds) => measured?,
            Err(error) = keeping, if *with_leases => return Err(error),
        };
        let (_, mut figures) = measured.remove(0);
        figures.push((
            "keepalives/s".into(),
            f64::from(answered.get()) / begun.elapsed().as_secs_f64(),
        ));
        results.add("leases: puts of 64 clients", &LEASES, name, figures);
    }
    Ok(())
}

fn clients(cluster: &Cluster) -> Vec<EtcdClient> {
    cluster.addresses().into_iter().map(|node| EtcdClient(GrpcChannel::new(node))).collect()
}

/// Puts the keys, each with a lease of its own if `with_leases`.
async fn fill(cluster: &Cluster, with_leases: bool) -> Check {
    let puts = (1..=LEASES).zip(clients(cluster).into_iter().cycle()).map(async |(id, client)| {
        if with_leases {
            client.grant(id, TTL_SECONDS).await?;
        }
        client.put(format!("lease/{id}"), "held".into(), if with_leases { id } else { 0 }).await
    });
    stream::iter(puts).buffer_unordered(PUTS).try_collect().await
}

/// Kills and starts all nodes.
async fn restart(cluster: &mut Cluster) -> Check<Figures> {
    for node in 0..NODES {
        cluster.kill(node).await?;
    }
    let begun = Instant::now();
    cluster.start_all()?;
    cluster.until_ready().await?;
    let millis = begun.elapsed().as_secs_f64() * 1e3;
    let leader = cluster.until_leader().await?;
    // The leader answers once it has read all leases.
    clients(cluster)[leader].keep_alive(1).await?;
    let pid = cluster.nodes[leader].pid().ok_or("the leader has exited")?;
    Ok(vec![("restart ms".into(), millis), ("leader MiB".into(), memory_mib(pid)?)])
}

/// Keeps the share of one node alive, and counts the answers. Ends only with an error.
async fn keep_alive(client: EtcdClient, node: i64, answered: &Cell<u32>) -> Check {
    let (mut requests, mut responses) = client.keep_alive(1).await?;
    let mut ids = (1 + node..=LEASES).step_by(NODES).cycle().map(|id| LeaseRequest { id });
    let mut ticks = tokio::time::interval(TICK);
    loop {
        tokio::select! {
            _ = ticks.tick() => requests.send(ids.by_ref().take(KEEPALIVES_PER_TICK))?,
            response = responses.next::<LeaseKeepAliveResponse>() => {
                ensure!(response?.ttl > 0, "a lease has ended");
                answered.set(answered.get() + 1);
            }
        }
    }
}

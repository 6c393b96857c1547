//! A cluster of an older version is upgraded one node at a time, while clients overwrite a few keys.

use crate::{Run, SKIPPED};
use axon_benches::ensure;
use axon_benches::harness::cluster::{Cluster, NODES, Setup};
use axon_benches::harness::load::Load;
use axon_benches::harness::{Check, v1};
use axon_core::internals::runtime::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const PUTS_PER_SECOND: u32 = 1_000;
const KEYS: u64 = 50;
/// How long each mix of versions runs.
const STAGE: Duration = Duration::from_secs(4);

pub async fn run(run: &Run) -> Check<String> {
    let previous = run.args.previous.as_ref().ok_or(format!("{SKIPPED}it needs --previous"))?;
    let mut cluster = Cluster::start(previous, &run.directory(), &Setup::default()).await?;
    let key = |number: u64| format!("upgrade{}", number % KEYS);
    let written = Arc::<Mutex<Vec<_>>>::default();
    let shared = (cluster.http.clone(), cluster.addresses(), written.clone());
    let load = Load::start(PUTS_PER_SECOND, move |number, _| {
        let (http, nodes, written) = shared.clone();
        async move {
            let put = v1::put(&key(number), number.to_string());
            let answer =
                http.retry(&nodes, number as usize, &put, &format!("put-{number}")).await?;
            lock(&written).push((number, answer.json()?["revision"].take()));
            Ok(())
        }
    });
    for node in 0..NODES {
        tokio::time::sleep(STAGE).await;
        cluster.kill(node).await?;
        cluster.nodes[node].binary.clone_from(&run.server);
        cluster.start_node(node)?;
        cluster.until_ready().await?;
    }
    tokio::time::sleep(STAGE).await;
    load.end().await?;
    let hashes = cluster.until_equal().await?;
    let written = std::mem::take(&mut *lock(&written));
    for ((number, revision), node) in written.iter().zip(cluster.addresses().iter().cycle()) {
        let path = format!("/v1/kv/{}?revision={revision}", key(*number));
        let found = cluster.http.get(*node, &path).await?;
        ensure!(found.body == number.to_string(), "{path}: {}, not {number}", found.brief());
    }
    cluster.stop().await?;
    Ok(format!("{} puts during the upgrade, each read at its revision; {hashes}", written.len()))
}

//! Two clients on different nodes increment two counters in transactions. No increment is lost, and no
//! snapshot shows the counters different.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Setup;
use axon_testkit::harness::http::HttpPool;
use axon_testkit::harness::{Check, v1};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Increments of each client, and the transactions it may need for them.
const INCREMENTS: u64 = 1_000;
const TRIES_MAX: u64 = 20 * INCREMENTS;
const COUNTERS: [&str; 2] = ["txn/left", "txn/right"];

pub async fn run(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let (http, nodes) = (&cluster.http, cluster.addresses());
        let tries = tokio::select! {
            tries = async { tokio::try_join!(increment(http, nodes[0]), increment(http, nodes[1])) } => tries?,
            error = watch(http, &nodes) => return Err(error),
        };
        let (left, right) = read(http, nodes[2]).await?;
        let total = 2 * INCREMENTS;
        ensure!(left == total && right == total, "{total} increments made {left} and {right}");
        let (conflicts, hashes) = (tries.0 + tries.1 - total, cluster.until_equal().await?);
        Ok(format!("{total} increments of two counters, {conflicts} conflicts; {hashes}"))
    })
    .await
}

/// Increments both counters [`INCREMENTS`] times. Returns the transactions that it took.
async fn increment(http: &HttpPool, node: SocketAddr) -> Check<u64> {
    let (mut known, mut done) = (None, 0);
    for tries in 1..=TRIES_MAX {
        let answer = http.write(node, &v1::txn(&transaction(known))).await?.try_json()?;
        if answer["succeeded"] == true {
            known = Some((known.map_or(0, |(value, _)| value) + 1, answer["revision"].as_u64()));
            done += 1;
        } else {
            let [left, right] = [0, 1].map(|at| &answer["results"][at]["get"]["kv"]);
            ensure!(left["value"] == right["value"], "a transaction read {left} and {right}");
            let value = left["value"].as_str().and_then(|value| value.parse::<u64>().ok());
            known =
                Some((value.ok_or("a counter is not a number")?, left["mod_revision"].as_u64()));
        }
        if done == INCREMENTS {
            return Ok(tries);
        }
    }
    Err(format!("{TRIES_MAX} transactions were not enough for {INCREMENTS} increments"))
}

/// Increments the counters if they have the known value and revision; reads them otherwise. One is compared
/// by revision, the other by value.
fn transaction(known: Option<(u64, Option<u64>)>) -> Value {
    let compare = match known {
        Some((value, revision)) => json!([
            {"key": COUNTERS[0], "target": "mod_revision", "op": "=", "mod_revision": revision},
            {"key": COUNTERS[1], "target": "value", "op": "=", "value": value.to_string()},
        ]),
        None => json!([{"key": COUNTERS[0], "target": "version", "op": "=", "version": 0}]),
    };
    let next = (known.map_or(0, |(value, _)| value) + 1).to_string();
    let puts = COUNTERS.map(|key| json!({"put": {"key": key, "value": next}}));
    let gets = COUNTERS.map(|key| json!({"get": {"key": key}}));
    json!({"compare": compare, "success": puts, "failure": gets})
}

/// Reads the counters through one node after the other, until they differ or go back.
async fn watch(http: &HttpPool, nodes: &[SocketAddr]) -> String {
    let mut before = 0;
    for node in nodes.iter().cycle() {
        match read(http, *node).await {
            Ok((left, right)) if left == right && left >= before => before = left,
            Ok(found) => return format!("a snapshot shows {found:?}, after {before}"),
            Err(error) => return error,
        }
    }
    String::new()
}

/// Returns both counters of one revision; 0 if absent.
async fn read(http: &HttpPool, node: SocketAddr) -> Check<(u64, u64)> {
    let page = http.get_json(node, "/v1/kv?prefix=txn/").await?;
    let value = |key: &str| {
        let item = page["items"].as_array()?.iter().find(|item| item["key"] == key)?;
        item["value"].as_str()?.parse::<u64>().ok()
    };
    Ok((value(COUNTERS[0]).unwrap_or(0), value(COUNTERS[1]).unwrap_or(0)))
}

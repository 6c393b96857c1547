//! Values written through one node are read through another, byte for byte, over both HTTP interfaces. Keys
//! and values consist of everything a layer might interpret: spaces, slashes, percent signs, quotes, emoji.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Setup;
use axon_testkit::harness::http::{Call, HttpPool, encoded};
use axon_testkit::harness::ledger::PutLedger;
use axon_testkit::harness::{Check, v1};
use futures_util::stream::{self, TryStreamExt};
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::net::SocketAddr;

const PAIRS: usize = 100_000;
const CONCURRENCY: usize = 64;
/// Values of the largest allowed size.
const LARGE_VALUES: usize = 20;
const LARGE_BYTES: usize = 1 << 20;

const PIECES: [&str; 20] = [
    "a",
    "Z",
    "0",
    " ",
    "/",
    "//",
    "%",
    "%2F",
    "+",
    "?",
    "#",
    "&",
    "..",
    "\\",
    "\"",
    "é",
    "漢字",
    "🦀",
    "👩‍🚀",
    "\u{7f}",
];

pub async fn run(run: &TestRun) -> Check<String> {
    let pairs = generate(&mut StdRng::seed_from_u64(run.seed), run.count(PAIRS));
    run.on(Setup::default(), async |cluster| {
        let (http, nodes) = (&cluster.http, cluster.addresses());
        let through = |number: usize| nodes[number % nodes.len()];
        stream::iter(pairs.iter().enumerate().map(Ok))
            .try_for_each_concurrent(CONCURRENCY, async |(number, (key, value))| {
                put(http, through(number), key, value, number % 2 == 0).await?;
                let found = get(http, through(number + 1), key, number % 4 < 2).await?;
                ensure!(found.as_ref() == Some(value), "{key:?} is {found:?}, not {value:?}");
                Ok::<_, String>(())
            })
            .await?;
        let key = "deleted / 100 % 🦀";
        put(http, nodes[0], key, "", true).await?;
        let empty = get(http, nodes[1], key, true).await?;
        ensure!(empty.as_deref() == Some(""), "the empty string was read as {empty:?}");
        for node in &nodes {
            let delete = Call::new(Method::DELETE, format!("/kv/{}", encoded(key)));
            http.write(*node, &delete).await?;
            let found = get(http, *node, key, true).await?;
            ensure!(found.is_none(), "a deleted key was read as {found:?}");
        }
        let mut ledger = PutLedger::default();
        let count = pairs.len();
        for (key, value) in pairs {
            ledger.acknowledge(key, value);
        }
        cluster.until_complete(&ledger).await?;
        let hashes = cluster.until_equal().await?;
        Ok(format!("{count} pairs written and read through different nodes; {hashes}"))
    })
    .await
}

/// Puts as JSON to `/kv`, or as bytes to `/v1/kv`.
async fn put(http: &HttpPool, node: SocketAddr, key: &str, value: &str, json: bool) -> Check {
    let call = if json {
        let call = Call::new(Method::PUT, format!("/kv/{}", encoded(key)));
        call.header("content-type", "application/json").body(json!({"value": value}).to_string())
    } else {
        v1::put(key, value.to_owned())
    };
    http.write(node, &call).await.map(drop)
}

/// Reads from `/kv` or `/v1/kv`.
async fn get(http: &HttpPool, node: SocketAddr, key: &str, json: bool) -> Check<Option<String>> {
    if !json {
        let found = http.read(node, key).await?;
        return Ok(found.map(|(_, value)| String::from_utf8_lossy(&value).into_owned()));
    }
    let answer = http.send(node, Call::new(Method::GET, format!("/kv/{}", encoded(key)))).await?;
    if answer.status == 404 && answer.code() == "not_found" {
        return Ok(None);
    }
    let body = answer.try_json()?;
    let valid = answer.status == 200 && body["key"] == key && body["value"].is_string();
    ensure!(valid, "GET of {key:?}: {}", answer.brief());
    Ok(body["value"].as_str().map(str::to_owned))
}

fn generate(rng: &mut StdRng, count: usize) -> Vec<(String, String)> {
    let mut text = |pieces: usize| -> String {
        (0..pieces).map(|_| PIECES[rng.random_range(0..PIECES.len())]).collect()
    };
    // The number makes keys unique; it stands in the middle, so that both ends are special characters.
    let large_every = (count / LARGE_VALUES).max(1);
    (0..count)
        .map(|number| {
            let key = format!("{}{number}{}", text(2), text(3));
            let large = number % large_every == large_every / 2;
            let value =
                if large { "L".repeat(LARGE_BYTES) } else { text(1 + number % 40).repeat(4) };
            (key, value)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn generated_keys_are_unique_and_contain_every_kind_of_character() {
        let pairs = generate(&mut StdRng::seed_from_u64(7), 2_000);
        let keys: BTreeSet<&String> = pairs.iter().map(|(key, _)| key).collect();
        assert_eq!(keys.len(), pairs.len());
        for piece in PIECES {
            assert!(keys.iter().any(|key| key.contains(piece)), "no key contains {piece:?}");
        }
    }
}

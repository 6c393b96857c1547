//! A listing of many keys, page by page while others write, shows exactly the keys and values of one revision
//! and takes little memory. Read as one stream of lines it is fast.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::load::SteadyLoad;
use axon_testkit::harness::proc::memory_mib;
use axon_testkit::harness::{Check, v1};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const KEYS: usize = 1_000_000;
const PAGE: usize = 200;
const VALUE_BYTES: usize = 100;
/// Writes a second, and how long they run before the first page.
const WRITES: u32 = 1_000;
const BEFORE: Duration = Duration::from_secs(10);
/// How much memory a listing may add to the server.
const GROWTH_MIB_MAX: f64 = 64.0;
/// Keys a second of the fastest of several streams of lines: the client shares the machine with three nodes.
const LINES_MIN: f64 = 200_000.0;
const LINES_TRIES: usize = 3;
const LINES_WAIT_MAX: Duration = Duration::from_mins(2);

/// A hash of a value.
type Fingerprint = u64;

pub async fn run(run: &TestRun) -> Check<String> {
    let keys = run.count(KEYS) as u32;
    run.on(Setup::default(), async |cluster| {
        let nodes = cluster.addresses();
        let pair = |number| {
            let key = key(number);
            let value = value(&key, "loaded");
            (key, value)
        };
        cluster.http.fill(&nodes, keys, pair).await?;
        cluster.until_equal().await?;
        let written = Arc::new(Mutex::new(Vec::new()));
        let writes = writes(&cluster.http, &nodes, keys, run.seed, Arc::clone(&written));
        let leader = cluster.until_leader().await?;
        let pid = cluster.nodes[leader].pid().ok_or("the leader has exited")?;
        // Memory rises and falls with each checkpoint, so peaks are compared.
        let (alone, ()) = peak_during(pid, tokio::time::sleep(BEFORE)).await?;
        let begun = Instant::now();
        let (peak, paged) = peak_during(pid, pages(&cluster.http, nodes[leader])).await?;
        let seconds = begun.elapsed().as_secs_f64();
        writes.end().await?;
        let paged = paged?;
        let written = std::mem::take(&mut *written.lock().map_err(|_| "a writer panicked")?);
        let changed = check(&paged, keys, &written)?;
        let growth = peak - alone;
        ensure!(growth < GROWTH_MIB_MAX, "paging added {growth:.0} MiB to the server's memory");
        let hashes = cluster.until_equal().await?;
        let lines = lines(cluster, leader, pid, keys, &written).await?;
        let count = paged.pairs.len();
        Ok(format!(
            "{count} keys in pages of {PAGE} show one revision, {changed} of them were written meanwhile; {:.0} keys/s, \
             {growth:+.0} MiB; {lines}; {hashes}",
            count as f64 / seconds,
        ))
    })
    .await
}

/// Returns the peak memory of a process in MiB while `future` runs, and its output.
pub async fn peak_during<T>(pid: u32, future: impl Future<Output = T>) -> Check<(f64, T)> {
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    let mut peak = memory_mib(pid)?;
    tokio::pin!(future);
    loop {
        tokio::select! {
            output = &mut future => return Ok((peak, output)),
            _ = ticks.tick() => peak = peak.max(memory_mib(pid)?),
        }
    }
}

fn key(number: u32) -> String {
    format!("page/{number:08}")
}

fn value(key: &str, generation: &str) -> String {
    let text = format!("{key} {generation} ");
    format!("{text:.<VALUE_BYTES$}")
}

fn fingerprint(value: &str) -> Fingerprint {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// An acknowledged write.
struct AckedWrite {
    revision: u64,
    key: String,
    /// The new value; none if the key was deleted.
    value: Option<Fingerprint>,
}

/// Writes at a steady rate: new values, new keys, deletes.
fn writes(
    http: &HttpPool,
    nodes: &[SocketAddr],
    keys: u32,
    seed: u64,
    written: Arc<Mutex<Vec<AckedWrite>>>,
) -> SteadyLoad {
    let (http, nodes) = (http.clone(), nodes.to_vec());
    SteadyLoad::start(WRITES, move |number, _| {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(number));
        let mut key = key(rng.random_range(0..keys));
        let kind = rng.random_range(0..10);
        if kind == 0 {
            key = format!("{key}+{number}");
        }
        let value = (kind != 1).then(|| value(&key, &number.to_string()));
        let call = match &value {
            Some(value) => v1::put(&key, value.clone()),
            None => v1::delete(&key),
        };
        let (http, written) = (http.clone(), Arc::clone(&written));
        let node = nodes[number as usize % nodes.len()];
        async move {
            let answer = http.write(node, &call).await?;
            // Deleting an absent key does not create a revision.
            if value.is_some() || answer.try_json()?["deleted"] == 1 {
                let revision = v1::revision(&answer)?;
                let value = value.as_deref().map(fingerprint);
                let mut written = written.lock().map_err(|_| "a writer panicked")?;
                written.push(AckedWrite { revision, key, value });
            }
            Ok(())
        }
    })
}

/// The content of a listing.
struct ListedKeys {
    revision: u64,
    pairs: Vec<(Box<str>, Fingerprint)>,
}

impl ListedKeys {
    fn add(&mut self, item: &Value) -> Check {
        let pair = item["key"].as_str().zip(item["value"].as_str());
        let (key, value) = pair.ok_or_else(|| format!("an invalid item: {item}"))?;
        let last = self.pairs.last();
        let ascending = last.is_none_or(|(last, _)| **last < *key);
        ensure!(ascending, "{key:?} was listed after {last:?}");
        let revision = item["mod_revision"].as_u64();
        let visible = revision.is_some_and(|revision| revision <= self.revision);
        ensure!(visible, "listed at revision {}: {item}", self.revision);
        self.pairs.push((key.into(), fingerprint(value)));
        Ok(())
    }
}

/// Reads all keys page by page.
async fn pages(http: &HttpPool, node: SocketAddr) -> Check<ListedKeys> {
    let mut listed = ListedKeys { revision: 0, pairs: Vec::new() };
    let mut query = format!("limit={PAGE}");
    loop {
        let page = http.get_json(node, &format!("/v1/kv?{query}")).await?;
        let revision = page["revision"].as_u64().ok_or("a page without a revision")?;
        if listed.pairs.is_empty() {
            listed.revision = revision;
        }
        ensure!(revision == listed.revision, "a page of {revision} after {}", listed.revision);
        let items = page["items"].as_array().ok_or("a page without items")?;
        items.iter().try_for_each(|item| listed.add(item))?;
        let Some(next) = page["next"].as_str() else { return Ok(listed) };
        ensure!(items.len() == PAGE, "a page in between has {} items", items.len());
        query = format!("limit={PAGE}&cursor={next}");
    }
}

/// Checks that a listing shows exactly the result of the initial load and the writes up to its revision.
/// Returns the number of keys written later.
fn check(listed: &ListedKeys, keys: u32, written: &[AckedWrite]) -> Check<usize> {
    let mut expected: BTreeMap<String, (u64, Option<Fingerprint>)> = (0..keys)
        .map(|number| {
            let key = key(number);
            let value = fingerprint(&value(&key, "loaded"));
            (key, (0, Some(value)))
        })
        .collect();
    let mut later = std::collections::BTreeSet::new();
    for AckedWrite { revision, key, value } in written {
        if *revision > listed.revision {
            later.insert(key);
            continue;
        }
        let entry = expected.entry(key.clone()).or_default();
        if entry.0 < *revision {
            *entry = (*revision, *value);
        }
    }
    let at = listed.revision;
    let present = expected.into_iter().filter_map(|(key, (_, value))| Some((key, value?)));
    let mut shown = listed.pairs.iter();
    for (key, value) in present {
        let next = shown.next();
        let found = next.map(|(key, _)| &**key);
        ensure!(found == Some(&key), "revision {at} contains {key:?}, the listing {found:?}");
        let same = next.map(|(_, value)| *value) == Some(value);
        ensure!(same, "{key:?} was listed with another value than at revision {at}");
    }
    let more = shown.next();
    ensure!(more.is_none(), "{more:?} was listed and does not exist at revision {at}");
    Ok(later.len())
}

/// Reads all keys as lines, several times, and checks each listing and the best rate.
async fn lines(
    cluster: &Cluster,
    node: usize,
    pid: u32,
    keys: u32,
    written: &[AckedWrite],
) -> Check<String> {
    let revision = written.iter().map(|write| write.revision).max().unwrap_or_default();
    let before = memory_mib(pid)?;
    let (mut best, mut peak) = (0.0_f64, before);
    for _ in 0..LINES_TRIES {
        let begun = Instant::now();
        let read = read_lines(&cluster.http, cluster.nodes[node].address());
        let read = tokio::time::timeout(LINES_WAIT_MAX, read);
        let (highest, text) = peak_during(pid, read).await?;
        let text = text.map_err(|_| "the lines took too long")??;
        let seconds = begun.elapsed().as_secs_f64();
        let listed = parse(&text, revision)?;
        check(&listed, keys, written)?;
        best = best.max(listed.pairs.len() as f64 / seconds);
        peak = peak.max(highest);
    }
    let growth = peak - before;
    ensure!(best >= LINES_MIN, "{best:.0} lines a second, expected {LINES_MIN:.0}");
    ensure!(growth < GROWTH_MIB_MAX, "the lines added {growth:.0} MiB to the server's memory");
    Ok(format!("{best:.0} lines/s, {growth:+.0} MiB"))
}

async fn read_lines(http: &HttpPool, node: SocketAddr) -> Check<Vec<Bytes>> {
    let call = Call::new(Method::GET, "/v1/kv").header("accept", "application/x-ndjson");
    let response = http.open(node, call).await?;
    ensure!(response.status() == 200, "the lines: {}", response.status());
    let (mut body, mut text) = (response.into_body(), Vec::new());
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("the lines were interrupted: {error}"))?;
        text.extend(frame.into_data().ok());
    }
    Ok(text)
}

fn parse(text: &[Bytes], revision: u64) -> Check<ListedKeys> {
    let mut listed = ListedKeys { revision, pairs: Vec::new() };
    let whole = text.concat();
    ensure!(whole.ends_with(b"\n"), "the last line is incomplete");
    for line in whole.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let item = serde_json::from_slice(line)
            .map_err(|error| format!("{:?}: {error}", String::from_utf8_lossy(line)))?;
        listed.add(&item)?;
    }
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(revision: u64, number: u32, text: Option<&str>) -> AckedWrite {
        let key = key(number);
        AckedWrite { revision, value: text.map(|text| fingerprint(&value(&key, text))), key }
    }

    fn listed(revision: u64, pairs: &[(u32, &str)]) -> ListedKeys {
        let pair = |(number, text): &(u32, &str)| {
            let key = key(*number);
            let value = fingerprint(&value(&key, text));
            (key.into_boxed_str(), value)
        };
        ListedKeys { revision, pairs: pairs.iter().map(pair).collect() }
    }

    #[test]
    fn a_listing_must_match_the_writes_up_to_its_revision() {
        // Acknowledged out of order, as concurrent writes are.
        let written = [
            write(12, 1, Some("twelve")),
            write(11, 1, Some("eleven")),
            write(13, 0, None),
            write(14, 2, Some("later")),
        ];
        let loaded = |revision, pairs: &[(u32, &str)]| check(&listed(revision, pairs), 3, &written);
        assert_eq!(loaded(13, &[(1, "twelve"), (2, "loaded")]), Ok(1));
        assert!(loaded(13, &[(1, "eleven"), (2, "loaded")]).is_err(), "an older value");
        assert!(loaded(13, &[(1, "twelve")]).is_err(), "a key is missing");
        assert!(
            loaded(13, &[(0, "loaded"), (1, "twelve"), (2, "loaded")]).is_err(),
            "a deleted one"
        );
        assert!(loaded(13, &[(1, "twelve"), (2, "later")]).is_err(), "a value of the future");
    }
}

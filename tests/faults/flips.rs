//! A flipped bit in a stopped node's log or state is detected or harmless, and never served.
//!
//! After each flip the node serves exactly what the others hold, or it does not start, or exits. Such a node
//! is repaired as its error message says: with an empty directory it joins again.

use crate::Run;
use axon_testkit::ensure;
use axon_testkit::harness::Check;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::ledger::Ledger;
use axon_testkit::harness::stream::Stream;
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FLIPS: usize = 6;
/// How long clients write before each flip.
const WRITING: Duration = Duration::from_secs(2);
/// A node that is not ready by then has detected the damage.
const READY_MAX: Duration = Duration::from_secs(15);
/// Smaller files hold identities and locks, not data.
const DATA_FILE_BYTES_MIN: usize = 4096;

pub async fn run(run: &Run) -> Check<String> {
    let flips = run.count(FLIPS);
    let mut rng = StdRng::seed_from_u64(run.seed);
    run.on(Setup::default(), async |cluster| {
        let (mut ledger, mut detected) = (Ledger::default(), 0);
        for number in 0..flips {
            let stream = Stream::start(&cluster.http, &cluster.addresses(), "flips");
            tokio::time::sleep(WRITING).await;
            stream.end(&mut ledger).await?;
            let follower = (cluster.until_leader().await? + 1) % NODES;
            cluster.kill(follower).await?;
            let flipped = flip(&cluster.nodes[follower].directory, number, &mut rng)?;
            cluster.start_node(follower)?;
            let served = serves(cluster, follower, &ledger).await;
            let served = served.map_err(|error| format!("{flipped}: {error}"))?;
            println!("  {flipped}: {}", if served { "harmless" } else { "detected" });
            if !served {
                detected += 1;
                if cluster.nodes[follower].pid().is_some() {
                    cluster.kill(follower).await?;
                }
                cluster.wipe(follower)?;
                cluster.start_node(follower)?;
            }
            cluster.until_ready().await?;
            cluster.until_complete(&ledger).await?;
        }
        let hashes = cluster.until_equal().await?;
        Ok(format!("{flips} bits flipped: {detected} detected, the others harmless; {hashes}"))
    })
    .await
}

/// Reports whether a damaged node serves. What it serves must be correct.
async fn serves(cluster: &mut Cluster, node: usize, ledger: &Ledger) -> Check<bool> {
    let address = cluster.nodes[node].address();
    let begun = Instant::now();
    while begun.elapsed() < READY_MAX {
        if cluster.nodes[node].pid().is_none() {
            return Ok(false);
        }
        if let Ok(pairs) = cluster.http.dump(address).await {
            ledger.check_sent(&pairs)?;
        }
        let ready = cluster.http.send(address, Call::new(Method::GET, "/readyz")).await;
        if ready.is_ok_and(|answer| answer.status == 200) {
            return reads_all(cluster, node, ledger).await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(false)
}

/// Reads pairs one by one. Returns false if the node detects the damage and exits.
async fn reads_all(cluster: &Cluster, node: usize, ledger: &Ledger) -> Check<bool> {
    let address = cluster.nodes[node].address();
    let step = (ledger.acknowledged().len() / 500).max(1);
    for (key, value) in ledger.acknowledged().iter().step_by(step) {
        let Ok(read) = cluster.http.read(address, key).await else { return Ok(false) };
        let found = read.map(|(_, found)| found);
        ensure!(found.as_deref() == Some(value.as_bytes()), "{key:?} was served as {found:?}");
    }
    let Ok(pairs) = cluster.http.dump(address).await else { return Ok(false) };
    ledger.check_complete(&pairs).map(|()| true)
}

/// Flips a random bit in one of the log and state files under `directory`, which take turns. The byte is not
/// zero, because most of a new log segment is. Returns the place.
fn flip(directory: &Path, number: usize, rng: &mut StdRng) -> Check<String> {
    let mut files = Vec::new();
    for path in files_under(directory) {
        let bytes = fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        if bytes.len() >= DATA_FILE_BYTES_MIN && !written.is_empty() {
            files.push((path, bytes, written));
        }
    }
    ensure!(!files.is_empty(), "no log or state file in {}", directory.display());
    let chosen = number % files.len();
    let (path, mut bytes, written) = files.swap_remove(chosen);
    let at = written[rng.random_range(0..written.len())];
    let bit = rng.random_range(0..8);
    bytes[at] ^= 1 << bit;
    fs::write(&path, bytes).map_err(|error| format!("{}: {error}", path.display()))?;
    let name = path.strip_prefix(directory).unwrap_or(&path);
    Ok(format!("{} byte {at} bit {bit}", name.display()))
}

fn files_under(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths.iter().flat_map(|path| files_under(path)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn flips_one_bit_of_a_data_file() {
        let directory = tempfile::tempdir().unwrap();
        let large = directory.path().join("segment");
        fs::write(directory.path().join("identity"), [1; 100]).unwrap();
        fs::write(&large, [7; 8192]).unwrap();
        flip(directory.path(), 5, &mut StdRng::seed_from_u64(1)).unwrap();
        let bits: u32 = fs::read(&large).unwrap().iter().map(|byte| (byte ^ 7).count_ones()).sum();
        assert_eq!(bits, 1);
        assert_eq!(fs::read(directory.path().join("identity")).unwrap(), [1; 100]);
    }
}

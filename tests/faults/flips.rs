//! A bit that flips in any data file of any node is never served, and needs no operator.
//!
//! Clients keep writing. Each bit flips while its node runs, where scrubs and reads may find it. The
//! node is then killed and started, so that caches do not hide the damage either. After each flip,
//! all nodes must vote and have every acknowledged write.

use crate::TestRun;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::ledger::PutLedger;
use axon_testkit::harness::stream::PutStream;
use axon_testkit::harness::{Check, WAIT_MAX, v1};
use axon_testkit::{ensure, try_until};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FLIPS: usize = 100;
/// How long a node runs with its flipped bit at most: longer than a scrub and a repair take.
const RUNNING_MAX: Duration = Duration::from_secs(4);
/// The number of keys that are read one by one after each flip.
const READS: usize = 50;
/// The files and directories in a data directory.
const DATA: [&str; 5] = ["log", "state.redb", "values", "identity", "peers"];

pub async fn run(run: &TestRun) -> Check<String> {
    let flips = run.count(FLIPS);
    let mut rng = StdRng::seed_from_u64(run.seed);

    run.on(Setup::with_args(&["--scrub-interval", "2s"]), async |cluster| {
        let mut ledger = PutLedger::default();
        let mut repairs = 0;

        for number in 0..flips {
            // The streams overwrite the same small values. This one is new, and in a value file.
            let key = format!("large/{number}");
            let value = key.repeat(100);
            let answer =
                cluster.http.send(cluster.nodes[0].address(), v1::put(&key, value.clone())).await?;
            ensure!(v1::is_done(&answer), "{}", answer.brief());
            ledger.acknowledge(key, value);

            let node = rng.random_range(0..NODES);
            let id = cluster.status_number(node, "node_id").await?;
            let stream = PutStream::start(&cluster.http, &cluster.addresses(), "flips");

            println!("  node{}: {}", node + 1, flip(&cluster.nodes[node].directory, &mut rng)?);
            tokio::time::sleep(RUNNING_MAX.mul_f64(rng.random())).await;
            check_reads(cluster, node, &ledger).await?;

            if cluster.nodes[node].pid().is_some() {
                cluster.kill(node).await?;
            }
            cluster.start_node(node)?;
            until_whole(cluster).await?;
            stream.end(&mut ledger).await?;

            until_verified(cluster, node, id).await?;
            until_whole(cluster).await?;
            cluster.until_complete(&ledger).await?;
            repairs += usize::from(cluster.status_number(node, "node_id").await? != id);
        }

        let writes = ledger.acknowledged().len();
        let hashes = cluster.until_equal().await?;
        Ok(format!(
            "{flips} bits flipped, {repairs} nodes rejoined, {writes} writes kept; {hashes}"
        ))
    })
    .await
}

/// Waits until the node that had `id` has either rejoined or verified its whole state. Otherwise,
/// undetected flips would add up until most voters are damaged, which needs a recovery.
async fn until_verified(cluster: &Cluster, node: usize, id: u64) -> Check {
    try_until("the node has rejoined or verified its state", WAIT_MAX, async || {
        let has_rejoined = cluster.status_number(node, "node_id").await? != id;

        // The first scrub may only finish the one that the restart interrupted.
        let metrics = cluster.http.get(cluster.nodes[node].address(), "/metrics").await?;
        let is_verified = metrics.metric("axon_scrubs_total").is_some_and(|scrubs| scrubs >= 2.0);
        Ok((has_rejoined || is_verified).then_some(()))
    })
    .await
}

/// Waits until all nodes vote and are ready, and none waits for a repair.
async fn until_whole(cluster: &Cluster) -> Check {
    try_until("no node needs a repair", WAIT_MAX, async || {
        for node in 0..NODES {
            let corruption = &cluster.status(node).await?["integrity"]["corruption"];
            ensure!(corruption.is_null(), "node{}: {corruption}", node + 1);
        }
        Ok(Some(()))
    })
    .await?;
    cluster.until_ready().await
}

/// Reads keys from a damaged node until a read fails. What it serves must be correct.
async fn check_reads(cluster: &Cluster, node: usize, ledger: &PutLedger) -> Check {
    let address = cluster.nodes[node].address();
    let step = (ledger.acknowledged().len() / READS).max(1);

    for (key, value) in ledger.acknowledged().iter().step_by(step) {
        let Ok(read) = cluster.http.read(address, key).await else { return Ok(()) };
        let found = read.map(|(_, found)| found);
        ensure!(found.as_deref() == Some(value.as_bytes()), "{key:?} was served as {found:?}");
    }
    Ok(())
}

/// Flips a random bit in a random data file under `directory`, and returns the place. The byte is
/// not zero, because most of a new log segment is.
fn flip(directory: &Path, rng: &mut StdRng) -> Check<String> {
    let mut paths: Vec<_> =
        DATA.iter().flat_map(|name| files_under(&directory.join(name))).collect();
    paths.shuffle(rng);

    for path in paths {
        // The node may have removed the file meanwhile.
        let Ok(file) = fs::File::options().read(true).write(true).open(&path) else { continue };
        let bytes = fs::read(&path).unwrap_or_default();
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let Some(at) = used.choose(rng).map(|at| *at as u64) else { continue };

        let bit = rng.random_range(0..8);
        let mut byte = [0];
        let read = file.read_exact_at(&mut byte, at);
        let flipped = read.and_then(|()| file.write_all_at(&[byte[0] ^ (1 << bit)], at));
        flipped.map_err(|error| format!("{}: {error}", path.display()))?;

        let name = path.strip_prefix(directory).unwrap_or(&path);
        return Ok(format!("{} byte {at} bit {bit}", name.display()));
    }
    Err(format!("no data file in {}", directory.display()))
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
        let large = directory.path().join("state.redb");
        fs::write(directory.path().join("lock"), [1; 100]).unwrap();
        fs::write(&large, [7; 8192]).unwrap();
        flip(directory.path(), &mut StdRng::seed_from_u64(1)).unwrap();
        let bits: u32 = fs::read(&large).unwrap().iter().map(|byte| (byte ^ 7).count_ones()).sum();
        assert_eq!(bits, 1);
        assert_eq!(fs::read(directory.path().join("lock")).unwrap(), [1; 100]);
    }
}

//! Clients read and write while a cluster suffers faults; then a checker decides whether their
//! history is linearizable.

use crate::clients::Clients;
use crate::faults::{CLOCK_FAULTS, ClusterFault, FaultInjector, NETWORK_FAULTS, PROCESS_FAULTS};
use crate::{TestRun, skip};
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::mount::Mount;
use axon_testkit::harness::network::Network;
use axon_testkit::harness::{Check, clocks};
use axon_testkit::history::{CheckResult, Checker, ClientOutcome, History};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::time::{Duration, Instant};

/// Processes are killed and paused, data is wiped, a disk is full, the network is slow.
pub async fn processes(run: &TestRun) -> Check<String> {
    let mounted = tempfile::tempdir()
        .map_err(|error| error.to_string())
        .and_then(|directory| Mount::over(directory.path(), 1).map(drop));
    if let Err(error) = &mounted {
        skip("processes with a full disk", error)?;
    }
    let small_disk = mounted.is_ok();
    let mut kinds = PROCESS_FAULTS.to_vec();
    kinds.retain(|fault| small_disk || *fault != ClusterFault::DiskFull);
    let round_trip = Some(Duration::ZERO);
    with_faults(run, kinds, Setup { small_disk, round_trip, ..Setup::default() }).await
}

/// Links are cut or lossy, wall clocks jump, leaders are killed and paused.
pub async fn network(run: &TestRun) -> Check<String> {
    let mut kinds = vec![ClusterFault::KillLeader, ClusterFault::PauseLeader];
    let number = rand::rng().random_range(1..250);
    // Created once to find out whether it can be.
    let network = match Network::open(NODES, number) {
        Ok(_) => Some(number),
        Err(error) => {
            skip("network with cuts and losses", &error)?;
            None
        }
    };
    if network.is_some() {
        kinds.extend(NETWORK_FAULTS);
    }
    let clocks = clocks::library();
    if clocks.is_some() {
        kinds.extend(CLOCK_FAULTS);
    } else {
        skip("network with clock jumps", "libfaketime is not installed")?;
    }
    with_faults(run, kinds, Setup { network, clocks, ..Setup::default() }).await
}

async fn with_faults(run: &TestRun, kinds: Vec<ClusterFault>, mut setup: Setup) -> Check<String> {
    setup.args.extend(["--request-timeout", "2s"].map(str::to_owned));
    run.on(setup, async |cluster| {
        let clients = Clients::start(&cluster.http, cluster.addresses(), run.seed);
        let mut faults = FaultInjector::new(kinds, StdRng::seed_from_u64(run.seed));
        let begun = Instant::now();
        while begun.elapsed() < run.time() && !clients.have_failed() {
            faults.next(cluster).await?;
        }
        finish(cluster, clients, &faults).await
    })
    .await
}

async fn finish(cluster: &mut Cluster, clients: Clients, faults: &FaultInjector) -> Check<String> {
    cluster.start_all()?;
    cluster.until_ready().await?;
    let history = clients.end().await?;
    let hashes = cluster.until_equal().await?;
    let result = check(cluster.root(), &history)?;
    let open =
        history.operations.iter().filter(|one| one.outcome == ClientOutcome::Unknown).count();
    Ok(format!(
        "{} operations ({open} open), {} faults {:?}: {result}; {hashes}",
        history.operations.len(),
        faults.count.values().sum::<usize>(),
        faults.count,
    ))
}

pub fn check(root: &Path, history: &History) -> Check<String> {
    let problem = match Checker::new().check(history) {
        CheckResult::Valid(stats) => {
            return Ok(format!(
                "linearizable, no acknowledged write lost ({} of {} open ones were applied)",
                stats.happened, stats.unknown
            ));
        }
        CheckResult::Undecided(stats) => format!("the checker could not decide: {stats:?}\n"),
        CheckResult::Violation(violation) => violation.to_string(),
    };
    let file = root.join("history.json");
    let _ = std::fs::write(&file, history.to_json().unwrap_or_default());
    Err(format!("{problem}the whole history: {}", file.display()))
}

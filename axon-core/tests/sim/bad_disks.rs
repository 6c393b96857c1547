//! Disks that stay slow, flip bits or lose blocks. Nobody acts but a supervisor that restarts replicas.
//!
//! * **Slow syncs**: each replica's syncs take up to 5 s, and the leader crashes. Writes must resume
//!   after a few elections.
//! * **A slow replica**: one replica after the other syncs slowly, while the others commit at full
//!   speed. Its checkpoints fall behind, but its memtables must stay within their budget.
//! * **Flips**: one bit after the other flips in any file of any replica, running or not. After
//!   each, all replicas must vote and serve again. A single replica gets flips in its old log and
//!   its history.
//! * **Lost blocks**: one voter lags, the processes of the other two are killed, and one of them
//!   loses a block at the end of its log. The third voter returns last.
//!
//! In the end, every acknowledged write must be readable.

use crate::finish;
use crate::invariants::InvariantChecker;
use crate::liveness::Writes;
use crate::plan::RunPlan;
use crate::random::{choose, millis_between, one_of};
use crate::run::{RunReport, create_cluster, highest_term, simulate};
use crate::simulation::{CALL_DEADLINE, Simulation};
use axon_core::Store;
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::sizes::SHRINK_MAX;
use futures_util::future::join_all;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

const SYNC_MILLIS_MAX: u64 = 5_000;
/// The time for an election and a write, each of which waits for several syncs.
const RESUME_DEADLINE: Duration = Duration::from_mins(1);
/// The most terms until writes have resumed: split votes, and transfers to faster voters.
const TERMS_MAX: u64 = 6;
/// The writers, their writes and the size of each, while one replica is slow. The product is well
/// above the largest memtables that a plan allows with the smallest limits.
const BURST_WRITERS: usize = 8;
const BURST_WRITES: usize = 32;
const BURST_VALUE_BYTES: usize = 4 << 10;
const FLIPS: usize = 4;
/// The unit in which a disk loses data.
const BLOCK_BYTES: usize = 4 << 10;
/// The value of the last write before a block is lost. No earlier value is as long.
const LAST_VALUE: [u8; 300] = [b'v'; 300];
const SCRUB_INTERVAL: Duration = Duration::from_secs(2);
/// Values with this text are overwritten at once.
const OVERWRITTEN: &str = "overwritten";

pub fn run_with_slow_syncs(seed: u64) -> RunReport {
    simulate(seed, async |seed| {
        let mut run = BadDiskRun::start(seed, &[3, 3, 4, 5]).await;
        run.slow_down_and_crash_the_leader().await;
        run.end(1).await
    })
}

pub fn run_with_a_slow_replica(seed: u64) -> RunReport {
    simulate(seed, async |seed| {
        let mut run = BadDiskRun::start_shrunk(seed, &[3], SHRINK_MAX).await;
        let (votes, _) = mpsc::unbounded_channel();
        drop(runtime::spawn(InvariantChecker::new(run.sim.clone()).run(votes)));

        let replicas = run.sim.all_replicas();
        for slow in &replicas {
            run.outpace(*slow).await;
        }
        run.end(replicas.len()).await
    })
}

pub fn run_with_flips(seed: u64) -> RunReport {
    simulate(seed, async |seed| {
        let mut run = BadDiskRun::start(seed, &[1, 3, 3, 3]).await;
        for _ in 0..FLIPS {
            if !run.sim.has_failed() {
                run.flip_and_recover().await;
            }
        }
        run.end(FLIPS).await
    })
}

pub fn run_with_a_lost_block(seed: u64) -> RunReport {
    simulate(seed, async |seed| {
        let mut run = BadDiskRun::start(seed, &[3]).await;
        run.lose_a_block_while_a_voter_lags().await;
        run.end(1).await
    })
}

/// Adds what the running replicas have recorded about leadership to the trace.
fn trace_events(sim: &Simulation) {
    for instance in sim.running() {
        let Ok(recent) = instance.cluster.events(0) else { continue };
        for event in recent.events.iter().filter(|event| event.text.contains("leader")) {
            let millis = event.time_millis.saturating_sub(recent.boot);
            sim.trace.note(format!("n{} after {millis} ms: {}", instance.number, event.text));
        }
    }
}

struct BadDiskRun {
    sim: Arc<Simulation>,
    writes: Writes,
    rng: Rng,
}

impl BadDiskRun {
    /// Starts a cluster with one of the `sizes`.
    async fn start(seed: u64, sizes: &[u64]) -> Self {
        Self::start_shrunk(seed, sizes, 0).await
    }

    /// Like [`start`](Self::start), with limits that are halved `shrink` times.
    async fn start_shrunk(seed: u64, sizes: &[u64], shrink: u32) -> Self {
        let mut rng = Rng::new(seed);
        let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
        plan.replicas = one_of(&mut rng, sizes);
        plan.shrink = shrink;
        plan.config.scrub_interval = SCRUB_INTERVAL;

        let sim = Simulation::new(plan);
        create_cluster(&sim).await;
        sim.set_link_faults(sim.plan.network);
        Self { writes: Writes::new(&sim), sim, rng }
    }

    async fn end(self, faults: usize) -> RunReport {
        finish::end_faults(&self.sim);
        finish::wait_until_serving(&self.sim).await;
        finish::wait_until_equal(&self.sim).await;
        self.writes.check_all().await;

        self.sim.tear_down().await;
        RunReport { faults, ..RunReport::of(&self.sim) }
    }

    async fn slow_down_and_crash_the_leader(&mut self) {
        let Self { sim, writes, rng } = self;
        for number in sim.all_replicas() {
            let millis_max = one_of(rng, &[1, 1_000, SYNC_MILLIS_MAX, SYNC_MILLIS_MAX]);
            let time = millis_between(rng, millis_max / 2, millis_max);
            sim.trace.note(format!("FAULT: the syncs of n{number} take {time:?}"));
            simulation::slow_syncs(sim.node_of(number), time);
        }

        let load = runtime::spawn(writes.clone().load(Rng::new(rng.next_u64())));
        sleep(millis_between(rng, 0, 2 * SYNC_MILLIS_MAX)).await;
        let before = highest_term(sim).unwrap_or(0);
        let leader = sim.leader().unwrap_or(1);
        sim.trace.note(format!("FAULT: n{leader} crashes in term {before}"));
        sim.crash(leader, rng.next_u64()).await;

        for _ in 0..2 {
            let instance = sim.random_instance(rng).expect("a majority runs");
            let put = instance.cluster.store().with_timeout(RESUME_DEADLINE).put("resumed", "");
            let result = instance.run(2 * RESUME_DEADLINE, put.into_future()).await;

            let terms = highest_term(sim).unwrap_or(0).saturating_sub(before);
            if !matches!(result, Some(Ok(_))) || terms > TERMS_MAX {
                trace_events(sim);
                sim.fail(
                    "liveness",
                    format!("n{} after {terms} terms: {result:?}", instance.number),
                );
            }
        }
        load.abort();

        // A sync that has begun stays slow, and could outlast the timeouts of the final reads.
        finish::end_faults(sim);
        sleep(Duration::from_millis(SYNC_MILLIS_MAX)).await;
    }

    /// Slows down the syncs of one replica, and writes a burst at another one.
    async fn outpace(&mut self, slow: u64) {
        let Self { sim, writes, rng } = self;
        let Some(fast) = sim.instance(slow % sim.plan.replicas + 1) else { return };

        let time = millis_between(rng, 100, 1_000);
        sim.trace.note(format!("FAULT: the syncs of n{slow} take {time:?}"));
        simulation::slow_syncs(sim.node_of(slow), time);

        let writer = async || {
            for _ in 0..BURST_WRITES {
                writes.put(&fast, BURST_VALUE_BYTES).await;
            }
        };
        join_all((0..BURST_WRITERS).map(|_| writer())).await;

        finish::end_faults(sim);
        finish::wait_until_equal(sim).await;
    }

    async fn flip_and_recover(&mut self) {
        let overwrite = |store: Store| async move {
            for count in [1, 100, 0] {
                store.put("history", OVERWRITTEN.repeat(count)).await?;
            }
            Ok::<_, axon_core::Error>(())
        };
        self.sim.retry(&mut self.rng, overwrite).await;

        let Some(instance) = self.sim.random_instance(&mut self.rng) else { return };
        let number = instance.number;
        let is_single = self.sim.plan.replicas == 1;
        if is_single || self.rng.once_in(2) {
            let cluster = instance.cluster.clone();
            instance.run(CALL_DEADLINE, async move { cluster.checkpoint().await }).await;
        }
        drop(instance);

        let load = runtime::spawn(self.writes.clone().load(Rng::new(self.rng.next_u64())));
        self.flip(number, is_single);
        sleep(millis_between(&mut self.rng, 0, 3_000)).await;

        // A start reads what the caches have hidden so far.
        self.kill_process(number).await;

        finish::keep_running_until(&self.sim, sleep(SCRUB_INTERVAL)).await;
        finish::wait_until_serving(&self.sim).await;
        load.abort();
    }

    /// Ends the process of a replica, but not its machine, so even unsynced writes survive.
    async fn kill_process(&mut self, number: u64) {
        let files = self.sim.with_replica(number, |replica| replica.disk.fork());
        self.sim.crash(number, self.rng.next_u64()).await;
        self.sim.with_replica(number, |replica| replica.disk = files);
    }

    async fn lose_a_block_while_a_voter_lags(&mut self) {
        let mut voters = self.sim.all_replicas();
        voters.rotate_left(self.rng.below(3) as usize);
        let [lagging, damaged, intact] = voters[..] else { unreachable!("there are three voters") };

        self.kill_process(lagging).await;
        let Some(instance) = self.sim.instance(intact) else { return };
        for _ in 0..=self.rng.below(40) {
            self.writes.put(&instance, self.rng.below(300) as usize).await;
        }
        self.writes.put(&instance, LAST_VALUE.len()).await;
        drop(instance);

        self.kill_process(damaged).await;
        self.kill_process(intact).await;
        self.zero_last_written_block(damaged);

        // These two are a majority, but neither has the last writes. The damaged replica may refuse
        // to start until it can be repaired.
        for number in [lagging, damaged] {
            let _ = self.sim.start(number).await;
        }
        sleep(Duration::from_secs(10)).await;
    }

    /// Zeroes the block of the log in which the last value ends.
    fn zero_last_written_block(&self, number: u64) {
        let disk = self.sim.with_replica(number, |replica| replica.disk.clone());
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|found| found == "wal");

        for path in disk.paths().into_iter().filter(is_segment) {
            let bytes = disk.contents(&path).unwrap();
            let Some(at) = bytes.windows(LAST_VALUE.len()).rposition(|found| found == LAST_VALUE)
            else {
                continue;
            };

            let start = (at + LAST_VALUE.len() - 1) / BLOCK_BYTES * BLOCK_BYTES;
            let end = bytes.len().min(start + BLOCK_BYTES);
            self.sim.trace.note(format!("FAULT: {} loses the block at {start}", path.display()));
            disk.zero(&path, start as u64..end as u64);
        }
    }

    /// Flips a bit of a byte that is in use; of an overwritten value if `spares_current_data`.
    fn flip(&mut self, number: u64, spares_current_data: bool) {
        let disk = self.sim.with_replica(number, |replica| replica.disk.clone());
        let targets_in = |path: &Path| -> Vec<usize> {
            let bytes = disk.contents(path).unwrap_or_default();
            let is_spared =
                |at: usize| spares_current_data && !bytes[at..].starts_with(OVERWRITTEN.as_bytes());
            (0..bytes.len()).filter(|at| bytes[*at] != 0 && !is_spared(*at)).collect()
        };

        let Some(path) = choose(&mut self.rng, disk.paths()) else { return };
        let Some(offset) = choose(&mut self.rng, targets_in(&path)) else { return };
        let bit = self.rng.below(8) as u8;
        self.sim.trace.note(format!("FAULT: {} flips at {offset}, bit {bit}", path.display()));
        disk.flip(&path, offset as u64, bit);
    }
}

//! The end of a run: all faults end, and everything that a healthy cluster guarantees must hold.
//!
//! * Every replica that is still a member serves, and all membership changes complete.
//! * Leases that nobody keeps alive end.
//! * Every replica accepts writes, and serves reads of every key.
//! * A new replica can join.
//! * All states become equal, and watches have delivered everything.
//!
//! A *retired* replica is never started again.

use crate::recorder::Recorder;
use crate::simulation::{
    AMPLE_FREE_BYTES, CALL_DEADLINE, Instance, LARGE_DISK_BYTES, SimReplica, Simulation, address,
};
use crate::workloads::kv::{KvClient, key};
use crate::workloads::leases::TTL_MAX;
use crate::workloads::watch::WatcherProgress;
use axon_core::config::{Origin, Promotion};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::Faults;
use axon_core::testing::Fault;
use axon_core::{Cluster, Error, LogIndex, Revision};
use axon_testkit::history::ClientAction;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time limit for all replicas of a healthy cluster to serve.
const SERVE_DEADLINE: Duration = Duration::from_secs(40);
/// The same with small disks. A replica without space for a snapshot waits 20 s before it gives up
/// its files, and again if a snapshot seemed to fit meanwhile.
const SMALL_DISK_SERVE_DEADLINE: Duration = Duration::from_mins(1);
/// The time limit for replicas to become equal after the last write.
const SETTLE_DEADLINE: Duration = Duration::from_secs(20);
/// The time limit for slow watchers to catch up.
const WATCH_DEADLINE: Duration = Duration::from_mins(2);
/// How much longer than its time to live a lease may last while there is a leader.
const LEASE_DELAY_MAX: Duration = Duration::from_secs(3);
/// More calls than any disk receives.
const NEVER: u64 = 1 << 40;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Heals the network and the disks, and resumes paused replicas. Stopped ones stay stopped.
pub fn end_faults(sim: &Simulation) {
    sim.trace.note("all faults end");
    sim.heal_network();

    for number in sim.unretired() {
        sim.with_replica(number, |replica| {
            if !sim.plan.fills_disks {
                replica.disk.leave_free(AMPLE_FREE_BYTES, LARGE_DISK_BYTES);
            }

            // Cancel a scheduled failure, by replacing it with one that is never due.
            replica.disk.fail_write(NEVER, Fault::Io);
            replica.disk.fail_sync(NEVER, Fault::Io);
        });
        simulation::slow_disk(sim.node_of(number), Duration::ZERO);
        simulation::slow_syncs(sim.node_of(number), Duration::ZERO);

        if sim.with_replica(number, |replica| replica.paused) {
            sim.resume(number);
        }
    }
}

/// Waits for `work`, and meanwhile restarts the replicas that stop.
pub async fn keep_running_until(sim: &Simulation, work: impl Future) {
    let mut work = std::pin::pin!(work);
    while tokio::time::timeout(POLL_INTERVAL, &mut work).await.is_err() {
        supervise(sim).await;
    }
}

/// Waits until all replicas serve and the membership is final. Restarts stopped replicas.
pub async fn wait_until_serving(sim: &Simulation) {
    let limit = if sim.plan.fills_disks { SMALL_DISK_SERVE_DEADLINE } else { SERVE_DEADLINE };
    let deadline = runtime::now() + limit;
    loop {
        let mut problem = supervise(sim).await;
        if problem.is_none() {
            problem = settle_membership(sim).await;
        }
        let Some(problem) = problem else { return sim.trace.note("all replicas serve") };

        if sim.has_failed() {
            return;
        }
        if runtime::now() >= deadline {
            let text = format!("{problem}, {limit:?} after all faults ended");
            return sim.fail("converge", text);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Acts as a process supervisor: starts the stopped replicas, and stops the halted and removed
/// ones. Returns the reason why some replica does not serve, if any.
async fn supervise(sim: &Simulation) -> Option<String> {
    for number in sim.replicas_where(SimReplica::needs_start) {
        if let Err(error) = sim.start(number).await {
            sim.fail_start(number, &error);
        }
    }

    // The next call restarts the replicas that crash here, unless they are retired.
    let mut problem = None;
    for Instance { number, cluster, .. } in sim.running() {
        let crash_seed = number;
        match cluster.status() {
            Err(Error::Removed { .. }) => {
                sim.crash(number, crash_seed).await;
                sim.retire(number);
            }
            Err(Error::Halted { .. }) => {
                sim.crash(number, crash_seed).await;
                problem = Some(format!("n{number} has halted"));
            }
            Ok(status) if status.halted.is_some() => {
                sim.crash(number, crash_seed).await;
                problem = Some(format!("n{number} has halted"));
            }
            Ok(status) if status.integrity.corruption.is_some() => {
                problem = Some(format!("n{number} waits for its repair"));
            }
            Ok(status) => {
                // A repair gives a replica a new id.
                sim.with_replica(number, |replica| replica.id = Some(status.node_id));
                if let Err(error) = cluster.readiness() {
                    problem = Some(format!("n{number}: {error}"));
                }
            }
            Err(error) => problem = Some(format!("n{number}: {error}")),
        }
    }
    problem
}

/// Removes one replica that should no longer be a member. Returns the reason why the membership is
/// not final yet, if any.
async fn settle_membership(sim: &Simulation) -> Option<String> {
    let instances = sim.running();
    let Some(via) = instances.first() else { return Some("no replica is running".into()) };
    let Ok(members) = via.cluster.members() else { return Some("the members are unknown".into()) };
    if sim.changes_in_flight.load(Ordering::Relaxed) > 0 {
        return Some("a membership change is in progress".into());
    }
    let is_member = |id| members.iter().any(|member| member.id == id);

    // These replicas were lost, or their removal had an unknown outcome.
    for number in sim.replicas_where(|replica| replica.retired || replica.removal_requested) {
        let Some(id) = sim.id_of(number) else { continue };
        if !is_member(id) {
            continue;
        }

        let cluster = via.cluster.clone();
        let result = via.run(CALL_DEADLINE, async move { cluster.remove(id).await }).await;

        // A replica that the quorum needs stays a member, unless it is gone for good.
        let is_needed = matches!(result, Some(Err(Error::WouldLoseQuorum { .. })));
        if is_needed && !sim.with_replica(number, |replica| replica.retired) {
            sim.with_replica(number, |replica| replica.removal_requested = false);
        }
        return Some(format!("n{number} still has to be removed: {result:?}"));
    }

    for instance in &instances {
        if !sim.id_of(instance.number).is_some_and(is_member) {
            return Some(format!("n{} was removed and has not noticed it", instance.number));
        }
    }

    let is_joint = |instance: &Instance| instance.cluster.status().is_ok_and(|status| status.joint);
    if instances.iter().any(is_joint) {
        return Some("a membership change is half done".into());
    }
    None
}

/// Lets a new replica join, to check that whatever was written fits into frames and chunks.
pub async fn join_new_replica(sim: &Simulation) {
    // A snapshot starts over when its channel breaks. If the plan has shrunk the size of chunks, it
    // has so many frames that it might never pass a link that keeps breaking.
    sim.set_link_faults(Faults { break_probability: 0.0, ..sim.plan.network });

    let number = sim.all_replicas().len() as u64 + 1;
    let members = sim.running().iter().map(|instance| address(instance.number)).collect();
    sim.add(number, Origin::Join(members), Promotion::Never);

    wait_until_serving(sim).await;
}

/// Waits until all leases have ended, and all keys have expired. Nobody renews them any more.
pub async fn wait_until_leases_end(sim: &Simulation) {
    let deadline = runtime::now() + TTL_MAX + LEASE_DELAY_MAX;
    loop {
        let mut remaining = String::from("no replica is running");
        if let Some(instance) = sim.running().first() {
            let store = instance.cluster.store();
            let list = async move { store.leases().list(None, 10).await };
            let keys = instance.cluster.metrics().expiring_keys;
            match instance.run(CALL_DEADLINE, list).await {
                Some(Ok(leases)) if leases.is_empty() && keys == 0 => return,
                other => remaining = format!("{other:?}, and {keys} expiring keys"),
            }
        }

        if sim.has_failed() {
            return;
        }
        if runtime::now() >= deadline {
            return sim.fail("lease", format!("leases do not end: {remaining}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes through every replica, then reads every key on every replica. All other clients have
/// stopped.
pub async fn write_and_read_all(sim: &Simulation, client: &mut KvClient) {
    for instance in sim.running() {
        let started = runtime::now();
        loop {
            let value = format!("end-{}", client.next_sequence()).into();
            let put = ClientAction::Put { key: key(instance.number % sim.plan.keys), value };
            if client.succeeds(&instance, put).await {
                break;
            }

            if started.elapsed() > SETTLE_DEADLINE {
                return sim.fail("serve", format!("n{} accepts no writes", instance.number));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    for instance in sim.running() {
        for number in 0..sim.plan.keys {
            if !client.succeeds(&instance, ClientAction::Get { key: key(number) }).await {
                return sim.fail("serve", format!("n{} serves no reads", instance.number));
            }
        }
    }
}

/// What replicas with equal states agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StateSummary {
    applied_index: LogIndex,
    revision: Revision,
    hash: u128,
}

impl StateSummary {
    fn of(cluster: &Cluster) -> Option<Self> {
        let status = cluster.status().ok()?;
        Some(Self {
            applied_index: status.applied_index,
            revision: status.revision,
            hash: status.state_hash,
        })
    }
}

/// Waits until all replicas have the same state, and returns its revision.
pub async fn wait_until_equal(sim: &Simulation) -> Option<Revision> {
    let deadline = runtime::now() + SETTLE_DEADLINE;
    loop {
        let states: Vec<_> =
            sim.running().iter().map(|instance| StateSummary::of(&instance.cluster)).collect();
        let are_equal = states.windows(2).all(|pair| pair[0] == pair[1]);
        if are_equal && let Some(&Some(StateSummary { revision, hash, .. })) = states.first() {
            sim.trace.note(format!("all states are equal at revision {revision}, {hash:x}"));
            return Some(revision);
        }

        if runtime::now() >= deadline || sim.has_failed() {
            sim.fail("converge", format!("states stay different: {states:x?}"));
            return None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every watcher has received everything up to `revision`.
pub async fn wait_for_watchers(
    sim: &Simulation,
    recorder: &Recorder,
    watchers: &[Arc<WatcherProgress>],
    revision: Revision,
) {
    let deadline = runtime::now() + WATCH_DEADLINE;
    for progress in watchers {
        progress.stop_at(revision);
    }

    for progress in watchers {
        loop {
            if let Some(watch) = progress.reached(revision) {
                recorder.complete(watch, revision);
                break;
            }

            if runtime::now() >= deadline || sim.has_failed() {
                let delivered_to = progress.delivered_to();
                sim.fail("watch", format!("delivered up to {delivered_to:?}, not to {revision}"));
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

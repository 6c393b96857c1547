//! The end of a run: all faults end, and everything that a healthy cluster guarantees must hold.
//!
//! Every replica that is still a member serves, membership changes complete, a new replica can join, all states become equal, every
//! key reads the same on every replica, and watches have delivered everything.

use crate::client::{Client, key};
use crate::filler::DISK_BYTES;
use crate::lessee::TTL_MAX;
use crate::watcher::Progress;
use crate::world::{Instance, World, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::Faults;
use axon_core::status::Status;
use axon_core::testing::Fault;
use axon_core::{Error, Revision};
use axon_testkit::history::Action;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time limit for all replicas of a healthy cluster to serve.
const SERVE_DEADLINE: Duration = Duration::from_secs(40);
/// The time limit for replicas to become equal after the last write.
const SETTLE_DEADLINE: Duration = Duration::from_secs(20);
/// The time limit for slow watchers to catch up.
const WATCH_DEADLINE: Duration = Duration::from_mins(2);
/// How much longer than its time to live a lease may last while there is a leader.
const LEASE_DELAY_MAX: Duration = Duration::from_secs(3);
/// More calls than any disk receives.
const NEVER: u64 = 1 << 40;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CALL_DEADLINE: Duration = Duration::from_secs(6);

/// Ends all faults.
pub fn end_faults(world: &World) {
    world.trace.note("all faults end");
    world.cut(BTreeMap::new());
    world.set_link_faults(world.plan.network);
    for number in world.numbers(|replica| !replica.retired) {
        let node = world.with(number, |replica| {
            if !world.plan.fills_disks {
                replica.disk.leave_free(1 << 40, 1 << 41);
            }

            // Cancels failures that were scheduled for later calls.
            replica.disk.fail_write(NEVER, Fault::Io);
            replica.disk.fail_sync(NEVER, Fault::Io);
            replica.instance
        });
        simulation::slow_disk(node, Duration::ZERO);
        if world.with(number, |replica| replica.paused) {
            world.pause(number, false);
        }
    }
}

/// Waits for `work`, and meanwhile restarts the replicas that stop.
pub async fn keep_running_until(world: &World, work: impl Future) {
    let mut work = std::pin::pin!(work);
    while tokio::time::timeout(POLL_INTERVAL, &mut work).await.is_err() {
        restart_stopped(world).await;
    }
}

/// Waits until all replicas serve; restarts stopped ones.
pub async fn wait_until_serving(world: &World) {
    let deadline = runtime::now() + SERVE_DEADLINE;
    loop {
        enlarge_small_disks(world);

        let missing = match restart_stopped(world).await {
            Some(missing) => missing,
            None => match membership_problem(world).await {
                Some(missing) => missing,
                None => return world.trace.note("all replicas serve"),
            },
        };
        if world.has_failed() {
            return;
        }
        if runtime::now() >= deadline {
            return world
                .fail("converge", format!("{missing}, {SERVE_DEADLINE:?} after all faults ended"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Follows the advice of the replicas that have no space for a snapshot or a checkpoint.
fn enlarge_small_disks(world: &World) {
    for Instance { number, cluster, .. } in world.running() {
        let name = &cluster.config().name;
        let findings = cluster.health().map(|health| health.findings).unwrap_or_default();

        let mut own = findings.iter().filter(|finding| finding.member.as_ref() == Some(name));
        if own.any(|finding| finding.kind == "disk_too_small") {
            world.with(number, |replica| replica.disk.set_size(4 * DISK_BYTES));
        }
    }
}

/// Restarts stopped replicas and ends removed ones. Returns a problem that remains.
async fn restart_stopped(world: &World) -> Option<String> {
    for number in world.numbers(|replica| replica.cluster.is_none() && !replica.retired) {
        if let Err(error) = world.start(number).await {
            if world.with(number, |replica| replica.corrupted) {
                world.trace.note(format!("n{number} is lost: {error}"));
                world.with(number, |replica| replica.retired = true);
            } else {
                world.fail("start", format!("n{number} does not start: {error}"));
            }
        }
    }
    let mut missing = None;
    for Instance { number, cluster, .. } in world.running() {
        match cluster.status() {
            Err(Error::Removed { .. }) => {
                world.crash(number, number).await;
                world.with(number, |replica| replica.retired = true);
            }
            Err(Error::Halted { .. }) => {
                let corrupted = world.with(number, |replica| replica.corrupted);
                world.crash(number, number).await;
                world.with(number, |replica| replica.retired = corrupted);
                missing = Some(format!("n{number} has halted"));
            }
            Ok(status) if status.halted.is_some() => {
                world.crash(number, number).await;
                missing = Some(format!("n{number} has halted"));
            }
            Ok(_) => {
                if let Err(error) = cluster.readiness() {
                    missing = Some(format!("n{number}: {error}"));
                }
            }
            Err(error) => missing = Some(format!("n{number}: {error}")),
        }
    }
    missing
}

/// Removes lost replicas from the membership. Returns a reason why the membership is not final yet.
async fn membership_problem(world: &World) -> Option<String> {
    let instances = world.running();
    let Some(instance) = instances.first() else { return Some("no replica is running".into()) };
    let cluster = instance.cluster.clone();
    let Ok(members) = cluster.members() else { return Some("the members are unknown".into()) };
    if world.changes.load(Ordering::Relaxed) > 0 {
        return Some("a membership change is in progress".into());
    }
    // Removes replicas that were lost, or whose removal had an unknown outcome.
    for number in world.numbers(|replica| replica.retired || replica.leaving) {
        let id = world.with(number, |replica| replica.id);
        let Some(id) = id.filter(|id| members.iter().any(|member| member.id == *id)) else {
            continue;
        };
        let remover = cluster.clone();
        let end = instance.run(CALL_DEADLINE, async move { remover.remove(id).await }).await;
        let lost = world.with(number, |replica| replica.retired);
        if !lost && matches!(end, Some(Err(Error::WouldLoseQuorum { .. }))) {
            world.with(number, |replica| replica.leaving = false);
        }
        return Some(format!("n{number} still has to be removed: {end:?}"));
    }
    let belongs = |instance: &Instance| {
        let id = world.with(instance.number, |replica| replica.id);
        members.iter().any(|member| Some(member.id) == id)
    };
    if let Some(instance) = instances.iter().find(|instance| !belongs(instance)) {
        return Some(format!("n{} was removed and has not noticed it", instance.number));
    }
    let joint = |instance: &Instance| instance.cluster.status().is_ok_and(|status| status.joint);
    if instances.iter().any(joint) {
        return Some("a membership change is half done".into());
    }
    None
}

/// Lets a new replica join: whatever was written must fit through the frames and chunks that it gets.
pub async fn join_new_replica(world: &World) {
    // A snapshot starts over when its channel breaks. With shrunk chunks it has many frames, and
    // may never pass a link that keeps breaking.
    world.set_link_faults(Faults { break_probability: 0.0, ..world.plan.network });

    let number = world.numbers(|_| true).len() as u64 + 1;
    let members = world.running().iter().map(|instance| address(instance.number)).collect();
    world.add(number, Origin::Join(members), Promotion::Never);

    wait_until_serving(world).await;
}

/// Waits until all leases have ended: nobody keeps them alive any more.
pub async fn wait_until_leases_end(world: &World) {
    let deadline = runtime::now() + TTL_MAX + LEASE_DELAY_MAX;
    loop {
        let mut left = String::from("no replica is running");
        if let Some(instance) = world.running().first() {
            let store = instance.cluster.store();
            let listing = async move { store.leases().list(None, 10).await };
            match instance.run(CALL_DEADLINE, listing).await {
                Some(Ok(leases)) if leases.is_empty() => return,
                other => left = format!("{other:?}"),
            }
        }
        if world.has_failed() {
            return;
        }
        if runtime::now() >= deadline {
            return world.fail("lease", format!("leases do not end: {left}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes through every replica, then reads every key on every replica. Nobody else writes any more.
pub async fn write_and_read_all(world: &Arc<World>, client: &mut Client) {
    for instance in world.running() {
        let begun = runtime::now();
        loop {
            client.sent += 1;
            let value = format!("end-{}", client.sent).into();
            let put = Action::Put { key: key(instance.number % world.plan.keys), value };
            if client.succeeds(&instance, put).await {
                break;
            }
            if begun.elapsed() > SETTLE_DEADLINE {
                return world.fail("serve", format!("n{} accepts no writes", instance.number));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    for instance in world.running() {
        for number in 0..world.plan.keys {
            if !client.succeeds(&instance, Action::Get { key: key(number) }).await {
                return world.fail("serve", format!("n{} serves no reads", instance.number));
            }
        }
    }
}

/// Waits until all replicas have the same state; returns its revision.
pub async fn wait_until_equal(world: &World) -> Option<Revision> {
    let deadline = runtime::now() + SETTLE_DEADLINE;
    loop {
        let statuses: Vec<Option<Status>> =
            world.running().iter().map(|instance| instance.cluster.status().ok()).collect();
        let what = |status: &Option<Status>| {
            status.as_ref().map(|one| (one.applied_index, one.revision, one.state_hash))
        };
        if statuses.windows(2).all(|two| what(&two[0]) == what(&two[1]))
            && let Some(Some(one)) = statuses.first()
        {
            let (revision, hash) = (one.revision, one.state_hash);
            world.trace.note(format!("all states are equal at revision {revision}, {hash:x}"));
            return Some(revision);
        }
        if runtime::now() >= deadline || world.has_failed() {
            let states: Vec<_> = statuses.iter().map(what).collect();
            world.fail("converge", format!("states stay different: {states:x?}"));
            return None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every watcher has received everything up to `revision`.
pub async fn wait_for_watchers(
    world: &World,
    client: &Client,
    watchers: &[Arc<Progress>],
    revision: Revision,
) {
    let deadline = runtime::now() + WATCH_DEADLINE;
    for progress in watchers {
        progress.wanted.store(revision.0, Ordering::Relaxed);
    }
    for progress in watchers {
        loop {
            if let Some(watch) = progress.reached(revision) {
                client.record.complete(watch, revision);
                break;
            }
            if runtime::now() >= deadline || world.has_failed() {
                let delivered_to = progress.delivered_to();
                world.fail("watch", format!("delivered up to {delivered_to:?}, not to {revision}"));
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

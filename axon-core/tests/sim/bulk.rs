//! Clients whose writes meet the limits: many keys, long keys, large values, kept values, range
//! deletes and large roles.
//!
//! Each is a user with keys of its own, and knows exactly what they must be, now and in the history. A write
//! is applied completely and once, or it is too large, too costly or over the quota, and changes
//! nothing.

use crate::world::World;
use axon_core::access::{Author, Authorization, Edit, Permission};
use axon_core::internals::Rng;
use axon_core::internals::machine::meter::{ROW_COST, returned_cost};
use axon_core::internals::sizes::Sizes;
use axon_core::serve::{RequestId, SessionId, Write, WriteRequest};
use axon_core::settings::{Change, Quota};
use axon_core::{
    Cluster, Compare, Error, KeyLease, KeyRange, Op, Relation, Revision, Snapshot, Store, Target,
    Txn, WatchChange, WatchEvent,
};
use bytes::Bytes;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The keys of a client are in this many groups, which are deleted as a whole.
const GROUPS: u64 = 3;
const GROUP_KEYS: u64 = 100;
/// Writes are no larger, so they meet the limits only if those have shrunk.
const WRITE_BYTES_MAX: usize = 80 << 10;
/// How often an idle watch reports its progress.
const PROGRESS: Duration = Duration::from_millis(50);

type Keys = BTreeMap<Bytes, Bytes>;

/// The keys of a client at a revision.
#[derive(Clone)]
struct Observed {
    revision: Revision,
    keys: Keys,
}

pub struct BulkWriter {
    world: Arc<World>,
    rng: Rng,
    user: String,
    prefix: String,
    /// The key that counts its transactions. It keeps late attempts from being applied.
    fence: String,
    applied: u64,
    keys: Keys,
    last_check: Option<Observed>,
    /// The most keys that its quota allows, once it has one.
    keys_max: Option<u64>,
    /// Whether the keys that are older than its quota are known to be counted.
    is_counted: bool,
}

impl BulkWriter {
    pub fn new(world: Arc<World>, number: u64, rng: Rng) -> Self {
        Self {
            world,
            rng,
            user: format!("bulk{number}"),
            prefix: format!("bulk/{number}/"),
            fence: format!("fence/{number}"),
            applied: 0,
            keys: Keys::new(),
            last_check: None,
            keys_max: None,
            is_counted: false,
        }
    }

    pub async fn run(mut self, stop: Arc<AtomicBool>) {
        let mut round = 0;
        while !stop.load(Ordering::Relaxed) && !self.world.has_failed() {
            round += 1;
            let group = format!("{}{}/", self.prefix, self.rng.below(GROUPS));

            match self.rng.below(12) {
                0 => self.delete_in_steps(round, group).await,
                1 => self.commit(vec![Op::delete_range(KeyRange::prefix(group))]).await,
                2 => self.commit(vec![Op::delete_range(KeyRange::prefix(&self.prefix))]).await,
                3 => self.commit(self.each_key_of(&group, keep_value)).await,
                4 => self.commit(self.each_key_of(&group, Op::get)).await,
                5 => self.commit(vec![compare_each(&group)]).await,
                6 => self.set_role(round).await,
                7 => self.add_in_client_session().await,
                8 if self.keys_max.is_none() => self.set_quota().await,
                _ => {
                    let puts = self.puts(round, &group);
                    self.commit(puts).await;
                }
            }

            if self.rng.once_in(3) {
                self.check().await;
            }
        }
        self.check().await;
    }

    fn each_key_of(&self, group: &str, op: fn(Bytes) -> Op) -> Vec<Op> {
        self.keys.keys().filter(|key| key.starts_with(group.as_bytes())).cloned().map(op).collect()
    }

    /// Returns puts of anything from one value that is too large to many that are around the threshold.
    fn puts(&mut self, round: u64, group: &str) -> Vec<Op> {
        let sizes = Sizes::current();
        let write_bytes = WRITE_BYTES_MAX.min(sizes.command_bytes_max * 9 / 8);
        let count = [1, 3, 1 + self.rng.below(GROUP_KEYS)][self.rng.below(3) as usize];
        let bytes_max = if self.rng.once_in(2) {
            write_bytes as u64 / count
        } else {
            2 * sizes.inline_value_bytes_max as u64
        };

        let key_bytes = if self.rng.once_in(4) { 100 } else { 2 };
        let first = self.rng.below(GROUP_KEYS - count + 1);
        let value_bytes = self.rng.below(bytes_max + 1) as usize;

        let put = |number| {
            let mut value = format!("v{round}-{number}.").into_bytes();
            value.resize(value_bytes, b'x');
            Op::put(format!("{group}{number:0key_bytes$}"), value)
        };
        (first..first + count).map(put).collect()
    }

    async fn commit(&mut self, ops: Vec<Op>) {
        let unchanged = Compare::version(self.fence.clone(), Relation::Equal, self.applied);
        let mut then = ops.clone();
        then.push(Op::Add { key: self.fence.clone().into(), amount: 1 });

        // If the compare fails, an earlier attempt was applied.
        let commit = |store: Store| {
            let txn = store.as_user(&*self.user).txn().when([unchanged.clone()]).then(then.clone());
            async move {
                match txn.commit().await {
                    Err(Error::QuotaExceeded { .. }) => Ok(None),
                    result => unless_over_limit(result).map(Some),
                }
            }
        };
        let Some(answer) = self.world.until_answered(&mut self.rng, commit).await else { return };

        let exceeds_quota = self.exceeds_quota(&ops);
        let is_wrong = match answer {
            None => !exceeds_quota,
            Some(is_applied) => is_applied && exceeds_quota && self.is_counted,
        };
        if is_wrong {
            self.world.fail("quota", format!("{}: {answer:?} by {:?}", self.user, self.keys_max));
        }

        let Some(is_applied) = answer else { return };

        let least: u64 = ops.iter().map(|op| self.least_cost(op)).sum();
        let most = 20 * ROW_COST + ops.iter().map(|op| self.most_cost(op)).sum::<u64>();
        let text = format!("{}: cost {least} to {most}, applied: {is_applied}", self.user);
        self.world.trace.note(text.clone());

        let cost_max = Sizes::current().cost_max;
        let is_wrong = if is_applied { least > cost_max } else { most <= cost_max };
        if is_wrong {
            self.world.fail("meter", text);
        }
        if !is_applied {
            return;
        }

        self.applied += 1;
        for op in ops {
            match op {
                Op::Put { key, value } => drop(self.keys.insert(key, value)),
                Op::DeleteRange { range } => self.keys.retain(|key, _| !range.contains(key)),
                _ => {}
            }
        }
    }

    /// Reports whether `ops` would leave it with more keys than before, and than its quota allows.
    fn exceeds_quota(&self, ops: &[Op]) -> bool {
        let is_new = |op: &&Op| matches!(op, Op::Put { key, .. } if !self.keys.contains_key(key));
        let added = ops.iter().filter(is_new).count();
        added > 0 && self.keys_max.is_some_and(|max| (self.keys.len() + added) as u64 > max)
    }

    /// Gives its keys a quota. That happens once, so a late attempt changes nothing.
    async fn set_quota(&mut self) {
        let keys_max = self.rng.below(GROUPS * GROUP_KEYS / 2);
        let quota = Quota { keys: Some(keys_max), bytes: None };
        let change = Change::SetQuota { prefix: self.prefix.clone().into(), quota };

        let set = |cluster: Cluster| {
            let change = change.clone();
            async move { cluster.change_settings([change]).await }
        };
        self.world.until_answered_by_cluster(&mut self.rng, set).await;
        self.keys_max = Some(keys_max);
    }

    /// Checks the usage of its quota, once that is counted.
    async fn check_usage(&mut self) {
        let read = |cluster: Cluster| async move {
            cluster.store().snapshot().await?;
            cluster.quotas()
        };
        let quotas = self.world.until_answered_by_cluster(&mut self.rng, read).await;
        let own = quotas.into_iter().flatten().find(|status| status.prefix == self.prefix);
        let Some(status) = own.filter(|status| !status.is_counting) else { return };
        self.is_counted = true;

        let bytes: usize = self.keys.iter().map(|(key, value)| key.len() + value.len()).sum();
        if (status.keys, status.bytes) != (self.keys.len() as u64, bytes as u64) {
            self.world
                .fail("quota", format!("{status:?} of {} keys, {bytes} bytes", self.keys.len()));
        }
    }

    /// Returns a lower bound for the cost of `op`.
    fn least_cost(&self, op: &Op) -> u64 {
        match op {
            Op::Get { key } => returned_cost(self.keys[key].len()),
            Op::DeleteRange { range } => {
                let keys = self.keys.keys().filter(|key| range.contains(key));
                keys.map(|key| 4 * (ROW_COST + key.len() as u64)).sum()
            }
            _ => 0,
        }
    }

    /// Returns an upper bound for the cost of `op`.
    fn most_cost(&self, op: &Op) -> u64 {
        let row_bytes = 64 + Sizes::current().inline_value_bytes_max;
        let cost = |key: &Bytes, value: &Bytes| {
            6 * ROW_COST + (10 * key.len() + 4 * row_bytes + 5 * value.len()) as u64
        };

        match op {
            Op::Put { key, value } => cost(key, value),
            Op::Get { key } | Op::PutLeased { key, .. } => cost(key, &self.keys[key]),
            // A range, which reads no values.
            _ => self.keys.keys().map(|key| cost(key, &Bytes::new())).sum(),
        }
    }

    async fn delete_in_steps(&mut self, round: u64, group: String) {
        // A rejected transaction may still be on its way, and cost less once these keys are gone.
        self.commit(Vec::new()).await;

        let range = KeyRange::prefix(group);
        let delete = |store: Store| {
            let store = store.as_user(&*self.user).with_idempotency_key(round.to_string());
            let range = range.clone();
            async move { store?.delete_range_in_steps(range).await }
        };

        self.world.until_answered(&mut self.rng, delete).await;
        self.keys.retain(|key, _| !range.contains(key));
    }

    /// Adds a role whose permissions may be too large, and checks that any replica has it exactly
    /// if it was accepted.
    async fn set_role(&mut self, round: u64) {
        let name = format!("{}-{round}", self.user);
        let bytes_max = WRITE_BYTES_MAX.min(Sizes::current().command_bytes_max * 9 / 8);
        let count = 1 + self.rng.below(bytes_max as u64 / 100);
        let permission = |number| Permission::Read(KeyRange::prefix(format!("{number:049}")));
        let permissions = (0..count).map(permission).collect();

        let edit = Edit::SetRole { name: name.clone(), permissions };
        let set = |cluster: Cluster| {
            let edit = edit.clone();
            async move { unless_over_limit(cluster.edit_access(edit).await) }
        };
        let answer = self.world.until_answered_by_cluster(&mut self.rng, set).await;
        let Some(is_applied) = answer else { return };

        let read = |cluster: Cluster| async move {
            cluster.store().snapshot().await?;
            cluster.access()
        };
        let access = self.world.until_answered_by_cluster(&mut self.rng, read).await;
        if access.is_some_and(|access| access.roles.contains_key(&name) != is_applied) {
            self.world.fail("access", format!("role {name} was accepted: {is_applied}"));
        }
    }

    /// Raises the fence as a remote client would, which sends one request of its session to any
    /// replicas.
    async fn add_in_client_session(&mut self) {
        let session = SessionId::of_client(self.rng.next_u64());
        let open = |cluster: Cluster| async move {
            cluster.open_session(session, Author::Trusted, None).await
        };
        self.world.until_answered_by_cluster(&mut self.rng, open).await;

        let txn = Txn { then: vec![Op::add(&self.fence, 1)], ..Txn::default() };
        let write = |cluster: Cluster| {
            let request = WriteRequest {
                write: Write::Txn(txn.clone()),
                user: Some(self.user.as_str().into()),
                address: None,
                idempotency_key: None,
                id: Some(RequestId { session, sequence: 1, lowest_unacknowledged: 1 }),
                turn: None,
                timeout: cluster.request_timeout(),
            };
            async move { cluster.write(request, Authorization::TRUSTED).await }
        };

        // If it is applied twice, the fence rejects all later transactions, and a check misses
        // their keys.
        self.world.until_answered_by_cluster(&mut self.rng, write).await;
        self.applied += 1;
    }

    /// Checks its keys, and their history since the last check.
    async fn check(&mut self) {
        let read = |store: Store| {
            let prefix = self.prefix.clone();
            async move { observe(store.snapshot().await?, prefix).await }
        };
        let Some(now) = self.world.until_answered(&mut self.rng, read).await else { return };
        self.expect("now", &now.keys, &self.keys);
        self.check_usage().await;

        if let Some(before) = self.last_check.replace(now.clone()) {
            self.check_history(&before, &now).await;
        }

        if self.world.plan.history_is_short && self.rng.once_in(4) {
            let compact =
                |store: Store| async move { unless_compacted(store.compact(now.revision).await) };
            self.world.until_answered(&mut self.rng, compact).await;
        }
    }

    async fn check_history(&mut self, before: &Observed, now: &Observed) {
        let read = |store: Store| {
            let prefix = self.prefix.clone();
            let revision = before.revision;
            let reading = async move { observe(store.snapshot_at(revision).await?, prefix).await };
            async move { unless_compacted(reading.await) }
        };
        if let Some(Some(found)) = self.world.until_answered(&mut self.rng, read).await {
            self.expect("at an old revision", &found.keys, &before.keys);
        }

        let watch = |store: Store| {
            let replaying = replay(store, self.prefix.clone(), before.clone(), now.revision);
            async move { unless_compacted(replaying.await).map(Option::flatten) }
        };
        if let Some(Some(found)) = self.world.until_answered(&mut self.rng, watch).await {
            self.expect("according to a watch", &found, &now.keys);
        }
    }

    fn expect(&self, how: &str, found: &Keys, expected: &Keys) {
        if found != expected {
            let counts =
                format!("{} keys that are not the expected {}", found.len(), expected.len());
            self.world.fail("bulk", format!("{how}, {} has {counts}", self.prefix));
        }
    }
}

fn keep_value(key: Bytes) -> Op {
    Op::PutLeased { key, value: None, lease: KeyLease::Keep }
}

/// Returns a nested transaction that visits each key of `group`.
fn compare_each(group: &str) -> Op {
    let end = KeyRange::prefix(group).end;
    let target = Target::Each { end, target: Box::new(Target::Version(0)) };
    let compare = Compare { key: group.to_owned().into(), target, relation: Relation::Greater };
    Op::txn(Txn { when: vec![compare], ..Txn::default() })
}

/// Returns whether a write was applied, or the error after which it must be repeated.
fn unless_over_limit<T>(result: Result<T, Error>) -> Result<bool, Error> {
    match result {
        Ok(_) => Ok(true),
        Err(Error::TooCostly { .. } | Error::TooLarge { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

fn unless_compacted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Compacted { .. }) => Ok(None),
        result => result.map(Some),
    }
}

async fn observe(snapshot: Snapshot, prefix: String) -> Result<Observed, Error> {
    let found = snapshot.prefix(&prefix).stream().await?;
    let keys: Keys = found.map_ok(|found| (found.key, found.value)).try_collect().await?;

    let counted = snapshot.prefix(&prefix).count().await?;
    assert_eq!(counted.count, keys.len() as u64, "the count of {prefix} is wrong");
    Ok(Observed { revision: snapshot.revision(), keys })
}

/// Applies the events of a watch to the keys of `start`, up to `end`. Returns `None` after a resync.
async fn replay(
    store: Store,
    prefix: String,
    start: Observed,
    end: Revision,
) -> Result<Option<Keys>, Error> {
    let Observed { mut revision, mut keys } = start;
    let watch = store.prefix(prefix).watch().from(revision.next()).with_previous();
    let mut events = watch.progress_interval(PROGRESS).start().await?;

    while revision < end {
        match events.try_next().await?.ok_or(Error::ShutDown)? {
            WatchEvent::Resync { .. } => return Ok(None),
            WatchEvent::Progress(reached) => revision = reached,
            WatchEvent::Batch { revision: reached, changes, .. } => {
                revision = reached;
                for change in changes {
                    replay_change(&mut keys, change);
                }
            }
        }
    }
    Ok(Some(keys))
}

fn replay_change(keys: &mut Keys, change: WatchChange) {
    let (replaced, previous) = match change {
        WatchChange::Put { key_value, previous } => {
            (keys.insert(key_value.key, key_value.value), previous)
        }
        WatchChange::Delete { key, previous, .. } => (keys.remove(&key), previous),
    };

    if let Some(previous) = previous {
        assert_eq!(Some(previous.value), replaced, "a watch has the wrong previous value");
    }
}

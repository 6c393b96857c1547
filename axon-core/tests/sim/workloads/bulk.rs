//! Clients whose writes reach the limits: many keys, long keys, large values, kept values, range
//! deletes and large roles.
//!
//! Each is a user with keys of its own, and keeps a model of them. The store must match that model,
//! now and in its history. A write is applied completely and once; or it is too large, too costly
//! or over the quota, and changes nothing.
//!
//! A *late attempt* is one that has failed or timed out for its client, and is still applied after
//! the client has moved on. To keep it from changing keys behind the model, each transaction
//! compares and increments a counter of its client: the *fence*.

use crate::random::one_of;
use crate::simulation::Simulation;
use axon_core::access::{Author, Authorization, Edit, Permission};
use axon_core::internals::Rng;
use axon_core::internals::machine::meter::{ROW_COST, returned_cost};
use axon_core::internals::sizes::Sizes;
use axon_core::serve::{
    RawCompare, RawExpiry, RawOp, RequestId, SessionId, Target, Txn, Write, WriteRequest,
};
use axon_core::settings::{Change, Quota};
use axon_core::{
    Cluster, Error, KeyRange, Rejection, Relation, Revision, Snapshot, Store, WatchChange,
    WatchEvent,
};
use bytes::Bytes;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The keys of a client are in this many groups, which are deleted as a whole.
const GROUPS: u64 = 3;
const GROUP_KEYS: u64 = 100;
/// No write is larger than this, so writes reach the limits only if the plan has shrunk those.
const WRITE_BYTES_MAX: usize = 80 << 10;
/// How often an idle watch reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

type Keys = BTreeMap<Bytes, Bytes>;

/// The keys of a client at a revision.
#[derive(Clone)]
struct ObservedKeys {
    revision: Revision,
    keys: Keys,
}

/// The final response to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    Applied,
    /// Too large or too costly.
    OverLimit,
    OverQuota,
}

pub struct BulkClient {
    sim: Arc<Simulation>,
    rng: Rng,
    user: String,
    prefix: String,
    /// The key that counts its transactions. Each transaction compares it, so that a late attempt
    /// is not applied.
    fence: String,
    /// The number of its transactions that were applied, which is the version of the fence.
    applied: u64,
    /// The model: what the store must have below `prefix`.
    keys: Keys,
    last_check: Option<ObservedKeys>,
    /// The most keys that its quota allows, once it has one.
    keys_max: Option<u64>,
    /// Whether the quota is known to have counted the keys that are older than it.
    is_counted: bool,
}

impl BulkClient {
    pub fn new(sim: Arc<Simulation>, number: u64, rng: Rng) -> Self {
        Self {
            sim,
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

    pub async fn run(mut self) {
        let mut round = 0;
        while !self.sim.is_ending() {
            round += 1;
            let group = format!("{}{}/", self.prefix, self.rng.below(GROUPS));

            match self.rng.below(12) {
                0 => self.delete_in_batches(round, group).await,
                1 => self.commit(vec![RawOp::delete_range(KeyRange::prefix(group))]).await,
                2 => self.commit(vec![RawOp::delete_range(KeyRange::prefix(&self.prefix))]).await,
                3 => self.commit(self.each_key_of(&group, keep_value)).await,
                4 => self.commit(self.each_key_of(&group, RawOp::get)).await,
                5 => self.commit(vec![compare_each(&group)]).await,
                6 => self.set_role(round).await,
                7 => self.add_in_client_session().await,
                8 if self.keys_max.is_none() => self.set_quota().await,
                _ => {
                    let puts = self.random_puts(round, &group);
                    self.commit(puts).await;
                }
            }

            if self.rng.once_in(3) {
                self.check().await;
            }
        }
        self.check().await;
    }

    /// Returns `op` for each existing key of `group`.
    fn each_key_of(&self, group: &str, op: fn(Bytes) -> RawOp) -> Vec<RawOp> {
        self.keys.keys().filter(|key| key.starts_with(group.as_bytes())).cloned().map(op).collect()
    }

    /// Returns puts of anything from one value that is too large, to many values around the largest
    /// size that is stored inline.
    fn random_puts(&mut self, round: u64, group: &str) -> Vec<RawOp> {
        let many = 1 + self.rng.below(GROUP_KEYS);
        let count = one_of(&mut self.rng, &[1, 3, many]);
        let bytes_max = if self.rng.once_in(2) {
            write_bytes_max() / count
        } else {
            2 * Sizes::current().inline_value_bytes_max as u64
        };

        let key_bytes = if self.rng.once_in(4) { 100 } else { 2 };
        let first = self.rng.below(GROUP_KEYS - count + 1);
        let value_bytes = self.rng.below(bytes_max + 1) as usize;

        let put = |number| {
            let mut value = format!("v{round}-{number}.").into_bytes();
            value.resize(value_bytes, b'x');
            RawOp::put(format!("{group}{number:0key_bytes$}"), value)
        };
        (first..first + count).map(put).collect()
    }

    /// Commits `ops` in one transaction, checks its outcome, and updates the model.
    async fn commit(&mut self, ops: Vec<RawOp>) {
        let unchanged = RawCompare::version(self.fence.clone(), Relation::Equal, self.applied);
        let mut then = ops.clone();
        then.push(RawOp::Add { key: self.fence.clone().into(), amount: 1 });
        let txn = Txn { when: vec![unchanged], then, or_else: Vec::new() };

        // If the compare fails, an earlier attempt was applied.
        let commit = |store: Store| {
            let txn = store.as_user(&*self.user).raw_txn(txn.clone());
            async move {
                match txn.commit().await {
                    Err(Error::Rejected(Rejection::QuotaExceeded { .. })) => {
                        Ok(WriteOutcome::OverQuota)
                    }
                    result => applied_or_over_limit(result),
                }
            }
        };
        let Some(outcome) = self.sim.retry(&mut self.rng, commit).await else { return };

        self.check_quota(&ops, outcome);
        if outcome != WriteOutcome::OverQuota {
            self.check_cost(&ops, outcome);
        }
        if outcome == WriteOutcome::Applied {
            self.apply_to_model(ops);
        }
    }

    fn apply_to_model(&mut self, ops: Vec<RawOp>) {
        self.applied += 1;
        for op in ops {
            match op {
                RawOp::Put { key, value } => drop(self.keys.insert(key, value)),
                RawOp::DeleteRange { range } => self.keys.retain(|key, _| !range.contains(key)),
                _ => {}
            }
        }
    }

    /// Checks that the quota has rejected `ops` only if they exceed it, and always if they do and
    /// it has counted all keys.
    fn check_quota(&self, ops: &[RawOp], outcome: WriteOutcome) {
        let exceeds_quota = self.exceeds_quota(ops);
        let is_wrong = match outcome {
            WriteOutcome::Applied => exceeds_quota && self.is_counted,
            WriteOutcome::OverLimit => false,
            WriteOutcome::OverQuota => !exceeds_quota,
        };

        if is_wrong {
            self.sim.fail("quota", format!("{}: {outcome:?} by {:?}", self.user, self.keys_max));
        }
    }

    /// Checks the meter's decision against a lower and an upper bound for the cost of `ops`.
    fn check_cost(&self, ops: &[RawOp], outcome: WriteOutcome) {
        let is_applied = outcome == WriteOutcome::Applied;
        let least: u64 = ops.iter().map(|op| self.least_cost(op)).sum();
        let most = 20 * ROW_COST + ops.iter().map(|op| self.most_cost(op)).sum::<u64>();

        let text = format!("{}: cost {least} to {most}, applied: {is_applied}", self.user);
        self.sim.trace.note(&text);

        let cost_max = Sizes::current().cost_max;
        let is_wrong = if is_applied { least > cost_max } else { most <= cost_max };
        if is_wrong {
            self.sim.fail("meter", text);
        }
    }

    /// Returns whether `ops` add keys, and leave more than the quota allows.
    fn exceeds_quota(&self, ops: &[RawOp]) -> bool {
        let is_new =
            |op: &&RawOp| matches!(op, RawOp::Put { key, .. } if !self.keys.contains_key(key));
        let added = ops.iter().filter(is_new).count();
        added > 0 && self.keys_max.is_some_and(|max| (self.keys.len() + added) as u64 > max)
    }

    /// Gives its keys a quota. Each client does so only once, so a late attempt cannot overwrite a
    /// newer quota.
    async fn set_quota(&mut self) {
        let keys_max = self.rng.below(GROUPS * GROUP_KEYS / 2);
        let quota = Quota::new(None, Some(keys_max));
        let change = Change::SetQuota { prefix: self.prefix.clone().into(), quota };

        let set = |cluster: Cluster| {
            let change = change.clone();
            async move { cluster.change_settings([change]).await }
        };
        self.sim.retry_on_cluster(&mut self.rng, set).await;
        self.keys_max = Some(keys_max);
    }

    /// Checks the usage that its quota reports against the model, once the quota has counted it.
    async fn check_usage(&mut self) {
        let read = |cluster: Cluster| async move {
            // A linearizable read, so that this replica has applied all earlier writes.
            cluster.store().snapshot().await?;
            cluster.quotas()
        };
        let quotas = self.sim.retry_on_cluster(&mut self.rng, read).await;

        let own = quotas.into_iter().flatten().find(|status| status.prefix == self.prefix);
        let Some(status) = own.filter(|status| !status.is_counting) else { return };
        self.is_counted = true;

        let keys = self.keys.len();
        let bytes: usize = self.keys.iter().map(|(key, value)| key.len() + value.len()).sum();
        if status.keys != keys as u64 || status.bytes != bytes as u64 {
            self.sim.fail("quota", format!("{status:?} of {keys} keys, {bytes} bytes"));
        }
    }

    /// Returns a lower bound for the cost of `op`.
    fn least_cost(&self, op: &RawOp) -> u64 {
        match op {
            RawOp::Get { key } => returned_cost(self.keys[key].len()),
            RawOp::DeleteRange { range } => {
                let keys = self.keys.keys().filter(|key| range.contains(key));
                keys.map(|key| 4 * (ROW_COST + key.len() as u64)).sum()
            }
            _ => 0,
        }
    }

    /// Returns an upper bound for the cost of `op`.
    fn most_cost(&self, op: &RawOp) -> u64 {
        let row_bytes = 64 + Sizes::current().inline_value_bytes_max;
        let cost = |key: &Bytes, value: &Bytes| {
            6 * ROW_COST + (10 * key.len() + 4 * row_bytes + 5 * value.len()) as u64
        };

        match op {
            RawOp::Put { key, value } => cost(key, value),
            RawOp::Get { key } | RawOp::PutExpiring { key, .. } => cost(key, &self.keys[key]),
            // A range, which reads no values.
            _ => self.keys.keys().map(|key| cost(key, &Bytes::new())).sum(),
        }
    }

    async fn delete_in_batches(&mut self, round: u64, group: String) {
        // An attempt of a transaction that was rejected as too costly may still be in flight. Once
        // these keys are gone it could be cheap enough to pass, and the model would miss it. So
        // first raise the fence, with an empty transaction.
        self.commit(Vec::new()).await;

        let range = KeyRange::prefix(group);
        let delete = |store: Store| {
            let store = store.as_user(&*self.user).with_idempotency_key(round.to_string());
            let range = range.clone();
            async move { store?.delete_range_in_batches(range).await }
        };

        self.sim.retry(&mut self.rng, delete).await;
        self.keys.retain(|key, _| !range.contains(key));
    }

    /// Adds a role whose permissions may be too large, and checks that it exists if and only if
    /// it was accepted.
    async fn set_role(&mut self, round: u64) {
        let name = format!("{}-{round}", self.user);
        let count = 1 + self.rng.below(write_bytes_max() / 100);
        let permission = |number| Permission::Read(KeyRange::prefix(format!("{number:049}")));
        let permissions = (0..count).map(permission).collect();

        let edit = Edit::SetRole { name: name.clone(), permissions };
        let set = |cluster: Cluster| {
            let edit = edit.clone();
            async move { applied_or_over_limit(cluster.edit_access(edit).await) }
        };
        let Some(outcome) = self.sim.retry_on_cluster(&mut self.rng, set).await else { return };
        let is_applied = outcome == WriteOutcome::Applied;

        let read = |cluster: Cluster| async move {
            // A linearizable read, so that this replica has applied all earlier writes.
            cluster.store().snapshot().await?;
            cluster.access()
        };
        let access = self.sim.retry_on_cluster(&mut self.rng, read).await;
        if access.is_some_and(|access| access.roles.contains_key(&name) != is_applied) {
            self.sim.fail("access", format!("role {name} was accepted: {is_applied}"));
        }
    }

    /// Raises the fence as a remote client would: in a session, whose one request is retried on
    /// random replicas.
    async fn add_in_client_session(&mut self) {
        let session = SessionId::of_client(self.rng.next_u64());
        let open = |cluster: Cluster| async move {
            cluster.open_session(session, Author::Trusted, None).await
        };
        self.sim.retry_on_cluster(&mut self.rng, open).await;

        let txn = Txn { then: vec![RawOp::add(&self.fence, 1)], ..Txn::default() };
        let write = |cluster: Cluster| {
            let request = WriteRequest {
                write: Write::Txn(txn.clone()),
                user: Some(self.user.as_str().into()),
                address: None,
                idempotency_key: None,
                id: Some(RequestId { session, sequence: 1, lowest_unacknowledged: 1 }),
                lock_id: None,
                service_version: None,
                is_lenient: false,
                timeout: cluster.request_timeout(),
            };
            async move { cluster.write(request, Authorization::TRUSTED).await }
        };

        // If the request is applied twice, the fence rejects all later transactions, and the next
        // check finds their keys missing.
        Box::pin(self.sim.retry_on_cluster(&mut self.rng, write)).await;
        self.applied += 1;
    }

    /// Checks its keys, and their history since the last check.
    async fn check(&mut self) {
        let read = |store: Store| {
            let prefix = self.prefix.clone();
            async move { observe(store.snapshot().await?, prefix).await }
        };
        let Some(now) = self.sim.retry(&mut self.rng, read).await else { return };
        self.check_equal("now", &now.keys, &self.keys);
        self.check_usage().await;

        if let Some(before) = self.last_check.replace(now.clone()) {
            self.check_history(&before, &now).await;
        }

        if self.sim.plan.history_is_short && self.rng.once_in(4) {
            let compact =
                |store: Store| async move { unless_compacted(store.compact(now.revision).await) };
            self.sim.retry(&mut self.rng, compact).await;
        }
    }

    /// Checks a read at the revision of `before`, and that a watch leads from there to `now`.
    async fn check_history(&mut self, before: &ObservedKeys, now: &ObservedKeys) {
        let read = |store: Store| {
            let prefix = self.prefix.clone();
            let revision = before.revision;
            let reading = async move { observe(store.snapshot_at(revision).await?, prefix).await };
            async move { unless_compacted(reading.await) }
        };
        if let Some(Some(found)) = self.sim.retry(&mut self.rng, read).await {
            self.check_equal("at an old revision", &found.keys, &before.keys);
        }

        let watch = |store: Store| {
            let replaying = replay(store, self.prefix.clone(), before.clone(), now.revision);
            async move { unless_compacted(replaying.await).map(Option::flatten) }
        };
        if let Some(Some(found)) = self.sim.retry(&mut self.rng, watch).await {
            self.check_equal("according to a watch", &found, &now.keys);
        }
    }

    fn check_equal(&self, how: &str, found: &Keys, expected: &Keys) {
        if found != expected {
            let counts =
                format!("{} keys that are not the expected {}", found.len(), expected.len());
            self.sim.fail("bulk", format!("{how}, {} has {counts}", self.prefix));
        }
    }
}

/// Returns the size up to which writes are generated: an eighth more than the largest command.
fn write_bytes_max() -> u64 {
    WRITE_BYTES_MAX.min(Sizes::current().command_bytes_max * 9 / 8) as u64
}

/// Returns a put that creates a new version of `key` with the same value.
fn keep_value(key: Bytes) -> RawOp {
    RawOp::PutExpiring { key, value: None, expiry: RawExpiry::Keep }
}

/// Returns a nested transaction that visits each key of `group`.
fn compare_each(group: &str) -> RawOp {
    let end = KeyRange::prefix(group).end;
    let target = Target::Each { end, target: Box::new(Target::Version(0)) };
    let compare = RawCompare { key: group.to_owned().into(), target, relation: Relation::Greater };
    RawOp::txn(Txn { when: vec![compare], ..Txn::default() })
}

/// Returns the outcome of a write, or the error after which it must be retried.
fn applied_or_over_limit<T>(result: Result<T, Error>) -> Result<WriteOutcome, Error> {
    match result {
        Ok(_) => Ok(WriteOutcome::Applied),
        Err(Error::Rejected(Rejection::TooCostly { .. } | Rejection::TooLarge { .. })) => {
            Ok(WriteOutcome::OverLimit)
        }
        Err(error) => Err(error),
    }
}

/// Turns [`Error::Compacted`] into `None`, so that it is not retried.
fn unless_compacted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Compacted { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Reads the keys below `prefix`, and checks that a count agrees.
async fn observe(snapshot: Snapshot, prefix: String) -> Result<ObservedKeys, Error> {
    let found = snapshot.prefix(&prefix).stream().await?;
    let keys: Keys = found.map_ok(|found| (found.key, found.value)).try_collect().await?;

    let counted = snapshot.prefix(&prefix).count().await?;
    assert_eq!(counted.count, keys.len() as u64, "the count of {prefix} is wrong");
    Ok(ObservedKeys { revision: snapshot.revision(), keys })
}

/// Applies the events of a watch to the keys of `start`, up to `end`. Returns `None` after a
/// resync.
async fn replay(
    store: Store,
    prefix: String,
    start: ObservedKeys,
    end: Revision,
) -> Result<Option<Keys>, Error> {
    let ObservedKeys { mut revision, mut keys } = start;
    let watch = store.prefix(prefix).watch().from(revision.next()).with_previous();
    let mut events = watch.progress_interval(PROGRESS_INTERVAL).start().await?;

    while revision < end {
        match events.try_next().await?.ok_or(Error::ShutDown)? {
            WatchEvent::Resync { .. } => return Ok(None),
            WatchEvent::Progress { revision: reached, .. } => revision = reached,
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
        WatchChange::Put { key_value, previous, .. } => {
            (keys.insert(key_value.key, key_value.value), previous)
        }
        WatchChange::Delete { key, previous, .. } => (keys.remove(&key), previous),
    };

    if let Some(previous) = previous {
        assert_eq!(Some(previous.value), replaced, "a watch has the wrong previous value");
    }
}

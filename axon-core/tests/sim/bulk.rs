//! Clients whose writes meet the limits: many keys, long keys, large values, kept values and range deletes.
//!
//! Each has keys of its own, and knows exactly what they must be. A write is applied completely, or it is
//! too large or too costly and changes nothing.

use crate::world::World;
use axon_core::internals::Rng;
use axon_core::internals::sizes::Sizes;
use axon_core::{Compare, Error, KeyLease, KeyRange, Op, Relation, Store};
use bytes::Bytes;
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The keys of a client are in this many groups, which are deleted as a whole.
const GROUPS: u64 = 3;
const GROUP_KEYS: u64 = 100;
/// Writes are no larger, so they meet the limits only if those have shrunk.
const WRITE_BYTES_MAX: usize = 80 << 10;

type Keys = BTreeMap<Bytes, Bytes>;

pub struct BulkWriter {
    world: Arc<World>,
    rng: Rng,
    prefix: String,
    /// The key that has the number of its last transaction. It keeps late attempts from being applied.
    fence: String,
    last_applied: Option<String>,
    keys: Keys,
}

impl BulkWriter {
    pub fn new(world: Arc<World>, number: u64, rng: Rng) -> Self {
        let prefix = format!("bulk/{number}/");
        let fence = format!("fence/{number}");
        Self { world, rng, prefix, fence, last_applied: None, keys: Keys::new() }
    }

    pub async fn run(mut self, stop: Arc<AtomicBool>) {
        let mut round = 0;
        while !stop.load(Ordering::Relaxed) && !self.world.has_failed() {
            round += 1;
            let group = format!("{}{}/", self.prefix, self.rng.below(GROUPS));

            match self.rng.below(9) {
                0 => self.delete_in_steps(round, group).await,
                1 => self.commit(round, vec![Op::delete_range(KeyRange::prefix(group))]).await,
                2 => {
                    self.commit(round, vec![Op::delete_range(KeyRange::prefix(&self.prefix))])
                        .await;
                }
                3 => self.commit(round, self.each_key_of(&group, keep_value)).await,
                4 => self.commit(round, self.each_key_of(&group, Op::get)).await,
                _ => {
                    let puts = self.puts(round, &group);
                    self.commit(round, puts).await;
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

    async fn commit(&mut self, round: u64, ops: Vec<Op>) {
        let fence = self.fence.clone();
        let unchanged = match self.last_applied.clone() {
            Some(last) => Compare::value(fence.clone(), Relation::Equal, last),
            None => Compare::absent(fence.clone()),
        };
        let mut then = ops.clone();
        then.push(Op::put(fence, round.to_string()));

        // If the compare fails, an earlier attempt was applied.
        let commit = |store: Store| {
            let txn = store.txn().when([unchanged.clone()]).then(then.clone());
            async move {
                match txn.commit().await {
                    Err(error @ (Error::TooCostly { .. } | Error::TooLarge { .. })) => {
                        Ok(Err(error))
                    }
                    result => result.map(|_| Ok(())),
                }
            }
        };
        let Some(answer) = self.world.until_answered(&mut self.rng, commit).await else { return };
        self.world.trace.note(format!(
            "{} #{round}, {} operations: {answer:?}",
            self.prefix,
            ops.len()
        ));
        if answer.is_err() {
            return;
        }

        self.last_applied = Some(round.to_string());
        for op in ops {
            match op {
                Op::Put { key, value } => drop(self.keys.insert(key, value)),
                Op::DeleteRange { range } => self.keys.retain(|key, _| !range.contains(key)),
                _ => {}
            }
        }
    }

    async fn delete_in_steps(&mut self, round: u64, group: String) {
        // A rejected transaction may still be on its way, and cost less once these keys are gone.
        self.commit(round, Vec::new()).await;

        let range = KeyRange::prefix(group);
        let id = format!("{}{round}", self.prefix);
        let delete = |store: Store| {
            let store = store.with_idempotency_key(id.clone());
            let range = range.clone();
            async move { store?.delete_range_in_steps(range).await }
        };

        self.world.until_answered(&mut self.rng, delete).await;
        self.keys.retain(|key, _| !range.contains(key));
    }

    async fn check(&mut self) {
        let prefix = self.prefix.clone();
        let read = |store: Store| {
            let query = store.prefix(prefix.clone());
            async move {
                query.stream().await?.map_ok(|found| (found.key, found.value)).try_collect().await
            }
        };

        let Some(found): Option<Keys> = self.world.until_answered(&mut self.rng, read).await else {
            return;
        };
        if found != self.keys {
            let text = format!(
                "{prefix} has {} keys that are not the expected {}",
                found.len(),
                self.keys.len()
            );
            self.world.fail("bulk", text);
        }
    }
}

fn keep_value(key: Bytes) -> Op {
    Op::PutLeased { key, value: None, lease: KeyLease::Keep }
}

//! Clients of the key-value API. Each sends one request at a time to a random replica, and records
//! the request and its outcome for the linearizability checker.
//!
//! An acknowledged write is read back immediately on another replica. Otherwise a store that loses
//! or hides writes only for a moment would pass. Some writes are repeated under one idempotency
//! key, whether they were answered or not.

use crate::random::{choose, millis_between, one_of};
use crate::recorder::Recorder;
use crate::simulation::{Instance, Simulation};
use axon_core::internals::Rng;
use axon_core::internals::sizes::Sizes;
use axon_core::{Compare, Error, Expect, KeyRange, Op, Relation, Revision, Store};
use axon_testkit::history::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, KeyCondition, KeyInterval, KnownFields,
    Operand, RangeItem, TxnStep,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The prefix of all keys that the clients write.
pub const PREFIX: &str = "k/";

/// How long a client waits beyond the store's own deadline.
const EXTRA_WAIT: Duration = Duration::from_secs(3);
/// How much longer a client may pause after a step in which no operation was acknowledged.
const BACK_OFF: Duration = Duration::from_millis(150);
/// How often a request is sent under one idempotency key, at most.
const ATTEMPTS_MAX: u64 = 4;
/// The size of the largest value.
const LARGE_BYTES: usize = 3_000;

/// Returns one of the keys that the clients write.
pub fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number}").into()
}

pub struct KvClient {
    sim: Arc<Simulation>,
    recorder: Recorder,
    number: u64,
    rng: Rng,
    /// The number of acknowledged operations of all clients.
    acknowledged: Arc<AtomicU64>,
    /// The last revision that this client has read for each key, for conditions.
    mod_revisions: BTreeMap<Bytes, Revision>,
    sequence: u64,
}

impl KvClient {
    pub fn new(
        sim: Arc<Simulation>,
        recorder: Recorder,
        number: u64,
        rng: Rng,
        acknowledged: Arc<AtomicU64>,
    ) -> Self {
        Self {
            sim,
            recorder,
            number,
            rng,
            acknowledged,
            mod_revisions: BTreeMap::new(),
            sequence: 0,
        }
    }

    pub async fn run(mut self) {
        while !self.sim.is_ending() {
            let acknowledged_before = self.acknowledged.load(Ordering::Relaxed);
            Box::pin(self.step()).await;

            let mut pause_max = self.sim.plan.think_max;
            if self.acknowledged.load(Ordering::Relaxed) == acknowledged_before {
                pause_max += BACK_OFF;
            }
            let pause = millis_between(&mut self.rng, 0, pause_max.as_millis() as u64);
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns a new number, which makes a value or an idempotency key unique.
    pub fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Sends one random request, and reads its key back if it is a write.
    async fn step(&mut self) {
        let Some(instance) = self.sim.random_instance(&mut self.rng) else { return };
        let action = self.random_action();

        let is_write = !matches!(action, ClientAction::Get { .. } | ClientAction::Range { .. });
        if is_write && self.rng.once_in(4) {
            return self.execute_idempotently(instance, action).await;
        }

        let is_acknowledged = self.succeeds(&instance, action.clone()).await;
        if is_write && is_acknowledged {
            self.read_back(instance.number, &action).await;
        }
    }

    /// Sends a write under one idempotency key until it is acknowledged, and sometimes again after
    /// that.
    async fn execute_idempotently(&mut self, mut instance: Instance, action: ClientAction) {
        let sequence = self.next_sequence();
        let id = format!("c{}-{sequence}", self.number);

        for _ in 0..ATTEMPTS_MAX {
            let outcome = self.execute(&instance, Some(&id), action.clone()).await;
            let repeats_anyway = self.rng.once_in(3);
            if matches!(outcome, ClientOutcome::Ok(_)) && !repeats_anyway {
                self.read_back(instance.number, &action).await;
                return;
            }

            let Some(next) = self.sim.random_instance(&mut self.rng) else { return };
            instance = next;
        }
    }

    /// Reads a written key, on another replica if there is one.
    async fn read_back(&mut self, wrote_on: u64, action: &ClientAction) {
        let key = match action {
            ClientAction::Put { key, .. } | ClientAction::Delete { key } => key,
            ClientAction::PutIf { when, .. } | ClientAction::DeleteIf { when } => &when.key,
            ClientAction::Txn { when, then, .. } => {
                then.first().map_or_else(|| &when[0].key, |step| step.key())
            }
            ClientAction::Get { .. } | ClientAction::Range { .. } => return,
        };
        let key = key.clone();

        if let Some(other) = self.instance_other_than(wrote_on) {
            self.execute(&other, None, ClientAction::Get { key }).await;
        }
    }

    /// Returns a random running replica, which is not `avoided` if there is another one.
    fn instance_other_than(&mut self, avoided: u64) -> Option<Instance> {
        let mut instances = self.sim.running();
        if instances.iter().any(|instance| instance.number != avoided) {
            instances.retain(|instance| instance.number != avoided);
        }
        choose(&mut self.rng, instances)
    }

    /// Sends a request once and reports whether it succeeded.
    pub async fn succeeds(&mut self, instance: &Instance, action: ClientAction) -> bool {
        matches!(self.execute(instance, None, action).await, ClientOutcome::Ok(_))
    }

    /// Sends a request once, under the idempotency key `id` if there is one, and records it.
    async fn execute(
        &mut self,
        instance: &Instance,
        id: Option<&str>,
        action: ClientAction,
    ) -> ClientOutcome {
        let operation = self.recorder.begin(self.number, id, action.clone());

        let store = instance.cluster.store();
        let store = match id {
            None => store,
            Some(id) => store.with_idempotency_key(id).expect("the id is short"),
        };
        let request = action.clone();
        let deadline = self.sim.plan.config.request_timeout + EXTRA_WAIT;
        let response = instance.run(deadline, async move { perform(&store, request).await }).await;

        let (outcome, details) = match response {
            None => (ClientOutcome::Unknown, "no answer".to_owned()),
            Some(Ok(answer)) => (ClientOutcome::Ok(answer), "done".to_owned()),
            Some(Err(error)) => (ClientOutcome::from(&error), error.to_string()),
        };
        if let ClientOutcome::Ok(answer) = &outcome {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            self.remember_revisions(&action, answer);
        }

        self.sim.trace.note(format!(
            "client {} on n{} #{} {} {}: {}, {details}",
            self.number,
            instance.number,
            operation.0,
            id.unwrap_or("-"),
            describe_action(&action),
            describe_outcome(&outcome),
        ));
        self.recorder.end(operation, outcome.clone());
        outcome
    }

    /// Remembers the revisions of the keys that a read has returned, for later conditions.
    fn remember_revisions(&mut self, action: &ClientAction, answer: &ClientResponse) {
        match (action, answer) {
            (ClientAction::Get { key }, ClientResponse::Got(FoundKey::Present(known))) => {
                self.remember(key, known);
            }
            (_, ClientResponse::Range { pairs, .. }) => {
                for RangeItem { key, known } in pairs {
                    self.remember(key, known);
                }
            }
            _ => {}
        }
    }

    fn remember(&mut self, key: &Bytes, known: &KnownFields) {
        if let Some(revision) = known.mod_revision {
            self.mod_revisions.insert(key.clone(), revision);
        }
    }
}

/// Generating requests.
impl KvClient {
    fn random_key(&mut self) -> Bytes {
        key(self.rng.below(self.sim.plan.keys))
    }

    /// Returns a unique value. Some are padded to either side of the largest size that is stored
    /// inline, or far beyond it.
    fn random_value(&mut self) -> Bytes {
        let sequence = self.next_sequence();
        let mut value = format!("v{}-{sequence}.", self.number).into_bytes();

        if self.rng.once_in(self.sim.plan.large_once_in) {
            let inline = Sizes::current().inline_value_bytes_max;
            value.resize(one_of(&mut self.rng, &[inline, inline + 1, LARGE_BYTES]), b'x');
        }
        value.into()
    }

    fn random_condition(&mut self) -> KeyCondition {
        let key = self.random_key();
        match self.rng.below(5) {
            0 => KeyCondition::absent(key),
            1 => KeyCondition::present(key),
            _ => {
                let revision = self.mod_revisions.get(&key).copied().unwrap_or(Revision(1));
                KeyCondition::mod_revision(key, revision)
            }
        }
    }

    fn random_action(&mut self) -> ClientAction {
        let span = || KeyInterval::from(KeyRange::prefix(PREFIX));
        match self.rng.below(20) {
            0..=5 => ClientAction::Put { key: self.random_key(), value: self.random_value() },
            6..=8 => ClientAction::Get { key: self.random_key() },
            9 => ClientAction::Delete { key: self.random_key() },
            10..=12 => {
                ClientAction::PutIf { when: self.random_condition(), value: self.random_value() }
            }
            13 => ClientAction::DeleteIf { when: self.random_condition() },
            14..=16 => self.random_transaction(),
            17 => {
                // A recent revision, which may have been compacted.
                let newest = self.mod_revisions.values().max().map_or(0, |revision| revision.0);
                let at = newest.saturating_sub(self.rng.below(40)).max(1);
                ClientAction::Range { span: span(), at: Some(Revision(at)) }
            }
            _ => ClientAction::Range { span: span(), at: None },
        }
    }

    /// Returns a transaction on two keys. Each branch changes a key at most once.
    fn random_transaction(&mut self) -> ClientAction {
        let keys = self.sim.plan.keys;
        let number = self.rng.below(keys);
        let distance = 1 + self.rng.below(3);
        let first = key(number);
        let second = key((number + distance) % keys);

        let when = vec![self.random_condition()];

        // A transaction that only reads does not go through the log.
        if self.rng.once_in(4) {
            let then = vec![TxnStep::get(first), TxnStep::get(second)];
            return ClientAction::Txn { when, or_else: then.clone(), then };
        }

        let mut then = vec![TxnStep::put(first.clone(), self.random_value())];
        if first != second {
            let step = match self.rng.below(3) {
                0 => TxnStep::get(second.clone()),
                1 => TxnStep::delete(second.clone()),
                _ => TxnStep::put(second.clone(), self.random_value()),
            };
            then.push(step);
        }

        let or_else = if self.rng.once_in(2) {
            vec![TxnStep::get(first), TxnStep::get(second)]
        } else {
            vec![TxnStep::put(second, self.random_value())]
        };
        ClientAction::Txn { when, then, or_else }
    }
}

/// Describes an action briefly, for the trace.
fn describe_action(action: &ClientAction) -> String {
    let show = |bytes: &Bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(16)]).into_owned();
    match action {
        ClientAction::Get { key } => format!("get {}", show(key)),
        ClientAction::Put { key, value } => format!("put {}={}", show(key), show(value)),
        ClientAction::Delete { key } => format!("delete {}", show(key)),
        ClientAction::PutIf { when, value } => format!("swap {}={}", show(&when.key), show(value)),
        ClientAction::DeleteIf { when } => format!("delete {} if", show(&when.key)),
        ClientAction::Txn { then, .. } => format!("txn {}", show(then[0].key())),
        ClientAction::Range { at, .. } => format!("range at {at:?}"),
    }
}

fn describe_outcome(outcome: &ClientOutcome) -> &'static str {
    match outcome {
        ClientOutcome::Ok(_) => "ok",
        ClientOutcome::Failed => "failed",
        ClientOutcome::Unknown => "unknown",
    }
}

/// Translates an action of the checker into a call of `store`, and the result back.
async fn perform(store: &Store, action: ClientAction) -> Result<ClientResponse, Error> {
    Ok(match action {
        ClientAction::Get { key } => store.get(key).await?.into(),
        ClientAction::Put { key, value } => store.put(key, value).await?.into(),
        ClientAction::Delete { key } => store.delete(key).await?.into(),
        ClientAction::PutIf { when, value } => {
            let key = when.key.clone();
            store.put_if(key, to_expect(&when), value).await?.into()
        }
        ClientAction::DeleteIf { when } => {
            let key = when.key.clone();
            store.delete_if(key, to_expect(&when)).await?.into()
        }
        ClientAction::Txn { when, then, or_else } => {
            let txn = store.txn().when(when.into_iter().map(to_compare));
            let txn = txn.then(then.into_iter().map(to_op)).or_else(or_else.into_iter().map(to_op));
            txn.commit().await?.into()
        }
        ClientAction::Range { at, .. } => {
            let query = match at {
                None => store.prefix(PREFIX).read_only(),
                Some(at) => store.prefix(PREFIX).at(at),
            };
            let page = query.limit(1_000).page().await?;
            let pairs = page.items.into_iter().map(RangeItem::from).collect();
            ClientResponse::Range { revision: Some(page.revision), pairs }
        }
    })
}

fn to_expect(when: &KeyCondition) -> Expect {
    match (&when.operand, when.relation) {
        (Operand::Version(0), Relation::Equal) => Expect::Absent,
        (Operand::Version(_), _) => Expect::Present,
        (Operand::ModRevision(revision), _) => Expect::ModRevision(*revision),
        (Operand::CreateRevision(_) | Operand::Value(_), _) => {
            unreachable!("no client generates such conditions")
        }
    }
}

fn to_compare(when: KeyCondition) -> Compare {
    let KeyCondition { key, operand, relation } = when;
    match operand {
        Operand::Version(version) => Compare::version(key, relation, version),
        Operand::CreateRevision(revision) => Compare::create_revision(key, relation, revision),
        Operand::ModRevision(revision) => Compare::mod_revision(key, relation, revision),
        Operand::Value(value) => Compare::value(key, relation, value),
    }
}

fn to_op(step: TxnStep) -> Op {
    match step {
        TxnStep::Get { key } => Op::get(key),
        TxnStep::Put { key, value } => Op::put(key, value),
        TxnStep::Delete { key } => Op::delete(key),
    }
}

//! Clients: each makes one request after the other, on replicas of its choice, and records requests and
//! answers.
//!
//! Every acknowledged write is read immediately on another replica: otherwise a store that loses or hides
//! writes only for a moment would pass. Some requests are sent again under the same id on another replica,
//! with or without an answer.

use crate::record::Record;
use crate::world::{Instance, World};
use axon_core::internals::Rng;
use axon_core::internals::sizes::Sizes;
use axon_core::{Compare, Error, Expect, KeyRange, Op, Relation, Revision, Store};
use axon_testkit::history::{
    Action, Answer, Condition, Found, Known, Operand, Outcome, Pair, Span, TxnStep,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a client waits beyond the store's own deadline.
const EXTRA_WAIT: Duration = Duration::from_secs(3);
/// The additional pause after a failure.
const BACK_OFF: Duration = Duration::from_millis(150);
/// How often a request is sent under one id, at most.
const ATTEMPTS_MAX: u64 = 4;
/// The size of the largest value.
const LARGE_BYTES: usize = 3_000;

pub struct Client {
    pub world: Arc<World>,
    pub record: Record,
    pub number: u64,
    pub rng: Rng,
    pub stop: Arc<AtomicBool>,
    /// Acknowledged operations of all clients.
    pub done: Arc<AtomicU64>,
    /// The last known revision of each key, for conditions.
    pub known: BTreeMap<Bytes, Revision>,
    pub sent: u64,
}

/// Returns a key that clients write; all of them have the same prefix.
pub fn key(number: u64) -> Bytes {
    format!("k/{number}").into()
}

impl Client {
    pub async fn run(mut self) {
        while !self.stop.load(Ordering::Relaxed) && !self.world.has_failed() {
            let before = self.done.load(Ordering::Relaxed);
            Box::pin(self.step()).await;
            let failed = self.done.load(Ordering::Relaxed) == before;
            let pause = self.world.plan.think_max + if failed { BACK_OFF } else { Duration::ZERO };
            let pause = self.rng.below(pause.as_millis() as u64 + 1);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn step(&mut self) {
        let Some(instance) = self.pick(None) else { return };
        let action = self.action();
        let writes = !matches!(action, Action::Get { .. } | Action::Range { .. });
        if writes && self.rng.once_in(4) {
            return self.execute_once(instance, action).await;
        }
        let number = instance.number;
        let outcome = self.execute(&instance, None, action.clone()).await;
        let done = matches!(outcome, Outcome::Ok(_));
        if writes && done {
            self.read_back(number, &action).await;
        }
    }

    /// Sends a request under one id until it is answered, and sometimes once more.
    async fn execute_once(&mut self, mut instance: Instance, action: Action) {
        self.sent += 1;
        let id = format!("c{}-{}", self.number, self.sent);
        for _ in 0..ATTEMPTS_MAX {
            let outcome = self.execute(&instance, Some(&id), action.clone()).await;
            let again = self.rng.once_in(3);
            if matches!(outcome, Outcome::Ok(_)) && !again {
                self.read_back(instance.number, &action).await;
                return;
            }
            let Some(next) = self.pick(None) else { return };
            instance = next;
        }
    }

    /// Reads a written key, on another replica if there is one.
    async fn read_back(&mut self, wrote_on: u64, action: &Action) {
        let key = match action {
            Action::Put { key, .. } | Action::Delete { key } => key,
            Action::PutIf { when, .. } | Action::DeleteIf { when } => &when.key,
            Action::Txn { when, then, .. } => {
                then.first().map_or_else(|| &when[0].key, |step| step.key())
            }
            Action::Get { .. } | Action::Range { .. } => return,
        };
        let key = key.clone();
        if let Some(other) = self.pick(Some(wrote_on)) {
            self.execute(&other, None, Action::Get { key }).await;
        }
    }

    /// Returns a running replica, other than `but` if possible.
    fn pick(&mut self, but: Option<u64>) -> Option<Instance> {
        let mut instances = self.world.running();
        if instances.iter().any(|instance| Some(instance.number) != but) {
            instances.retain(|instance| Some(instance.number) != but);
        }
        let count = instances.len() as u64;
        (count > 0).then(|| instances.swap_remove(self.rng.below(count) as usize))
    }

    /// Sends a request once and reports whether it succeeded.
    pub async fn succeeds(&mut self, instance: &Instance, action: Action) -> bool {
        matches!(self.execute(instance, None, action).await, Outcome::Ok(_))
    }

    async fn execute(&mut self, instance: &Instance, id: Option<&str>, action: Action) -> Outcome {
        let description = describe(&action);
        let requested = action.clone();
        let operation = self.record.begin(self.number, id, action.clone());
        let store = instance.cluster.store();
        let store = match id {
            None => store,
            Some(id) => store.with_idempotency_key(id).expect("the id is short"),
        };
        let deadline = self.world.plan.config.request_timeout + EXTRA_WAIT;
        let answer = instance.run(deadline, async move { perform(&store, action).await }).await;
        let (outcome, details) = match answer {
            None => (Outcome::Unknown, "no answer".to_owned()),
            Some(Ok(answer)) => (Outcome::Ok(answer), "done".to_owned()),
            Some(Err(error)) => (Outcome::from(&error), error.to_string()),
        };
        if let Outcome::Ok(answer) = &outcome {
            self.done.fetch_add(1, Ordering::Relaxed);
            self.remember(&requested, answer);
        }
        let id = id.unwrap_or("-");
        let result = match &outcome {
            Outcome::Ok(_) => "ok",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        };
        self.world.trace.note(format!(
            "client {} on n{} #{} {id} {description}: {result}, {details}",
            self.number, instance.number, operation.0
        ));
        self.record.end(operation, outcome.clone());
        outcome
    }

    /// Remembers the revisions of keys, for later conditions.
    fn remember(&mut self, requested: &Action, answer: &Answer) {
        let mut found = Vec::new();
        match (requested, answer) {
            (Action::Get { key }, Answer::Got(Found::Present(known))) => found.push((key, known)),
            (_, Answer::Range { pairs, .. }) => {
                found.extend(pairs.iter().map(|Pair { key, known }| (key, known)));
            }
            _ => {}
        }
        for (key, Known { mod_revision, .. }) in found {
            if let Some(revision) = mod_revision {
                self.known.insert(key.clone(), *revision);
            }
        }
    }

    fn key(&mut self) -> Bytes {
        key(self.rng.below(self.world.plan.keys))
    }

    fn value(&mut self) -> Bytes {
        self.sent += 1;
        let mut value = format!("v{}-{}.", self.number, self.sent).into_bytes();
        if self.rng.once_in(self.world.plan.large_once_in) {
            let inline = Sizes::current().inline_value_bytes_max;
            value.resize([inline, inline + 1, LARGE_BYTES][self.rng.below(3) as usize], b'x');
        }
        value.into()
    }

    fn condition(&mut self) -> Condition {
        let key = self.key();
        match self.rng.below(5) {
            0 => Condition::absent(key),
            1 => Condition::present(key),
            _ => {
                let revision = self.known.get(&key).copied().unwrap_or(Revision(1));
                Condition::mod_revision(key, revision)
            }
        }
    }

    fn action(&mut self) -> Action {
        let span = || Span::from(KeyRange::prefix("k/"));
        match self.rng.below(20) {
            0..=5 => Action::Put { key: self.key(), value: self.value() },
            6..=8 => Action::Get { key: self.key() },
            9 => Action::Delete { key: self.key() },
            10..=12 => Action::PutIf { when: self.condition(), value: self.value() },
            13 => Action::DeleteIf { when: self.condition() },
            14..=16 => self.transaction(),
            17 => {
                let newest = self.known.values().max().map_or(0, |revision| revision.0);
                let at = newest.saturating_sub(self.rng.below(40)).max(1);
                Action::Range { span: span(), at: Some(Revision(at)) }
            }
            _ => Action::Range { span: span(), at: None },
        }
    }

    /// Returns a transaction on two keys. Each branch changes a key at most once.
    fn transaction(&mut self) -> Action {
        let (one, other) = (self.rng.below(self.world.plan.keys), self.rng.below(3) + 1);
        let (one, other) = (key(one), key((one + other) % self.world.plan.keys));
        let when = vec![self.condition()];
        let mut then = vec![TxnStep::put(one.clone(), self.value())];
        if one != other {
            let step = match self.rng.below(3) {
                0 => TxnStep::get(other.clone()),
                1 => TxnStep::delete(other.clone()),
                _ => TxnStep::put(other.clone(), self.value()),
            };
            then.push(step);
        }
        let or_else = if self.rng.once_in(2) {
            vec![TxnStep::get(one), TxnStep::get(other)]
        } else {
            vec![TxnStep::put(other, self.value())]
        };
        Action::Txn { when, then, or_else }
    }
}

/// Describes an action briefly, for the trace.
fn describe(action: &Action) -> String {
    let show = |bytes: &Bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(16)]).into_owned();
    match action {
        Action::Get { key } => format!("get {}", show(key)),
        Action::Put { key, value } => format!("put {}={}", show(key), show(value)),
        Action::Delete { key } => format!("delete {}", show(key)),
        Action::PutIf { when, value } => format!("swap {}={}", show(&when.key), show(value)),
        Action::DeleteIf { when } => format!("delete {} if", show(&when.key)),
        Action::Txn { then, .. } => format!("txn {}", show(then[0].key())),
        Action::Range { at, .. } => format!("range at {at:?}"),
    }
}

async fn perform(store: &Store, action: Action) -> Result<Answer, Error> {
    Ok(match action {
        Action::Get { key } => store.get(key).await?.into(),
        Action::Put { key, value } => store.put(key, value).await?.into(),
        Action::Delete { key } => store.delete(key).await?.into(),
        Action::PutIf { when, value } => {
            let key = when.key.clone();
            store.put_if(key, expectation(&when), value).await?.into()
        }
        Action::DeleteIf { when } => {
            let key = when.key.clone();
            store.delete_if(key, expectation(&when)).await?.into()
        }
        Action::Txn { when, then, or_else } => {
            let txn = store.txn().when(when.into_iter().map(compare));
            let txn = txn.then(then.into_iter().map(step)).or_else(or_else.into_iter().map(step));
            txn.commit().await?.into()
        }
        Action::Range { at, .. } => {
            let query = store.prefix("k/").limit(1_000);
            let query = match at {
                None => query,
                Some(at) => query.at(at),
            };
            let page = query.page().await?;
            let pairs = page.items.into_iter().map(Pair::from).collect();
            Answer::Range { revision: Some(page.revision), pairs }
        }
    })
}

fn expectation(when: &Condition) -> Expect {
    match (&when.operand, when.relation) {
        (Operand::Version(0), Relation::Equal) => Expect::Absent,
        (Operand::Version(_), _) => Expect::Present,
        (Operand::ModRevision(revision), _) => Expect::ModRevision(*revision),
        (Operand::CreateRevision(_) | Operand::Value(_), _) => {
            unreachable!("no client generates such conditions")
        }
    }
}

fn compare(when: Condition) -> Compare {
    let Condition { key, operand, relation } = when;
    match operand {
        Operand::Version(version) => Compare::version(key, relation, version),
        Operand::CreateRevision(revision) => Compare::create_revision(key, relation, revision),
        Operand::ModRevision(revision) => Compare::mod_revision(key, relation, revision),
        Operand::Value(value) => Compare::value(key, relation, value),
    }
}

fn step(step: TxnStep) -> Op {
    match step {
        TxnStep::Get { key } => Op::get(key),
        TxnStep::Put { key, value } => Op::put(key, value),
        TxnStep::Delete { key } => Op::delete(key),
    }
}

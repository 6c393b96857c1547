//! Generates histories of a correct store: with overlapping operations, lost answers, writes that
//! take effect late or never, and retries.

use super::store::ReferenceStore;
use crate::history::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, History, KeyCondition, KeyInterval,
    KnownFields, OpId, RangeItem, TxnStep,
};
use axon_core::internals::Rng;
use bytes::Bytes;

/// How much detail answers contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Everything.
    Full,
    /// Random parts are missing.
    Partial,
    /// No revisions, no versions.
    ValuesOnly,
}

/// The parameters of a history.
#[derive(Debug, Clone, Copy)]
pub struct HistoryParams {
    pub clients: u64,
    pub operations: usize,
    pub keys: u64,
    /// The number of distinct values; 0: no value is written twice.
    pub values: u64,
    /// One in this many answers is lost; 0: none.
    pub lost_in: u64,
    pub detail: Detail,
    /// Whether to include ranges and transactions.
    pub multi_key: bool,
    /// Whether lost writes are retried under the same id.
    pub retries: bool,
}

impl HistoryParams {
    /// Reports whether the history is short enough for the store to keep all its past states.
    fn keeps_past(&self) -> bool {
        self.operations < 1_000
    }
}

/// A history and what really happened.
pub struct Generated {
    pub history: History,
    pub store: ReferenceStore,
    /// The time of each revision.
    pub times: Vec<u64>,
}

/// An operation in progress.
struct Pending {
    op: OpId,
    /// The client gets no answer.
    lost: bool,
    /// The request is lost too, and never takes effect.
    never: bool,
    /// The request is rejected.
    fails: bool,
    /// Set once the operation has taken effect.
    answer: Option<ClientResponse>,
}

impl Pending {
    fn has_yet_to_take_effect(&self) -> bool {
        self.answer.is_none() && !self.never && !self.fails
    }
}

struct Generator<'a> {
    params: HistoryParams,
    rng: &'a mut Rng,
    generated: Generated,
    now: u64,
    clients: Vec<Option<Pending>>,
    /// Operations without an answer that take effect later.
    delayed: Vec<OpId>,
    /// What each client retries next.
    retries: Vec<Option<(String, ClientAction)>>,
}

/// Generates a history.
pub fn generate(params: HistoryParams, rng: &mut Rng) -> Generated {
    let store =
        if params.keeps_past() { ReferenceStore::new() } else { ReferenceStore::without_past() };
    let history = History { revision: store.revision(), ..History::new() };
    let generated = Generated { history, store, times: vec![0] };

    let clients = (0..params.clients).map(|_| None).collect();
    let retries = (0..params.clients).map(|_| None).collect();
    let mut generator =
        Generator { params, rng, generated, now: 1, clients, delayed: Vec::new(), retries };

    while generator.generated.history.operations.len() < params.operations
        || generator.clients.iter().any(Option::is_some)
    {
        generator.step();
    }
    generator.generated
}

fn is_read(action: &ClientAction) -> bool {
    matches!(action, ClientAction::Get { .. } | ClientAction::Range { .. })
}

impl Generator<'_> {
    /// Advances the clock, and takes the next step of a delayed operation or of a random client.
    fn step(&mut self) {
        self.now += self.rng.below(3);

        if !self.delayed.is_empty() && self.rng.once_in(4) {
            let at = self.rng.below(self.delayed.len() as u64) as usize;
            let op = self.delayed.swap_remove(at);
            self.apply(op);
            return;
        }

        let client = self.rng.below(self.params.clients) as usize;
        match self.clients[client].take() {
            None if self.generated.history.operations.len() < self.params.operations => {
                self.begin(client);
            }
            None => {}
            Some(mut pending) if pending.has_yet_to_take_effect() => {
                if pending.lost && self.rng.once_in(2) {
                    self.delayed.push(pending.op);
                    self.give_up(client, &pending);
                } else {
                    pending.answer = self.apply(pending.op);
                    self.clients[client] = Some(pending);
                }
            }
            Some(pending) if pending.fails => {
                self.generated.history.end(pending.op, self.now, ClientOutcome::Failed);
            }
            Some(pending) if pending.lost || pending.never => self.give_up(client, &pending),
            Some(pending) => {
                let answer = pending.answer.expect("the operation took effect");
                let answer = self.reduce(answer);
                self.generated.history.answer(pending.op, self.now, answer);
            }
        }
    }

    fn apply(&mut self, op: OpId) -> Option<ClientResponse> {
        let operation = &self.generated.history.operations[op.0];
        let answer = self.generated.store.execute_once(operation.id.as_ref(), &operation.action);
        if self.generated.store.revision().0 as usize == self.generated.times.len() {
            self.generated.times.push(self.now);
        }
        answer
    }

    fn give_up(&mut self, client: usize, pending: &Pending) {
        if self.rng.once_in(2) {
            self.generated.history.end(pending.op, self.now, ClientOutcome::Unknown);
        }
        let operation = &self.generated.history.operations[pending.op.0];
        if let Some(id) = operation.id.clone() {
            self.retries[client] = Some((id, operation.action.clone()));
        }
    }

    fn begin(&mut self, client: usize) {
        let lost = self.params.lost_in > 0 && self.rng.once_in(self.params.lost_in);

        let (id, action) = if let Some((id, action)) = self.retries[client].take() {
            (Some(id), action)
        } else {
            let action = self.action();
            (self.new_id(client, &action), action)
        };
        let reads = is_read(&action);

        let history = &mut self.generated.history;
        let op = match id {
            Some(id) => history.begin_once(client as u64, id, self.now, action),
            None => history.begin(client as u64, self.now, action),
        };

        let never = lost && (reads || self.rng.once_in(3));
        let fails = !lost && self.params.lost_in > 0 && self.rng.once_in(12);
        self.clients[client] = Some(Pending { op, lost, never, fails, answer: None });
    }

    /// Returns the id for a new request, if it may be retried.
    fn new_id(&self, client: usize, action: &ClientAction) -> Option<String> {
        if !self.params.retries || is_read(action) {
            return None;
        }
        Some(format!("{client}/{}", self.generated.history.operations.len()))
    }

    fn key(&mut self) -> Bytes {
        format!("k{:02}", self.rng.below(self.params.keys)).into()
    }

    fn value(&mut self) -> Bytes {
        if self.params.values == 0 {
            format!("v{}", self.rng.next_u64() % 1_000_000_000_000).into()
        } else {
            format!("v{}", self.rng.below(self.params.values)).into()
        }
    }

    /// Returns a condition, which often holds.
    fn condition(&mut self) -> KeyCondition {
        let key = self.key();
        let present = self.generated.store.now().get(&key).cloned();
        match (present, self.rng.below(5)) {
            (Some(pair), 0 | 1) => KeyCondition::mod_revision(key, pair.mod_revision),
            (Some(pair), 2) => KeyCondition::value(key, pair.value),
            (Some(_), 3) => KeyCondition::present(key),
            (Some(_), _) => {
                let value = self.value();
                KeyCondition::value(key, value)
            }
            (None, _) => KeyCondition::absent(key),
        }
    }

    fn action(&mut self) -> ClientAction {
        let key = self.key();
        match self.rng.below(if self.params.multi_key { 12 } else { 9 }) {
            0..=2 => ClientAction::Get { key },
            3..=5 => ClientAction::Put { key, value: self.value() },
            6 => ClientAction::Delete { key },
            7 if self.rng.once_in(3) => ClientAction::DeleteIf { when: self.condition() },
            7 | 8 => ClientAction::PutIf { when: self.condition(), value: self.value() },
            9 => {
                let reads_past = self.rng.once_in(3) && self.params.keeps_past();
                let at = if reads_past { Some(self.generated.store.revision()) } else { None };
                let span = if self.rng.once_in(2) {
                    KeyInterval::all()
                } else {
                    KeyInterval { from: Bytes::from_static(b"k"), to: Some(key) }
                };
                ClientAction::Range { span, at }
            }
            _ => {
                let when = (0..self.rng.below(3)).map(|_| self.condition()).collect();
                let then = self.steps();
                let or_else = self.steps();
                ClientAction::Txn { when, then, or_else }
            }
        }
    }

    fn steps(&mut self) -> Vec<TxnStep> {
        let mut steps = Vec::new();
        let mut changed: Vec<Bytes> = Vec::new();
        for _ in 0..self.rng.below(4) {
            let key = self.key();
            if self.rng.once_in(3) || changed.contains(&key) {
                steps.push(TxnStep::get(key));
            } else {
                changed.push(key.clone());
                steps.push(if self.rng.once_in(4) {
                    TxnStep::delete(key)
                } else {
                    let value = self.value();
                    TxnStep::put(key, value)
                });
            }
        }
        steps
    }

    /// Leaves out details of an answer.
    fn reduce(&mut self, mut answer: ClientResponse) -> ClientResponse {
        if self.params.detail == Detail::Full {
            return answer;
        }

        match &mut answer {
            ClientResponse::Got(found) => self.reduce_found(found),
            ClientResponse::Done { revision, before: found }
            | ClientResponse::Conflict { revision, found } => {
                self.reduce_field(revision);
                self.reduce_found(found);
            }
            ClientResponse::Txn { revision, results, .. } => {
                self.reduce_field(revision);
                for found in results.iter_mut() {
                    self.reduce_found(found);
                }
                if self.rng.once_in(8) {
                    results.clear();
                }
            }
            ClientResponse::Range { revision, pairs } => {
                self.reduce_field(revision);
                for RangeItem { known, .. } in pairs {
                    self.reduce_known(known);
                }
            }
        }
        answer
    }

    fn reduce_field<T>(&mut self, field: &mut Option<T>) {
        if self.params.detail == Detail::ValuesOnly || self.rng.once_in(3) {
            *field = None;
        }
    }

    fn reduce_found(&mut self, found: &mut FoundKey) {
        match found {
            FoundKey::Present(known) => self.reduce_known(known),
            FoundKey::Absent | FoundKey::Unknown => {}
        }
        if self.rng.once_in(10) {
            *found = FoundKey::Unknown;
        }
    }

    fn reduce_known(&mut self, known: &mut KnownFields) {
        self.reduce_field(&mut known.mod_revision);
        self.reduce_field(&mut known.create_revision);
        self.reduce_field(&mut known.version);
        if self.rng.once_in(10) {
            known.value = None;
        }
    }
}

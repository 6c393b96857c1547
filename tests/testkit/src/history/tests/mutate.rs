//! Mutations of histories: answers that a store with a bug would have given.

use super::generate::Generated;
use crate::history::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, History, KeyInterval, KnownFields,
    RangeItem, RecordedOp, TxnStep,
};
use axon_core::Revision;
use axon_core::internals::Rng;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Returns all key states in an answer.
fn key_states(answer: &mut ClientResponse) -> Vec<&mut FoundKey> {
    match answer {
        ClientResponse::Got(found)
        | ClientResponse::Done { before: found, .. }
        | ClientResponse::Conflict { found, .. } => vec![found],
        ClientResponse::Txn { results, .. } => results.iter_mut().collect(),
        ClientResponse::Range { .. } => Vec::new(),
    }
}

fn answers(history: &mut History) -> Vec<&mut ClientResponse> {
    let outcomes = history.operations.iter_mut().map(|operation| &mut operation.outcome);
    let answer = |outcome| match outcome {
        &mut ClientOutcome::Ok(ref mut answer) => Some(answer),
        _ => None,
    };
    outcomes.filter_map(answer).collect()
}

fn pick<'a, T>(all: &'a mut [T], rng: &mut Rng) -> Option<&'a mut T> {
    if all.is_empty() {
        return None;
    }
    let at = rng.below(all.len() as u64) as usize;
    Some(&mut all[at])
}

/// Changes a random detail; the history may stay valid.
pub fn random_change(history: &mut History, rng: &mut Rng) -> bool {
    match rng.below(8) {
        0 => revision(history, rng),
        1 => swap_revisions(history, rng),
        2 => swap_answers(history, rng),
        3 => time(history, rng),
        4 => outcome(history, rng),
        5 => leave_out(history, rng),
        _ => found(history, rng),
    }
}

fn answer_revision(answer: &mut ClientResponse) -> Option<&mut Revision> {
    match answer {
        ClientResponse::Done { revision, .. }
        | ClientResponse::Conflict { revision, .. }
        | ClientResponse::Txn { revision, .. } => revision.as_mut(),
        ClientResponse::Got(_) | ClientResponse::Range { .. } => None,
    }
}

fn revision(history: &mut History, rng: &mut Rng) -> bool {
    let mut all: Vec<_> = answers(history).into_iter().filter_map(answer_revision).collect();
    let Some(revision) = pick(&mut all, rng) else { return false };
    revision.0 = (revision.0 + 1 + rng.below(2)).saturating_sub(rng.below(3));
    true
}

fn swap_revisions(history: &mut History, rng: &mut Rng) -> bool {
    let mut all: Vec<_> = answers(history).into_iter().filter_map(answer_revision).collect();
    let one = rng.below(all.len() as u64 + 1) as usize;
    let other = rng.below(all.len() as u64 + 1) as usize;

    let low = one.min(other);
    let high = one.max(other);
    if low == high || high >= all.len() {
        return false;
    }

    let (left, right) = all.split_at_mut(high);
    std::mem::swap(left[low], right[0]);
    true
}

/// Replaces the result of one read by that of another.
fn swap_answers(history: &mut History, rng: &mut Rng) -> bool {
    let mut all: Vec<_> = answers(history).into_iter().flat_map(key_states).collect();
    let count = all.len();
    if count < 2 {
        return false;
    }

    let one = rng.below(count as u64) as usize;
    let other = rng.below(count as u64) as usize;
    let copy = all[one].clone();
    *all[other] = copy;
    true
}

fn time(history: &mut History, rng: &mut Rng) -> bool {
    let Some(operation) = pick(&mut history.operations, rng) else { return false };
    if rng.once_in(2) {
        let length = operation.end.map_or(5, |end| end - operation.begin);
        operation.begin = rng.below(25);
        operation.end = operation.end.map(|_| operation.begin + length);
    } else {
        operation.end = operation.end.map(|end| operation.begin.midpoint(end));
    }
    history.operations.sort_by_key(|operation| operation.begin);
    true
}

fn outcome(history: &mut History, rng: &mut Rng) -> bool {
    let Some(operation) = pick(&mut history.operations, rng) else { return false };
    operation.outcome = if rng.once_in(2) { ClientOutcome::Failed } else { ClientOutcome::Unknown };
    true
}

fn leave_out(history: &mut History, rng: &mut Rng) -> bool {
    let at = rng.below(history.operations.len() as u64) as usize;
    history.operations.remove(at);
    true
}

fn found(history: &mut History, rng: &mut Rng) -> bool {
    let mut all: Vec<_> = answers(history).into_iter().flat_map(key_states).collect();
    let Some(found) = pick(&mut all, rng) else { return false };
    match &mut **found {
        FoundKey::Present(known) if !rng.once_in(4) => match rng.below(4) {
            0 => known.value = Some(Bytes::from(format!("v{}", rng.below(3)))),
            1 => known.mod_revision = known.mod_revision.map(|known| Revision(known.0 ^ 1)),
            2 => known.version = known.version.map(|version| version + 1),
            _ => known.create_revision = known.create_revision.map(|known| Revision(known.0 ^ 1)),
        },
        FoundKey::Present(_) => **found = FoundKey::Absent,
        FoundKey::Absent | FoundKey::Unknown => {
            **found = FoundKey::Present(KnownFields::value("v0"));
        }
    }
    true
}

/// A bug of a store. Its effect makes every history invalid.
#[derive(Debug, Clone, Copy)]
pub enum StoreBug {
    StaleRead,
    LostWrite,
    DoubledWrite,
    ReorderedRevision,
    PartialTransaction,
    VisibleFailedWrite,
}

impl StoreBug {
    pub const ALL: [Self; 6] = [
        Self::StaleRead,
        Self::LostWrite,
        Self::DoubledWrite,
        Self::ReorderedRevision,
        Self::PartialTransaction,
        Self::VisibleFailedWrite,
    ];

    /// Applies the bug to a history with full detail. Returns `false` if that is not possible.
    pub fn apply(self, generated: &mut Generated, rng: &mut Rng) -> bool {
        match self {
            Self::StaleRead => stale_read(generated, rng),
            Self::LostWrite => lost_write(generated, rng),
            Self::DoubledWrite => doubled_write(generated, rng),
            Self::ReorderedRevision => reordered(generated, rng),
            Self::PartialTransaction => partial_transaction(generated, rng),
            Self::VisibleFailedWrite => visible_failed_write(generated, rng),
        }
    }
}

/// Appends a read that finds a key as it was before its last write.
fn lost_write(generated: &mut Generated, rng: &mut Rng) -> bool {
    let candidates = last_changes(generated, 1);
    let Some((key, revision)) = choose(&candidates, rng) else { return false };

    let answer = ClientResponse::Got(before(generated, &key, revision));
    read_last(generated, ClientAction::Get { key }, answer)
}

/// Appends a read that finds the last put of a key applied once more.
fn doubled_write(generated: &mut Generated, rng: &mut Rng) -> bool {
    let mut candidates = last_changes(generated, 1);
    candidates.retain(|(key, _)| generated.store.now().contains_key(key));
    let Some((key, _)) = choose(&candidates, rng) else { return false };

    let mut pair = generated.store.now()[&key].clone();
    pair.mod_revision = generated.store.revision().next();
    pair.version += 1;

    let answer = ClientResponse::Got(FoundKey::Present(pair.into()));
    read_last(generated, ClientAction::Get { key }, answer)
}

/// Appends a range read that misses one of the changes of a transaction.
fn partial_transaction(generated: &mut Generated, rng: &mut Rng) -> bool {
    let candidates = last_changes(generated, 2);
    let Some((key, revision)) = choose(&candidates, rng) else { return false };

    let mut pairs = generated.store.now().clone();
    pairs.remove(&key);
    let mut pairs: Vec<RangeItem> = pairs.into_values().map(RangeItem::from).collect();
    if let FoundKey::Present(known) = before(generated, &key, revision) {
        pairs.push(RangeItem { key, known });
    }

    let answer = ClientResponse::Range { revision: Some(generated.store.revision()), pairs };
    read_last(generated, ClientAction::Range { span: KeyInterval::all(), at: None }, answer)
}

/// Appends a read that finds the value of a put that failed.
fn visible_failed_write(generated: &mut Generated, rng: &mut Rng) -> bool {
    let operations = &generated.history.operations;

    // Another attempt under the same id may have taken effect.
    let is_only_attempt =
        |id: &String| operations.iter().filter(|other| other.id.as_ref() == Some(id)).count() == 1;

    let mut candidates = Vec::new();
    for operation in operations {
        if let ClientAction::Put { key, value } = &operation.action
            && operation.outcome == ClientOutcome::Failed
            && operation.id.as_ref().is_none_or(is_only_attempt)
        {
            candidates.push((key.clone(), value.clone()));
        }
    }
    let Some((key, value)) = choose(&candidates, rng) else { return false };

    let mod_revision = Some(generated.store.revision().next());
    let known = KnownFields { mod_revision, ..KnownFields::value(value) };
    read_last(generated, ClientAction::Get { key }, ClientResponse::Got(FoundKey::Present(known)))
}

fn choose<T: Clone>(all: &[T], rng: &mut Rng) -> Option<T> {
    if all.is_empty() {
        return None;
    }
    Some(all[rng.below(all.len() as u64) as usize].clone())
}

/// Appends a read after all other operations.
fn read_last(generated: &mut Generated, action: ClientAction, answer: ClientResponse) -> bool {
    let history = &mut generated.history;
    let last = history.operations.iter().map(|operation| operation.end.max(Some(operation.begin)));
    let now = last.max().flatten().unwrap_or(0) + 10;
    let read = history.begin(99, now, action);
    history.answer(read, now + 1, answer);
    true
}

/// Returns the revisions that acknowledged writes made, with those writes.
fn acknowledged(generated: &Generated) -> BTreeMap<u64, usize> {
    let mut found = BTreeMap::new();
    for (at, operation) in generated.history.operations.iter().enumerate() {
        let revision = match &operation.outcome {
            ClientOutcome::Ok(
                ClientResponse::Done { revision, .. } | ClientResponse::Txn { revision, .. },
            ) => revision.unwrap().0,
            _ => continue,
        };

        let changes = &generated.store.log[revision as usize];
        let wrote = |key: &Bytes, value: &Bytes| {
            changes.iter().any(|change| {
                let after = change.after.as_ref().and_then(|known| known.value.as_ref());
                change.key == key && after == Some(value)
            })
        };
        let is_own = match &operation.action {
            ClientAction::Put { key, value } => wrote(key, value),
            ClientAction::PutIf { when, value } => wrote(&when.key, value),
            ClientAction::Txn { then, or_else, .. } => {
                then.iter().chain(or_else).any(|step| match step {
                    TxnStep::Put { key, value } => wrote(key, value),
                    _ => false,
                })
            }
            _ => false,
        };

        if is_own {
            found.insert(revision, at);
        }
    }
    found
}

/// Returns the keys and the revisions that changed them last, if that write was acknowledged and
/// changed at least `count` keys.
fn last_changes(generated: &Generated, count: usize) -> Vec<(Bytes, u64)> {
    let acknowledged = acknowledged(generated);
    let mut last = BTreeMap::new();
    for (revision, changes) in generated.store.log.iter().enumerate() {
        for change in changes {
            last.insert(change.key.clone(), revision as u64);
        }
    }

    // If the key was absent before, a delete without an answer could explain that it is missing.
    last.retain(|key, revision| {
        matches!(before(generated, key, *revision), FoundKey::Present(_))
            && acknowledged.contains_key(revision)
            && generated.store.log[*revision as usize].len() >= count
    });
    last.into_iter().collect()
}

/// Returns the state of `key` before `revision` changed it.
fn before(generated: &Generated, key: &Bytes, revision: u64) -> FoundKey {
    let changes = &generated.store.log[revision as usize];
    changes.iter().find(|change| change.key == key).unwrap().before.clone()
}

/// Makes a read miss a write that was acknowledged before the read began.
fn stale_read(generated: &mut Generated, rng: &mut Rng) -> bool {
    let acknowledged = acknowledged(generated);
    let operations = &generated.history.operations;
    let stale = |operation: &RecordedOp| {
        let ClientOutcome::Ok(ClientResponse::Got(FoundKey::Present(known))) = &operation.outcome
        else {
            return None;
        };
        let ClientAction::Get { key } = &operation.action else { return None };
        let revision = known.mod_revision?.0;
        let writer = &operations[*acknowledged.get(&revision)?];
        let before = before(generated, key, revision);
        (writer.end? < operation.begin && matches!(before, FoundKey::Present(_))).then_some(before)
    };

    let reads = operations.iter().enumerate();
    let reads: Vec<_> = reads.filter_map(|(at, read)| Some((at, stale(read)?))).collect();
    let Some((at, found)) = choose(&reads, rng) else { return false };
    generated.history.operations[at].outcome = ClientOutcome::Ok(ClientResponse::Got(found));
    true
}

/// Swaps the revisions of two puts, one of which ended before the other began.
fn reordered(generated: &mut Generated, rng: &mut Rng) -> bool {
    let puts: Vec<usize> = acknowledged(generated).into_values().collect();
    let Some(one) = choose(&puts, rng) else { return false };
    let end = generated.history.operations[one].end.unwrap();
    let later = puts.into_iter().filter(|put| generated.history.operations[*put].begin > end);
    let Some(other) = choose(&later.collect::<Vec<_>>(), rng) else { return false };

    let mut all = generated.history.operations.iter_mut().enumerate();
    let mut revisions =
        all.by_ref().filter(|(at, _)| *at == one || *at == other).filter_map(|(_, operation)| {
            match &mut operation.outcome {
                ClientOutcome::Ok(answer) => answer_revision(answer),
                _ => None,
            }
        });
    let first = revisions.next().unwrap();
    let second = revisions.next().unwrap();
    std::mem::swap(first, second);
    true
}

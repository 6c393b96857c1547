//! The normal form of an operation, on which the checker works.
//!
//! Every operation is either a transaction or a range read: a get, a put or a delete is a
//! transaction of one step. Keys and values are numbers (see `interner.rs`).

use super::record::OpId;
use axon_core::Relation;
use std::ops::Range;

/// A key, as its index among the sorted keys of the history.
pub(super) type Key = u32;
/// A value, as its index among the sorted values of the history.
pub(super) type Value = u32;
/// The index of a [`NormalizedOp`] in a compiled history. An [`OpId`] refers to the recorded
/// history.
pub(super) type OpIndex = u32;

/// The end time of an operation that has no answer.
pub(super) const NEVER: u64 = u64::MAX;

/// An operation in normal form: a request, and what its answer reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NormalizedOp {
    /// The recorded operations that it stands for: several if the request was retried.
    pub sources: Vec<OpId>,
    pub begin: u64,
    /// [`NEVER`] if there was no answer, in which case the operation may not have happened.
    pub end: u64,

    pub when: Vec<TxnCheck>,
    pub then: Vec<Step>,
    pub or_else: Vec<Step>,

    /// Whether the conditions held, if reported.
    pub succeeded: Option<bool>,
    /// The store's revision after the operation, if reported. For a read of the past, the revision
    /// that was read.
    pub revision: Option<u64>,
    /// The state of its key before each step of the executed branch. Empty if not reported.
    pub results: Vec<ObservedKey>,

    /// Set for a range read, which has no conditions and no steps.
    pub range: Option<RangeOp>,
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TxnCheck {
    pub key: Key,
    pub operand: Compared,
    pub relation: Relation,
}

/// The property that a condition compares, and the value that it is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compared {
    Version(u64),
    Created(u64),
    Modified(u64),
    Value(Value),
}

/// A step of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub key: Key,
    pub effect: KeyEffect,
}

/// What a step does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyEffect {
    Get,
    Put(Value),
    Delete,
}

/// A range read and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RangeOp {
    pub keys: Range<Key>,
    /// The past revision that was read; `None` for a linearizable read.
    pub at: Option<u64>,
    /// The keys that were returned, sorted.
    pub pairs: Vec<(Key, ObservedKey)>,
}

/// What an answer says about the state of a key. A field that was not reported is `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObservedKey {
    Unknown,
    Absent,
    Present {
        value: Option<Value>,
        modified: Option<u64>,
        created: Option<u64>,
        version: Option<u64>,
    },
}

impl NormalizedOp {
    /// Reports whether the operation was answered, so that every order must contain it.
    pub fn is_answered(&self) -> bool {
        self.end != NEVER
    }

    /// Reports whether the operation may have changed a key.
    pub fn may_write(&self) -> bool {
        self.possible_changes().next().is_some()
    }

    /// Reports whether the answer proves that the operation changed a key.
    pub fn certainly_wrote(&self) -> bool {
        self.certain_changes().next().is_some()
    }

    /// Reports whether the answer proves that the operation changed nothing.
    pub fn changed_nothing(&self) -> bool {
        let Some(steps) = self.executed_steps() else { return false };

        steps.iter().enumerate().all(|(index, step)| match step.effect {
            KeyEffect::Get => true,
            KeyEffect::Delete => matches!(self.result(index), ObservedKey::Absent),
            KeyEffect::Put(_) => false,
        })
    }

    /// Reports whether the operation is a range read at a past revision.
    pub fn reads_the_past(&self) -> bool {
        self.range.as_ref().is_some_and(|range| range.at.is_some())
    }

    /// Reports whether the answer contains a revision or a version.
    pub fn reports_revisions(&self) -> bool {
        let has_revision = |observed| match observed {
            ObservedKey::Present { modified, created, version, .. } => {
                modified.or(created).or(version).is_some()
            }
            ObservedKey::Unknown | ObservedKey::Absent => false,
        };
        self.revision.is_some() || self.observations().any(|(_, observed)| has_revision(observed))
    }

    /// Reports whether a condition compares a revision or a version. A comparison with version 0
    /// does not count, because it only asks whether the key exists.
    pub fn compares_revisions(&self) -> bool {
        self.when
            .iter()
            .any(|check| !matches!(check.operand, Compared::Value(_) | Compared::Version(0)))
    }

    /// Returns what the answer says about the key of the step at `index`.
    pub fn result(&self, index: usize) -> ObservedKey {
        self.results.get(index).copied().unwrap_or(ObservedKey::Unknown)
    }

    /// Returns the branch that the operation takes if it happens, if that is known.
    fn branch(&self) -> Option<&[Step]> {
        match self.succeeded {
            Some(true) => Some(&self.then),
            Some(false) => Some(&self.or_else),
            None if self.when.is_empty() => Some(&self.then),
            None => None,
        }
    }

    /// Returns the steps that were certainly executed, if the answer tells.
    fn executed_steps(&self) -> Option<&[Step]> {
        if self.is_answered() { self.branch() } else { None }
    }

    /// Returns the steps that certainly changed their key.
    pub fn certain_changes(&self) -> impl Iterator<Item = Step> {
        let steps = self.executed_steps().unwrap_or_default();
        let changes = steps.iter().enumerate().filter(move |(index, step)| match step.effect {
            KeyEffect::Get => false,
            KeyEffect::Delete => matches!(self.result(*index), ObservedKey::Present { .. }),
            KeyEffect::Put(_) => true,
        });
        changes.map(|(_, step)| *step)
    }

    /// Returns the steps that may have changed their key.
    pub fn possible_changes(&self) -> impl Iterator<Item = Step> {
        let branches: [&[Step]; 2] = match self.executed_steps() {
            Some(steps) => [steps, &[]],
            None => [&self.then, &self.or_else],
        };
        branches.into_iter().flatten().copied().filter(|step| step.effect != KeyEffect::Get)
    }

    /// Returns every key that the operation reads, compares or changes.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let compared = self.when.iter().map(|check| check.key);
        let in_batches = self.then.iter().chain(&self.or_else).map(|step| step.key);
        let in_range = self.range.iter().flat_map(|range| range.keys.clone());
        compared.chain(in_batches).chain(in_range)
    }

    /// Returns what the answer says about each key.
    pub fn observations(&self) -> impl Iterator<Item = (Key, ObservedKey)> {
        let step_keys = self.branch().unwrap_or_default().iter().map(|step| step.key);
        let of_steps = step_keys.zip(self.results.iter().copied());
        let of_range = self.range.iter().flat_map(|range| &range.pairs).copied();
        of_steps.chain(of_range)
    }

    /// Returns the highest `mod_revision` among the keys that the operation observed.
    pub fn latest_change_observed(&self) -> Option<u64> {
        self.observations().filter_map(|(_, observed)| observed.modified()).max()
    }
}

impl RangeOp {
    /// Reports whether `key` is in the range, but was not returned.
    pub fn omits(&self, key: Key) -> bool {
        self.keys.contains(&key) && self.pairs.binary_search_by_key(&key, |(key, _)| *key).is_err()
    }
}

impl ObservedKey {
    /// Reports whether both observations can describe the same state.
    pub fn agrees(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Self::Unknown, _) | (_, Self::Unknown) | (Self::Absent, Self::Absent) => true,
            (
                Self::Present { value, modified, created, version },
                Self::Present {
                    value: other_value,
                    modified: other_modified,
                    created: other_created,
                    version: other_version,
                },
            ) => {
                fields_agree(value, other_value)
                    && fields_agree(modified, other_modified)
                    && fields_agree(created, other_created)
                    && fields_agree(version, other_version)
            }
            _ => false,
        }
    }

    /// Returns the key's value, if reported.
    pub fn value(&self) -> Option<Value> {
        match self {
            Self::Present { value, .. } => *value,
            Self::Unknown | Self::Absent => None,
        }
    }

    /// Returns the revision of the key's last change, if reported.
    pub fn modified(&self) -> Option<u64> {
        match self {
            Self::Present { modified, .. } => *modified,
            Self::Unknown | Self::Absent => None,
        }
    }
}

/// Reports whether two reports of a field are equal. A missing report agrees with any other.
pub(super) fn fields_agree<T: PartialEq + Copy>(one: Option<T>, other: Option<T>) -> bool {
    one.is_none() || other.is_none() || one == other
}

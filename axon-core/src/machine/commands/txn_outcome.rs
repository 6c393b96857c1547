//! The outcome of a [transaction](super::txn), and how it is stored.

use super::outcome::Stored;
use crate::machine::corrupt;
use crate::machine::rows::{RowReader, put_varint};
use crate::storage;
use crate::txn::{DEPTH_MAX, OPERATIONS_MAX};
use crate::types::{KeyValue, Revision};
use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

/// What a transaction did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnOutcome {
    /// Whether the compares held.
    pub succeeded: bool,
    /// The store's revision after it; unchanged when it changed nothing.
    pub revision: Revision,
    /// One for each operation of the branch that was done.
    pub results: Vec<OpOutcome>,
}

/// What one operation of a transaction did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpOutcome {
    /// The key-value at that moment; `None` when the key was absent.
    Got(Option<KeyValue>),
    /// The caller must read the key or the range at this revision. Either the values of the log entry would be
    /// too large together, or the request is a retry, and values are not stored.
    ///
    /// It is the transaction's own revision if an earlier operation changed the key, and otherwise
    /// the one before.
    GotAt(Revision),
    /// The value is stored.
    Put {
        /// The key's version.
        version: u64,
        /// The revision of the value that it replaced; `None` when the key is new.
        previous: Option<Revision>,
    },
    /// The key is absent.
    Deleted {
        /// The revision of the value that was removed; `None` when there was none.
        previous: Option<Revision>,
    },
    /// The keys of the range are absent.
    DeletedRange {
        /// How many keys were removed.
        deleted: u64,
    },
    /// The inner transaction is applied.
    Txn {
        /// Whether its compares held.
        succeeded: bool,
        /// One for each operation of the branch that was done.
        #[serde(deserialize_with = "crate::runtime::codec::nested")]
        results: Vec<OpOutcome>,
    },
    /// The sum is stored.
    Added(i64),
    /// The first key-values of a range. Like `Got`, this replaces a `GotAt` in the first response.
    GotRange {
        /// The key-values, in order.
        items: Vec<RangeItem>,
        /// Whether the range has further keys.
        more: bool,
    },
}

/// A key-value of a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeItem {
    pub(super) found: KeyValue,
    /// The field of `found` with this name, which its encoding lacks.
    pub(super) is_data: bool,
}

impl RangeItem {
    /// What an item takes in a reply besides its key and its value, at most.
    pub(crate) const OVERHEAD_BYTES: usize = 128;

    pub(crate) fn into_key_value(self) -> KeyValue {
        KeyValue { is_data: self.is_data, ..self.found }
    }
}

impl TxnOutcome {
    /// Counts the bytes of the key-values that it carries.
    pub(super) fn key_value_bytes(&self) -> usize {
        fn of(results: &[OpOutcome]) -> usize {
            let bytes = results.iter().map(|result| match result {
                OpOutcome::Got(Some(found)) => found.size(),
                OpOutcome::GotRange { items, .. } => {
                    items.iter().map(|item| RangeItem::OVERHEAD_BYTES + item.found.size()).sum()
                }
                OpOutcome::Txn { results, .. } => of(results),
                _ => 0,
            });
            bytes.sum()
        }

        of(&self.results)
    }

    /// Reports whether its compares failed, and it did nothing but read.
    pub(super) fn is_conflict(&self) -> bool {
        !self.succeeded && self.results.iter().all(|result| matches!(result, OpOutcome::GotAt(_)))
    }

    /// Replaces each `GotAt` by the next of `reads`.
    pub(super) fn fill_reads(&mut self, reads: Vec<OpOutcome>) {
        fn fill(results: &mut [OpOutcome], reads: &mut impl Iterator<Item = OpOutcome>) {
            for result in results {
                match result {
                    OpOutcome::GotAt(_) => {
                        if let Some(read) = reads.next() {
                            *result = read;
                        }
                    }
                    OpOutcome::Txn { results, .. } => fill(results, reads),
                    _ => {}
                }
            }
        }

        let mut reads = reads.into_iter();
        fill(&mut self.results, &mut reads);
        assert!(reads.next().is_none(), "a read belongs to no operation");
    }
}

impl Stored for TxnOutcome {
    fn put(&self, out: &mut BytesMut) {
        self.succeeded.put(out);
        self.revision.put(out);
        put_results(out, &self.results);
    }

    fn take(reader: &mut RowReader) -> storage::Result<Self> {
        let depth = 1;
        Ok(Self {
            succeeded: Stored::take(reader)?,
            revision: Stored::take(reader)?,
            results: take_results(reader, depth)?,
        })
    }
}

/// Appends the count of the results, then each with a tag before its fields.
fn put_results(out: &mut BytesMut, results: &[OpOutcome]) {
    put_varint(out, results.len() as u64);
    for result in results {
        match result {
            OpOutcome::Got(_) | OpOutcome::GotRange { .. } => {
                unreachable!("a stored outcome has no values")
            }
            OpOutcome::GotAt(revision) => {
                out.put_u8(1);
                revision.put(out);
            }
            OpOutcome::Put { version, previous } => {
                out.put_u8(2);
                version.put(out);
                previous.put(out);
            }
            OpOutcome::Deleted { previous } => {
                out.put_u8(3);
                previous.put(out);
            }
            OpOutcome::DeletedRange { deleted } => {
                out.put_u8(4);
                deleted.put(out);
            }
            OpOutcome::Txn { succeeded, results } => {
                out.put_u8(5);
                succeeded.put(out);
                put_results(out, results);
            }
            OpOutcome::Added(sum) => {
                out.put_u8(6);
                sum.cast_unsigned().put(out);
            }
        }
    }
}

/// Reads what [`put_results`] appended, for a transaction that is nested `depth` levels deep.
fn take_results(reader: &mut RowReader, depth: usize) -> storage::Result<Vec<OpOutcome>> {
    let count = reader.varint()?;
    if count > OPERATIONS_MAX as u64 || depth > DEPTH_MAX {
        return Err(corrupt("an outcome", "more results than a transaction can have"));
    }

    let results = (0..count).map(|_| {
        let [tag] = reader.array()?;
        Ok(match tag {
            1 => OpOutcome::GotAt(Stored::take(reader)?),
            2 => OpOutcome::Put { version: Stored::take(reader)?, previous: Stored::take(reader)? },
            3 => OpOutcome::Deleted { previous: Stored::take(reader)? },
            4 => OpOutcome::DeletedRange { deleted: Stored::take(reader)? },
            5 => OpOutcome::Txn {
                succeeded: Stored::take(reader)?,
                results: take_results(reader, depth + 1)?,
            },
            6 => OpOutcome::Added(reader.varint()?.cast_signed()),
            other => return Err(corrupt("an outcome", format_args!("result {other}"))),
        })
    });
    results.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::runtime::codec;
    use crate::types::LeaseId;

    #[test]
    fn a_read_keeps_its_lease_between_replicas() {
        let pair = |lease| KeyValue {
            key: "k".into(),
            value: "v".into(),
            create_revision: Revision(2),
            mod_revision: Revision(3),
            version: 2,
            lease,
            expires_at: None,
            is_data: false,
            is_outer_lock_key: false,
        };
        for found in [None, Some(pair(None)), Some(pair(Some(LeaseId(9))))] {
            let got = OpOutcome::Got(found);
            assert_eq!(codec::decode(&codec::encode(&got)), Ok(got));
        }
    }
}

//! Commits an optimistic transaction: validates its reads, then applies its writes.
//!
//! This is backward validation (Kung and Robinson, "On Optimistic Methods for Concurrency Control",
//! 1981). If every read still returns what it returned in the snapshot, the transaction takes
//! effect at this point of the log.
//!
//! A range is unchanged if none of its keys is newer than the snapshot, and it has as many keys as
//! before. That detects inserts, updates and deletes, and needs no history.
//!
//! From cluster version 3 on, a put of a key that was read as absent also conflicts if the key was
//! stored and deleted meanwhile. The put would otherwise take back that delete.

use super::txn::{self, check_arguments};
use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, check_range};
use crate::error::{Limit, Rejection, check_len};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_3;
use crate::machine::meter::SEARCH_COST;
use crate::machine::{kv, rows};
use crate::sizes::COST_MAX;
use crate::storage::Table;
use crate::txn::{Commit, OPERATIONS_MAX, RawOp, Read, Txn, at_most};
use crate::types::{Limits, Revision};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The longest [`Commit::stored_result`].
pub const STORED_RESULT_BYTES_MAX: usize = 8 << 10;

/// No commit can pay for more reads. Millions would fit into a command, but could not be decoded.
const READS_MAX: usize = (COST_MAX / SEARCH_COST) as usize;

impl Read {
    /// Reports whether this read still returns what it returned at revision `since`.
    fn is_unchanged(&self, context: &Context<'_>, since: Revision) -> Result<bool> {
        match self {
            Self::Key { key, existed } => {
                // Only their cost bounds the number of reads, while operations have a limit of
                // their own. So a read also pays for its search.
                context.rows.charge(SEARCH_COST)?;

                Ok(match kv::current(context.metadata, context.rows, key)? {
                    Some(current) => current.version.mod_revision <= since,
                    None => !existed,
                })
            }
            Self::Range { range, keys } => {
                let mut found = 0;
                for row in kv::scan(context.metadata, context.rows, range)? {
                    let (_, current) = row?;
                    found += 1;
                    if current.version.mod_revision > since || found > *keys {
                        return Ok(false);
                    }
                }
                Ok(found == *keys)
            }
        }
    }
}

fn put_keys(writes: &[RawOp]) -> BTreeSet<&Bytes> {
    let keys = writes.iter().filter_map(|op| match op {
        RawOp::Put { key, .. } | RawOp::PutExpiring { key, .. } => Some(key),
        _ => None,
    });
    keys.collect()
}

/// Reports whether the history shows that `key`, which was absent at `since`, has existed later.
fn was_deleted(context: &Context<'_>, key: &Bytes, since: Revision) -> Result<bool> {
    let metadata = &context.metadata;
    if metadata.cluster_version < VERSION_3 || since >= metadata.revision {
        return Ok(false);
    }

    let start = Bound::Excluded(rows::encode_history_key(key, since));
    let end = Bound::Included(rows::encode_history_key(key, metadata.revision));
    Ok(context.rows.scan(Table::History, &start, &end)?.next().transpose()?.is_some())
}

impl Commit {
    pub(crate) fn check_read_count(&self) -> std::result::Result<(), Rejection> {
        at_most(Limit::Reads, self.reads.len(), READS_MAX)
    }
}

impl ReplicatedCommand for Commit {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn hides_expired_keys(&self) -> bool {
        true
    }

    fn space_use(&self) -> SpaceUse {
        txn::space_use(&self.writes)
    }

    fn required_cluster_version(&self) -> u16 {
        txn::required_cluster_version(&self.writes)
    }

    fn parts(&self) -> usize {
        self.reads.len().min(OPERATIONS_MAX) + self.writes.len()
    }

    fn check(&self, limits: &Limits) -> Checked {
        check_len(Limit::Result, self.stored_result.len(), STORED_RESULT_BYTES_MAX)?;

        self.check_read_count()?;
        for read in &self.reads {
            if let Read::Range { range, .. } = read {
                check_range(range, limits)?;
            }
        }

        let txn = Txn { then: self.writes.clone(), ..Txn::default() };
        txn.check()?;
        check_arguments(&txn, limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.check_not_migrating()?;

        let Self { revision, reads, writes, stored_result } = self;

        // A restore can bring back a version that is older than the one that was read, and its
        // revision would pass the checks below. A restore also raises `requested_compaction`. So
        // any snapshot from before that revision conflicts, at its first read.
        if revision < context.metadata.requested_compaction && !reads.is_empty() {
            return Ok(Outcome::Conflict(0).into());
        }

        let put_keys = put_keys(&writes);
        for (position, read) in (0..).zip(&reads) {
            let overwrites_delete = match read {
                Read::Key { key, existed: false } if put_keys.contains(key) => {
                    was_deleted(context, key, revision)?
                }
                _ => false,
            };
            if overwrites_delete || !read.is_unchanged(context, revision)? {
                return Ok(Outcome::Conflict(position).into());
            }
        }

        let txn = Txn { then: writes, ..Txn::default() };
        let outcome = txn.apply(context)?.outcome;
        Ok(match outcome {
            Outcome::Txn(done) => {
                CommandResult { stored_result, ..Outcome::Committed(done.revision).into() }
            }
            rejection => rejection.into(),
        })
    }
}

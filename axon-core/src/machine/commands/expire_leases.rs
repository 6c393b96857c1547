//! Removes expired leases.

use super::revoke_lease::Revocation;
use super::{Checked, CommandResult, Outcome, ReplicatedCommand, refused};
use crate::machine::abort::Result;
use crate::machine::kv::KeyEdit;
use crate::machine::{Context, rows};
use crate::sizes::Sizes;
use crate::storage::Space;
use crate::types::{LeaseId, Limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Keys after which a command ends no further lease. The lessor proposes those again.
const EXPIRED_KEYS_MAX: u64 = 1_000;

/// Removes these leases and their keys, each lease under its own revision. It does so for the user who has attached the
/// keys.
///
/// Only the lessor proposes it, to its own log and for the term in which it decided: another leader may have
/// kept the lease alive since then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireLeases {
    /// The leases, in ascending order.
    pub leases: Vec<LeaseId>,
}

impl ReplicatedCommand for ExpireLeases {
    fn check(&self, _: &Limits) -> Checked {
        Err(refused("only a leader decides that a lease has expired"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.rows.lift_limit();

        let mut deleted = 0;
        let mut last = None;
        for lease in self.leases {
            // Rows that this command has changed cannot be read again: a repeated lease is skipped.
            let is_repeated = last.replace(lease) >= Some(lease);
            if is_repeated || deleted >= EXPIRED_KEYS_MAX || context.rows.is_step_full() {
                break;
            }

            let Some(revocation) = Revocation::prepare(context, lease)? else { continue };

            // A lease that would fit into a step of its own must not lose its keys in two.
            if revocation.step.more && deleted > 0 {
                break;
            }

            context.batch.author = attached_by(context, &revocation.step.removals)?;
            let ended = revocation.commit(context);
            context.batch.author = None;
            deleted += ended?.deleted;

            if context.batch.last_revision == Some(context.metadata.revision) {
                break;
            }
        }
        Ok(Outcome::Done.into())
    }
}

/// Returns the user who has attached all keys of `removals`; `None` if there were several, or that is
/// not known any more.
fn attached_by(context: &Context<'_>, removals: &[KeyEdit]) -> Result<Option<Bytes>> {
    if context.access.users.is_empty() {
        return Ok(None);
    }

    let revisions: BTreeSet<_> = removals.iter().filter_map(KeyEdit::previous).collect();
    let mut known = None;
    let mut bytes_read = 0;

    for revision in revisions {
        let row = context.rows.get(Space::Changes, &rows::number_key(revision.0))?;
        let Some(row) = row else { return Ok(None) };

        // Each of these rows may be large, and the name is not worth more than one further step.
        bytes_read += row.len() as u64;
        let is_too_costly = bytes_read > Sizes::current().step_cost;

        let author = rows::header(&row)?.author;
        let differs = known.is_some() && known != author;
        if author.is_none() || differs || is_too_costly {
            return Ok(None);
        }
        known = author;
    }
    Ok(known.map(|author| Bytes::copy_from_slice(author.as_bytes())))
}

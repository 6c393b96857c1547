//! Removes expired leases.
//!
//! The leader proposes this command (`replica/expiry/lessor.rs`). It removes one batch, which ends
//! once its reads have cost [`Sizes::batch_cost`].

use super::revoke_lease::Revocation;
use super::{Checked, CommandResult, Outcome, ReplicatedCommand};
use crate::error::Error;
use crate::machine::abort::Result;
use crate::machine::kv::KeyEdit;
use crate::machine::meter::row_cost;
use crate::machine::{Context, rows};
use crate::sizes::Sizes;
use crate::storage::Table;
use crate::types::{LeaseId, Limits, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Once a command has removed this many keys, it ends no further lease. The lessor proposes the
/// remaining leases again.
const EXPIRED_KEYS_MAX: u64 = 1_000;

/// Removes these leases and their keys, each lease under its own revision. The author of that
/// revision is the user who has attached the keys.
///
/// Only the lessor proposes it, to its own log and for the term in which it decided: another leader
/// may have kept the lease alive since then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireLeases {
    /// The leases. A command may end before the last one.
    pub leases: Vec<LeaseId>,
}

impl ReplicatedCommand for ExpireLeases {
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can expire leases"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // The command ends by itself when its batch is full.
        context.rows.lift_limit();

        let mut deleted = 0;
        let mut seen = BTreeSet::new();
        let mut authors = Authors::default();
        for lease in self.leases {
            // A command cannot read its own changes, so a lease that came twice would be removed
            // twice.
            let is_repeated = !seen.insert(lease);
            let is_full = deleted >= EXPIRED_KEYS_MAX || context.rows.is_batch_full();
            if is_repeated || is_full {
                break;
            }

            let Some(revocation) = Revocation::prepare(context, lease)? else { continue };

            // Earlier leases have used a part of this batch. Leave this one to the next command,
            // where all its keys may fit, and are then removed under one revision.
            if revocation.removal.more && deleted > 0 {
                break;
            }

            // The batch outlives this command, so the author is cleared before an error returns.
            context.batch.author = authors.attached_by(context, &revocation.removal.removals)?;
            let ended = revocation.commit(context);
            context.batch.author = None;
            deleted += ended?.deleted;

            // A restore may stop between two leases.
            if context.batch.last_revision == Some(context.metadata.revision) {
                break;
            }
        }
        Ok(Outcome::Done.into())
    }
}

/// Looks up the authors of revisions.
///
/// Their rows may be large, and finding a name must not delay the expiry of leases. So these reads
/// are not metered, but have a budget of their own: one batch for the whole command.
#[derive(Default)]
struct Authors {
    known: BTreeMap<Revision, Option<Arc<str>>>,
    bytes_read: u64,
}

impl Authors {
    /// Returns the user who has attached all keys of `removals`; `None` if there were several, or
    /// that is not known.
    fn attached_by(
        &mut self,
        context: &Context<'_>,
        removals: &[KeyEdit],
    ) -> Result<Option<Bytes>> {
        if context.access.users.is_empty() {
            return Ok(None);
        }

        let mut common = None;
        for revision in removals.iter().filter_map(KeyEdit::previous) {
            let author = self.of(context, revision)?;
            let differs = common.is_some() && common != author;
            if author.is_none() || differs {
                return Ok(None);
            }
            common = author;
        }
        Ok(common.map(|author| Bytes::copy_from_slice(author.as_bytes())))
    }

    /// Returns the author of `revision`; `None` if it is unknown, or the budget is used up.
    fn of(&mut self, context: &Context<'_>, revision: Revision) -> Result<Option<Arc<str>>> {
        if let Some(author) = self.known.get(&revision) {
            return Ok(author.clone());
        }
        if self.bytes_read > Sizes::current().batch_cost {
            return Ok(None);
        }

        let row = context.rows.unmetered().get(Table::Changes, &rows::number_key(revision.0))?;
        self.bytes_read += row_cost(row.as_ref().map_or(0, Bytes::len));

        let header = row.map(|row| rows::decode_header(&row)).transpose()?;
        let author = header.and_then(|header| header.author);
        self.known.insert(revision, author.clone());
        Ok(author)
    }
}

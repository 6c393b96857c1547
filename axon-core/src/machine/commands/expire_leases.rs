//! Removes expired leases.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, refused, revoke_lease};
use crate::machine::{Context, ReadRows, kv, leases, rows};
use crate::storage::{Result, Space};
use crate::types::{LeaseId, Limits};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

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

    fn apply<R: ReadRows>(self, context: &mut Context<'_, R>) -> Result<CommandResult> {
        let (mut deleted, mut last) = (0, None);
        for lease in self.leases {
            // Rows that this command has changed cannot be read again: a repeated lease is skipped.
            if deleted >= EXPIRED_KEYS_MAX || last.replace(lease) >= Some(lease) {
                break;
            }
            context.batch.author = attached_by(context, lease)?;
            let ended = revoke_lease::end(context, lease);
            context.batch.author = None;
            deleted += ended?.map_or(0, |end| end.deleted);
            if context.batch.last_revision == Some(context.metadata.revision) {
                break;
            }
        }
        Ok(Outcome::Done.into())
    }
}

/// Returns the user who has attached all keys of a lease; `None` if there were several, or that is not known any more.
fn attached_by<R: ReadRows>(context: &Context<'_, R>, lease: LeaseId) -> Result<Option<Bytes>> {
    let Context { metadata, rows: store, access, .. } = context;
    if access.users.is_empty() {
        return Ok(None);
    }
    let (start, end) = leases::key_rows_after(lease, None);
    let (start, end) = (start.as_ref(), end.as_ref());
    let mut known = None;
    for row in store.scan(Space::Sessions, start.map(AsRef::as_ref), end.map(AsRef::as_ref))? {
        let key = leases::leased_key(row?.0)?;
        let Some(current) = kv::current(metadata, *store, &key)? else { return Ok(None) };
        let revision = rows::number_key(current.version.mod_revision.0);
        let Some(changes) = store.get(Space::Changes, &revision)? else { return Ok(None) };
        let author = rows::header(&changes)?.author;
        if author.is_none() || known.as_ref().is_some_and(|known| Some(known) != author.as_ref()) {
            return Ok(None);
        }
        known = author;
    }
    Ok(known.map(|author| Bytes::copy_from_slice(author.as_bytes())))
}

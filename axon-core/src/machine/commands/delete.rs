//! Removes a key.

use super::outcome::stored;
use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, check_key_value};
use crate::machine::abort::Result;
use crate::machine::kv::{self, KeyEdit};
use crate::machine::{Context, leases, lock_rules};
use crate::types::{Limits, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Removes `key`; changes nothing when it is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The key.
    pub key: Bytes,
}

/// What a delete did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteOutcome {
    /// The store's revision after it; unchanged when the key was absent.
    pub revision: Revision,
    /// The revision of the value it removed; `None` when there was none.
    pub previous: Option<Revision>,
}

stored!(DeleteOutcome { revision, previous });

impl ReplicatedCommand for Delete {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn hides_expired_keys(&self) -> bool {
        true
    }

    fn space_use(&self) -> SpaceUse {
        SpaceUse::Frees
    }

    fn check(&self, limits: &Limits) -> Checked {
        check_key_value(&self.key, &[], limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.check_not_migrating()?;

        let Self { key } = self;

        let Some(before) = kv::current(context.metadata, context.rows, &key)? else {
            let revision = context.metadata.revision;
            return Ok(Outcome::Deleted(DeleteOutcome { revision, previous: None }).into());
        };

        if context.is_strict {
            lock_rules::check_deleted(&key, &before.version)?;
        }

        let edit = KeyEdit::removal(key, before);
        let previous = edit.previous();
        leases::end_with_locks(context, edit.released_lock(context.metadata.cluster_version))?;

        let revision = kv::commit(context.metadata, context.batch, [edit]);
        Ok(Outcome::Deleted(DeleteOutcome { revision, previous }).into())
    }
}

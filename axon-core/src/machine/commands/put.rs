//! Stores a value.

use super::outcome::stored;
use super::{Checked, CommandResult, Outcome, ReplicatedCommand, check_key_value};
use crate::machine::abort::Result;
use crate::machine::kv::{self, KeyEdit, ValueEdit};
use crate::machine::{Context, leases, lock_rules};
use crate::types::{Limits, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Stores `value` under `key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
}

/// What a put did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutOutcome {
    /// The revision that stored the value.
    pub revision: Revision,
    /// The revision of the value that it replaced; `None` when the key is new.
    pub previous: Option<Revision>,
}

stored!(PutOutcome { revision, previous });

impl ReplicatedCommand for Put {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn hides_expired_keys(&self) -> bool {
        true
    }

    fn check(&self, limits: &Limits) -> Checked {
        check_key_value(&self.key, &self.value, limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { key, value } = self;

        let before = kv::current(context.metadata, context.rows, &key)?;
        let mut edit = KeyEdit::new(key, before, ValueEdit::Put(value));
        let previous = edit.previous();
        let is_for_lock = |_: &KeyEdit| Ok(false);
        lock_rules::check_edits(context.metadata, std::slice::from_mut(&mut edit), is_for_lock)?;
        leases::end_with_locks(context, edit.released_lock(context.metadata.cluster_version))?;

        let revision = kv::commit(context.metadata, context.batch, [edit]);
        Ok(Outcome::Put(PutOutcome { revision, previous }).into())
    }
}

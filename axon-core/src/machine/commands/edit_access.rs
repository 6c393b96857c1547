//! Changes users, roles and tokens.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse, refused};
use crate::access::{Applied, Author, Edit};
use crate::machine::abort::Result;
use crate::machine::{Context, access};
use crate::storage::Space;
use crate::types::Limits;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Applies an edit to the users, roles and tokens, or rejects it. It makes no revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditAccess {
    /// The change.
    pub edit: Edit,
    /// The author of the change.
    pub author: Author,
}

impl ReplicatedCommand for EditAccess {
    /// A stolen token must be revocable at any time.
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn check(&self, _: &Limits) -> Checked {
        self.edit.check().map_err(|reason| refused(&reason))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        if let Err(reason) = context.access.check_author(&self.author, &self.edit) {
            return Ok(Outcome::Refused(reason.into()).into());
        }

        let mut changed = (**context.access).clone();
        let at = Applied { index: context.index, millis: context.metadata.clock.millis() };
        let mut items = match changed.apply(self.edit, at) {
            Ok(items) => items,
            Err(reason) => return Ok(Outcome::Refused(reason).into()),
        };

        items.sort_unstable();
        items.dedup();
        for item in items {
            let (old, new) = (access::row(context.access, &item), access::row(&changed, &item));
            if old != new {
                context.batch.change(Space::Sessions, access::key(&item), old, new);
            }
        }
        *context.access = Arc::new(changed);
        Ok(Outcome::Done.into())
    }
}

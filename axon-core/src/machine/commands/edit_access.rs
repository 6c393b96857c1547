//! Changes users, roles and tokens.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::access::{Author, Edit};
use crate::error::Rejection;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_3;
use crate::machine::{Context, access};
use crate::types::Limits;
use serde::{Deserialize, Serialize};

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
        Ok(self.edit.check()?)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.access.check_author(&self.author, &self.edit)?;

        // Before version 3, removing the last user turned authentication off.
        let needs_a_user =
            context.access.is_enforced() && context.metadata.cluster_version >= VERSION_3;
        access::change(context, |access, at| {
            let items = access.apply(self.edit, at)?;
            if needs_a_user && access.users.is_empty() {
                return Err(Rejection::NoAdminLeft);
            }
            Ok(items)
        })?;
        Ok(Outcome::Done.into())
    }
}

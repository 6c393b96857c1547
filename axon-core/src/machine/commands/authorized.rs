//! Applies another command on behalf of its author, if the author still has the permissions for it.

use super::{Checked, Command, CommandResult, ReplicatedCommand, SpaceUse};
use crate::access::{Access, Author, Authorization, Permission, check_name};
use crate::error::Limit;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::meter::{KEY_PERMISSION_COST, RANGE_PERMISSION_COST};
use crate::types::Limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Applies `command` if `authorization` holds at this position in the log. Its revision, and
/// whatever it stores besides keys, belong to the author.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorized {
    /// The author, and the permissions that the command needs.
    pub authorization: Authorization,
    /// Any command of a client.
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Authorized {
    fn is_read_only(&self) -> bool {
        self.command.is_read_only()
    }

    fn space_use(&self) -> SpaceUse {
        self.command.space_use()
    }

    fn hides_expired_keys(&self) -> bool {
        self.command.hides_expired_keys()
    }

    fn required_cluster_version(&self) -> u16 {
        self.command.required_cluster_version()
    }

    fn parts(&self) -> usize {
        self.command.parts()
    }

    fn check(&self, limits: &Limits) -> Checked {
        if let Some(name) = self.authorization.author.name() {
            check_name(Limit::UserName, name)?;
        }
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { authorization, command } = self;
        context.rows.charge(cost(context.access, &authorization))?;
        context.access.check_authorization(&authorization)?;

        let name = authorization.author.name();
        context.batch.author = name.map(|name| Bytes::copy_from_slice(name.as_bytes()));
        let is_user = matches!(authorization.author, Author::User { .. });
        context.is_author_restricted = is_user && context.access.is_enforced();
        context.is_author_anonymous = authorization.author == Author::Anonymous;

        // Each command gets a new context, so these flags need no reset. But the batch is reused:
        // its author must be cleared, after a rejection too, or the next command would run under
        // this name.
        let result = command.apply(context);
        context.batch.author = None;
        result
    }
}

/// Returns the cost of checking `authorization`. At worst, that compares each needed permission
/// with each granted one.
fn cost(access: &Access, authorization: &Authorization) -> u64 {
    let Author::User { name, .. } = &authorization.author else { return 0 };

    let cost = |needed: &Permission| {
        if needed.is_for_range() { RANGE_PERMISSION_COST } else { KEY_PERMISSION_COST }
    };
    let cost_of_needed: u64 = authorization.permissions.iter().map(cost).sum();
    cost_of_needed * access.permissions(name).count() as u64
}

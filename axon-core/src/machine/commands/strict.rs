//! Applies a write by the rules of Axon's own APIs.
//!
//! etcd's API has no calls for locks, so there a delete releases one, and a certain transaction
//! takes one. Axon's APIs have such calls, and refuse a write that would do the same by accident:
//!
//! * A delete of a single key does not remove a lock key.
//! * Only a lock call creates a lock key ([`lock_rules`](crate::machine::lock_rules)).
//! * [`RawExpiry::Keep`](crate::txn::RawExpiry::Keep) does not create a key, which would never
//!   expire.
//!
//! This wraps [`Idempotent`](super::Idempotent), so that a write has the same fingerprint before and
//! after the upgrade to cluster version 4.

use super::{Checked, Command, CommandResult, ReplicatedCommand, SpaceUse};
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_4;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies `command`, unless it would break a lock, or create a lock key or a permanent key, without
/// saying so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strict {
    /// A delete, a transaction or a commit.
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Strict {
    fn space_use(&self) -> SpaceUse {
        self.command.space_use()
    }

    fn hides_expired_keys(&self) -> bool {
        self.command.hides_expired_keys()
    }

    fn required_cluster_version(&self) -> u16 {
        self.command.required_cluster_version().max(VERSION_4)
    }

    fn parts(&self) -> usize {
        self.command.parts()
    }

    fn check(&self, limits: &Limits) -> Checked {
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.is_strict = true;
        self.command.apply(context)
    }
}

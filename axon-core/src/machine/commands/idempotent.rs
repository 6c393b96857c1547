//! Applies another command under an idempotency key.

use super::{Checked, Command, CommandResult, ReplicatedCommand, SpaceUse, idempotency};
use crate::error::Rejection;
use crate::machine::Context;
use crate::machine::abort::Result;
use crate::types::Limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Applies `command`, unless one was applied under the same key before. Then it returns the outcome
/// of that one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotent {
    /// The client's idempotency key.
    pub key: Bytes,
    /// A hash of `command`, which detects another command under the same key.
    pub fingerprint: u128,
    /// A write of keys, or the grant or revocation of a lease.
    #[serde(deserialize_with = "crate::runtime::codec::nested")]
    pub command: Box<Command>,
}

impl ReplicatedCommand for Idempotent {
    /// Storing the idempotency key takes space, even if the command only frees some.
    fn space_use(&self) -> SpaceUse {
        match self.command.space_use() {
            SpaceUse::Takes => SpaceUse::Takes,
            _ => SpaceUse::FreesAndTakes,
        }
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
        self.command.check(limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        let Self { key, fingerprint, command } = self;
        idempotency::apply_once(context, &key, fingerprint, |context| {
            if command.takes_idempotency_key() {
                command.apply(context)
            } else {
                Err(Rejection::InvalidIdempotencyKey.into())
            }
        })
    }
}

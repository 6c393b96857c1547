//! Compares the hashes of the members' states. Both commands leave the data as it is.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::error::Error;
use crate::machine::abort::Result;
use crate::machine::{Context, HashRequest};
use crate::types::{Limits, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

/// Makes every replica record the hash of its state as of this entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHash;

/// Sends every replica the hashes that all members recorded, when some of them differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareHashes(pub HashComparison);

/// What the members recorded as of one entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashComparison {
    /// The entry.
    pub index: LogIndex,
    /// One for each member.
    pub reports: Vec<HashReport>,
}

/// What one member recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashReport {
    /// The member.
    pub id: NodeId,
    /// Whether it votes.
    pub votes: bool,
    /// What it reported.
    pub recorded: RecordedHash,
}

/// What a replica reports of its state as of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedHash {
    /// Nothing: it did not answer, or did not apply that entry since it started.
    Nothing,
    /// The hash of its state.
    Hash(u128),
}

impl ReplicatedCommand for RecordHash {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.batch.hash_request = Some(HashRequest::Record);
        Ok(Outcome::Done.into())
    }
}

impl ReplicatedCommand for CompareHashes {
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    /// It can halt replicas, so only the leader that gathered the reports may propose it.
    fn check(&self, _: &Limits) -> Checked {
        Err(Error::invalid_request("only the leader can compare hashes"))
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.batch.hash_request = Some(HashRequest::Compare(self.0));
        Ok(Outcome::Done.into())
    }
}

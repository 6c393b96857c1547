//! Keeps a restarted replica from forgetting that access was revoked.
//!
//! The commit index reaches the disk only with the next write. So after a crash, the last entries
//! of the log may be acknowledged, but cannot be applied until there is a leader again. If one of
//! them revokes access, the users in the state must not be trusted until then.

use super::RaftReader;
use crate::error::StorageError;
use crate::machine::commands::{Command, LoggedCommand, Migrate, packed};
use crate::migration::Step;
use crate::mvcc::Position;
use crate::raft::engine::log::decode_record;
use crate::raft::engine::offline::{read_next, saved_commit, unapplied};
use crate::raft::engine::position::decode_position;
use crate::raft::engine::types::LogId;
use crate::runtime::codec;
use crate::storage::LogStore;
use openraft::EntryPayload;
use std::sync::atomic::Ordering;

impl RaftReader {
    /// Reports whether this replica has joined, and has applied or discarded each revocation that
    /// its log had at the start.
    pub(crate) fn knows_access(&self) -> bool {
        if self.is_access_known.load(Ordering::Acquire) {
            return true;
        }

        // Log ids compare by their terms first, so this also holds if a new leader has replaced the
        // entry.
        let Ok((applied, _)) = decode_position(self.state.view().position()) else { return false };
        let is_known = self.has_joined() && applied >= self.unsettled_revocation;
        self.is_access_known.fetch_or(is_known, Ordering::Release);
        is_known
    }
}

/// Returns the last entry after the `checkpoint` that may revoke access, and is not known to be
/// committed. Blocks on the disk.
pub(crate) fn last_unsettled(
    log: &dyn LogStore,
    checkpoint: &Position,
) -> Result<Option<LogId>, StorageError> {
    let (applied, _) = decode_position(checkpoint)?;
    let mut unsettled = unapplied(log, saved_commit(log)?.max(applied))?;

    let mut last = None;
    while !unsettled.is_empty() {
        for record in read_next(log, &mut unsettled)? {
            let entry = decode_record(record)?;
            let EntryPayload::Normal(proposal) = &entry.payload else { continue };

            let mut commands = packed::unpack(&proposal.command).flat_map(codec::decode);
            if commands.any(|logged: LoggedCommand| may_revoke(&logged.command)) {
                last = Some(entry.log_id);
            }
        }
    }
    Ok(last)
}

fn may_revoke(command: &Command) -> bool {
    match command {
        Command::EditAccess(command) => command.edit.may_revoke(),
        Command::Migrate(Migrate { step: Step::Finish { .. } }) => true,
        Command::Authorized(authorized) => may_revoke(&authorized.command),
        _ => false,
    }
}

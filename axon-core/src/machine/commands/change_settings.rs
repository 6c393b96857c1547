//! Changes the settings and the quotas of the cluster.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::access::{Fingerprint, reason};
use crate::error::check_len;
use crate::machine::abort::Result;
use crate::machine::{Context, settings};
use crate::settings::{Change, NAME_BYTES_MAX, PREFIX_BYTES_MAX, QUOTAS_MAX};
use crate::txn::at_most;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies all changes, or none if a check fails or the result is invalid. It makes no revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The changes, in order.
    pub changes: Vec<Change>,
}

impl ReplicatedCommand for ChangeSettings {
    /// A cluster whose disks are full may need a quota or a shorter history.
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn check(&self, _: &Limits) -> Checked {
        at_most("changes of settings", self.changes.len(), QUOTAS_MAX)?;

        for change in &self.changes {
            match change {
                Change::Name(name) => check_len("name", name.len(), NAME_BYTES_MAX)?,
                Change::SetQuota { prefix, .. }
                | Change::RemoveQuota(prefix)
                | Change::CheckQuota { prefix, .. } => {
                    check_len("prefix", prefix.len(), PREFIX_BYTES_MAX)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // Work on copies, so that an invalid result changes nothing.
        let mut changed = context.current_settings().clone();
        let mut quotas = context.quotas.clone();

        for change in self.changes {
            match change {
                Change::Name(name) => changed.name = name,
                Change::KeyBytesMax(bytes) => changed.limits.key_bytes_max = bytes,
                Change::ValueBytesMax(bytes) => changed.limits.value_bytes_max = bytes,
                Change::HistoryBytes(bytes) => changed.history_bytes = bytes,
                Change::HistoryAge(age) => changed.history_age = age,
                Change::IdempotencyBytes(bytes) => changed.idempotency_bytes = bytes,
                Change::LeasesPerUser(leases) => changed.leases_per_user = leases,
                Change::ArchiveExpected(is_expected) => changed.archive_expected = is_expected,
                Change::Voters(count) => changed.voters = count,
                Change::SetQuota { prefix, quota } => quotas.set(&prefix, quota),
                Change::RemoveQuota(prefix) => quotas.remove(&prefix),
                Change::CheckQuota { prefix, intent } => {
                    let current = quotas.get(&prefix).map(Fingerprint::of_quota);
                    let checked = intent.check(current, reason::QUOTA_EXISTS, reason::NO_QUOTA);
                    if let Err(reason) = checked {
                        return Ok(Outcome::Refused(reason.into()).into());
                    }
                }
            }
        }

        if let Err(error) = changed.validate() {
            return Ok(Outcome::Refused(error.to_string()).into());
        }
        if quotas.count() > QUOTAS_MAX {
            return Ok(Outcome::Refused(format!("there can be at most {QUOTAS_MAX} quotas")).into());
        }

        // Most prefixes have few keys. One step counts them, so their quotas hold at once.
        quotas.count_step(context.metadata, context.rows)?;
        settings::store(context, changed);

        // The state machine charges for the batch after this returns. If it rejected the command
        // then, it would not roll back the quotas. So check that cost before they are replaced.
        context.rows.check_remaining(context.batch.cost())?;
        *context.quotas = quotas;
        Ok(Outcome::Done.into())
    }
}

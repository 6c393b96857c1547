//! Changes the settings and the quotas of the cluster.

use super::{Checked, CommandResult, Outcome, ReplicatedCommand, SpaceUse};
use crate::access::Fingerprint;
use crate::error::{Limit, Rejection, check_len};
use crate::machine::abort::Result;
use crate::machine::metadata::VERSION_3;
use crate::machine::settings::RetentionSource;
use crate::machine::{Context, settings};
use crate::settings::{Change, NAME_BYTES_MAX, PREFIX_BYTES_MAX, QUOTAS_MAX, Settings};
use crate::txn::at_most;
use crate::types::Limits;
use serde::{Deserialize, Serialize};

/// Applies all changes, or none if a check fails or the result is invalid. It makes no revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    /// The changes, in order.
    pub changes: Vec<Change>,
}

impl ChangeSettings {
    fn sets_retention(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::ArchiveRetention(_)))
    }
}

impl ReplicatedCommand for ChangeSettings {
    fn required_cluster_version(&self) -> u16 {
        if self.sets_retention() { VERSION_3 } else { 1 }
    }

    /// A cluster whose disks are full may need a quota or a shorter history.
    fn space_use(&self) -> SpaceUse {
        SpaceUse::Essential
    }

    fn check(&self, _: &Limits) -> Checked {
        at_most(Limit::SettingChanges, self.changes.len(), QUOTAS_MAX)?;

        // Each new value must be valid on its own. The size limits also depend on each other,
        // which only apply can check.
        let limits = Limits { key_bytes_max: 1, value_bytes_max: 1 };
        let mut requested = Settings { limits, ..Settings::default() };

        for change in &self.changes {
            requested.apply(change);
            match change {
                Change::Name(name) => check_len(Limit::ClusterName, name.len(), NAME_BYTES_MAX)?,
                Change::SetQuota { prefix, .. }
                | Change::RemoveQuota(prefix)
                | Change::CheckQuota { prefix, .. } => {
                    check_len(Limit::Prefix, prefix.len(), PREFIX_BYTES_MAX)?;
                }
                _ => {}
            }
        }
        Ok(requested.validate()?)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        // Work on copies, so that an invalid result changes nothing.
        let mut changed = context.current_settings().clone();
        let mut quotas = context.quotas.clone();
        let source = self.sets_retention().then_some(RetentionSource::Operator);

        for change in self.changes {
            match change {
                Change::SetQuota { prefix, quota } => quotas.set(&prefix, quota),
                Change::RemoveQuota(prefix) => quotas.remove(&prefix),
                Change::CheckQuota { prefix, precondition } => {
                    let current = quotas.get(&prefix).map(Fingerprint::of_quota);
                    precondition.check(
                        current,
                        Rejection::QuotaExists,
                        Rejection::QuotaNotFound,
                    )?;
                }
                change => changed.apply(&change),
            }
        }

        changed.check_fits_command()?;
        Limit::Quotas.check(quotas.count(), QUOTAS_MAX)?;

        // Most prefixes have few keys. One batch counts them, so their quotas hold at once.
        quotas.count_batch(context.metadata, context.rows)?;
        settings::store_with(context, changed, |stored| {
            stored.retention_source = source.or(stored.retention_source);
        });

        // The state machine charges for the batch after this returns. If it rejected the command
        // then, it would not roll back the quotas. So check that cost before they are replaced.
        context.rows.check_remaining(context.batch.cost())?;
        *context.quotas = quotas;
        Ok(Outcome::Done.into())
    }
}

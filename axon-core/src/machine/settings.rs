//! The settings of the cluster, and the size limits among them.
//!
//! Whatever all members must agree on is replicated state. The first node seeds it from its
//! configuration.
//!
//! The limits are checked when a write is applied, after its session and its idempotency key have
//! been looked up. So a limit that is lowered never rejects the retry of a write that was applied.
//!
//! The row, in `system`: the key is `fa`, the row [`StoredSettings`] encoded by [`codec`]. From
//! cluster version 2 on, [`ConfiguredVoters`] may follow. From version 3 on, an option of those,
//! the archive's retention and its [`RetentionSource`] may follow instead. The row is in memory as
//! well.

use super::abort;
use super::rows::{self, VersionRow};
use super::{Context, RowUpdate, corrupt};
use crate::error::{Limit, Rejection};
use crate::runtime::codec;
use crate::settings::Settings;
use crate::storage::{Result, Table};
use crate::types::Limits;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The key of the row.
pub const KEY: u8 = 0xfa;

/// The settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSettings {
    /// The current settings.
    pub current: Settings,
    /// The highest limits that the cluster has ever had. A write that exceeds them cannot be the
    /// retry of one that was applied, so it may be rejected before it enters the log.
    pub highest_limits: Limits,
    /// What the members last agreed on; `None` until that is recorded.
    #[serde(skip)]
    pub configured_voters: Option<ConfiguredVoters>,
    /// Who has set the archive's retention; `None` if nobody has, so that it is not stored.
    #[serde(skip)]
    pub retention_source: Option<RetentionSource>,
}

/// Who has set the archive's retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionSource {
    /// It is the longest one with which a member was configured.
    Members,
    /// The configurations of the members no longer count.
    Operator,
}

/// The number of voters in the configuration of a replica, if it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredVoters(pub Option<usize>);

impl StoredSettings {
    /// Creates the settings of a new cluster.
    pub(crate) fn new(current: Settings) -> Self {
        let highest_limits = current.limits;
        Self { current, highest_limits, configured_voters: None, retention_source: None }
    }

    /// Returns the archive's retention, on a replica that is `configured` with one. It is not
    /// shorter than that even before the cluster has recorded it.
    pub(crate) fn archive_retention(&self, configured: Duration) -> Duration {
        match self.retention_source {
            None => configured,
            Some(RetentionSource::Members) => configured.max(self.current.archive_retention),
            Some(RetentionSource::Operator) => self.current.archive_retention,
        }
    }

    /// Reports whether the cluster has yet to record the retention that a member is `configured`
    /// with.
    pub(crate) fn lacks_retention(&self, configured: Duration) -> bool {
        self.retention_source.is_none()
            || self.archive_retention(configured) != self.current.archive_retention
    }

    pub(super) fn decode(row: &Bytes) -> Result<Self> {
        if let Ok((stored, configured_voters, archive_retention, source)) =
            codec::decode::<(Self, _, _, _)>(row)
        {
            let current = Settings { archive_retention, ..stored.current };
            return Ok(Self {
                current,
                configured_voters,
                retention_source: Some(source),
                ..stored
            });
        }
        if let Ok((stored, configured)) = codec::decode::<(Self, ConfiguredVoters)>(row) {
            return Ok(Self { configured_voters: Some(configured), ..stored });
        }
        codec::decode(row).map_err(|error| corrupt("the settings", error))
    }

    fn encode(&self) -> Bytes {
        match (self.configured_voters, self.retention_source) {
            (voters, Some(source)) => {
                codec::encode(&(self, voters, self.current.archive_retention, source))
            }
            (Some(configured), None) => codec::encode(&(self, configured)),
            (None, None) => codec::encode(self),
        }
    }
}

/// Replaces the settings.
pub(super) fn store(context: &mut Context<'_>, current: Settings) {
    store_with(context, current, |_| {});
}

/// Replaces the settings, and lets `record` change what is stored with them.
pub(super) fn store_with(
    context: &mut Context<'_>,
    current: Settings,
    record: impl FnOnce(&mut StoredSettings),
) {
    let old = context.settings.as_deref();
    let mut new = match old {
        Some(old) => StoredSettings { current, ..*old },
        None => StoredSettings::new(current),
    };

    let Limits { key_bytes_max, value_bytes_max } = &mut new.highest_limits;
    *key_bytes_max = new.current.limits.key_bytes_max.max(*key_bytes_max);
    *value_bytes_max = new.current.limits.value_bytes_max.max(*value_bytes_max);
    record(&mut new);

    let key = Bytes::from_static(&[KEY]);
    context.batch.change(Table::System, key, old.map(StoredSettings::encode), Some(new.encode()));
    *context.settings = Some(Arc::new(new));
}

/// Rejects a command whose `changes` create a key or store a value that is over the `limits`.
///
/// A key or a value that was stored before a limit was lowered may stay.
pub(super) fn check_limits(limits: Limits, changes: &[RowUpdate]) -> abort::Result<()> {
    for RowUpdate { table, key, old, new } in changes {
        let (Table::Kv, Some(new)) = (table, new) else { continue };

        if old.is_none() && key.len() > limits.key_bytes_max {
            return Err(too_large(Limit::Key, limits.key_bytes_max, key.len()));
        }

        let VersionRow { value, .. } = rows::decode_version(new)?;
        if value.size() > limits.value_bytes_max {
            let previous = old.as_ref().map(rows::decode_version).transpose()?;
            let is_kept = previous.is_some_and(|previous| previous.value == value);
            if !is_kept {
                return Err(too_large(Limit::Value, limits.value_bytes_max, value.size()));
            }
        }
    }
    Ok(())
}

fn too_large(what: Limit, limit: usize, got: usize) -> abort::Abort {
    Rejection::TooLarge { what, limit, got }.into()
}

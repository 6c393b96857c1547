//! The settings of the cluster, and the size limits among them.
//!
//! Whatever all members must agree on is replicated state. The first node seeds it from its
//! configuration.
//!
//! The limits are checked when a write is applied, after its session and its idempotency key have
//! been looked up. So a limit that is lowered never rejects the retry of a write that was applied.
//!
//! The row, in `system`: the key is `fa`, the row [`StoredSettings`] encoded by [`codec`]. From
//! cluster version 2 on, [`ConfiguredVoters`] may follow. The row is in memory as well.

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
}

/// The number of voters in the configuration of a replica, if it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredVoters(pub Option<usize>);

impl StoredSettings {
    pub(super) fn decode(row: &Bytes) -> Result<Self> {
        if let Ok((stored, configured)) = codec::decode::<(Self, ConfiguredVoters)>(row) {
            return Ok(Self { configured_voters: Some(configured), ..stored });
        }
        codec::decode(row).map_err(|error| corrupt("the settings", error))
    }

    fn encode(&self) -> Bytes {
        match self.configured_voters {
            Some(configured) => codec::encode(&(self, configured)),
            None => codec::encode(self),
        }
    }
}

/// Replaces the settings.
pub(super) fn store(context: &mut Context<'_>, current: Settings) {
    let configured_voters = context.settings.as_ref().and_then(|old| old.configured_voters);
    store_with(context, current, configured_voters);
}

/// Replaces the settings, and the number of voters that the members are configured with.
pub(super) fn store_with(
    context: &mut Context<'_>,
    current: Settings,
    configured_voters: Option<ConfiguredVoters>,
) {
    let old = context.settings.as_deref();
    let before = old.map_or(current.limits, |old| old.highest_limits);
    let highest_limits = Limits {
        key_bytes_max: before.key_bytes_max.max(current.limits.key_bytes_max),
        value_bytes_max: before.value_bytes_max.max(current.limits.value_bytes_max),
    };
    let new = StoredSettings { current, highest_limits, configured_voters };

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

//! Converts the state of a backup of format 1, whose settings lack the number of voters.

use crate::error::StorageError;
use crate::machine::corrupt;
use crate::machine::settings::{self, StoredSettings};
use crate::mvcc::Summary;
use crate::runtime::codec;
use crate::settings::Settings;
use crate::storage::StateStore;
use crate::types::Limits;
use serde::Deserialize;
use std::time::Duration;

/// The row of the settings in format 1.
#[derive(Deserialize)]
struct SettingsRow {
    name: String,
    limits: Limits,
    history_bytes: u64,
    history_age: Duration,
    idempotency_bytes: u64,
    leases_per_user: u64,
    archive_expected: bool,
    highest_limits: Limits,
}

/// Brings a state that was just loaded to the current format.
pub(super) fn convert(state: &dyn StateStore) -> Result<(), StorageError> {
    Summary::rewrite_row(state, &[settings::KEY], |row| {
        let old: SettingsRow =
            codec::decode(row).map_err(|error| corrupt("the settings", error))?;
        let current = Settings {
            name: old.name,
            limits: old.limits,
            history_bytes: old.history_bytes,
            history_age: old.history_age,
            idempotency_bytes: old.idempotency_bytes,
            leases_per_user: old.leases_per_user,
            archive_expected: old.archive_expected,
            ..Settings::default()
        };
        Ok(codec::encode(&StoredSettings { current, highest_limits: old.highest_limits }))
    })
}

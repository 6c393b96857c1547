//! Converts the rows of a backup of format 1 or 2. No other module reads their layouts.
//!
//! The `meta` rows are converted while the backup is loaded, because verifying it needs them. The
//! other rows are covered by the state hash, so they are converted once that has been verified.

use crate::machine::clock::ClusterTime;
use crate::machine::deletions::Deletions;
use crate::machine::revision_times::RevisionTimes;
use crate::machine::rows::{RowReader, put_varint};
use crate::machine::settings::{self, StoredSettings};
use crate::machine::wall_clock::WallClock;
use crate::machine::{Metadata, corrupt, key_queues, leases, lock_keys, nodes};
use crate::migration::{Migration, MigrationState};
use crate::mvcc::Summary;
use crate::runtime::codec;
use crate::settings::Settings;
use crate::storage::{Result, Row, StateStore};
use crate::types::{ClusterId, Limits, NodeId, Revision};
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Converts a `meta` row.
pub(super) fn meta_row((key, row): Row) -> Result<Row> {
    Ok(match &key[..] {
        b"joiners" => (key, joiners(&row)?),
        b"registers" => (Bytes::from_static(Summary::METADATA), metadata(&row)?.encode()),
        b"totals" => (key, totals(&row)?),
        // No checksum covers the format in the header, so damage can make a backup look older.
        Summary::METADATA => return Err(corrupt("meta", "the header has the wrong format")),
        _ => (key, row),
    })
}

/// Converts the `system` rows of a state that was just loaded from a backup of `format`.
pub(super) fn system_rows(state: &dyn StateStore, format: u16) -> Result<()> {
    let view = state.view()?;
    let mut summary = Summary::read(&*view)?.unwrap_or_default();
    let mut changes = BTreeMap::new();
    summary.metadata.lock_keys = 0;

    for found in Summary::system_rows(&*view, &[])? {
        let (key, row) = found?;
        match key[..] {
            // A session may hold a rejection as a sentence. Removing it is safe: a client that
            // repeats one of its requests learns that the outcome is unknown.
            [..0x80, ..] => {
                changes.insert(key, None);
            }
            [settings::KEY] if format == 1 => {
                changes.insert(key, Some(settings(&row)?));
            }
            [key_queues::PREFIX, ..] if row.starts_with(&[1]) => {
                changes.insert(key, Some(queue_entry(&row, summary.metadata.clock)));
            }
            // The backup may lack the index of lock keys.
            [leases::LEASED_KEY, ..] => {
                if let Some(lease) = leases::lease_of_key(&key)
                    && let Some(indexed) = lock_keys::row_key(lease, &leases::leased_key(key)?)
                {
                    summary.metadata.lock_keys += 1;
                    changes.insert(indexed, Some(lock_keys::ROW));
                }
            }
            _ => {}
        }
    }
    summary.commit_system_rows(state, changes)
}

/// Adds the end marker of the nonces, which rows from before the list of banned nodes lack.
fn joiners(row: &Bytes) -> Result<Bytes> {
    let mut reader = RowReader::new("joiners", row, 1)?;
    while reader.remaining() > 0 {
        if reader.varint()? == nodes::END_OF_NONCES {
            return Ok(row.clone());
        }
        let _nonce: [u8; 16] = reader.array()?;
    }

    let mut converted = BytesMut::from(&row[..]);
    put_varint(&mut converted, nodes::END_OF_NONCES);
    Ok(converted.freeze())
}

/// Adds the count and the size of the separate values, which were left out if there were none.
fn totals(row: &Bytes) -> Result<Bytes> {
    const OTHER_NUMBERS: usize = 8;

    let mut reader = RowReader::new("totals", row, 1)?;
    let _hash: [u8; 16] = reader.array()?;
    for _ in 0..OTHER_NUMBERS {
        reader.varint()?;
    }

    let missing: &[u8] = if reader.remaining() == 0 { &[0, 0] } else { &[] };
    Ok([row, missing].concat().into())
}

/// Decodes the metadata in the layouts 1 to 4, each of which added some fields.
fn metadata(row: &Bytes) -> Result<Metadata> {
    let layout = row.first().map_or(1, |layout| (*layout).clamp(1, 4));
    let mut reader = RowReader::new("metadata", row, layout)?;

    let mut metadata = Metadata {
        revision: Revision(reader.varint()?),
        compacted_revision: Revision(reader.varint()?),
        clock: ClusterTime::at(reader.varint()?),
        last_node_id: NodeId(reader.varint()?),
        swept_revision: Revision(reader.varint()?),
        idempotency_removed: reader.varint()?,
        idempotency_stored: reader.varint()?,
        revision_times: RevisionTimes::decode(&mut reader)?,
        leases: reader.varint()?,
        leased_keys: reader.varint()?,
        wall_clock: WallClock::at(reader.varint()?),
        swept_millis: reader.varint()?,
        requested_compaction: Revision(reader.varint()?),
        deletions: Deletions::decode(&mut reader)?,
        ..Metadata::default()
    };
    if layout >= 2 {
        metadata.next_value_id = reader.varint()?;
        metadata.released_value_bytes = reader.varint()?;
    }
    if layout >= 3 {
        metadata.wall_clock.decode_jumps(&mut reader)?;
        metadata.lock_keys = reader.varint()?;
    }
    if layout >= 4 {
        metadata.expiry_millis = reader.varint()?;
        metadata.expiry_wall_millis = reader.varint()?;
        metadata.expiring_keys = reader.varint()?;
        metadata.next_due_millis = reader.varint()?;
    }

    // Each of the last fields was left out if it and all later ones had their defaults.
    if reader.remaining() > 0 {
        metadata.cluster_id = Some(ClusterId(u128::from_be_bytes(reader.array()?)));
    }
    if reader.remaining() > 0 {
        // These formats know only the first cluster version, which is the default.
        let _cluster_version = reader.varint()?;
    }
    if reader.remaining() > 0 {
        let ancestor = u128::from_be_bytes(reader.array()?);
        metadata.ancestor = (ancestor != 0).then_some(ClusterId(ancestor));
    }
    if reader.remaining() > 0 {
        let migration =
            Migration { source: reader.varint()?, start_revision: Revision(reader.varint()?) };
        metadata.migration = Some(match reader.varint()? {
            0 => MigrationState::Finished(migration),
            _ => MigrationState::Following(migration),
        });
    }

    reader.end()?;
    Ok(metadata)
}

/// Converts the queue entry of an idempotency key, which had neither a size nor a time.
fn queue_entry(row: &Bytes, now: ClusterTime) -> Bytes {
    let mut converted = BytesMut::new();
    key_queues::Entry::new(row.slice(1..), 0, now).encode(&mut converted);
    converted.freeze()
}

/// The settings in format 1, which lack the number of voters.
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

fn settings(row: &Bytes) -> Result<Bytes> {
    let old: SettingsRow = codec::decode(row).map_err(|error| corrupt("the settings", error))?;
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
    let highest_limits = old.highest_limits;
    Ok(codec::encode(&StoredSettings { highest_limits, ..StoredSettings::new(current) }))
}

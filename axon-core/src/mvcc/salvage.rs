//! Finds out how far a state is damaged, and copies what is left of its current data.
//!
//! The copy has everything but the history: the keys with their values, and the rows of
//! `system`, such as leases and users. A row is copied only if its checksum is right.
//!
//! Both need the rows of `meta`. Both read the whole state, and block on the disk.

use super::checkpoint::Summary;
use super::row_checksums::{RowHasher, Totals, add_checksum, verify_checksum};
use super::verify;
use crate::error::StorageError;
use crate::machine::access;
use crate::machine::rebuild::SystemRows;
use crate::machine::rows::{self, Value};
use crate::runtime;
use crate::storage::{Direction, Replacement, Result, StateStore, StateView, Table, space};
use crate::types::KeyRange;
use bytes::{Bytes, BytesMut};
use std::ops::Bound;

/// The most lost keys that are listed.
const LISTED_KEYS_MAX: usize = 1_000;

/// Damage to the files of a replica, and what a recovery from them loses besides the history.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Damage {
    /// The first damage that was found.
    pub cause: StorageError,
    /// The number of keys that cannot be read.
    pub lost_keys: u64,
    /// The first 1,000 of these keys, as far as their names are left. A name may be damaged, too.
    pub lost_key_names: Vec<Bytes>,
    /// The number of other records that cannot be read, such as users, leases and settings.
    pub lost_records: u64,
    /// Whether users may be among those. The recovered cluster then requires authentication.
    pub may_have_lost_users: bool,
    /// Whether the log is damaged after the checkpoint, so that the last writes may be lost.
    pub has_lost_writes: bool,
    /// Whether reads may be wrong although their checksums are right: the state hash does not
    /// match, or a key cannot be found by a search.
    pub is_inconsistent: bool,
}

impl Damage {
    pub(crate) fn new(cause: StorageError) -> Self {
        Self {
            cause,
            lost_keys: 0,
            lost_key_names: Vec::new(),
            lost_records: 0,
            may_have_lost_users: false,
            has_lost_writes: false,
            is_inconsistent: false,
        }
    }

    /// Reports whether only the history is affected.
    #[must_use]
    pub fn spares_current_data(&self) -> bool {
        let has_all_rows = self.lost_keys == 0 && self.lost_records == 0;
        has_all_rows && !self.has_lost_writes && !self.is_inconsistent
    }
}

/// Returns the damage of the state in `view`; `None` if it is intact.
pub(crate) fn assess(view: &dyn StateView) -> Result<Option<Damage>> {
    let expected = Summary::read(view)?.unwrap_or_default().totals;
    let found = verify::scrub(view);
    let mut damage = match found.clone().and_then(|found| verify::compare(found, expected)) {
        Ok(()) => return Ok(None),
        Err(cause) if cause.is_corrupt() => Damage::new(cause),
        Err(error) => return Err(error),
    };

    // If no row is unreadable or missing, nothing tells which one is wrong.
    damage.is_inconsistent = found.is_ok_and(|found| found.rows == expected.rows);

    let mut has_access_rows = false;
    let mut named_records = 0;
    let mut count_lost = |table: Table| -> Result<u64> {
        let mut intact = 0;
        visit_rows(view, table, &mut |key, row| {
            if table == Table::System {
                has_access_rows |= key.starts_with(&[access::PREFIX]);
                named_records += u64::from(row.is_none());
            }

            if row.is_some() {
                intact += 1;
                damage.is_inconsistent |= read_row(view, table, &key)? != row;
            } else if table == Table::Kv && damage.lost_key_names.len() < LISTED_KEYS_MAX {
                damage.lost_key_names.push(key);
            }
            Ok(())
        })?;

        damage.is_inconsistent |= intact > expected.rows[table.index()];
        Ok(expected.rows[table.index()].saturating_sub(intact))
    };
    let lost_keys = count_lost(Table::Kv)?;
    let lost_records = count_lost(Table::System)?;

    // The key of a damaged row may be wrong, too. But with a user, there is also a role.
    let has_unnamed_loss = lost_records > named_records;
    let may_have_lost_users = lost_records > 0 && (has_access_rows || has_unnamed_loss);
    Ok(Some(Damage { lost_keys, lost_records, may_have_lost_users, ..damage }))
}

/// Replaces the state in `store` with the readable current data of `view`, atomically.
///
/// If no current data was lost, the log continues the copy with the same effect on all keys. For
/// that, the copy does not reject watches of the dropped history yet: the caller must see to it.
pub(crate) fn copy_current(view: &dyn StateView, store: &dyn StateStore) -> Result<()> {
    let Some(summary) = Summary::read(view)? else { return Ok(()) };
    let needed_bytes = summary.totals.disk_bytes();
    let free_bytes = store.free_bytes().unwrap_or_default();

    let copy = StateCopy {
        rows: store.replace()?,
        totals: Totals::default(),
        hasher: RowHasher::default(),
    };
    match copy.write(view, summary) {
        Err(error) if error.is_disk_full() => Err(space::shortage(needed_bytes, free_bytes)),
        copied => copied,
    }
}

/// A new state, and the totals of its rows so far.
struct StateCopy {
    rows: Box<dyn Replacement>,
    totals: Totals,
    hasher: RowHasher,
}

impl StateCopy {
    fn write(mut self, view: &dyn StateView, mut summary: Summary) -> Result<()> {
        let mut system = SystemRows::default();
        let mut intact = 0;
        visit_rows(view, Table::System, &mut |key, row| {
            if let Some(row) = row {
                system.add_row(key, row);
                intact += 1;
            }
            Ok(())
        })?;
        if intact != summary.totals.rows[Table::System.index()] {
            system.requeue_idempotency_keys(&mut summary.metadata)?;
        }

        let mut value_ids = Vec::new();
        visit_rows(view, Table::Kv, &mut |key, row| {
            let Some(row) = row else { return Ok(()) };
            let version = rows::decode_version(&row)?;
            if let Value::Separate(reference) = version.value {
                self.totals.add_value(reference);
                value_ids.push(reference.id);
            }
            system.add_key(&key, &version);
            self.put(Table::Kv, &key, &row)
        })?;

        let keys = |totals: &Totals| totals.rows[Table::Kv.index()];
        if keys(&self.totals) != keys(&summary.totals) {
            system.reset_quota_usage()?;
        }
        for (key, row) in system.finish(&mut summary.metadata) {
            self.put(Table::System, &key, &row)?;
        }

        // Transactions in the log conflict if their snapshot is older than this revision.
        let requested_compaction = summary.metadata.requested_compaction;
        summary.metadata.forget_history();
        summary.metadata.requested_compaction = requested_compaction;
        summary.totals = self.totals;
        for row in summary.rows() {
            self.rows.put(row.table, &row.key, &row.value.unwrap_or_default())?;
        }

        value_ids.sort_unstable();
        for key in value_ids.into_iter().map(rows::number_key) {
            let checksummed = view.get(Table::Values, &key)?.unwrap_or_default();
            verify_checksum(Table::Values, &key, checksummed.clone())?;
            self.rows.put(Table::Values, &key, &checksummed)?;
        }
        self.rows.finish()
    }

    fn put(&mut self, table: Table, key: &[u8], row: &[u8]) -> Result<()> {
        self.totals.add(&mut self.hasher, table, key, row);
        self.rows.put(table, key, &add_checksum(table, key, row, &mut BytesMut::new()))
    }
}

/// Calls `visit` with each key of `table` that can be reached, and with its row if that is intact.
/// Intact rows come in order.
fn visit_rows(
    view: &dyn StateView,
    table: Table,
    visit: &mut dyn FnMut(Bytes, Option<Bytes>) -> Result<()>,
) -> Result<()> {
    let mut last = Bytes::new();
    let mut start = Bytes::new();

    loop {
        let scan = view.scan(table, Bound::Included(&start), Bound::Unbounded, Direction::Forward);
        for found in unless_corrupt(scan)?.into_iter().flatten() {
            let Some((key, checksummed)) = unless_corrupt(found)? else { break };
            runtime::pause_if_paced();

            let Ok(row) = verify_checksum(table, &key, checksummed) else {
                visit(key, None)?;
                continue;
            };

            // A damaged pointer may lead to a page for a second time.
            if key > last {
                last = key.clone();
                let is_intact = table != Table::Kv || has_value(view, &row)?;
                visit(key, is_intact.then_some(row))?;
            }
        }

        // The scan has ended, but perhaps only at a page that cannot be read.
        let Some(next) = next_reachable(view, table, &last.clone().max(start)) else {
            return Ok(());
        };
        start = next;
    }
}

/// Returns the lowest key after `last` that a backward scan reaches. The scans begin ever further
/// away, at the ends of the prefixes of `last`, until one begins beyond the damage.
fn next_reachable(view: &dyn StateView, table: Table, last: &Bytes) -> Option<Bytes> {
    (0..=last.len()).rev().find_map(|prefix_len| {
        let end = KeyRange::prefix(last.slice(..prefix_len)).end;
        let end = end.as_ref().map(AsRef::as_ref);
        let rows = view.scan(table, Bound::Unbounded, end, Direction::Reverse).ok()?;

        let readable = rows.map_while(Result::ok);
        let intact = readable
            .filter(|(key, checksummed)| verify_checksum(table, key, checksummed.clone()).is_ok());
        intact.map(|(key, _)| key).take_while(|key| key > last).last()
    })
}

/// Reports whether the value of the version in `row` is intact.
fn has_value(view: &dyn StateView, row: &Bytes) -> Result<bool> {
    let Some(version) = unless_corrupt(rows::decode_version(row))? else { return Ok(false) };
    let Value::Separate(reference) = version.value else { return Ok(true) };
    Ok(read_row(view, Table::Values, &rows::number_key(reference.id))?.is_some())
}

/// Reads one row; `None` if it is missing or damaged.
fn read_row(view: &dyn StateView, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
    let checksummed = unless_corrupt(view.get(table, key))?.flatten();
    Ok(checksummed.and_then(|checksummed| verify_checksum(table, key, checksummed).ok()))
}

/// Turns damage into `None`. Other errors may pass, so they must not count as a loss.
fn unless_corrupt<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_corrupt() => Ok(None),
        result => result.map(Some),
    }
}

//! Counts what a command costs, and aborts a command that exceeds its cost limit.
//!
//! A command reads only through [`MeteredRows`] and writes only into its write batch. Both are
//! counted outside of the command, so no command can evade the limit. The model is `FoundationDB`'s
//! limit on the size of a transaction, with a cost limit for each command like Ethereum's gas
//! limit.
//!
//! * The cost is the rows and bytes that a command reads, writes and returns. It bounds both the
//!   time and the memory that the command takes.
//! * The cost depends only on the command and the rows, never on caches, apply batches or settings.
//!   So every replica rejects the same commands.
//! * A command that exceeds its cost limit is rolled back. Incremental work (sweeps,
//!   expiry of leases, range deletes) stops early instead, and continues with the next command: see
//!   [`MeteredRows::is_batch_full`].
//! * A write that meets expired keys deletes them first. These deletes have a separate cost limit
//!   of the same size, so such a write can change twice as much as its limit allows.

use super::ReadRows;
use super::abort::Result;
use super::deadlines::ExpiredKeys;
use crate::error::Rejection;
use crate::sizes::{COST_MAX, RETURNED_BYTES_MAX, Sizes};
use crate::storage::{Row, Table};
use bytes::Bytes;
use std::cell::Cell;
use std::ops::Bound;

/// The cost of a row besides its bytes: about the memory that it takes in the memtable.
pub const ROW_COST: u64 = 128;

/// The cost of searching all layers of the state for a key, even if there is no row.
pub const SEARCH_COST: u64 = 4 * ROW_COST;

/// The cost of comparing a granted permission with a needed key.
pub const KEY_PERMISSION_COST: u64 = 2;

/// The cost of comparing a granted permission with a needed range.
pub const RANGE_PERMISSION_COST: u64 = 64;

/// The cost of a returned byte, which is read, sent to the caller's replica, and encoded for a
/// client.
const RETURNED_BYTE_COST: u64 = COST_MAX / RETURNED_BYTES_MAX as u64;

/// Returns the cost of reading or writing a row that has `bytes`, including its key.
pub fn row_cost(bytes: usize) -> u64 {
    ROW_COST + bytes as u64
}

/// Returns the surcharge for a key that is `bytes` long.
///
/// Only a few long keys fit into a page of the engine, and the branch pages repeat them. So a
/// checkpoint takes several times as long for them as for other bytes.
pub fn long_key_cost(bytes: usize) -> u64 {
    const SHORT_BYTES: usize = 256;
    // A key of this length has pages of its own, like a large row.
    const LONG_BYTES: usize = 8 << 10;

    3 * bytes.min(LONG_BYTES).saturating_sub(SHORT_BYTES) as u64
}

/// Returns the cost of reading or writing a row of `row_bytes` under `key`.
pub fn keyed_row_cost(key: &[u8], row_bytes: usize) -> u64 {
    row_cost(key.len() + row_bytes) + long_key_cost(key.len())
}

/// Returns the cost of reading and returning a key-value that has `bytes`.
pub fn returned_cost(bytes: usize) -> u64 {
    RETURNED_BYTE_COST * bytes as u64
}

/// The rows before a command, and what the command has cost so far.
pub(crate) struct MeteredRows<'a> {
    rows: &'a dyn ReadRows,
    cost: Cell<u64>,
    cost_limit: Cell<u64>,
    /// The keys that [`kv`](super::kv) hides from the command. Their rows are still charged.
    pub(super) expired: ExpiredKeys,
}

impl<'a> MeteredRows<'a> {
    pub(super) fn new(rows: &'a dyn ReadRows, cost_limit: u64) -> Self {
        let expired = ExpiredKeys::default();
        Self { rows, cost: Cell::new(0), cost_limit: Cell::new(cost_limit), expired }
    }

    /// Hides the `expired` keys from the command.
    pub(super) fn without(self, expired: ExpiredKeys) -> Self {
        Self { expired, ..self }
    }

    /// Reads one row.
    pub fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        let row = self.rows.get(table, key)?;
        self.charge(keyed_row_cost(key, row.as_ref().map_or(0, Bytes::len)))?;
        Ok(row)
    }

    /// Reads the rows between two bounds, in key order and lazily.
    pub fn scan(
        &self,
        table: Table,
        start: &Bound<Bytes>,
        end: &Bound<Bytes>,
    ) -> Result<impl Iterator<Item = Result<Row>> + use<'_, 'a>> {
        self.charge(SEARCH_COST)?;

        let start = start.as_ref().map(AsRef::as_ref);
        let end = end.as_ref().map(AsRef::as_ref);
        let rows = self.rows.scan(table, start, end)?;

        Ok(rows.map(|row| {
            let (key, row) = row?;
            self.charge(keyed_row_cost(&key, row.len()))?;
            Ok((key, row))
        }))
    }

    /// Charges `cost` for a read in advance, before it waits for the disk. Returns the rows from
    /// which the command may then read without a further charge.
    pub fn prepay(&self, cost: u64) -> Result<&'a dyn ReadRows> {
        self.charge(cost)?;
        Ok(self.rows)
    }

    /// Returns the rows without a meter. Only for a command that bounds these reads itself.
    pub fn unmetered(&self) -> &'a dyn ReadRows {
        self.rows
    }

    /// Adds to the cost.
    pub fn charge(&self, cost: u64) -> Result<()> {
        self.check_remaining(cost)?;
        self.cost.set(self.cost.get() + cost);
        Ok(())
    }

    /// Rejects the command now if a later charge of `cost` would reject it.
    pub fn check_remaining(&self, cost: u64) -> Result<()> {
        let cost_limit = self.cost_limit.get();
        debug_assert!(self.cost.get() <= cost_limit, "a command has gone on beyond its limit");

        if cost > cost_limit - self.cost.get() {
            return Err(Rejection::TooCostly { limit: cost_limit }.into());
        }
        Ok(())
    }

    /// Reports whether a command that works in batches has read enough for this one.
    pub fn is_batch_full(&self) -> bool {
        self.cost.get() >= Sizes::current().batch_cost
    }

    /// Lets a command finish whatever it costs. Only for housekeeping that works in batches, which
    /// has no client that could correct it after a rejection.
    pub fn lift_limit(&self) {
        self.cost_limit.set(u64::MAX);
    }
}

//! Reads rows in parallel, just before apply or a checkpoint needs them.
//!
//! Apply reads the old row of each key that it changes, one after the other and on a thread of the
//! runtime. That is fastest while the operating system has the pages in memory. Once reads wait for
//! the disk, the rows are first loaded into the row cache on threads that may block, like
//! `recovery_prefetch` in Postgres. A checkpoint reads the same pages again, and they may have left
//! the memory by then.
//!
//! Outcomes never depend on this. A read that fails here is reported when it is repeated.

use super::State;
use super::checkpoint::ReadLatency;
use crate::machine::commands::{Command, LoggedCommand, packed};
use crate::runtime::{self, codec};
use crate::storage::merge::KeyRow;
use crate::storage::{StateView, Table};
use crate::txn::{RawOp, Read, Txn};
use bytes::Bytes;
use futures_util::future::join_all;
use std::sync::Arc;

/// The most reads at a time.
const THREADS_MAX: usize = 16;
/// Waking a thread is not worthwhile for fewer keys.
const THREAD_KEYS_MIN: usize = 4;
/// The most keys of a batch that are read. A command has not paid for these reads.
const KEYS_MAX: usize = 2048;
/// The rows that a checkpoint reads ahead at a time.
const AHEAD_ROWS: usize = 1024;
/// One in this many of those rows is read first, to find out whether the others are in memory.
const PROBE_INTERVAL: usize = 32;

impl State {
    /// Reports whether recent reads were slow enough to make a [prefetch](Self::prefetch) pay off.
    pub fn reads_wait_for_disk(&self) -> bool {
        self.shared.state_version().checkpoint.latency.is_high()
    }

    /// Caches the rows of the keys that the [packed] commands of `entries` name. Cancel safe.
    pub async fn prefetch(&self, entries: Vec<Bytes>) {
        let state_version = self.shared.state_version();

        let mut keys = Vec::new();
        for encoded in entries.iter().flat_map(|commands| packed::unpack(commands)) {
            if let Ok(LoggedCommand { command, .. }) = codec::decode(encoded) {
                collect_keys(command, &mut keys);
            }
        }
        keys.truncate(KEYS_MAX);
        keys.dedup();
        keys.retain(|key| state_version.layers().cached(Table::Kv, key).is_none());

        let thread_keys = keys.len().div_ceil(THREADS_MAX).max(THREAD_KEYS_MIN);
        let reads = keys.chunks(thread_keys).map(|keys| {
            let keys = keys.to_vec();
            let checkpoint = state_version.checkpoint.clone();
            runtime::blocking(move || {
                for key in &keys {
                    let _ = checkpoint.get(Table::Kv, key);
                }
            })
        });
        join_all(reads).await;
    }
}

/// Passes on the sorted `changes` of a checkpoint. Their old rows are first read from `view`, if
/// the engine would otherwise wait for the disk.
pub(super) fn read_ahead(
    view: Arc<dyn StateView>,
    table: Table,
    mut changes: impl Iterator<Item = KeyRow>,
) -> impl Iterator<Item = KeyRow> {
    let latency = ReadLatency::default();
    let next_rows = move || {
        let rows: Vec<KeyRow> = changes.by_ref().take(AHEAD_ROWS).collect();
        let read = |(key, _): &KeyRow| drop(view.get(table, key));

        // Values are only appended and removed, which reads none of them.
        if table != Table::Values && rows.len() == AHEAD_ROWS {
            for row in rows.iter().step_by(PROBE_INTERVAL) {
                latency.measure(|| read(row));
            }
        }
        if latency.is_high() {
            let parts = rows.chunks(AHEAD_ROWS / THREADS_MAX);
            runtime::try_in_parallel(parts.map(|part| || part.iter().for_each(read)));
        }

        if rows.is_empty() { None } else { Some(rows) }
    };
    std::iter::from_fn(next_rows).flatten()
}

fn collect_keys(command: Command, keys: &mut Vec<Bytes>) {
    match command {
        Command::Put(put) => keys.push(put.key),
        Command::Delete(delete) => keys.push(delete.key),
        Command::Txn(txn) => collect_txn_keys(txn, keys),
        Command::Commit(commit) => {
            for read in commit.reads {
                if let Read::Key { key, .. } = read {
                    keys.push(key);
                }
            }
            collect_txn_keys(Txn { then: commit.writes, ..Txn::default() }, keys);
        }
        Command::Authorized(wrapper) => collect_keys(*wrapper.command, keys),
        Command::Strict(wrapper) => collect_keys(*wrapper.command, keys),
        Command::Versioned(wrapper) => collect_keys(*wrapper.command, keys),
        Command::Idempotent(wrapper) => collect_keys(*wrapper.command, keys),
        _ => {}
    }
}

/// Collects the keys that `txn` reads if its compares hold.
fn collect_txn_keys(txn: Txn, keys: &mut Vec<Bytes>) {
    keys.extend(txn.when.into_iter().map(|compare| compare.key));

    for op in txn.then {
        match op {
            RawOp::Get { key }
            | RawOp::Put { key, .. }
            | RawOp::PutExpiring { key, .. }
            | RawOp::Add { key, .. }
            | RawOp::Delete { key }
            | RawOp::LeaveQueue { key } => keys.push(key),
            RawOp::Txn(inner) => collect_txn_keys(*inner, keys),
            RawOp::Range { .. }
            | RawOp::DeleteRange { .. }
            | RawOp::DeleteRangeWithLocks { .. } => {}
        }
    }
}

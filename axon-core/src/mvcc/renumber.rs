//! The revisions of a restored or recovered cluster, which starts with the state of another one.
//!
//! The old cluster may have made revisions that the state lacks: those after a backup, or those
//! that only the lost members had. Clients remember revisions, to compare them and to resume
//! watches. These rules ensure that no revision ever stands for two different changes:
//!
//! * The new cluster's revisions start above all that the old one can have made, at a number that
//!   is derived from the clock. Everything before is compacted, so a client that requests an older
//!   revision gets an error, and starts again.
//! * A key keeps its mod revision if the old cluster certainly made this change at that revision.
//!   Otherwise it gets the first new revision.

use super::checkpoint::Summary;
use super::row_checksums::{RowHasher, Totals, add_checksum, verify_checksum};
use crate::error::StorageError;
use crate::machine::rows::{self, ValueRef};
use crate::machine::values;
use crate::machine::wall_clock::WallClock;
use crate::runtime;
use crate::storage::{Direction, Result, Row, RowChange, StateStore, StateView, Table};
use crate::types::Revision;
use bytes::{Bytes, BytesMut};
use std::ops::Bound;

/// The gap to the old revisions when the clock is behind them.
const GAP: u64 = 1 << 32;
/// The start of 2020, in Unix milliseconds.
const EPOCH_MILLIS: u64 = 1_577_836_800_000;
/// Revisions for each millisecond since then. They stay below 10^14 until 2051: Lua's JSON, for
/// one, keeps 14 digits.
const REVISIONS_PER_MILLI: u64 = 100;

/// Returns the first revision of a cluster that starts at `now_millis` with a state at `last`.
///
/// However often one backup is restored, this is above the revisions of every cluster created
/// before, unless that has averaged over 100,000 revisions a second since its own restore.
fn first_revision(last: Revision, now_millis: u64) -> Revision {
    let by_clock = now_millis.saturating_sub(EPOCH_MILLIS).saturating_mul(REVISIONS_PER_MILLI);
    Revision(if by_clock > last.0 { by_clock } else { last.0 + GAP })
}

impl Summary {
    /// Gives the state in `store`, whose summary this is, new revisions, and removes its history.
    /// Changes up to `certain` are known to be the old cluster's.
    ///
    /// If interrupted, the state does not match its summary, and must be created again.
    pub(super) fn renumber(&mut self, store: &dyn StateStore, certain: Revision) -> Result<()> {
        let metadata = &mut self.metadata;
        let has_uncertain_keys = metadata.revision > certain;
        let swept = metadata.swept_revision;

        let now_millis = runtime::wall_clock_millis();
        let first = first_revision(metadata.revision, now_millis);
        metadata.revision = first;
        metadata.wall_clock = WallClock::at(now_millis);
        metadata.forget_history();

        // The revisions are no longer those of a migration's source.
        metadata.migration = None;

        let view = store.view()?;
        let mut rewriter = Rewriter {
            certain,
            first,
            swept,
            totals: &mut self.totals,
            hasher: RowHasher::default(),
            released: Vec::new(),
        };

        let mut failure = None;
        if has_uncertain_keys {
            rewriter.rewrite_table(store, &*view, Table::Kv, &mut failure)?;
        }
        rewriter.rewrite_table(store, &*view, Table::History, &mut failure)?;
        rewriter.rewrite_table(store, &*view, Table::Changes, &mut failure)?;
        if let Some(error) = failure {
            return Err(error);
        }

        rewriter.remove_released_values(store)
    }
}

/// Renumbers the keys of a state and removes its history, and keeps its totals up to date.
struct Rewriter<'a> {
    /// The last revision that is known to be the old cluster's.
    certain: Revision,
    /// The first revision of the new cluster.
    first: Revision,
    /// The swept revision of the old state.
    swept: Revision,
    totals: &'a mut Totals,
    hasher: RowHasher,
    /// The values that only the removed history needed.
    released: Vec<ValueRef>,
}

impl Rewriter<'_> {
    /// Rewrites all rows of `table` in one commit.
    ///
    /// A commit takes an iterator that cannot fail. So a row that cannot be read ends the commit
    /// early, and its error is left in `failure`.
    fn rewrite_table(
        &mut self,
        store: &dyn StateStore,
        view: &dyn StateView,
        table: Table,
        failure: &mut Option<StorageError>,
    ) -> Result<()> {
        let rows = view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
        let changes = rows.map(|row| self.rewrite(table, row?)).filter_map(Result::transpose);

        let mut until_failure = changes.map_while(|change| match change {
            Ok(change) => Some(change),
            Err(error) => {
                *failure = Some(error);
                None
            }
        });
        store.commit(&mut until_failure)
    }

    /// Returns the change of a row; `None` if it stays as it is. A row of `kv` is renumbered, and a
    /// row of `history` or `changes` is deleted.
    fn rewrite(&mut self, table: Table, (key, checksummed): Row) -> Result<Option<RowChange>> {
        let row = verify_checksum(table, &key, checksummed)?;

        let mut value = None;
        if table == Table::Kv {
            let Some(renumbered) = self.renumber_version(&row)? else { return Ok(None) };
            self.totals.add(&mut self.hasher, table, &key, &renumbered);
            value = Some(add_checksum(table, &key, &renumbered, &mut BytesMut::new()));
        } else if table == Table::Changes {
            self.released.extend(values::released_by(&key, &row, self.swept)?);
        }

        self.totals.remove(&mut self.hasher, table, &key, &row);
        Ok(Some(RowChange { table, key, value }))
    }

    /// Returns the row of a version with the first new revision in place of its uncertain ones;
    /// `None` if it has none.
    fn renumber_version(&self, row: &Bytes) -> Result<Option<Bytes>> {
        let mut version = rows::decode_version(row)?;
        if version.mod_revision <= self.certain {
            return Ok(None);
        }

        version.mod_revision = self.first;
        if version.create_revision > self.certain {
            version.create_revision = self.first;
        }
        Ok(Some(rows::encode_version(&version)))
    }

    fn remove_released_values(mut self, store: &dyn StateStore) -> Result<()> {
        // A commit takes its rows in key order.
        self.released.sort_unstable_by_key(|value| value.id);

        store.commit(&mut self.released.into_iter().map(|value| {
            self.totals.remove_value(value);
            RowChange { table: Table::Values, key: rows::number_key(value.id), value: None }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_revision_has_at_most_14_digits_and_grows_with_each_restore() {
        const START_OF_2050: u64 = 2_524_608_000_000;

        let first = first_revision(Revision(7), START_OF_2050);
        assert!(first.0 < 10_u64.pow(14));
        assert_eq!(first_revision(Revision(7), START_OF_2050 + 1_000).0, first.0 + 100_000);
        assert!(first_revision(first, 0) > first, "the clock is behind");
    }
}

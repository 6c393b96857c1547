//! The revisions of a new cluster that starts with the state of another one.
//!
//! The old cluster may have made revisions that the state lacks: those after a backup, or those that only
//! the lost members had. Clients remember revisions, to compare them and to resume watches. So that no
//! revision ever stands for two different changes:
//!
//! * The new cluster's revisions start above all that the old one made, and everything before is compacted:
//!   a client that requests an older revision gets an error, and starts again.
//! * A key keeps its mod revision if the old cluster certainly made this change at that revision. Otherwise
//!   it gets the first new revision.

use super::base::Summary;
use super::row_checksums::{RowHasher, seal, unseal};
use crate::machine::rows::{self, Version};
use crate::machine::values;
use crate::machine::wall_clock::WallClock;
use crate::runtime;
use crate::storage::{Result, Row, RowChange, Space, StateStore};
use crate::types::Revision;
use bytes::BytesMut;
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
    /// Gives the state in `store`, whose summary this is, new revisions, and removes its history. Changes up
    /// to `certain` are known to be the old cluster's.
    ///
    /// If interrupted, the state does not match its summary, and must be created again.
    pub(super) fn renumber(&mut self, store: &dyn StateStore, certain: Revision) -> Result<()> {
        let metadata = &mut self.metadata;
        let all_certain = metadata.revision <= certain;
        let swept = metadata.swept_revision;
        let now_millis = runtime::wall_clock_millis();
        let first = first_revision(metadata.revision, now_millis);
        metadata.revision = first;
        metadata.wall_clock = WallClock::at(now_millis);
        metadata.forget_history();

        // The revisions are no longer those of its source.
        metadata.migration = None;

        let view = store.view()?;
        let mut hasher = RowHasher::default();
        let mut released = Vec::new();
        let totals = &mut self.totals;

        // Returns the change of a row; `None` if it stays as it is.
        let mut rewrite = |space, (key, sealed): Row| -> Result<Option<RowChange>> {
            let row = unseal(space, &key, sealed)?;
            let mut value = None;
            if space == Space::Kv {
                let version = rows::version(&row)?;
                if version.mod_revision <= certain {
                    return Ok(None);
                }
                let is_certain = version.create_revision <= certain;
                let create_revision = if is_certain { version.create_revision } else { first };
                let version = Version { create_revision, mod_revision: first, ..version };
                let renumbered = rows::encode_version(&version);
                totals.add(&mut hasher, space, &key, &renumbered);
                value = Some(seal(space, &key, &renumbered, &mut BytesMut::new()));
            }
            if space == Space::Changes {
                released.extend(values::released_by(&key, &row, swept)?);
            }
            totals.remove(&mut hasher, space, &key, &row);
            Ok(Some(RowChange { space, key, value }))
        };

        let mut failed = None;
        let spaces = [Space::Kv, Space::History, Space::Changes];
        for space in spaces.into_iter().skip(usize::from(all_certain)) {
            let rows = view.scan(space, Bound::Unbounded, Bound::Unbounded, false)?;
            let changes = rows.map(|row| rewrite(space, row?)).filter_map(Result::transpose);
            let mut changes =
                changes.map_while(|change| change.map_err(|error| failed = Some(error)).ok());
            store.commit(&mut changes)?;
        }
        failed.map_or(Ok(()), Err)?;

        released.sort_unstable_by_key(|value| value.id);
        store.commit(&mut released.into_iter().map(|value| {
            totals.remove_value(value);
            RowChange { space: Space::Values, key: rows::number_key(value.id), value: None }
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

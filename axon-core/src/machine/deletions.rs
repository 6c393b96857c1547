//! A bounded summary of the keys that were deleted in the swept part of the history.
//!
//! A watch that starts in that part has missed nothing if its range did not change. A missed put is
//! detected by the key's `mod_revision`. Missed deletes are detected by this summary: a few
//! prefixes, each with the last revision that deleted a key below it.
//!
//! Like the timestamp cache of `CockroachDB`, the summary stays bounded by losing precision. It
//! errs only on the safe side: it may report a delete in a range that had none.

use super::rows::{RowReader, common_prefix, put_varint};
use crate::storage::Result;
use crate::types::{KeyRange, Revision};
use bytes::{BufMut, Bytes, BytesMut};
use std::ops::Bound;
use std::sync::Arc;

const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 128;

/// The prefixes of deleted keys, sorted. None starts with another one. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deletions(Arc<Vec<DeletedPrefix>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct DeletedPrefix {
    prefix: Bytes,
    /// The last revision that deleted a key with the prefix.
    last_deleted: Revision,
}

impl Deletions {
    /// Records that `revision` has deleted `key`.
    pub fn record(&mut self, key: &[u8], revision: Revision) {
        let entries = Arc::make_mut(&mut self.0);
        insert(entries, &key[..key.len().min(PREFIX_BYTES_MAX)], revision);

        if entries.len() > PREFIXES_MAX {
            merge_most_similar(entries);
        }
    }

    /// Forgets the deletes before `revision`.
    pub fn drop_below(&mut self, revision: Revision) {
        Arc::make_mut(&mut self.0).retain(|entry| entry.last_deleted >= revision);
    }

    /// Reports whether a key of `range` may have been deleted by `revision` or a later one.
    #[must_use]
    pub fn any_since(&self, range: &KeyRange, revision: Revision) -> bool {
        self.0.iter().any(|entry| entry.last_deleted >= revision && entry.overlaps(range))
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.0.len() as u64);
        for DeletedPrefix { prefix, last_deleted } in self.0.iter() {
            put_varint(out, last_deleted.0);
            put_varint(out, prefix.len() as u64);
            out.put_slice(prefix);
        }
    }

    pub(crate) fn decode(reader: &mut RowReader) -> Result<Self> {
        let mut entries = Vec::new();
        for _ in 0..reader.varint()? {
            let last_deleted = Revision(reader.varint()?);
            let len = reader.varint()?;
            entries.push(DeletedPrefix { prefix: reader.bytes(len)?, last_deleted });
        }
        Ok(Self(Arc::new(entries)))
    }
}

impl DeletedPrefix {
    /// Reports whether `range` may have a key with this prefix.
    fn overlaps(&self, range: &KeyRange) -> bool {
        let starts_inside = match &range.start {
            Bound::Included(start) | Bound::Excluded(start) => start.starts_with(&self.prefix),
            Bound::Unbounded => false,
        };
        starts_inside || range.contains(&self.prefix)
    }
}

/// Records a delete below `prefix`.
fn insert(entries: &mut Vec<DeletedPrefix>, prefix: &[u8], revision: Revision) {
    let at = entries.partition_point(|entry| *entry.prefix <= *prefix);

    // If an entry covers the prefix already, it is the one before.
    if let Some(covering) = entries[..at].last_mut()
        && prefix.starts_with(&covering.prefix)
    {
        covering.last_deleted = revision.max(covering.last_deleted);
        return;
    }

    // Otherwise the new entry replaces those that it covers, and inherits their last revision.
    let covered_count = entries[at..].partition_point(|entry| entry.prefix.starts_with(prefix));
    let covered = at..at + covered_count;
    let revisions = entries[covered.clone()].iter().map(|entry| entry.last_deleted);
    let last_deleted = revisions.fold(revision, Ord::max);
    entries
        .splice(covered, [DeletedPrefix { prefix: Bytes::copy_from_slice(prefix), last_deleted }]);
}

/// Merges the neighbors with the longest common prefix, so that keys far from any delete stay
/// uncovered.
fn merge_most_similar(entries: &mut Vec<DeletedPrefix>) {
    let common = entries.windows(2).map(|pair| common_prefix(&pair[0].prefix, &pair[1].prefix));
    let longest = common.max_by_key(|prefix| prefix.len()).unwrap_or_default().to_vec();

    // This is no delete of its own: the revision comes from the entries that it replaces.
    insert(entries, &longest, Revision(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn no_delete_is_forgotten(keys in vec(vec(0_u8..12, 1..6), 1..900), start in vec(0_u8..12, 0..4)) {
            let mut deletions = Deletions::default();
            (1..).zip(&keys).for_each(|(revision, key)| deletions.record(key, Revision(revision)));
            prop_assert!(deletions.0.len() <= PREFIXES_MAX);

            let after = KeyRange { start: Bound::Excluded(start.into()), end: Bound::Unbounded };
            for (revision, key) in (1..).zip(&keys) {
                for range in [KeyRange::key(key), KeyRange::prefix(&key[..key.len() / 2]), after.clone()] {
                    prop_assert!(!range.contains(key) || deletions.any_since(&range, Revision(revision)));
                }
            }
        }
    }

    #[test]
    fn many_deletes_below_one_prefix_do_not_cover_its_neighbors() {
        let mut deletions = Deletions::default();
        deletions.record(b"app/config/old", Revision(2));
        for number in 3..5_000_u64 {
            let key = format!("app/jobs/{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            deletions.record(key.as_bytes(), Revision(number));
        }

        let since =
            |prefix, revision| deletions.any_since(&KeyRange::prefix(prefix), Revision(revision));
        assert!(since("app/", 4_999) && !since("app/", 5_000));
        assert!(since("app/config/", 2) && !since("app/config/", 3) && !since("app/users/", 1));
    }
}

//! Which keys were deleted in the part of the history that is swept.
//!
//! A watch that starts there has missed nothing if its range did not change. The keys that exist tell of puts. Of
//! deletes, only this summary is left: a few prefixes, each with the last revision that deleted a key below it. Like
//! the timestamp cache of `CockroachDB`, it stays bounded by losing precision, and errs only on the safe side: it may
//! report a delete in a range that had none.

use super::rows::{Reader, put_varint};
use crate::storage::Result;
use crate::types::{KeyRange, Revision};
use bytes::{BufMut, Bytes, BytesMut};
use std::ops::Bound;
use std::sync::Arc;

const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 128;

/// Prefixes in order, none of which starts with another one. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deletions(Arc<Vec<(Bytes, Revision)>>);

impl Deletions {
    /// Records that `revision` has deleted `key`.
    pub fn record(&mut self, key: &[u8], revision: Revision) {
        let prefixes = Arc::make_mut(&mut self.0);
        insert(prefixes, &key[..key.len().min(PREFIX_BYTES_MAX)], revision);
        if prefixes.len() > PREFIXES_MAX {
            // The two most similar ones are merged, so that keys far from any delete stay uncovered.
            let common = prefixes.windows(2).map(|pair| {
                let (one, other) = (&pair[0].0, &pair[1].0);
                &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
            });
            let longest = common.max_by_key(|prefix| prefix.len()).unwrap_or_default().to_vec();
            insert(prefixes, &longest, Revision(0));
        }
    }

    /// Forgets the deletes before `revision`.
    pub fn drop_below(&mut self, revision: Revision) {
        Arc::make_mut(&mut self.0).retain(|(_, last)| *last >= revision);
    }

    /// Reports whether a key of `range` may have been deleted by `revision` or a later one.
    #[must_use]
    pub fn any_since(&self, range: &KeyRange, revision: Revision) -> bool {
        self.0.iter().filter(|(_, last)| *last >= revision).any(|(prefix, _)| match &range.start {
            Bound::Included(start) | Bound::Excluded(start) if start.starts_with(prefix) => true,
            _ => range.contains(prefix),
        })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.0.len() as u64);
        for (prefix, last) in self.0.iter() {
            put_varint(out, last.0);
            put_varint(out, prefix.len() as u64);
            out.put_slice(prefix);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self> {
        let prefixes = (0..reader.varint()?).map(|_| {
            let (last, len) = (Revision(reader.varint()?), reader.varint()?);
            Ok((reader.bytes(len)?, last))
        });
        Ok(Self(Arc::new(prefixes.collect::<Result<_>>()?)))
    }
}

/// Adds `prefix` in place of those that start with it, unless it starts with one itself.
fn insert(prefixes: &mut Vec<(Bytes, Revision)>, prefix: &[u8], revision: Revision) {
    let at = prefixes.partition_point(|(known, _)| **known <= *prefix);
    if let Some((shorter, last)) = prefixes[..at].last_mut()
        && prefix.starts_with(shorter)
    {
        *last = revision.max(*last);
        return;
    }
    let longer = at..at + prefixes[at..].partition_point(|(known, _)| known.starts_with(prefix));
    let last = prefixes[longer.clone()].iter().map(|(_, last)| *last).fold(revision, Ord::max);
    prefixes.splice(longer, [(Bytes::copy_from_slice(prefix), last)]);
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
    fn many_deletes_below_one_prefix_do_not_cover_its_neighbours() {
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

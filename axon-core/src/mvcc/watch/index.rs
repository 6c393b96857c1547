//! Finds the watchers of a key, with one lookup among the watched keys, and one for each length of
//! the watched prefixes.
//!
//! Any other range is filed under the prefix that its bounds have in common. It then spans two
//! values of the next byte, so at most 256 ranges that do not overlap share a prefix.

use crate::types::KeyRange;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Identifies a feed of a hub; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId(pub(super) u64);

type Watchers = BTreeMap<WatcherId, Arc<KeyRange>>;

/// The watched ranges.
#[derive(Default)]
pub(super) struct RangeIndex {
    keys: HashMap<Bytes, Watchers>,
    /// By length, then by the prefix itself.
    prefixes: BTreeMap<usize, HashMap<Bytes, Watchers>>,
}

/// The part of the index that a range belongs to.
enum RangeKind {
    Key(Bytes),
    /// All keys of the range begin with this.
    Within(Bytes),
}

impl RangeKind {
    fn of(range: &KeyRange) -> Self {
        match (&range.start, &range.end) {
            (Bound::Included(start), Bound::Included(end)) if start == end => {
                Self::Key(start.clone())
            }
            (Bound::Included(start), _) if *range == KeyRange::prefix(start.clone()) => {
                Self::Within(start.clone())
            }
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => {
                let common = start.iter().zip(end).take_while(|(one, other)| one == other).count();
                Self::Within(start.slice(..common))
            }
            _ => Self::Within(Bytes::new()),
        }
    }
}

impl RangeIndex {
    /// Adds a watcher of `range`.
    pub(super) fn add(&mut self, id: WatcherId, range: &Arc<KeyRange>) {
        let watchers = match RangeKind::of(range) {
            RangeKind::Key(key) => self.keys.entry(key),
            RangeKind::Within(prefix) => {
                self.prefixes.entry(prefix.len()).or_default().entry(prefix)
            }
        };
        watchers.or_default().insert(id, range.clone());
    }

    /// Removes a watcher of `range`.
    pub(super) fn remove(&mut self, id: WatcherId, range: &KeyRange) {
        let remove_from = |map: &mut HashMap<Bytes, Watchers>, key: &Bytes| {
            if let Some(watchers) = map.get_mut(key) {
                watchers.remove(&id);
                if watchers.is_empty() {
                    map.remove(key);
                }
            }
        };

        match RangeKind::of(range) {
            RangeKind::Key(key) => remove_from(&mut self.keys, &key),
            RangeKind::Within(prefix) => {
                let Some(of_length) = self.prefixes.get_mut(&prefix.len()) else { return };
                remove_from(of_length, &prefix);
                if of_length.is_empty() {
                    self.prefixes.remove(&prefix.len());
                }
            }
        }
    }

    /// Calls `found` with each watcher of `key`.
    pub(super) fn each_watcher(&self, key: &[u8], mut found: impl FnMut(WatcherId)) {
        let of_prefixes = self.prefixes.range(..=key.len());
        let of_prefixes = of_prefixes.filter_map(|(length, all)| all.get(&key[..*length]));

        for (id, range) in self.keys.get(key).into_iter().chain(of_prefixes).flatten() {
            if range.contains(key) {
                found(*id);
            }
        }
    }

    /// Calls `found` once with each watcher of any of `keys`.
    ///
    /// This is for many keys: it goes through the index, and searches the keys for each range.
    pub(super) fn each_watcher_of_any(
        &self,
        mut keys: Vec<&[u8]>,
        mut found: impl FnMut(WatcherId),
    ) {
        keys.sort_unstable();

        let maps = self.prefixes.values().chain([&self.keys]);
        for (id, range) in maps.flat_map(HashMap::values).flatten() {
            let first = keys.partition_point(|key| match &range.start {
                Bound::Included(start) => **key < start[..],
                Bound::Excluded(start) => **key <= start[..],
                Bound::Unbounded => false,
            });
            if keys.get(first).is_some_and(|key| range.contains(key)) {
                found(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn bytes(bytes: &[u8]) -> Bytes {
        Bytes::copy_from_slice(bytes)
    }

    /// All byte strings of up to three bytes, of four different values.
    fn strings() -> Vec<Bytes> {
        let mut strings = vec![Bytes::new()];
        for at in 0..(1 + 4 + 16) {
            for byte in [0, 1, 0xfe, 0xff] {
                strings.push(bytes(&[&strings[at], [byte].as_slice()].concat()));
            }
        }
        strings
    }

    #[test]
    fn a_key_finds_exactly_the_watchers_whose_range_contains_it() {
        let strings = strings();
        let mut ranges = vec![KeyRange::all()];
        for (at, string) in strings.iter().enumerate() {
            let other = strings[at * 7 % strings.len()].clone();
            ranges.push(KeyRange::key(string.clone()));
            ranges.push(KeyRange::prefix(string.clone()));
            ranges.push(KeyRange {
                start: Bound::Excluded(string.clone()),
                end: Bound::Included(other.clone()),
            });
            let next = strings[(at + 1) % strings.len()].clone();
            ranges.push(KeyRange {
                start: Bound::Included(string.clone()),
                end: Bound::Excluded(next),
            });
            ranges.push(KeyRange { start: Bound::Unbounded, end: Bound::Excluded(other) });
        }

        let ranges: Vec<_> = (0..).map(WatcherId).zip(ranges.into_iter().map(Arc::new)).collect();
        let mut index = RangeIndex::default();
        for (id, range) in &ranges {
            index.add(*id, range);
        }

        let check = |index: &RangeIndex, ranges: &[(WatcherId, Arc<KeyRange>)]| {
            for keys in strings.chunks(3) {
                let mut found = BTreeSet::new();
                let all = keys.iter().map(|key| &key[..]).collect();
                index.each_watcher_of_any(all, |id| assert!(found.insert(id), "each once"));
                let expected =
                    ranges.iter().filter(|(_, range)| keys.iter().any(|key| range.contains(key)));
                assert_eq!(found, expected.map(|(id, _)| *id).collect(), "{keys:?}");
            }

            for key in &strings {
                let mut found = BTreeSet::new();
                index.each_watcher(key, |id| assert!(found.insert(id), "each once"));
                let expected = ranges.iter().filter(|(_, range)| range.contains(key));
                assert_eq!(found, expected.map(|(id, _)| *id).collect(), "{key:?}");
            }
        };
        check(&index, &ranges);

        let (gone, left): (Vec<_>, Vec<_>) = ranges.into_iter().partition(|(id, _)| id.0 % 3 > 0);
        for (id, range) in &gone {
            index.remove(*id, range);
        }
        check(&index, &left);

        for (id, range) in &left {
            index.remove(*id, range);
        }
        assert!(index.keys.is_empty() && index.prefixes.is_empty());
    }

    #[test]
    fn adjacent_ranges_are_spread_over_their_prefixes() {
        let bound = |number: u64| Bytes::from(format!("shard/{number:06}"));
        let mut index = RangeIndex::default();
        for number in 0..10_000 {
            let start = Bound::Included(bound(number * 7));
            let end = Bound::Excluded(bound(number * 7 + 7));
            index.add(WatcherId(number), &Arc::new(KeyRange { start, end }));
        }

        let mut compared = index.prefixes.values().flat_map(HashMap::values);
        assert!(compared.all(|watchers| watchers.len() < 10));
    }
}

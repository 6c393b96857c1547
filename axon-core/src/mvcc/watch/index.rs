//! Finds the watchers of a key, with one lookup among the watched keys, and one for each length of
//! the watched prefixes.
//!
//! Other ranges are rare, and are compared one by one.

use crate::types::KeyRange;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Identifies a feed of a hub; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId(pub(super) u64);

type Watchers = BTreeSet<WatcherId>;

/// The watched ranges.
#[derive(Default)]
pub(super) struct RangeIndex {
    keys: HashMap<Bytes, Watchers>,
    /// By length, then by the prefix itself.
    prefixes: BTreeMap<usize, HashMap<Bytes, Watchers>>,
    ranges: BTreeMap<WatcherId, Arc<KeyRange>>,
}

/// The part of the index that a range belongs to.
enum RangeKind {
    Key(Bytes),
    Prefix(Bytes),
    Other,
}

impl RangeKind {
    fn of(range: &KeyRange) -> Self {
        match (&range.start, &range.end) {
            (Bound::Included(start), Bound::Included(end)) if start == end => {
                Self::Key(start.clone())
            }
            (Bound::Included(start), _) if *range == KeyRange::prefix(start.clone()) => {
                Self::Prefix(start.clone())
            }
            (Bound::Unbounded, Bound::Unbounded) => Self::Prefix(Bytes::new()),
            _ => Self::Other,
        }
    }
}

impl RangeIndex {
    /// Adds a watcher of `range`.
    pub(super) fn add(&mut self, id: WatcherId, range: &Arc<KeyRange>) {
        match RangeKind::of(range) {
            RangeKind::Key(key) => {
                self.keys.entry(key).or_default().insert(id);
            }
            RangeKind::Prefix(prefix) => {
                let of_length = self.prefixes.entry(prefix.len()).or_default();
                of_length.entry(prefix).or_default().insert(id);
            }
            RangeKind::Other => {
                self.ranges.insert(id, range.clone());
            }
        }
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
            RangeKind::Prefix(prefix) => {
                let Some(of_length) = self.prefixes.get_mut(&prefix.len()) else { return };
                remove_from(of_length, &prefix);
                if of_length.is_empty() {
                    self.prefixes.remove(&prefix.len());
                }
            }
            RangeKind::Other => {
                self.ranges.remove(&id);
            }
        }
    }

    /// Calls `found` with each watcher of `key`.
    pub(super) fn each_watcher(&self, key: &[u8], mut found: impl FnMut(WatcherId)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().copied().for_each(&mut found);
        }

        for (length, of_length) in self.prefixes.range(..=key.len()) {
            if let Some(watchers) = of_length.get(&key[..*length]) {
                watchers.iter().copied().for_each(&mut found);
            }
        }

        for (id, range) in &self.ranges {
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
        let keys_from = |start: &[u8]| &keys[keys.partition_point(|key| *key < start)..];

        for (watched, watchers) in &self.keys {
            if keys_from(watched).first().is_some_and(|key| **key == watched[..]) {
                watchers.iter().copied().for_each(&mut found);
            }
        }

        for (prefix, watchers) in self.prefixes.values().flatten() {
            if keys_from(prefix).first().is_some_and(|key| key.starts_with(prefix)) {
                watchers.iter().copied().for_each(&mut found);
            }
        }

        for (id, range) in &self.ranges {
            let start = match &range.start {
                Bound::Included(start) | Bound::Excluded(start) => &start[..],
                Bound::Unbounded => &[],
            };

            // Try two keys, because the first one may be the excluded start.
            if keys_from(start).iter().take(2).any(|key| range.contains(key)) {
                found(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(index.keys.is_empty() && index.prefixes.is_empty() && index.ranges.is_empty());
    }
}

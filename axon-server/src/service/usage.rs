//! Counts the requests of the last minute by user, address and key prefix, in bounded memory.
//!
//! The minute consists of slices. When a table of a slice is full, its lighter half is forgotten.
//! So the counts of light consumers may be too low, but no number of them displaces a heavy one.

use super::Call;
use crate::wire::usage::{self, Consumer, Load};
use foldhash::HashMap;
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_mins(1);
const SLICE: Duration = Duration::from_secs(5);
/// The most consumers of each kind in a report.
const LISTED_MAX: usize = 100;
/// The most consumers of each kind in a slice.
const COUNTED_MAX: usize = 400;

/// The slices of the last minute, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UsageTracker {
    slices: Mutex<VecDeque<Slice>>,
}

#[derive(Debug)]
struct Slice {
    begun: Instant,
    users: Table<String>,
    addresses: Table<IpAddr>,
    prefixes: Table<Vec<u8>>,
}

impl Slice {
    fn new(begun: Instant) -> Self {
        Self {
            begun,
            users: Table::default(),
            addresses: Table::default(),
            prefixes: Table::default(),
        }
    }
}

/// The load of each consumer of one kind.
#[derive(Debug)]
struct Table<K> {
    loads: HashMap<K, Load>,
}

impl<K> Default for Table<K> {
    fn default() -> Self {
        Self { loads: HashMap::default() }
    }
}

impl<K: Eq + Hash> Table<K> {
    fn add<Q: ToOwned<Owned = K> + Eq + Hash + ?Sized>(&mut self, key: &Q, load: Load)
    where
        K: Borrow<Q>,
    {
        if let Some(known) = self.loads.get_mut(key) {
            *known += load;
            return;
        }

        if self.loads.len() == COUNTED_MAX {
            self.forget_lighter_half();
        }
        self.loads.insert(key.to_owned(), load);
    }

    fn forget_lighter_half(&mut self) {
        let mut weights: Vec<u64> = self.loads.values().map(Load::weight).collect();
        let (_, &mut median, _) = weights.select_nth_unstable(COUNTED_MAX / 2);
        self.loads.retain(|_, load| load.weight() > median);
    }
}

impl UsageTracker {
    /// Counts `load` for the caller of `call`, and for the `prefix` of its keys.
    pub(super) fn add(&self, call: &Call, prefix: Option<&[u8]>, load: Load) {
        self.count(call.user(), call.address, prefix, load);
    }

    fn count(&self, user: Option<&str>, address: IpAddr, prefix: Option<&[u8]>, load: Load) {
        let mut slices = self.slices.lock();
        let now = Instant::now();
        if slices.back().is_none_or(|newest| now - newest.begun >= SLICE) {
            slices.retain(|slice| now - slice.begun < WINDOW);
            slices.push_back(Slice::new(now));
        }

        let slice = slices.back_mut().expect("there is a current slice");
        slice.addresses.add(&address, load);
        if let Some(user) = user {
            slice.users.add(user, load);
        }
        if let Some(prefix) = prefix {
            slice.prefixes.add(prefix, load);
        }
    }

    /// Returns the heaviest consumers, with only the prefixes that `is_visible` accepts.
    pub(crate) fn report(&self, is_visible: impl Fn(&[u8]) -> bool) -> usage::Usage {
        let prefixes = self.sum(|slice| &slice.prefixes).filter(|(prefix, _)| is_visible(prefix));
        usage::Usage {
            seconds: WINDOW.as_secs(),
            users: heaviest(self.sum(|slice| &slice.users), String::clone),
            addresses: heaviest(self.sum(|slice| &slice.addresses), IpAddr::to_string),
            prefixes: heaviest(prefixes, |prefix| prefix.escape_ascii().to_string()),
        }
    }

    /// Adds up one table of all slices.
    fn sum<K: Eq + Hash + Clone>(
        &self,
        table: fn(&Slice) -> &Table<K>,
    ) -> impl Iterator<Item = (K, Load)> + use<K> {
        let mut sums: HashMap<K, Load> = HashMap::default();
        for slice in self.slices.lock().iter().filter(|slice| slice.begun.elapsed() < WINDOW) {
            for (key, load) in &table(slice).loads {
                *sums.entry(key.clone()).or_default() += *load;
            }
        }
        sums.into_iter()
    }
}

/// Lists the heaviest of `sums`. Equal ones are in the order of their keys.
fn heaviest<K: Ord>(
    sums: impl Iterator<Item = (K, Load)>,
    name: fn(&K) -> String,
) -> Vec<Consumer> {
    let mut sums: Vec<_> = sums.collect();
    sums.sort_unstable_by(|(key, load), (other_key, other_load)| {
        (Reverse(load.weight()), key).cmp(&(Reverse(other_load.weight()), other_key))
    });

    let listed = sums.iter().take(LISTED_MAX);
    listed.map(|(key, load)| Consumer { name: name(key), load: *load }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_heavy_consumer_is_listed_among_many_light_ones_for_a_minute() {
        let usage = UsageTracker::default();
        let address = IpAddr::from([10, 0, 0, 1]);
        let load = Load { requests: 1, ..Load::default() };
        for number in 0..10_000_u32 {
            usage.count(None, address, Some(&number.to_be_bytes()), load);
            if number % 20 == 0 {
                usage.count(Some("ada"), address, Some(b"a/"), load);
                tokio::time::advance(Duration::from_millis(100)).await;
            }
        }

        let report = usage.report(|_| true);
        let first = |list: &[Consumer]| (list[0].name.clone(), list[0].load.requests, list.len());
        assert_eq!(first(&report.prefixes), ("a/".into(), 500, LISTED_MAX));
        assert_eq!(first(&report.users), ("ada".into(), 500, 1));
        assert_eq!(first(&report.addresses), ("10.0.0.1".into(), 10_500, 1));
        assert!(usage.report(|_| false).prefixes.is_empty());

        tokio::time::advance(WINDOW).await;
        assert!(usage.report(|_| true).addresses.is_empty());
    }
}

//! Counts the requests of the last minute by user, address and key prefix, in bounded memory.
//!
//! The minute consists of slices. When a table of a slice is full, its lighter half is forgotten. So the counts of light
//! consumers may be too low, but no number of them displaces a heavy one.

use super::Call;
use crate::wire::usage::{self, Consumer, Load};
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_mins(1);
const SLICE: Duration = Duration::from_secs(5);
/// The consumers of each kind in a report.
const LISTED_MAX: usize = 100;
/// The consumers of each kind in a slice.
const COUNTED_MAX: usize = 400;

/// The slices of the last minute, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Usage(Mutex<VecDeque<(Instant, Slice)>>);

#[derive(Debug, Default)]
struct Slice {
    users: Table<String>,
    addresses: Table<IpAddr>,
    prefixes: Table<Vec<u8>>,
}

#[derive(Debug)]
struct Table<K>(HashMap<K, Load>);

impl<K> Default for Table<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> Table<K> {
    fn add<Q: ToOwned<Owned = K> + Eq + Hash + ?Sized>(&mut self, key: &Q, load: Load)
    where
        K: Borrow<Q>,
    {
        if let Some(known) = self.0.get_mut(key) {
            *known += load;
            return;
        }
        if self.0.len() == COUNTED_MAX {
            let mut weights: Vec<u64> = self.0.values().map(Load::weight).collect();
            let median = *weights.select_nth_unstable(COUNTED_MAX / 2).1;
            self.0.retain(|_, load| load.weight() > median);
        }
        self.0.insert(key.to_owned(), load);
    }
}

impl Usage {
    /// Counts `load` for the caller of `call`, and for the `prefix` of its keys.
    pub(super) fn add(&self, call: &Call, prefix: Option<&[u8]>, load: Load) {
        self.count(call.caller.name().map(|name| &**name), call.address, prefix, load);
    }

    fn count(&self, user: Option<&str>, address: IpAddr, prefix: Option<&[u8]>, load: Load) {
        let (mut slices, now) = (self.0.lock(), Instant::now());
        if slices.back().is_none_or(|(begun, _)| now - *begun >= SLICE) {
            slices.retain(|(begun, _)| now - *begun < WINDOW);
            slices.push_back((now, Slice::default()));
        }
        let (_, slice) = slices.back_mut().expect("there is a current slice");
        slice.addresses.add(&address, load);
        user.inspect(|user| slice.users.add(*user, load));
        prefix.inspect(|prefix| slice.prefixes.add(*prefix, load));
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
        let mut sums: HashMap<K, Load> = HashMap::new();
        for (_, slice) in self.0.lock().iter().filter(|(begun, _)| begun.elapsed() < WINDOW) {
            for (key, load) in &table(slice).0 {
                *sums.entry(key.clone()).or_default() += *load;
            }
        }
        sums.into_iter()
    }
}

fn heaviest<K: Ord>(
    sums: impl Iterator<Item = (K, Load)>,
    name: fn(&K) -> String,
) -> Vec<Consumer> {
    let mut sums: Vec<_> = sums.map(|(key, load)| (Reverse(load.weight()), key, load)).collect();
    sums.sort_unstable_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    let listed = sums.iter().take(LISTED_MAX);
    listed.map(|(_, key, load)| Consumer { name: name(key), load: *load }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_heavy_consumer_is_listed_among_many_light_ones_for_a_minute() {
        let (usage, address) = (Usage::default(), IpAddr::from([10, 0, 0, 1]));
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

//! Records the puts of a test, to check that no node loses one or invents one.
//!
//! A put without a response may have been applied, or may still be. Each key is put only once, so
//! any other value under it is an error.

use super::Check;
use crate::ensure;
use std::collections::BTreeMap;

/// The keys and values that were put.
#[derive(Debug, Default)]
pub struct PutLedger {
    acknowledged: BTreeMap<String, String>,
    unknown: BTreeMap<String, String>,
}

impl PutLedger {
    /// Adds an acknowledged put.
    pub fn acknowledge(&mut self, key: String, value: String) {
        self.unknown.remove(&key);
        self.acknowledged.insert(key, value);
    }

    /// Adds a put with an unknown outcome.
    pub fn add_unknown(&mut self, key: String, value: String) {
        if !self.acknowledged.contains_key(&key) {
            self.unknown.insert(key, value);
        }
    }

    /// Adds everything in `other`.
    pub fn merge(&mut self, other: Self) {
        for (key, value) in other.acknowledged {
            self.acknowledge(key, value);
        }
        for (key, value) in other.unknown {
            self.add_unknown(key, value);
        }
    }

    /// Returns the acknowledged pairs.
    pub fn acknowledged(&self) -> &BTreeMap<String, String> {
        &self.acknowledged
    }

    /// Checks that each pair of `found` was sent. Even a node that lags must satisfy this.
    pub fn check_sent(&self, found: &BTreeMap<String, String>) -> Check {
        let short = |value: &String| value.chars().take(80).collect::<String>();
        for (key, value) in found {
            let sent = self.acknowledged.get(key).or_else(|| self.unknown.get(key));
            let Some(sent) = sent else {
                return Err(format!("holds {key:?}, which was never put"));
            };
            ensure!(sent == value, "holds {:?} under {key:?}, not {:?}", short(value), short(sent));
        }
        Ok(())
    }

    /// Checks that `found` has every acknowledged pair, and none that was never sent.
    pub fn check_complete(&self, found: &BTreeMap<String, String>) -> Check {
        self.check_sent(found)?;

        let mut missing = self.acknowledged.keys().filter(|key| !found.contains_key(*key));
        let Some(first) = missing.next() else { return Ok(()) };
        let count = 1 + missing.count();
        let all = self.acknowledged.len();
        Err(format!("lacks {count} of {all} acknowledged pairs, for example {first:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger() -> PutLedger {
        let mut ledger = PutLedger::default();
        ledger.acknowledge("a".into(), "1".into());
        ledger.add_unknown("b".into(), "2".into());
        ledger
    }

    fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_put_with_an_unknown_outcome_may_be_there_or_not() {
        assert_eq!(ledger().check_complete(&pairs(&[("a", "1")])), Ok(()));
        assert_eq!(ledger().check_complete(&pairs(&[("a", "1"), ("b", "2")])), Ok(()));
    }

    #[test]
    fn a_missing_acknowledged_pair_is_an_error() {
        assert!(ledger().check_complete(&pairs(&[("b", "2")])).is_err());
        assert_eq!(ledger().check_sent(&pairs(&[("b", "2")])), Ok(()));
    }

    #[test]
    fn a_value_or_key_that_was_never_sent_is_an_error() {
        assert!(ledger().check_sent(&pairs(&[("a", "2")])).is_err());
        assert!(ledger().check_sent(&pairs(&[("b", "1")])).is_err());
        assert!(ledger().check_sent(&pairs(&[("c", "1")])).is_err());
    }
}

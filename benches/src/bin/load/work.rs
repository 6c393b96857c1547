//! The requests of the clients and the checks of their responses, equal for all targets.
//!
//! Values are slices of one random buffer: they do not compress, and need neither an allocation nor
//! a copy.

use crate::Check;
use crate::revisions::Revisions;
use bytes::Bytes;
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The range of offsets at which values begin.
const POOL_BYTES: usize = 1 << 16;

/// The bounds of a page: the number of keys that Kubernetes lists at once, and bytes of values.
const PAGE_KEYS_MAX: usize = 500;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The prefix of all keys, and the first key after them.
pub const PREFIX: &str = "key-";
pub const PREFIX_END: &str = "key.";

/// An operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BenchOp {
    /// Writes of existing and new keys.
    Put,
    /// Linearizable reads.
    Get,
    /// Reads of the node's own state (in etcd: serializable).
    LocalGet,
    /// Linearizable reads of all keys at once.
    List,
    /// Linearizable reads and writes; see `--put-percent`.
    Mixed,
    /// Writes, one at a time, of a prefix that all clients watch.
    Watch,
    /// Linearizable reads of one page from a random key. Needs gRPC.
    #[value(skip)]
    Page,
    /// Writes on the condition that the key is unchanged. Needs gRPC, and
    /// [`RequestSettings::revisions`].
    #[value(skip)]
    CompareAndPut,
}

/// Returns the name of a value on the command line, for the output.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("every value has a name").get_name().to_owned()
}

/// One request.
#[derive(Debug, Clone)]
pub enum BenchRequest {
    Put(String, Bytes),
    /// A read of a value that must have the length `value_bytes`.
    Get {
        key: String,
        local: bool,
        value_bytes: usize,
    },
    /// A read of all keys with the [`PREFIX`], which must be so many.
    List(u64),
    /// A read of so many consecutive keys, from the key with the number `first`.
    Page {
        first: u64,
        keys: u64,
    },
    /// A put of key `number` if it has the revision in `revisions`, repeated after a conflict.
    CompareAndPut {
        number: u64,
        value: Bytes,
        revisions: Revisions,
    },
}

impl BenchRequest {
    pub fn is_put(&self) -> bool {
        matches!(self, Self::Put(..) | Self::CompareAndPut { .. })
    }
}

/// Settings of the requests.
#[derive(Debug, Clone)]
pub struct RequestSettings {
    pub keys: u64,
    pub value_bytes: usize,
    /// The percentage of puts in [`BenchOp::Mixed`].
    put_percent: u32,
    pool: Bytes,
    /// Selects the random keys. Runs with one seed repeat their keys, and so find them cached.
    pub seed: u32,
    /// The revisions that [`BenchOp::CompareAndPut`] expects.
    pub revisions: Revisions,
}

impl RequestSettings {
    pub fn new(keys: u64, value_bytes: usize, put_percent: u32) -> Self {
        let mut pool = vec![0; POOL_BYTES + value_bytes];
        StdRng::seed_from_u64(1).fill_bytes(&mut pool);
        Self {
            keys,
            value_bytes,
            put_percent,
            pool: Bytes::from(pool),
            seed: 0,
            revisions: Revisions::default(),
        }
    }

    /// Returns a key of 16 bytes by its number.
    pub fn key(number: u64) -> String {
        format!("{PREFIX}{number:012}")
    }

    /// Returns a value by its number.
    pub fn value(&self, number: u64) -> Bytes {
        let at = number as usize % POOL_BYTES;
        self.pool.slice(at..at + self.value_bytes)
    }

    /// Returns the put that creates key `number` before a measurement.
    pub fn put(&self, number: u64) -> BenchRequest {
        BenchRequest::Put(Self::key(number), self.value(number))
    }

    pub fn get(&self, number: u64, local: bool) -> BenchRequest {
        BenchRequest::Get { key: Self::key(number), local, value_bytes: self.value_bytes }
    }

    /// Returns the read of a full page that contains key `number`, if possible as its first.
    fn page(&self, number: u64) -> BenchRequest {
        let keys = (PAGE_BYTES_MAX / self.value_bytes.max(1)).clamp(1, PAGE_KEYS_MAX);
        let keys = self.keys.min(keys as u64);
        BenchRequest::Page { first: number.min(self.keys - keys), keys }
    }

    fn compare_and_put(&self, number: u64, value: Bytes) -> BenchRequest {
        BenchRequest::CompareAndPut { number, value, revisions: self.revisions.clone() }
    }

    /// Returns an endless sequence of requests, the same for each run of this client.
    pub fn requests(
        &self,
        op: BenchOp,
        client: usize,
    ) -> impl Iterator<Item = BenchRequest> + use<> {
        let work = self.clone();
        let mut rng = StdRng::seed_from_u64((u64::from(self.seed) << 32) + client as u64);

        std::iter::repeat_with(move || {
            let key = rng.random_range(0..work.keys);
            let put = match op {
                BenchOp::Put | BenchOp::Watch => true,
                BenchOp::Get | BenchOp::LocalGet => false,
                // Filling the store ends with one more key.
                BenchOp::List => return BenchRequest::List(work.keys + 1),
                BenchOp::Page => return work.page(key),
                BenchOp::CompareAndPut => {
                    return work.compare_and_put(key, work.value(rng.random()));
                }
                BenchOp::Mixed => rng.random_range(0..100) < work.put_percent,
            };
            if put {
                return BenchRequest::Put(Self::key(key), work.value(rng.random()));
            }
            work.get(key, op == BenchOp::LocalGet)
        })
    }
}

/// Checks the length of the value that was read.
pub fn check_value(found: Option<usize>, value_bytes: usize) -> Check {
    match found {
        Some(bytes) if bytes == value_bytes => Ok(()),
        Some(_) => Err("other value".into()),
        None => Err("absent key".into()),
    }
}

/// Checks the number of keys that were listed.
pub fn check_count(found: usize, keys: u64) -> Check {
    if found as u64 == keys { Ok(()) } else { Err("other keys".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_their_lengths() {
        let (mut puts, mut gets) = (0, 0);
        for request in RequestSettings::new(10, 256, 50).requests(BenchOp::Mixed, 0).take(1000) {
            match request {
                BenchRequest::Put(key, value) => {
                    assert_eq!((key.len(), value.len()), (16, 256));
                    puts += 1;
                }
                BenchRequest::Get { key, local, value_bytes } => {
                    assert_eq!((key.len(), local, value_bytes), (16, false, 256));
                    gets += 1;
                }
                other => unreachable!("{other:?} is not part of the mix"),
            }
        }
        assert!(puts > 400 && gets > 400, "{puts} puts, {gets} gets");
    }

    #[test]
    fn a_page_is_bounded_and_ends_within_the_keys() {
        let page = |keys, value_bytes, number| match RequestSettings::new(keys, value_bytes, 0)
            .page(number)
        {
            BenchRequest::Page { first, keys } => first..first + keys,
            other => unreachable!("{other:?} is not a page"),
        };

        assert_eq!(page(50_000, 256, 7), 7..507);
        assert_eq!(page(2_000, 100_000, 1_999), 1_990..2_000);
        assert_eq!(page(20, 256, 7), 0..20);
    }

    #[test]
    fn each_client_has_its_own_requests() {
        let requests = |client| {
            let requests =
                RequestSettings::new(1 << 40, 1, 0).requests(BenchOp::Get, client).take(3);
            requests.map(|request| format!("{request:?}")).collect::<Vec<_>>()
        };
        assert_eq!(requests(1), requests(1));
        assert_ne!(requests(1), requests(2));
    }
}

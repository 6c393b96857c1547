//! The requests of the clients, equal for all targets. Values are slices of one random buffer: they do not
//! compress, and need neither an allocation nor a copy.

use bytes::Bytes;
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The range of offsets at which values begin.
const POOL_BYTES: usize = 1 << 16;

/// The prefix of all keys, and the first key after them.
pub const PREFIX: &str = "key-";
pub const PREFIX_END: &str = "key.";

/// An operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Op {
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
}

/// Returns the name of a value on the command line, for the output.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("every value has a name").get_name().to_owned()
}

/// One request.
#[derive(Debug, Clone)]
pub enum Request {
    Put(String, Bytes),
    /// A read of a value that must have the length `value_bytes`.
    Get {
        key: String,
        local: bool,
        value_bytes: usize,
    },
    /// A read of all keys with the [`PREFIX`], which must be so many.
    List(u64),
}

/// Settings of the requests.
#[derive(Debug, Clone)]
pub struct Work {
    pub keys: u64,
    pub value_bytes: usize,
    /// The percentage of puts in [`Op::Mixed`].
    put_percent: u32,
    pool: Bytes,
}

impl Work {
    pub fn new(keys: u64, value_bytes: usize, put_percent: u32) -> Self {
        let mut pool = vec![0; POOL_BYTES + value_bytes];
        StdRng::seed_from_u64(1).fill_bytes(&mut pool);
        Self { keys, value_bytes, put_percent, pool: Bytes::from(pool) }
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
    pub fn put(&self, number: u64) -> Request {
        Request::Put(Self::key(number), self.value(number))
    }

    pub fn get(&self, number: u64, local: bool) -> Request {
        Request::Get { key: Self::key(number), local, value_bytes: self.value_bytes }
    }

    /// Returns an endless sequence of requests, the same for each run of this client.
    pub fn requests(&self, op: Op, client: usize) -> impl Iterator<Item = Request> + use<> {
        let (work, mut rng) = (self.clone(), StdRng::seed_from_u64(client as u64));
        std::iter::repeat_with(move || {
            let key = rng.random_range(0..work.keys);
            let put = match op {
                Op::Put | Op::Watch => true,
                Op::Get | Op::LocalGet => false,
                // Filling the store ends with one more key.
                Op::List => return Request::List(work.keys + 1),
                Op::Mixed => rng.random_range(0..100) < work.put_percent,
            };
            if put {
                return Request::Put(Self::key(key), work.value(rng.random()));
            }
            work.get(key, op == Op::LocalGet)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_have_their_lengths() {
        let (mut puts, mut gets) = (0, 0);
        for request in Work::new(10, 256, 50).requests(Op::Mixed, 0).take(1000) {
            match request {
                Request::Put(key, value) => {
                    assert_eq!((key.len(), value.len()), (16, 256));
                    puts += 1;
                }
                Request::Get { key, local, value_bytes } => {
                    assert_eq!((key.len(), local, value_bytes), (16, false, 256));
                    gets += 1;
                }
                Request::List(_) => unreachable!("it is not part of the mix"),
            }
        }
        assert!(puts > 400 && gets > 400, "{puts} puts, {gets} gets");
    }

    #[test]
    fn each_client_has_its_own_requests() {
        let requests = |client| {
            let requests = Work::new(1 << 40, 1, 0).requests(Op::Get, client).take(3);
            requests.map(|request| format!("{request:?}")).collect::<Vec<_>>()
        };
        assert_eq!(requests(1), requests(1));
        assert_ne!(requests(1), requests(2));
    }
}

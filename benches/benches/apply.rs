//! The state machine: batches of 64 puts of 256 B in one session, through `State::apply`, without a disk.
//!
//! Checkpoints are written to memory on their own thread. Times are per batch; throughput counts puts.

use axon_core::internals::machine::clock::Stamp;
use axon_core::internals::machine::commands::{Command, LoggedCommand, OpenSession, Put, packed};
use axon_core::internals::mvcc::{Position, State, StateEntry};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::types::{RequestId, SessionId};
use axon_core::{Config, LogIndex};
use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use std::cell::RefCell;
use std::sync::Arc;
use tokio::sync::watch;

/// Returns the key of the n-th put.
type Spread = fn(u64) -> u64;

const BATCH: u64 = 64;
const VALUE_BYTES: usize = 256;

/// Creates consecutive batches of puts with the keys that `key` returns.
struct BatchSource {
    next: u64,
    key: fn(u64) -> u64,
}

impl BatchSource {
    fn open_session(&mut self) -> (Vec<StateEntry>, Position) {
        self.batch_of(vec![LoggedCommand::repeatable(OpenSession)])
    }

    fn batch(&mut self) -> (Vec<StateEntry>, Position) {
        let first = self.next;
        let puts = (first..first + BATCH).map(|index| LoggedCommand {
            cost_limit: 16 << 10,
            request: Some(RequestId {
                session: SessionId(1),
                sequence: index,
                lowest_unacknowledged: first.saturating_sub(BATCH),
            }),
            command: Command::Put(Put {
                key: Bytes::from(format!("key-{:012}", (self.key)(index))),
                value: Bytes::from(vec![index as u8; VALUE_BYTES]),
            }),
        });
        let puts = puts.collect();
        self.batch_of(puts)
    }

    fn batch_of(&mut self, commands: Vec<LoggedCommand>) -> (Vec<StateEntry>, Position) {
        let mut entries = Vec::with_capacity(commands.len());
        for command in commands {
            let index = LogIndex(self.next);
            let command = Some(packed::single(&command));
            entries.push(StateEntry {
                index,
                stamp: Stamp { cluster_millis: self.next / 64, ..Stamp::default() },
                command,
            });
            self.next += 1;
        }
        let index = LogIndex(self.next - 1);
        let opaque = Bytes::from_static(b"twenty-four opaque bytes");
        (entries, Position { index, log_id: opaque.clone(), membership: opaque })
    }
}

/// Returns a scattered number.
fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24
}

fn apply(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime starts");
    let _inside = runtime.enter();
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH));
    let keys: [(&str, Spread); 3] = [
        ("new keys, ascending", |index| index),
        ("new keys, scattered", scatter),
        ("overwrites of 10,000 keys", |index| scatter(index) % 10_000),
    ];
    for (name, key) in keys {
        let (_durable, receiver) = watch::channel(LogIndex(u64::MAX));
        let store = Arc::new(MemState::new());
        let state = State::open(store, receiver, Config::default()).expect("an empty state opens");
        let state = RefCell::new(state);
        let mut source = BatchSource { next: 1, key };
        let (entries, position) = source.open_session();
        state.borrow_mut().apply(&entries, position).expect("a session opens");
        group.bench_function(name, |bencher| {
            bencher.iter_batched(
                || {
                    runtime.block_on(state.borrow_mut().wait_for_capacity());
                    source.batch()
                },
                |(entries, position)| {
                    state.borrow_mut().apply(&entries, position).expect("puts apply")
                },
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

criterion_group!(benches, apply);
criterion_main!(benches);

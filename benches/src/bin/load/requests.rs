//! `load requests`: the CPU time of single reads that Axon's design makes expensive.
//!
//! Each read and target has a new cluster. One client repeats the read on the leader. The CPU time
//! is that of all three nodes, and includes what they take at rest.

use crate::Check;
use crate::client::DEADLINE;
use crate::drive::{SETTLING, fill_in_batches, settle};
use crate::etcd::{EtcdClient, page};
use crate::report::{Figures, OutputArgs};
use crate::system::{EtcdApiTarget, System};
use crate::work::{RequestSettings, check_count, name};
use axon_server::etcd::{RangeRequest, SortOrder, SortTarget};
use clap::ValueEnum;
use std::time::{Duration, Instant};
use tokio::time::timeout;

const SMALL_VALUE_BYTES: usize = 256;
const LARGE_VALUE_BYTES: usize = 4096;

const PAGE_KEYS: u64 = 500;
const SORTED_KEYS: u64 = 20_000;
const LIST_KEYS: u64 = 50_000;
const LIST_VALUE_BYTES: usize = 400;
const TXN_GETS: u64 = 5;
const OVERWRITES: usize = 7;
const DELETED_KEYS: u64 = 60_000;
/// The keys of one delete, within Axon's limit for a write.
const DELETE_BATCH_KEYS: u64 = 10_000;

/// How long a read is repeated.
const MEASURED_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct RequestsArgs {
    /// The reads to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = ReadKind::value_variants().to_vec())]
    only: Vec<ReadKind>,
    /// What to measure; the ratios are those of the first to the second
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ReadKind {
    /// A page of 500 values of 4 KiB
    LargePage,
    /// 50,000 keys without their values
    KeysOnly,
    /// 50,000 keys with 20 MB of values
    LargeList,
    /// The same list at an old revision, with each key overwritten once since
    OldList,
    /// 500 keys at an old revision, each overwritten 7 times since
    OldRevision,
    /// 20,000 values of 4 KiB, sorted by value
    Sorted,
    /// A transaction of five gets
    Txn,
    /// The first key after 60,000 that were just deleted
    AfterDeletes,
}

pub async fn run(args: &RequestsArgs) -> Check {
    let report = args.output.report(true, async |directory, results| {
        for read in &args.only {
            for target in &args.targets {
                let system = target.start(directory).await?;
                let figures = measure(&system, *read)
                    .await
                    .map_err(|error| format!("{} {}: {error}", name(read), name(target)))?;

                results.add("read", &name(read), &name(target), figures);
            }
        }
        Ok(())
    });
    report.await
}

/// Repeats a read for [`MEASURED_TIME`], and returns its mean costs.
async fn measure(system: &System, read: ReadKind) -> Check<Figures> {
    let client = system.connect(system.until_leader().await?);
    let request = read.prepare(&client).await?;
    settle(system, SETTLING).await?;

    // Deleted keys are expensive only until the next checkpoint.
    if read == ReadKind::AfterDeletes {
        for first in (0..DELETED_KEYS).step_by(DELETE_BATCH_KEYS as usize) {
            client.delete(first..first + DELETE_BATCH_KEYS).await?;
        }
    }

    // A linearizable read waits until its node has applied all writes.
    for node in 0..system.nodes() {
        system.connect(node).revision().await?;
    }

    let [cpu_us_before, _] = system.cpu_us()?;
    let begun = Instant::now();
    let mut reads = 0;
    let mut first = None;
    while begun.elapsed() < MEASURED_TIME {
        timeout(DEADLINE, read.send(&client, &request)).await.map_err(|_| "deadline")??;
        reads += 1;
        first.get_or_insert(begun.elapsed());
    }
    let elapsed = begun.elapsed();
    let [cpu_us_after, _] = system.cpu_us()?;

    let reads = f64::from(reads);
    Ok(vec![
        ("reads".into(), reads),
        ("CPU ms".into(), (cpu_us_after - cpu_us_before) / 1e3 / reads),
        ("latency ms".into(), elapsed.as_secs_f64() * 1e3 / reads),
        ("first ms".into(), first.unwrap_or_default().as_secs_f64() * 1e3),
    ])
}

impl ReadKind {
    /// Writes the keys that this read needs, and returns its request. The limit of the request is
    /// the number of keys to expect.
    async fn prepare(self, client: &EtcdClient) -> Check<RangeRequest> {
        let fill = async |keys, value_bytes| {
            fill_in_batches(client, &RequestSettings::new(keys, value_bytes, 0)).await
        };

        match self {
            Self::LargePage => {
                fill(PAGE_KEYS, LARGE_VALUE_BYTES).await?;
                Ok(page(0, PAGE_KEYS))
            }
            Self::KeysOnly | Self::LargeList => {
                fill(LIST_KEYS, LIST_VALUE_BYTES).await?;
                Ok(RangeRequest { keys_only: self == Self::KeysOnly, ..page(0, LIST_KEYS) })
            }
            Self::OldList => {
                fill(LIST_KEYS, LIST_VALUE_BYTES).await?;
                let revision = client.revision().await?;

                fill(LIST_KEYS, LIST_VALUE_BYTES).await?;
                Ok(RangeRequest { revision, ..page(0, LIST_KEYS) })
            }
            Self::OldRevision => {
                fill(PAGE_KEYS, SMALL_VALUE_BYTES).await?;
                let revision = client.revision().await?;

                for _ in 0..OVERWRITES {
                    fill(PAGE_KEYS, SMALL_VALUE_BYTES).await?;
                }
                Ok(RangeRequest { revision, ..page(0, PAGE_KEYS) })
            }
            Self::Sorted => {
                fill(SORTED_KEYS, LARGE_VALUE_BYTES).await?;
                Ok(RangeRequest {
                    sort_order: SortOrder::ASCEND,
                    sort_target: SortTarget::VALUE,
                    ..page(0, SORTED_KEYS)
                })
            }
            Self::Txn => {
                fill(TXN_GETS, SMALL_VALUE_BYTES).await?;
                Ok(page(0, TXN_GETS))
            }
            Self::AfterDeletes => {
                fill(DELETED_KEYS + 1, SMALL_VALUE_BYTES).await?;
                Ok(page(0, 1))
            }
        }
    }

    /// Sends the request, and checks that it returns as many keys as its limit.
    async fn send(self, client: &EtcdClient, request: &RangeRequest) -> Check {
        let found = if self == Self::Txn {
            let key = |number| RequestSettings::key(number).into();
            let get = |number| RangeRequest { key: key(number), ..RangeRequest::default() };
            client.read_in_txn((0..TXN_GETS).map(get).collect()).await?
        } else {
            client.range(request.clone()).await?.kvs.len()
        };
        check_count(found, request.limit.cast_unsigned())
    }
}

//! `load resume`: how long watches take to catch up from an old revision.
//!
//! The store has 500 quiet ranges of 100 keys, and a busy range that gets 20,000 puts. Afterwards
//! each quiet range gets one put, whose event shows that its watcher has caught up. A wide range
//! spans 50 quiet ones. The last watch replays the transactions of 128 puts that have filled the
//! store.

use crate::Check;
use crate::client::DEADLINE;
use crate::drive::{SETTLING, fill_in_batches, settle};
use crate::etcd::EtcdClient;
use crate::report::{Figures, OutputArgs};
use crate::system::{EtcdApiTarget, System};
use crate::work::{RequestSettings, name};
use axon_server::etcd::{WatchCreateRequest, WatchResponse};
use axon_testkit::ensure;
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt, stream};
use std::ops::Range;
use std::time::Instant;
use tokio::time::timeout;

const WATCHERS: u64 = 500;
const QUIET_KEYS: u64 = 100;
const WIDE_KEYS: u64 = 5_000;
const BUSY_KEYS: u64 = 5_000;
const BUSY_PUTS: u64 = 20_000;
const VALUE_BYTES: usize = 256;
const WRITERS: usize = 64;
const CONNECTIONS: usize = 10;
/// How often each measurement is repeated.
const ROUNDS: u32 = 5;

#[derive(Debug, clap::Args)]
pub struct ResumeArgs {
    /// What to measure; the ratios are those of the first to the second
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Watches that start at the same revision.
struct Watches {
    /// The numbers of the keys of each watch.
    ranges: Vec<Range<u64>>,
    start_revision: i64,
    /// How many events each watch has missed.
    events: u64,
}

pub async fn run(args: &ResumeArgs) -> Check {
    let report = args.output.report(true, async |directory, results| {
        for target in &args.targets {
            let system = target.start(directory).await?;
            for (row, watches) in prepare(&system).await? {
                results.add("watch", &row, &name(target), watches.measure(&system).await?);
            }
        }
        Ok(())
    });
    report.await
}

/// Writes the history, and returns the watches to measure with their names.
async fn prepare(system: &System) -> Check<[(&'static str, Watches); 4]> {
    let client = system.connect(system.until_leader().await?);
    let work = RequestSettings::new(BUSY_KEYS + WATCHERS * QUIET_KEYS, VALUE_BYTES, 0);
    let fill_revision = client.revision().await? + 1;
    fill_in_batches(&client, &work).await?;
    let start_revision = client.revision().await? + 1;

    let firsts = (BUSY_KEYS..work.keys).step_by(QUIET_KEYS as usize);
    let numbers = (0..BUSY_PUTS).map(|put| put % BUSY_KEYS).chain(firsts.clone());
    let puts = stream::iter(numbers.map(|number| Ok(work.put(number))));
    puts.try_for_each_concurrent(WRITERS, |put| client.send(put)).await?;
    settle(system, SETTLING).await?;

    let quiet = firsts.map(|first| first..first + QUIET_KEYS).collect();
    let wide = vec![BUSY_KEYS..BUSY_KEYS + WIDE_KEYS; WATCHERS as usize];
    let wide_events = WIDE_KEYS / QUIET_KEYS;
    let busy = std::iter::once(0..BUSY_KEYS).collect();
    let all = std::iter::once(0..work.keys).collect();
    Ok([
        ("500 quiet ranges", Watches { ranges: quiet, start_revision, events: 1 }),
        ("500 wide ranges", Watches { ranges: wide, start_revision, events: wide_events }),
        ("20,000 events", Watches { ranges: busy, start_revision, events: BUSY_PUTS }),
        ("transactions", Watches { ranges: all, start_revision: fill_revision, events: work.keys }),
    ])
}

impl Watches {
    /// Returns the mean time until all watches have caught up, and the CPU time of the nodes.
    async fn measure(&self, system: &System) -> Check<Figures> {
        let leader = system.until_leader().await?;
        let [cpu_us_before, _] = system.cpu_us()?;
        let begun = Instant::now();

        for _ in 0..ROUNDS {
            let clients: Vec<_> = (0..CONNECTIONS).map(|_| system.connect(leader)).collect();
            let watches = clients.iter().cycle().zip(&self.ranges);
            let all = try_join_all(watches.map(|(client, keys)| self.catch_up(client, keys)));
            timeout(DEADLINE, all).await.map_err(|_| "deadline")??;
        }

        let elapsed = begun.elapsed() / ROUNDS;
        let [cpu_us_after, _] = system.cpu_us()?;
        Ok(vec![
            ("CPU ms".into(), (cpu_us_after - cpu_us_before) / 1e3 / f64::from(ROUNDS)),
            ("latency ms".into(), elapsed.as_secs_f64() * 1e3),
        ])
    }

    async fn catch_up(&self, client: &EtcdClient, keys: &Range<u64>) -> Check {
        let create = WatchCreateRequest {
            key: RequestSettings::key(keys.start).into(),
            range_end: RequestSettings::key(keys.end).into(),
            start_revision: self.start_revision,
            ..WatchCreateRequest::default()
        };
        let mut responses = client.create_watch(create).await?;

        let mut events = 0;
        while events < self.events {
            let response: WatchResponse = responses.next().await?;
            ensure!(!response.canceled, "canceled: {}", response.cancel_reason);
            events += response.events.len() as u64;
        }
        Ok(())
    }
}

//! `bench`.

use crate::connection::{Axon, Consent};
use crate::failure::{Failure, Result};
use crate::terminal::{self, Table};
use crate::{interrupt, values};
use axon_core::{Bytes, Error};
use clap::Args;
use futures_util::future::try_join_all;
use hdrhistogram::Histogram;
use std::cell::RefCell;
use std::time::{Duration, Instant};

/// Measure the throughput and latency of puts and gets
///
/// Each task writes its own key under axon-bench/ and then reads it. The keys are deleted
/// afterwards, but the writes push older changes out of the history.
#[derive(Args)]
pub struct Bench {
    /// Number of concurrent requests
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    tasks: u16,
    /// How long to run each phase (first puts, then gets)
    #[arg(long, default_value = "5s", value_parser = values::duration)]
    duration: Duration,
    /// The size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(..=16 << 20))]
    size: u32,
    #[command(flatten)]
    consent: Consent,
}

/// How fast one kind of call is.
struct BenchResult {
    call: &'static str,
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
}

impl Bench {
    pub async fn run(self, axon: &Axon) -> Result {
        let total = humantime::format_duration(self.duration * 2);
        let action = format!("run {} tasks at full speed for {total}", self.tasks);
        if !self.consent.confirm(axon, action).await? {
            return Ok(());
        }
        warn_of_debug_build(axon).await?;

        let lease = axon.store.lease(Duration::from_secs(30)).await?;
        interrupt::set_state("the keys under axon-bench/ will expire within 30 seconds");
        let value = Bytes::from(vec![b'v'; self.size as usize]);
        let key = |task| format!("axon-bench/{}/{task}", lease.id());

        let put = async |task: u16| {
            axon.store.put(key(task), value.clone()).lease(&lease).await.map(drop)
        };
        let get = async |task: u16| axon.store.get(key(task)).await.map(drop);
        let puts = self.measure("put", put).await?;
        let gets = self.measure("get", get).await?;
        lease.revoke().await?;

        print(axon, [puts, gets])
    }

    /// Repeats `call` in each task for the duration. Its argument is the number of the task.
    async fn measure(
        &self,
        name: &'static str,
        call: impl AsyncFn(u16) -> Result<(), Error>,
    ) -> Result<BenchResult> {
        const HOUR_MICROS: u64 = 3_600_000_000;
        const SIGNIFICANT_DIGITS: u8 = 3;

        // The tasks are futures on this thread, so they can share the latencies without a lock.
        let histogram = Histogram::<u64>::new_with_max(HOUR_MICROS, SIGNIFICANT_DIGITS);
        let micros = RefCell::new(histogram.expect("the bounds are valid"));

        let begun = Instant::now();
        let task = async |task| loop {
            let sent = Instant::now();
            call(task).await?;
            micros.borrow_mut().saturating_record(sent.elapsed().as_micros() as u64);
            if begun.elapsed() >= self.duration {
                return Ok::<_, Failure>(());
            }
        };
        try_join_all((0..self.tasks).map(task)).await?;

        let micros = micros.into_inner();
        let millis = |quantile| micros.value_at_quantile(quantile) as f64 / 1e3;
        Ok(BenchResult {
            call: name,
            per_second: micros.len() as f64 / begun.elapsed().as_secs_f64(),
            p50_ms: millis(0.5),
            p99_ms: millis(0.99),
        })
    }
}

fn print(axon: &Axon, measurements: [BenchResult; 2]) -> Result {
    if axon.json {
        for BenchResult { call, per_second, p50_ms, p99_ms } in measurements {
            terminal::json(&serde_json::json!({
                "call": call,
                "per_second": per_second,
                "p50_ms": p50_ms,
                "p99_ms": p99_ms,
            }))?;
        }
        return Ok(());
    }

    let rows = measurements.map(|BenchResult { call, per_second, p50_ms, p99_ms }| {
        let per_second = format!("{per_second:.0}");
        [call.into(), per_second, format!("{p50_ms:.2} ms"), format!("{p99_ms:.2} ms")]
    });
    Table::new(["CALL", "PER SECOND", "MEDIAN", "P99"], rows).print()
}

/// Warns if the figures will understate Axon, because the server or this program is unoptimized.
async fn warn_of_debug_build(axon: &Axon) -> Result {
    let version: serde_json::Value = axon.get("/version").await?;
    let program = if version["debug_build"] == true {
        "the server"
    } else if cfg!(debug_assertions) {
        "this program"
    } else {
        return Ok(());
    };

    terminal::say(format_args!(
        "{program} is a slow debug build; for meaningful results, use the binaries from `make run \
         BUILD=release`"
    ));
    Ok(())
}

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

/// Measure puts and gets a second
///
/// Each task writes its own key below axon-bench/, then reads it. The keys are deleted afterwards, but the writes push
/// older changes out of the history.
#[derive(Args)]
pub struct Bench {
    /// Calls at the same time
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    tasks: u16,
    /// How long to run the puts, and the gets
    #[arg(long, default_value = "5s", value_parser = values::duration)]
    duration: Duration,
    /// The size of a value
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(..=16 << 20))]
    size: u32,
    #[command(flatten)]
    consent: Consent,
}

impl Bench {
    pub async fn run(self, axon: &Axon) -> Result {
        let action = format!(
            "run {} tasks at full speed for {}",
            self.tasks,
            humantime::format_duration(self.duration * 2)
        );
        if !self.consent.allows(axon, action)? {
            return Ok(());
        }
        warn_of_debug_build(axon).await?;

        let lease = axon.store.lease(Duration::from_secs(30)).await?;
        interrupt::set_state("the keys below axon-bench/ expire within 30 s");
        let value = Bytes::from(vec![b'v'; self.size as usize]);
        let key = |task| format!("axon-bench/{}/{task}", lease.id());

        let puts = self
            .measure(async |task| {
                axon.store.put(key(task), value.clone()).lease(&lease).await.map(drop)
            })
            .await?;
        let gets = self.measure(async |task| axon.store.get(key(task)).await.map(drop)).await?;
        lease.revoke().await?;

        let mut results = [("put", puts), ("get", gets)].into_iter();
        if axon.json {
            return results.try_for_each(|(call, [rate, p50, p99])| {
                terminal::json(&serde_json::json!({ "call": call, "per_second": rate, "p50_ms": p50, "p99_ms": p99 }))
            });
        }
        let rows = results.map(|(call, [rate, p50, p99])| {
            [call.into(), format!("{rate:.0}"), format!("{p50:.2} ms"), format!("{p99:.2} ms")]
        });
        Table::new(["CALL", "PER SECOND", "MEDIAN", "P99"], rows).print()
    }

    /// Returns the calls a second, and their median and 99th percentile in milliseconds.
    async fn measure(&self, call: impl AsyncFn(u16) -> Result<(), Error>) -> Result<[f64; 3]> {
        let micros = RefCell::new(
            Histogram::<u64>::new_with_max(3_600_000_000, 3).expect("the bounds are valid"),
        );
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
        Ok([micros.len() as f64 / begun.elapsed().as_secs_f64(), millis(0.5), millis(0.99)])
    }
}

/// Warns if the figures will understate Axon, because the server or this program is unoptimised.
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
        "{program} is an unoptimised build, and slow; to measure, use `make run BUILD=release` and its `axon`"
    ));
    Ok(())
}

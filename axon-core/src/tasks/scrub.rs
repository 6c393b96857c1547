//! Reads every row of the *base*, the checkpointed state on disk, in the background. Compares the
//! rows with the hash that was committed with them (`mvcc/scrub.rs`).
//!
//! A small base is scrubbed when it is opened, and a large one soon after. Then a scrub follows
//! every [`Config::scrub_interval`], at [`Config::scrub_bytes_per_second`]. `integrity.rs` handles
//! the damage that a scrub finds.

use crate::config::Config;
use crate::error::StorageError;
use crate::mvcc::Scrub;
use crate::raft::replica::Replica;
use crate::runtime;
use crate::status::events::EventKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes that a scrub reads in one step.
const STEP_BYTES: u64 = 256 << 10;
/// The delay of the first scrub, if the base was too large to be scrubbed when it was opened.
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(30);
/// The pause before a cancelled scrub is tried again.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// How a scrub that found no damage has ended.
enum Ended {
    Complete,
    /// The disk is short of space, and the scrub would keep old pages from being reused.
    Cancelled,
}

/// Scrubs the base repeatedly. Returns only if it is damaged.
pub(super) async fn find_damage(replica: &Replica, config: &Config) -> StorageError {
    let was_scrubbed = replica.reader().was_scrubbed_at_open();
    let mut pause = if was_scrubbed { config.scrub_interval } else { FIRST_SCRUB_AFTER };

    loop {
        tokio::time::sleep(pause).await;
        pause = match scrub_once(replica, config.scrub_bytes_per_second).await {
            Ok(Ended::Complete) => config.scrub_interval,
            Ok(Ended::Cancelled) => RETRY_AFTER.min(config.scrub_interval),
            Err(damage) => return damage,
        };
    }
}

async fn scrub_once(replica: &Replica, bytes_per_second: u64) -> Result<Ended, StorageError> {
    let Some(mut scrub) = Scrub::begin(replica.reader()) else { return Ok(Ended::Complete) };
    let begun = runtime::now();

    loop {
        if replica.admission().policy().own.is_low() || replica.checkpointer().is_postponed() {
            return Ok(Ended::Cancelled);
        }

        // The step blocks on the disk, so the scrub moves to another thread and back.
        let bytes_before = scrub.bytes_read();
        let stepping = runtime::paced(move || {
            let is_complete = scrub.step(STEP_BYTES)?;
            Ok((scrub, is_complete))
        });
        let (stepped, is_complete) = stepping.await?;
        scrub = stepped;

        let rows = scrub.rows_read();
        let bytes = scrub.bytes_read();
        replica.counters().scrubbed_bytes.fetch_add(bytes - bytes_before, Ordering::Relaxed);
        if is_complete {
            let index = scrub.position().index;
            replica.counters().scrubs.fetch_add(1, Ordering::Relaxed);
            replica.state_health().record_scrub(index);

            let seconds = begun.elapsed().as_secs();
            let text = format!(
                "scrub verified the state as of entry {index}: {rows} rows, {} MiB, in {seconds} s",
                bytes >> 20
            );
            replica.events().record(EventKind::Scrubbed, text);
            return Ok(Ended::Complete);
        }

        let due = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        tokio::time::sleep_until(begun + due).await;
    }
}

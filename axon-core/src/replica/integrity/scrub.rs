//! Reads every row of the state in the background, and compares the rows with the state hash
//! (`mvcc/scrub.rs`).
//!
//! A small checkpoint is scrubbed when it is opened, and a large one soon after. Then a scrub
//! follows every [`Config::scrub_interval`], at [`Config::scrub_bytes_per_second`]. `repair.rs`
//! handles the damage that a scrub finds.

use crate::error::StorageError;
use crate::mvcc::Scrub;
use crate::replica::context::ReplicaContext;
use crate::replica::context::files::Scrubbed;
use crate::runtime;
use crate::status::events::EventKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes that a scrub reads in one chunk.
const CHUNK_BYTES: u64 = 256 << 10;
/// The delay of the first scrub, if the checkpoint was too large to be scrubbed when it was opened.
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(30);
/// The pause before a scrub is tried again after a shortage.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// Scrubs the checkpoint repeatedly, until the replica stops or the checkpoint is damaged.
pub(crate) async fn run(context: Arc<ReplicaContext>) {
    let config = &context.config;
    let was_scrubbed = context.state.was_scrubbed_at_open();
    let soon = FIRST_SCRUB_AFTER.min(config.scrub_interval);
    let mut pause = if was_scrubbed { config.scrub_interval } else { soon };

    loop {
        tokio::time::sleep(pause).await;
        pause = match scrub_once(&context).await {
            // The rows that it read before the restart may have been damaged since.
            Ok(Some(scrub)) if scrub.was_resumed() => soon,
            Ok(_) => config.scrub_interval,
            Err(error) if error.is_shortage() => RETRY_AFTER.min(config.scrub_interval),
            // The scrub has reported it.
            Err(_) => return,
        };
    }
}

/// Returns the completed scrub; `None` if nothing is on disk yet.
async fn scrub_once(context: &ReplicaContext) -> Result<Option<Scrub>, StorageError> {
    let Some(mut scrub) = Scrub::begin(&context.state) else { return Ok(None) };
    let begun = runtime::now();

    loop {
        // Reading blocks on the disk, so the scrub moves to another thread and back.
        let bytes_before = scrub.bytes_read();
        let verifying = runtime::paced(move || {
            let is_complete = scrub.verify_chunk(CHUNK_BYTES)?;
            Ok((scrub, is_complete))
        });
        let (advanced, is_complete) = verifying.await?;
        scrub = advanced;

        let rows = scrub.rows_read();
        let bytes = scrub.bytes_read();
        context.counters.scrubbed_bytes.fetch_add(bytes - bytes_before, Ordering::Relaxed);
        if is_complete {
            let index = scrub.position().index;
            context.counters.scrubs.fetch_add(1, Ordering::Relaxed);
            context.last_scrub.send_replace(Some(Scrubbed { index, ended: runtime::now() }));

            let seconds = begun.elapsed().as_secs();
            let text = format!(
                "scrub verified the state as of entry {index}: {rows} rows, {} MiB, in {seconds} s",
                bytes >> 20
            );
            context.events.record(EventKind::Scrubbed, text);
            return Ok(Some(scrub));
        }

        let due =
            Duration::from_secs_f64(bytes as f64 / context.config.scrub_bytes_per_second as f64);
        tokio::time::sleep_until(begun + due).await;
    }
}

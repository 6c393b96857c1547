//! Back-pressure: slows writes down so that the running checkpoint ends before the memtable is
//! full.
//!
//! Otherwise apply would run at full speed and then stall until the checkpoint ends, and reads
//! would stall with it. Like the delayed writes of `RocksDB`, this spreads the wait over many
//! writes: the room that is left in the memtable is spread over the time that the checkpoint is
//! expected to take.

use crate::config::MemoryBudget;
use crate::runtime;
use std::time::Duration;
use tokio::time::Instant;

/// The longest delay. Beyond it the memtable fills up, and apply waits.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// A shorter delay is carried over to the next write: timers are not that precise.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// Decides when the leader may append again.
#[derive(Default)]
pub(super) struct Throttle {
    /// How long the last checkpoint took.
    last_duration: Duration,
    running: Option<RunningCheckpoint>,
}

/// A checkpoint that is being written.
struct RunningCheckpoint {
    began: Instant,
    /// The size of the active memtable after the last batch, and the time of that batch.
    memtable_bytes: usize,
    applied_at: Instant,
    /// The time at which the batches so far would end at the permitted rate.
    resume_at: Instant,
}

impl Throttle {
    /// Records that a checkpoint starts to write, while the active memtable has `memtable_bytes`.
    pub(super) fn begin(&mut self, memtable_bytes: usize) {
        let now = runtime::now();
        self.running =
            Some(RunningCheckpoint { began: now, memtable_bytes, applied_at: now, resume_at: now });
    }

    /// Records that the checkpoint has ended.
    pub(super) fn end(&mut self) {
        if let Some(checkpoint) = self.running.take() {
            self.last_duration = checkpoint.began.elapsed();
        }
    }

    /// Records a batch after which the active memtable has `memtable_bytes`.
    pub(super) fn record(&mut self, memtable_bytes: usize, budget: &MemoryBudget) {
        let Some(checkpoint) = &mut self.running else { return };
        let now = runtime::now();

        let added = memtable_bytes.saturating_sub(checkpoint.memtable_bytes);
        let room = budget.memtable_bytes_max.saturating_sub(checkpoint.memtable_bytes);
        let previous_batch = std::mem::replace(&mut checkpoint.applied_at, now);
        checkpoint.memtable_bytes = memtable_bytes;

        // Below this size, `checkpointer::choose_pace` still pauses the checkpoint for the sake of
        // requests. It may end early once it runs at full speed, so writes are not delayed yet.
        if memtable_bytes < budget.checkpoint_bytes / 3 {
            return;
        }

        // A checkpoint that is overdue is expected to take a quarter longer.
        let elapsed = now - checkpoint.began;
        let remaining = self.last_duration.saturating_sub(elapsed).max(elapsed / 4);

        // The batch has used a share of the room, so it must take the same share of the time.
        let share = added as f64 / room.max(added).max(1) as f64;

        // That time begins when the previous batch was applied, or its delay has ended. So the time
        // that has passed since counts towards it.
        let resume_at = checkpoint.resume_at.max(previous_batch) + remaining.mul_f64(share);
        checkpoint.resume_at = resume_at.min(now + DELAY_MAX);
    }

    /// Returns the time until which writes must wait, unless the checkpoint ends earlier.
    pub(super) fn delayed_until(&self) -> Option<Instant> {
        let resume_at = self.running.as_ref()?.resume_at;
        (resume_at >= runtime::now() + DELAY_MIN).then_some(resume_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// Writes as fast as the throttle permits, during a checkpoint. Returns the longest delay, and
    /// the share of the memtable that is used at the end.
    async fn write_during(throttle: &mut Throttle, checkpoint: Duration) -> (Duration, f64) {
        let budget = Config { memory_bytes: Some(256 << 20), ..Config::default() }.memory();
        let ends = runtime::now() + checkpoint;
        let mut memtable_bytes = 0;
        let mut longest = Duration::ZERO;

        throttle.begin(0);
        while runtime::now() < ends {
            memtable_bytes += 256 << 10;
            throttle.record(memtable_bytes, &budget);

            let now = runtime::now();
            let delay = throttle.delayed_until().map_or(DELAY_MIN, |until| until - now);
            longest = longest.max(delay);
            tokio::time::advance(delay).await;
        }
        throttle.end();

        (longest, memtable_bytes as f64 / budget.memtable_bytes_max as f64)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_checkpoint_delays_many_writes_a_little_and_the_memtable_does_not_fill_up() {
        let mut throttle = Throttle::default();
        write_during(&mut throttle, Duration::from_secs(3)).await;

        let (longest, used) = write_during(&mut throttle, Duration::from_secs(3)).await;
        assert!(longest < Duration::from_millis(50), "{longest:?}");
        assert!((0.8..1.0).contains(&used), "{used}");
        assert_eq!(throttle.delayed_until(), None);
    }
}

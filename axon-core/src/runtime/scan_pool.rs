//! Bounds the threads that scan the state for callers.

use super::{lock, spawn_blocking};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::oneshot;

/// Runs a few blocking reads at a time, in the order of their arrival. Cheap to clone.
///
/// A thread continues with the next waiting read, since a thread switch costs more than a short
/// read.
#[derive(Clone)]
pub(crate) struct ScanPool(Arc<Mutex<ScanQueue>>);

struct ScanQueue {
    /// The caller owns its job until a thread takes it, so dropping the call cancels the job.
    waiting: VecDeque<Weak<JobSlot>>,
    spare_threads: usize,
}

type Job = Box<dyn FnOnce() + Send>;
/// Holds a job until a thread takes it.
type JobSlot = Mutex<Option<Job>>;

impl ScanPool {
    pub(crate) fn new(threads: usize) -> Self {
        Self(Arc::new(Mutex::new(ScanQueue { waiting: VecDeque::new(), spare_threads: threads })))
    }

    /// Runs `work` like [`blocking`](super::blocking), once a thread is free.
    ///
    /// Cancel safe: work that has begun runs to its end.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        let job: Job = Box::new(move || {
            // A panic goes to the caller, and the thread continues with the next job.
            let outcome = catch_unwind(AssertUnwindSafe(work));
            let _ = done.send(outcome);
        });

        // This future owns the slot, so dropping it cancels a job that still waits.
        let slot = Arc::new(Mutex::new(Some(job)));
        self.push(Arc::downgrade(&slot));

        match result.await.expect("a job is dropped only after it has run") {
            Ok(output) => output,
            Err(panic) => resume_unwind(panic),
        }
    }

    /// Queues a job, and starts a thread if the pool has a spare one.
    fn push(&self, slot: Weak<JobSlot>) {
        let mut queue = lock(&self.0);

        // Drop cancelled jobs before the queue grows. While the disk hangs, they would pile up.
        if queue.waiting.len() == queue.waiting.capacity() {
            queue.waiting.retain(|slot| slot.strong_count() > 0);
        }
        queue.waiting.push_back(slot);

        if queue.spare_threads == 0 {
            return;
        }
        queue.spare_threads -= 1;
        drop(queue);

        let pool = self.clone();
        spawn_blocking(move || {
            while let Some(job) = pool.pop() {
                job();
            }
        });
    }

    /// Returns the next job. If there is none, the calling thread counts as spare and must end.
    fn pop(&self) -> Option<Job> {
        let mut queue = lock(&self.0);
        while let Some(slot) = queue.waiting.pop_front() {
            if let Some(job) = slot.upgrade().and_then(|slot| lock(&slot).take()) {
                return Some(job);
            }
        }

        queue.spare_threads += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::time::Duration;

    #[tokio::test]
    async fn a_caller_that_is_not_polled_keeps_nobody_waiting() {
        let pool = ScanPool::new(1);
        let mut stalled = Box::pin(pool.run(|| 1));
        assert_eq!(stalled.as_mut().now_or_never(), None);
        assert_eq!(tokio::time::timeout(Duration::from_secs(20), pool.run(|| 2)).await, Ok(2));
        assert_eq!(stalled.await, 1);
    }
}

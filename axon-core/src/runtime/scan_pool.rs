//! Bounds the threads that scan the state for callers.

use super::{AbortOnDrop, blocking, lock, spawn};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::oneshot;

/// Runs a few blocking reads at a time, in the order of their arrival. Cheap to clone.
///
/// A thread continues with the next read that waits: a switch of threads costs more than a short read.
#[derive(Clone)]
pub(crate) struct ScanPool(Arc<Mutex<ScanQueue>>);

struct ScanQueue {
    /// A read belongs to its caller until it begins.
    waiting: VecDeque<Weak<Mutex<Option<Job>>>>,
    spare_threads: usize,
}

type Job = Box<dyn FnOnce() + Send>;

impl ScanPool {
    pub(crate) fn new(threads: usize) -> Self {
        Self(Arc::new(Mutex::new(ScanQueue { waiting: VecDeque::new(), spare_threads: threads })))
    }

    /// Runs `work` like [`blocking`], once a thread is free. Cancel safe: work that has begun ends by itself.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (done, result) = oneshot::channel();
        let job: Job = Box::new(move || drop(done.send(catch_unwind(AssertUnwindSafe(work)))));
        let job = Arc::new(Mutex::new(Some(job)));
        self.push(Arc::downgrade(&job));
        result
            .await
            .expect("a job is dropped only after it has run")
            .unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn push(&self, job: Weak<Mutex<Option<Job>>>) {
        let mut queue = lock(&self.0);
        // While the disk hangs, cancelled reads would pile up.
        if queue.waiting.len() == queue.waiting.capacity() {
            queue.waiting.retain(|job| job.strong_count() > 0);
        }
        queue.waiting.push_back(job);
        if queue.spare_threads > 0 {
            queue.spare_threads -= 1;
            drop(queue);
            let pool = self.clone();
            spawn(blocking(move || std::iter::from_fn(|| pool.pop()).for_each(|job| job())));
        }
    }

    /// Returns the next read for a thread, which must end if there is none.
    fn pop(&self) -> Option<Job> {
        let mut queue = lock(&self.0);
        let mut waiting = std::iter::from_fn(|| queue.waiting.pop_front());
        let job = waiting.find_map(|job| lock(&*job.upgrade()?).take());
        queue.spare_threads += usize::from(job.is_none());
        job
    }
}

/// Runs `work` in a task, so that it goes on while the caller is not polled. Dropping the future cancels it.
pub(crate) async fn in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    match (&mut AbortOnDrop(spawn(work)).0).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime shuts down, and ends this task at its next await.
        Err(_) => std::future::pending().await,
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

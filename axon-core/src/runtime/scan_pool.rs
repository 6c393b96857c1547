//! Bounds the threads that scan the state for callers.

use super::{AbortOnDrop, blocking, spawn};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Runs a few blocking reads at a time, in the order of their arrival. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ScanPool(Arc<Semaphore>);

impl ScanPool {
    pub(crate) fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    /// Runs `work` like [`blocking`], once a permit is free. Cancel safe: work that has begun ends by itself.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turns = self.0.clone();
        // A task waits for the permit, and the thread holds it. So a caller that is not polled keeps nobody waiting,
        // and one that is dropped does not release the permit early.
        in_task(async move {
            let turn = turns.acquire_owned().await;
            blocking(move || {
                let _turn = turn;
                work()
            })
            .await
        })
        .await
    }
}

/// Runs `work` in a task, so that it goes on while the caller is not polled. Dropping the future cancels it.
pub(crate) async fn in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    match (&mut AbortOnDrop(spawn(work)).0).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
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

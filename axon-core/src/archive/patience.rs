//! Lets a restore wait while the bucket is unavailable, because a failed restore keeps nothing.

use super::error::{ArchiveError, Result};
use super::replay::Progress;
use crate::runtime;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// How long one read is tried.
const WAIT_MAX: Duration = Duration::from_mins(10);
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// Repeats reads, and tells of each failure. The default reads only once.
#[derive(Clone, Default)]
pub(super) struct Patience(Option<mpsc::Sender<ArchiveError>>);

impl Patience {
    /// Runs a `job` whose reads are patient, and reports to `progress` when they wait.
    pub(super) async fn during<T, F: Future<Output = T>>(
        progress: &(impl Fn(Progress) + Sync),
        job: impl FnOnce(Self) -> F,
    ) -> T {
        let (sender, mut failures) = mpsc::channel(1);
        let mut job = Box::pin(job(Self(Some(sender))));
        loop {
            tokio::select! {
                biased;
                result = &mut job => return result,
                Some(failure) = failures.recv() => progress(Progress::Waiting(failure)),
            }
        }
    }

    /// Sends the `request` until the bucket is available.
    pub(super) async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let Some(failures) = &self.0 else { return request().await };
        let begun = runtime::now();
        let mut pause = PAUSE_FIRST;

        loop {
            match request().await {
                // If the channel is full, another read has just told of its failure.
                Err(error @ ArchiveError::Unavailable(_)) if begun.elapsed() < WAIT_MAX => {
                    let _ = failures.try_send(error);
                }
                result => return result,
            }
            sleep(pause / 2 + runtime::jitter(pause / 2)).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

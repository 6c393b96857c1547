//! [`Election::run`]: campaigns, works while it leads, and campaigns again.

use super::{Election, Leadership};
use crate::error::{Error, ErrorKind, Rejection};
use crate::runtime::{self, Backoff};
use bytes::Bytes;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// The delay before the next campaign, after one or its work has failed.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };

impl Election {
    /// Runs `work` whenever this process leads, and returns its result once it has finished.
    ///
    /// * `work` gets the [`Leadership`]. Write with its [`fence`](super::LockGuard::fence) or its
    ///   [`txn`](super::LockGuard::txn): a write that is on its way cannot be cancelled.
    /// * When the leadership is lost, the future of `work` is dropped, and this process campaigns
    ///   again. A clone of `work` then starts from the beginning. Tasks that it has spawned are not
    ///   stopped, unless it keeps them in a `JoinSet`.
    /// * If `work` fails with an error that may pass, this process resigns, and campaigns again
    ///   after up to a second. Those are the errors of the kinds
    ///   [`Unavailable`](ErrorKind::Unavailable) and [`Expired`](ErrorKind::Expired),
    ///   [`Error::Conflict`], [`Error::Held`], and the loss of the leadership. To end the call with
    ///   an error of your own, return it inside the `Ok`.
    /// * The leadership also ends if the whole runtime is [blocked](super::Lease). If only `work` is
    ///   stuck, it does not: give each of its steps a timeout.
    /// * Campaigns wait through any outage, and for a cluster that does not exist yet. They ignore
    ///   the store's idempotency key.
    ///
    /// Cancel safe: dropping the future drops `work`, and resigns.
    ///
    /// # Errors
    /// Any other error of `work` or of [`campaign`](Self::campaign), for example once the replica
    /// has stopped. [`Rejection::LeaseNotFound`] once a [`lease`](Self::lease) of yours is lost.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let election = store.election("reports");
    /// let reporting = election.run("10.0.0.7:80", async |term| {
    ///     for page in 1..=3 {
    ///         store
    ///             .transact(async |tx| {
    ///                 term.fence(tx).await?;
    ///                 tx.put(format!("report/{page}"), "done");
    ///                 Ok::<_, axon_core::Error>(())
    ///             })
    ///             .await?;
    ///     }
    ///     Ok(())
    /// });
    /// reporting.await?;
    /// # Ok(()) }
    /// ```
    // `work` is not an `AsyncFnMut` for the same reason as the closure of `Store::transact`.
    pub async fn run<T>(
        &self,
        value: impl Into<Bytes>,
        work: impl AsyncFnOnce(&Leadership) -> Result<T, Error> + Clone,
    ) -> Result<T, Error> {
        let value = value.into();
        let runtime = self.request.store.runtime();

        // An idempotency key names one lease, which cannot be used again once it has ended.
        let mut election = self.clone();
        election.request.idempotency_key = None;

        let mut failures = 0;
        loop {
            if let Some(lease) = self.request.lease.as_ref().filter(|lease| lease.is_lost()) {
                self.request.store.check_not_shutting_down()?;
                return Err(Rejection::LeaseNotFound { lease: lease.id() }.into());
            }

            let begun = runtime.poll(runtime::now);
            let cause = match election.serve_term(value.clone(), work.clone()).await? {
                TermEnd::Finished(result) => return Ok(result),
                TermEnd::Interrupted(cause) => cause,
            };

            // Only failures in quick succession count as a series.
            let is_series = runtime.poll(|| begun.elapsed()) < self.request.ttl;
            failures = if is_series { failures + 1 } else { 1 };
            if failures == 1 {
                tracing::warn!(election = ?self.request.name, "campaigning again: {cause}");
            }

            // The block delays creating the timer until it is in the store's runtime.
            let pause = BACKOFF.jittered_delay(failures);
            runtime.run(async { tokio::time::sleep(pause).await }).await;
        }
    }

    /// Campaigns once, and runs `work` for as long as this process leads. Fails with an error that
    /// another term would meet again.
    async fn serve_term<T>(
        &self,
        value: Bytes,
        work: impl AsyncFnOnce(&Leadership) -> Result<T, Error>,
    ) -> Result<TermEnd<T>, Error> {
        let term = match self.campaign(value).await {
            Ok(term) => term,
            Err(error) if may_pass(&error) || is_lease_error(&error) => {
                return Ok(TermEnd::Interrupted(error));
            }
            Err(error) => return Err(error),
        };

        match while_leading(&term, work(&term)).await {
            Ok(result) => {
                // The work is done. If this fails, the leadership ends in the background.
                let _ = term.resign().await;
                Ok(TermEnd::Finished(result))
            }
            Err(error) if may_pass(&error) || reports_loss(&term, &error) => {
                Ok(TermEnd::Interrupted(error))
            }
            Err(error) => Err(error),
        }
    }
}

/// How a campaign and its term have ended.
enum TermEnd<T> {
    Finished(T),
    Interrupted(Error),
}

/// Polls `work` until it ends. Drops it, and fails with [`Error::NotHeld`], once `term` is lost.
async fn while_leading<T>(
    term: &Leadership,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut lost = pin!(term.lost());
    let mut work = pin!(work);

    poll_fn(|context| {
        // When a process wakes from a pause, this task may run before the one that reports the
        // loss. So the clock is asked as well.
        if lost.as_mut().poll(context).is_ready() || term.lease().is_lost() {
            return Poll::Ready(Err(Error::not_held(term.token())));
        }
        work.as_mut().poll(context)
    })
    .await
}

fn may_pass(error: &Error) -> bool {
    error.is_transient() || error.kind() == ErrorKind::Expired
}

fn is_lease_error(error: &Error) -> bool {
    matches!(error, Error::Rejected(Rejection::LeaseNotFound { .. }))
}

/// Reports whether `error` says that `term` has ended, rather than another lock or lease.
fn reports_loss(term: &Leadership, error: &Error) -> bool {
    match error {
        Error::NotHeld { token } => *token == term.token(),
        Error::Rejected(Rejection::LeaseNotFound { lease }) => *lease == term.lease().id(),
        Error::PartlyApplied { cause, .. } => reports_loss(term, cause),
        _ => false,
    }
}

//! The tasks behind a [`Lease`](super::Lease): one renews its lease, and the other only observes
//! it.

use super::{LeaseStatus, Leases, Store};
use crate::error::{Error, Rejection};
use crate::runtime;
use crate::types::LeaseId;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// How often a lease is renewed within its time to live.
const RENEWALS: u32 = 3;
/// The pause after an attempt that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Why a handle has lost its lease.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum LeaseLoss {
    #[error("its holder has revoked it")]
    Released,
    #[error("the cluster no longer has it: it was revoked, or its lock was released")]
    Ended,
    #[error("no keepalive succeeded within its TTL: {0}")]
    Failed(Error),
    #[error("no keepalive was answered within its TTL")]
    Unanswered,
    #[error("no keepalive was sent within its TTL, because this process was paused or overloaded")]
    Paused,
    #[error(
        "the runtime that took it was blocked when it was due for renewal: move blocking work to \
         `spawn_blocking`, or use `Store::ignoring_stalls`"
    )]
    HostStalled,
    #[error("the runtime that took it has shut down")]
    HostGone,
    #[error("the cluster was restored from a backup")]
    Restored,
}

/// The first reason for which a lease was lost. Clones share it.
#[derive(Clone, Default)]
pub(super) struct LossRecord(Arc<OnceLock<LeaseLoss>>);

impl LossRecord {
    pub(super) fn get(&self) -> Option<&LeaseLoss> {
        self.0.get()
    }

    /// Records `loss`, and reports it unless the holder has asked for it.
    pub(super) fn set(&self, store: &Store, id: LeaseId, loss: LeaseLoss) {
        let is_wanted = matches!(loss, LeaseLoss::Released);
        let text = format!("lost lease {id}: {loss}");

        if self.0.set(loss).is_ok() && !is_wanted {
            tracing::warn!("{text}");
            store.backend.record_lease_loss(text);
        }
    }
}

/// Updates the `expiry` of a foreign lease, until it is lost.
pub(super) async fn observe(store: Store, id: LeaseId, expiry: watch::Sender<Instant>) {
    let leases = store.leases();
    loop {
        // Look the lease up when it would expire, but pause even if that time has passed.
        let due = (runtime::now() + RETRY_INTERVAL).max(*expiry.borrow());
        sleep_until(due).await;

        let deadline = sleep(store.timeout);
        let Ok(confirmed) = confirm(&store, deadline, || leases.get(id)).await else { return };
        expiry.send_replace(confirmed.requested_at + confirmed.status.remaining);
    }
}

/// Returns what is left of `ttl` when a renewal is due.
fn margin(ttl: Duration) -> Duration {
    ttl / RENEWALS * (RENEWALS - 1)
}

/// Returns the calls that renew a lease of `ttl`. A client tries another node after a part of its
/// timeout, which must come before the expiry.
pub(super) fn keepalive_calls(store: &Store, ttl: Duration) -> Leases {
    store.with_timeout(store.timeout.min(margin(ttl))).leases()
}

/// Keeps a lease alive and updates its `expiry`, until it is lost.
pub(super) async fn keep_alive(
    store: Store,
    id: LeaseId,
    ttl: Duration,
    expiry: watch::Sender<Instant>,
    record: LossRecord,
) {
    let leases = keepalive_calls(&store, ttl);
    let renewals = async {
        loop {
            let expires = *expiry.borrow();
            sleep_until(expires - margin(ttl)).await;

            match confirm(&store, sleep_until(expires), || leases.keep_alive(id)).await {
                Ok(confirmed) => expiry.send_replace(confirmed.requested_at + ttl),
                Err(loss) => return loss,
            };
        }
    };

    // A restore loses the lease, because it may have brought back keys that their owner has
    // removed, such as that of a released lock.
    let loss = tokio::select! {
        biased;
        () = store.backend.restored() => LeaseLoss::Restored,
        loss = renewals => loss,
    };
    record.set(&store, id, loss);
}

/// The answer to a request that has found the lease.
struct LeaseAck {
    /// When the request was sent. The times in `status` count from some moment after that.
    requested_at: Instant,
    status: LeaseStatus,
}

/// Repeats `request` until it finds the lease. Fails if the lease has ended, or at the `deadline`.
///
/// Each request waits for the runtime that has taken the lease. So the lease ends at most one time
/// to live after that runtime has last run a task.
async fn confirm<F>(
    store: &Store,
    deadline: Sleep,
    request: impl Fn() -> F,
) -> Result<LeaseAck, LeaseLoss>
where
    F: Future<Output = Result<LeaseStatus, Error>>,
{
    if runtime::now() >= deadline.deadline() {
        return Err(LeaseLoss::Paused);
    }

    let mut last_error = None;
    let mut probing_since = None;
    let attempts = async {
        loop {
            probing_since = Some(runtime::now());
            store.probe_host().await.map_err(|_| LeaseLoss::HostGone)?;
            probing_since = None;

            let requested_at = runtime::now();
            match request().await {
                Ok(status) => return Ok(LeaseAck { requested_at, status }),
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {
                    return Err(LeaseLoss::Ended);
                }
                Err(error) => last_error = Some(error),
            }
            sleep(RETRY_INTERVAL).await;
        }
    };

    // The deadline comes first: a late answer must not revive a lease that was reported as lost.
    tokio::select! {
        biased;
        () = deadline => {}
        confirmed = attempts => return confirmed,
    }

    // While requests fail, the deadline may also fall into a probe that has only just begun.
    if let Some(since) = probing_since.filter(|since| since.elapsed() >= RETRY_INTERVAL) {
        store.record_stall(since);
        return Err(LeaseLoss::HostStalled);
    }
    Err(last_error.map_or(LeaseLoss::Unanswered, LeaseLoss::Failed))
}

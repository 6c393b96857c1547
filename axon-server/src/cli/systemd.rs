//! Tells systemd that the node has started, that it is alive, and whether it is ready
//! (`Type=notify`).
//!
//! A node has started once its API responds. It cannot wait for a quorum: the first of three would
//! never start. For the same reason, the watchdog only proves that the process runs its tasks.

use axon_core::Cluster;
use sd_notify::NotifyState;
use std::convert::Infallible;
use std::time::Duration;

const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Sends notifications until the future is dropped. Does nothing without systemd.
pub async fn notify(cluster: Cluster) -> Infallible {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }

    let interval = match sd_notify::watchdog_enabled() {
        Some(watchdog_timeout) => INTERVAL_MAX.min(watchdog_timeout / 4),
        None => INTERVAL_MAX,
    };

    loop {
        let status = match cluster.readiness() {
            Ok(()) => "ready".to_owned(),
            Err(reason) => reason.to_string().replace('\n', " "),
        };
        let send = move || {
            sd_notify::notify(&[
                NotifyState::Ready,
                NotifyState::Watchdog,
                NotifyState::Status(&status),
            ])
        };

        // The socket blocks while systemd is busy.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(send).await {
            tracing::debug!(%error, "cannot notify systemd");
        }
        tokio::time::sleep(interval).await;
    }
}

//! The standard service for health checks of gRPC servers.

use super::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::requests::Requests;
use super::status::{Code, Status};
use crate::service::Call;
use futures_util::{Stream, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a watch checks the health.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reports whether the server can serve linearizable reads.
pub(crate) async fn check(
    call: Arc<Call>,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    // The empty name stands for the server as a whole.
    if !request.service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(health(&call))
}

/// Like [`check`], but reports again whenever the result changes.
pub(crate) fn watch(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static {
    let watch = HealthWatch { call, requests, reported: None };
    stream::try_unfold(watch, HealthWatch::next_response)
}

/// A running call of [`watch`].
struct HealthWatch {
    call: Arc<Call>,
    requests: Requests,
    /// The last response. `None` at the start, when the request is still unread.
    reported: Option<HealthCheckResponse>,
}

impl HealthWatch {
    /// Waits until the health differs from what was last reported.
    async fn next_response(mut self) -> Result<Option<(HealthCheckResponse, Self)>, Status> {
        if self.reported.is_none() {
            self.requests.only::<HealthCheckRequest>().await?;
        }

        let mut current = health(&self.call);
        while self.reported.as_ref() == Some(&current) {
            sleep(INTERVAL).await;
            current = health(&self.call);
        }

        self.reported = Some(current.clone());
        Ok(Some((current, self)))
    }
}

fn health(call: &Call) -> HealthCheckResponse {
    let is_ready = call.readiness().is_ok();
    let status = if is_ready { ServingStatus::SERVING } else { ServingStatus::NOT_SERVING };
    HealthCheckResponse { status }
}

//! The standard service for health checks of gRPC servers.

use super::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::requests::Requests;
use super::status::{GrpcCode, GrpcStatus};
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
) -> Result<HealthCheckResponse, GrpcStatus> {
    // The empty name stands for the server as a whole.
    if !request.service.is_empty() {
        return Err(GrpcStatus::new(GrpcCode::NotFound, "unknown service"));
    }
    Ok(health(&call))
}

/// Like [`check`], but reports again whenever the result changes.
pub(crate) fn watch(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<HealthCheckResponse, GrpcStatus>> + Send + 'static {
    let watch = HealthWatch { call, requests, is_known_service: false, reported: None };
    stream::try_unfold(watch, HealthWatch::next_response)
}

/// A running call of [`watch`].
struct HealthWatch {
    call: Arc<Call>,
    requests: Requests,
    /// Whether the request names the server as a whole.
    is_known_service: bool,
    /// The last response. `None` at the start, when the request is still unread.
    reported: Option<HealthCheckResponse>,
}

impl HealthWatch {
    /// Waits until the health differs from what was last reported.
    async fn next_response(mut self) -> Result<Option<(HealthCheckResponse, Self)>, GrpcStatus> {
        if self.reported.is_none() {
            let request: HealthCheckRequest = self.requests.only().await?;
            self.is_known_service = request.service.is_empty();
        }

        let mut current = self.health();
        while self.reported.as_ref() == Some(&current) {
            sleep(INTERVAL).await;
            current = self.health();
        }

        self.reported = Some(current.clone());
        Ok(Some((current, self)))
    }

    fn health(&self) -> HealthCheckResponse {
        // Unlike a check, a watch of an unknown service does not fail: the protocol says so.
        if !self.is_known_service {
            return HealthCheckResponse { status: ServingStatus::SERVICE_UNKNOWN };
        }
        health(&self.call)
    }
}

fn health(call: &Call) -> HealthCheckResponse {
    let is_ready = call.readiness().is_ok();
    let status = if is_ready { ServingStatus::SERVING } else { ServingStatus::NOT_SERVING };
    HealthCheckResponse { status }
}

//! The standard service for health checks of gRPC servers.

use super::access::Client;
use super::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};
use super::rpc::Requests;
use super::status::{Code, Status};
use crate::service::node::Shared;
use futures_util::{Stream, stream};
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

/// Reports whether the server can serve linearizable reads.
pub(super) async fn check(
    shared: Client,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if request.service.is_empty() {
        return Ok(health(&shared));
    }
    Err(Status::new(Code::NotFound, "unknown service"))
}

/// Reports the same now, and whenever it changes.
pub(super) fn watch(
    shared: Client,
    requests: Requests,
) -> impl Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static {
    stream::try_unfold((shared, requests, None), async |(shared, mut requests, last)| {
        if last.is_none() {
            requests.only::<HealthCheckRequest>().await?;
        }
        let mut current = health(&shared);
        while last.as_ref() == Some(&current) {
            sleep(INTERVAL).await;
            current = health(&shared);
        }
        Ok::<_, Status>(Some((current.clone(), (shared, requests, Some(current)))))
    })
}

fn health(shared: &Shared) -> HealthCheckResponse {
    let is_ready = shared.readiness().is_ok();
    let status = if is_ready { ServingStatus::SERVING } else { ServingStatus::NOT_SERVING };
    HealthCheckResponse { status }
}

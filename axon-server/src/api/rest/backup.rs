//! `GET /v1/backup`: streams a backup of the whole store.
//!
//! * It shows one revision, which `X-Axon-Revision` reports.
//! * It holds one part in memory. The next one is built when the client has accepted the previous one.
//! * After an error the body ends without its terminating chunk. `axon-server restore` rejects an incomplete
//!   backup.
//! * The stall timeout of the connection ends a client that reads nothing. The number of concurrent backups
//!   is limited, and slow ones are evicted for new ones ([`stream_permits`](crate::net::stream_permits)).

use super::openapi::responses::{QUORUM, problems};
use super::with_revision;
use super::{Answer, Request};
use crate::service::Call;
use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{HeaderValue, Response};
use futures_util::stream;
use std::sync::Arc;

problems! {
    BackupProblems = QUORUM;
}

/// Returns a backup of the whole store, for `axon-server restore`.
///
/// It shows one revision and contains all writes acknowledged before the request, with leases, users and
/// idempotency keys, but no history. It is streamed: a body that ends early is not a valid backup.
#[utoipa::path(
    get, path = "/v1/backup", tag = "cluster",
    responses(
        (status = 200, description = "The backup.", body = Vec<u8>, content_type = "application/octet-stream",
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the backup."),
                ("Content-Disposition" = String, description = "A file name with the cluster id and the revision."),
            )),
        BackupProblems,
    ),
)]
pub(crate) async fn backup(call: Arc<Call>, _: Request) -> Answer {
    let permit = call.backups.acquire(call.client())?;
    let backup = call.cluster.backup().await?;
    let revision = backup.revision();
    let name = format!("attachment; filename=\"{}-{revision}.axon\"", backup.cluster_id());
    let parts = stream::try_unfold((backup, permit), async |(mut backup, permit)| {
        let Some(part) = backup.next().await? else { return Ok::<_, axon_core::Error>(None) };
        permit.record(part.len())?;
        Ok(Some((part, (backup, permit))))
    });
    let mut response = Response::new(Body::from_stream(parts));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    let name = HeaderValue::from_maybe_shared(name).expect("hexadecimal digits are a valid header");
    headers.insert(CONTENT_DISPOSITION, name);
    Ok(with_revision(revision, response))
}

//! `GET /v1/snapshot`: streams a backup of the whole store.
//!
//! * It shows one revision, which `X-Axon-Revision` reports.
//! * It holds one part in memory. The next one is built when the client has accepted the previous one.
//! * After an error the body ends without its terminating chunk. `axon-server restore` rejects an incomplete
//!   backup.
//! * The stall timeout of the connection ends a client that reads nothing. The number of concurrent backups
//!   is limited, and slow ones give way to new ones ([`stream_permits`](crate::net::stream_permits)).

use crate::api::rest::openapi::responses::{QUORUM, problems};
use crate::api::rest::with_revision;
use crate::auth::audit;
use crate::auth::caller::Caller;
use crate::service::node::Shared;
use crate::wire::problem::Problem;
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{HeaderValue, Response};
use futures_util::stream;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

problems! {
    SnapshotProblems = QUORUM;
}

/// The route of backups.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new().routes(routes!(snapshot))
}

/// Returns a backup of the whole store, for `axon-server restore`.
///
/// It shows one revision and contains all writes acknowledged before the request, the history and the
/// idempotency keys. It is streamed: a body that ends early is not a valid backup.
#[utoipa::path(
    get, path = "/v1/snapshot", tag = "cluster",
    responses(
        (status = 200, description = "The backup.", body = Vec<u8>, content_type = "application/octet-stream",
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the backup."),
                ("Content-Disposition" = String, description = "A file name with the cluster id and the revision."),
            )),
        SnapshotProblems,
    ),
)]
async fn snapshot(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
) -> Result<Response<Body>, Problem> {
    let permit = shared.backups.acquire(&caller)?;
    audit::record(&caller, "backup", "");
    let backup = shared.cluster.backup().await?;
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
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let name = HeaderValue::from_maybe_shared(name).expect("hexadecimal digits are a valid header");
    headers.insert(CONTENT_DISPOSITION, name);
    Ok(with_revision(revision, response))
}

//! `GET /v1/backup`: streams a backup of the whole store.
//!
//! * The backup shows one revision, which `X-Axon-Revision` reports.
//! * One part is in memory at a time. The next one is built when the client has accepted the
//!   previous one.
//! * After an error the body ends without its terminating chunk. `axon-server restore` rejects an
//!   incomplete backup.
//! * The stall timeout of the connection disconnects a client that reads nothing. The number of
//!   concurrent backups is limited, and slow ones are evicted for new ones
//!   ([`stream_permits`](crate::net::stream_permits)).

use super::freshness::Consistency;
use super::openapi::responses::{QUORUM, problems};
use super::params::Params;
use super::{Answer, Request, typed, with_revision};
use crate::service::Call;
use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_DISPOSITION;
use futures_util::stream;
use std::sync::Arc;

problems! {
    BackupProblems = QUORUM;
}

/// Returns a backup of the whole store, for `axon-server restore`.
///
/// The backup is taken at a single revision and contains all writes acknowledged before the
/// request. It includes leases, users and idempotency keys, but not history. The response is
/// streamed, and a truncated body is not a valid backup.
#[utoipa::path(
    get, path = "/v1/backup", tag = "cluster",
    params(("consistency" = inline(Option<Consistency>), Query,
        description = "`linearizable` (the default) or `local`. A local backup contains what this node has applied. It works without a quorum, but may be missing acknowledged writes.")),
    responses(
        (status = 200, description = "The backup.", content(("application/octet-stream")),
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the backup."),
                ("Content-Disposition" = String, description = "A file name with the cluster id and the revision."),
            )),
        BackupProblems,
    ),
)]
pub(crate) async fn backup(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let consistency = Consistency::take(&mut params)?;
    params.finish()?;

    let permit = call.backups.acquire(call.client())?;
    let backup = match consistency {
        Some(Consistency::Local) => call.cluster.local_backup().await?,
        Some(Consistency::Linearizable) | None => call.cluster.backup().await?,
    };

    // The replica may have caught up only now, and learned that the caller has lost a permission.
    call.recheck_permissions()?;

    let revision = backup.revision();
    let disposition = format!("attachment; filename=\"{}-{revision}.axon\"", backup.cluster_id());
    let disposition =
        HeaderValue::from_maybe_shared(disposition).expect("hexadecimal digits are a valid header");

    let parts = stream::try_unfold((backup, permit), async |(mut backup, permit)| {
        let Some(part) = backup.next().await? else { return Ok::<_, axon_core::Error>(None) };
        permit.record(part.len())?;
        Ok(Some((part, (backup, permit))))
    });

    let mut response = typed("application/octet-stream", Body::from_stream(parts));
    response.headers_mut().insert(CONTENT_DISPOSITION, disposition);
    Ok(with_revision(revision, response))
}

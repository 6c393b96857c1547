//! The `Lease` service.

use super::convert::{self, current_header, header, latest_header};
use super::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use super::requests::Requests;
use super::status::Status;
use crate::service::{Call, Class};
use crate::wire::problem;
use axon_core::limits::{LEASE_LIMIT_MAX, PAGE_BYTES_MAX};
use axon_core::{Error, LeaseId};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// The shortest time to live: etcd's, with its default election timeout.
const TTL_SECONDS_MIN: u64 = 2;

/// Creates a lease.
pub(crate) async fn grant(
    call: Arc<Call>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let seconds = u64::try_from(request.ttl).unwrap_or(0).max(TTL_SECONDS_MIN);
    let id = convert::lease(request.id);
    let id = call.store.leases().grant(id, Duration::from_secs(seconds)).await?;
    let header = latest_header(&call).await;
    Ok(LeaseGrantResponse { header, id: id.0.cast_signed(), ttl: seconds.cast_signed() })
}

/// Ends a lease, and removes its keys.
pub(crate) async fn revoke(
    call: Arc<Call>,
    request: LeaseRequest,
) -> Result<HeaderResponse, Status> {
    let id = convert::lease(request.id).ok_or(Status::LEASE_NOT_FOUND)?;
    call.authorize_revoke(id).await?;
    let revoked = call.store.leases().revoke(id).await?;
    Ok(HeaderResponse { header: header(&call, revoked.revision) })
}

/// Keeps leases alive, one for each request. A client uses one stream for all its leases, so the requests that have
/// arrived are answered together.
pub(crate) fn keep_alive(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send + 'static {
    const BATCH_MAX: usize = 256;
    let batches = stream::try_unfold((call, requests), async |(call, mut requests)| {
        let Some(LeaseRequest { id }) = requests.next().await? else { return Ok(None) };
        let mut ids = vec![LeaseId(id.cast_unsigned())];
        while ids.len() < BATCH_MAX
            && let Some(Some(LeaseRequest { id })) = requests.next().now_or_never().transpose()?
        {
            ids.push(LeaseId(id.cast_unsigned()));
        }
        // The replica may have fallen behind since the stream was opened.
        call.catch_up(Class::Write).await?;
        for id in &ids {
            match call.authorize_lease(*id).await {
                // Its response says so.
                Err(problem) if problem.code() == problem::Code::LeaseNotFound => {}
                checked => checked?,
            }
        }
        // Read before: a client that sees this revision knows that the lease existed then.
        let header = current_header(&call).await;
        let statuses = call.store.leases().keep_all_alive(&ids).await?;
        let responses = ids.into_iter().zip(statuses).map(move |(id, status)| {
            let ttl = status.map_or(0, |status| status.ttl.as_secs().cast_signed());
            Ok(LeaseKeepAliveResponse { header: header.clone(), id: id.0.cast_signed(), ttl })
        });
        Ok::<_, Status>(Some((stream::iter(responses), (call, requests))))
    });
    batches.try_flatten()
}

/// Returns the remaining time of a lease, and its keys if they are requested.
pub(crate) async fn time_to_live(
    call: Arc<Call>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let LeaseTimeToLiveRequest { id, keys } = request;
    let found = match convert::lease(id) {
        Some(lease) => match call.store.leases().get(lease).await {
            Err(Error::LeaseNotFound { .. }) => None,
            status => Some(status?),
        },
        None => None,
    };
    let header = latest_header(&call).await;
    let Some(status) = found else {
        return Ok(LeaseTimeToLiveResponse {
            header,
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        });
    };
    let keys = if keys { all_keys(&call, status.id).await? } else { Vec::new() };
    Ok(LeaseTimeToLiveResponse {
        header,
        id,
        ttl: status.remaining.as_secs().cast_signed(),
        granted_ttl: status.ttl.as_secs().cast_signed(),
        keys,
    })
}

async fn all_keys(call: &Call, lease: LeaseId) -> Result<Vec<Bytes>, Status> {
    let leases = call.store.leases();
    let (mut keys, mut bytes, mut reserved) = (Vec::<Bytes>::new(), 0, 0);
    loop {
        if bytes >= reserved {
            // It begins again: while it waits for more memory, it must hold none.
            (keys, bytes, reserved) = (Vec::new(), 0, PAGE_BYTES_MAX.max(2 * bytes));
            call.reserve(reserved).await?;
        }
        let page = leases.keys(lease, keys.last().map(AsRef::as_ref), LEASE_LIMIT_MAX).await?;
        call.authorize_read_each(&page).await?;
        bytes += page.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
        let is_last = page.len() < LEASE_LIMIT_MAX;
        keys.extend(page);
        if is_last {
            return Ok(keys);
        }
    }
}

/// Lists the leases.
pub(crate) async fn leases(call: Arc<Call>, _: Empty) -> Result<LeaseLeasesResponse, Status> {
    call.reserve_page().await?;
    let (all, mut after) = (call.store.leases(), None);
    let mut leases = Vec::new();
    loop {
        let page = all.list(after, LEASE_LIMIT_MAX).await?;
        leases.extend(page.iter().map(|status| LeaseStatus { id: status.id.0.cast_signed() }));
        // Leases that end meanwhile are missing in a page, so that only an empty one is the last.
        let Some(last) = page.last() else { break };
        after = Some(last.id);
    }
    Ok(LeaseLeasesResponse { header: current_header(&call).await, leases })
}

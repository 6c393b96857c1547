//! The `Lease` service.

use super::convert::{self, header, latest_header, local_header};
use super::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use super::requests::Requests;
use super::status::GrpcStatus;
use crate::service::{Call, Class};
use crate::wire::problem;
use axon_core::limits::{LEASE_LIMIT_MAX, PAGE_BYTES_MAX};
use axon_core::{Error, LeaseId, Rejection};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// The shortest time to live: etcd's, with its default election timeout.
const TTL_SECONDS_MIN: u64 = 2;
/// The most keepalives of a stream that are answered together.
const BATCH_MAX: usize = 256;

/// Creates a lease.
pub(crate) async fn grant(
    call: Arc<Call>,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, GrpcStatus> {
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
) -> Result<HeaderResponse, GrpcStatus> {
    let id = convert::lease(request.id).ok_or(GrpcStatus::LEASE_NOT_FOUND)?;
    call.authorize_revoke(id).await?;

    let revoked = call.store.leases().revoke(id).await?;
    Ok(HeaderResponse { header: header(&call, revoked.revision) })
}

/// Keeps leases alive, one for each request. A client uses one stream for all its leases, so the
/// requests that have arrived are answered together.
pub(crate) fn keep_alive(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<LeaseKeepAliveResponse, GrpcStatus>> + Send + 'static {
    // Each item is the stream of the responses to one batch of requests.
    let batches = stream::try_unfold((call, requests), async |(call, mut requests)| {
        let Some(ids) = next_batch(&mut requests).await? else { return Ok(None) };
        let responses = keep_all_alive(&call, ids).await?;
        let responses = stream::iter(responses.map(Ok::<_, GrpcStatus>));
        Ok::<_, GrpcStatus>(Some((responses, (call, requests))))
    });
    batches.try_flatten()
}

/// Waits for a request. Returns its lease, and those of the requests that have arrived after it.
async fn next_batch(requests: &mut Requests) -> Result<Option<Vec<LeaseId>>, GrpcStatus> {
    let Some(LeaseRequest { id }) = requests.next().await? else { return Ok(None) };
    let mut ids = vec![LeaseId(id.cast_unsigned())];

    while ids.len() < BATCH_MAX {
        let Some(arrived) = requests.next().now_or_never() else { break };
        let Some(LeaseRequest { id }) = arrived? else { break };
        ids.push(LeaseId(id.cast_unsigned()));
    }
    Ok(Some(ids))
}

/// Keeps the leases `ids` alive. The response for a lease that has ended has a TTL of 0.
async fn keep_all_alive(
    call: &Arc<Call>,
    ids: Vec<LeaseId>,
) -> Result<impl Iterator<Item = LeaseKeepAliveResponse> + use<>, GrpcStatus> {
    // The caller may have lost a permission since the stream was opened, and this replica may not
    // know yet.
    call.catch_up_access(Class::Write).await?;
    for id in &ids {
        match call.authorize_lease(*id).await {
            // A lease that has ended must not end the stream.
            Err(problem) if problem.code() == problem::Code::LeaseNotFound => {}
            checked => checked?,
        }
    }

    // The header is read first: a client that sees its revision knows that the lease existed then.
    let header = local_header(call).await;
    let statuses = call.store.leases().keep_all_alive(&ids).await?;

    Ok(ids.into_iter().zip(statuses).map(move |(id, status)| {
        let ttl = status.map_or(0, |status| status.ttl.as_secs().cast_signed());
        LeaseKeepAliveResponse { header: header.clone(), id: id.0.cast_signed(), ttl }
    }))
}

/// Returns the remaining time of a lease, and its keys if they are requested.
pub(crate) async fn time_to_live(
    call: Arc<Call>,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, GrpcStatus> {
    let id = request.id;
    let found = find(&call, id).await?;
    let header = latest_header(&call).await;

    // As in etcd, an unknown lease is no error.
    let Some(status) = found else {
        let unknown = LeaseTimeToLiveResponse::default();
        return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..unknown });
    };

    let keys = if request.keys { all_keys(&call, status.id).await? } else { Vec::new() };
    Ok(LeaseTimeToLiveResponse {
        header,
        id,
        ttl: status.remaining.as_secs().cast_signed(),
        granted_ttl: status.ttl.as_secs().cast_signed(),
        keys,
    })
}

/// Returns the times of the lease `id`, if it exists.
async fn find(call: &Call, id: i64) -> Result<Option<axon_core::LeaseStatus>, Error> {
    let Some(lease) = convert::lease(id) else { return Ok(None) };
    match call.store.leases().get(lease).await {
        Ok(status) => Ok(Some(status)),
        Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads all keys of `lease`, and checks that the caller may read them.
async fn all_keys(call: &Call, lease: LeaseId) -> Result<Vec<Bytes>, GrpcStatus> {
    // `reserve` gives up the old reservation while it waits, so no budget would cover the keys
    // meanwhile. If they outgrow the reservation, they are therefore dropped and read again.
    let mut reserved_bytes = PAGE_BYTES_MAX;
    loop {
        call.reserve(reserved_bytes).await?;
        match keys_within(call, lease, reserved_bytes).await? {
            Some(keys) => return Ok(keys),
            None => reserved_bytes *= 2,
        }
    }
}

/// Like [`all_keys`], but returns `None` once it has read `bytes_max` and more keys may follow.
async fn keys_within(
    call: &Call,
    lease: LeaseId,
    bytes_max: usize,
) -> Result<Option<Vec<Bytes>>, GrpcStatus> {
    let leases = call.store.leases();
    let mut keys = Vec::<Bytes>::new();
    let mut bytes = 0;

    while bytes < bytes_max {
        let page = leases.keys(lease, keys.last().map(AsRef::as_ref), LEASE_LIMIT_MAX).await?;
        call.authorize_read_each(&page).await?;

        let is_last = page.len() < LEASE_LIMIT_MAX;
        bytes += page.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
        keys.extend(page);
        if is_last {
            return Ok(Some(keys));
        }
    }
    Ok(None)
}

/// Lists the leases.
pub(crate) async fn leases(call: Arc<Call>, _: Empty) -> Result<LeaseLeasesResponse, GrpcStatus> {
    call.reserve_page().await?;

    let all = call.store.leases();
    let mut leases = Vec::new();
    let mut after = None;
    loop {
        let page = all.list(after, LEASE_LIMIT_MAX).await?;
        leases.extend(page.iter().map(|status| LeaseStatus { id: status.id.0.cast_signed() }));

        if page.len() < LEASE_LIMIT_MAX {
            break;
        }
        after = page.last().map(|last| last.id);
    }

    Ok(LeaseLeasesResponse { header: local_header(&call).await, leases })
}

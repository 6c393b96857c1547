//! The `Election` service. Its elections are the same as those of core and of etcd's client
//! libraries, so candidates of all three can compete.

use super::access::Needs;
use super::convert::{self, header, latest_header, local_header};
use super::lock::lease_or_new;
use super::messages::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    ProclaimRequest, ResignRequest,
};
use super::requests::Requests;
use super::status::{GrpcCode, GrpcStatus};
use crate::service::Call;
use axon_core::{Error, KeyValue, Revision};
use futures_util::stream::BoxStream;
use futures_util::{Stream, TryStreamExt, stream};
use std::sync::Arc;

/// Waits until the client leads. Its leadership ends with its lease.
pub(crate) async fn campaign(
    call: Arc<Call>,
    request: CampaignRequest,
) -> Result<CampaignResponse, GrpcStatus> {
    let CampaignRequest { name, lease, value } = request;
    let lease = lease_or_new(&call, lease).await?;
    let election = call.store.election(name.clone()).reentrant(&lease);
    let leadership = call.wait_in_queue(election.campaign(value)).await?;

    let rev = convert::revision(leadership.token());
    let key = leadership.key().clone();
    // Dropping `leadership` would resign. From here on only the client's lease holds it.
    let lease = leadership.detach();

    let leader = LeaderKey { key, name, rev, lease: lease.0.cast_signed() };
    Ok(CampaignResponse { header: local_header(&call).await, leader: Some(leader) })
}

/// Changes the value of the leader.
pub(crate) async fn proclaim(
    call: Arc<Call>,
    request: ProclaimRequest,
) -> Result<HeaderResponse, GrpcStatus> {
    let (leader, token) = candidate(request.leader)?;
    let changed = call.store.election(leader.name).proclaim(token, request.value).await?;
    Ok(HeaderResponse { header: header(&call, changed) })
}

/// Ends a leadership, if it has not ended yet.
pub(crate) async fn resign(
    call: Arc<Call>,
    request: ResignRequest,
) -> Result<HeaderResponse, GrpcStatus> {
    let (leader, token) = candidate(request.leader)?;
    match call.store.election(leader.name).withdraw(token).await {
        Ok(()) | Err(Error::NotHeld { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(HeaderResponse { header: latest_header(&call).await })
}

/// Returns the candidate that a request names, and its fencing token.
fn candidate(leader: Option<LeaderKey>) -> Result<(LeaderKey, Revision), GrpcStatus> {
    let missing = || GrpcStatus::new(GrpcCode::Unknown, r#""leader" field must be provided"#);
    let leader = leader.ok_or_else(missing)?;

    // An invalid token becomes 0, which no candidate has.
    let token = convert::requested_revision(leader.rev).unwrap_or_default();
    Ok((leader, token))
}

/// Returns the leader.
pub(crate) async fn leader(
    call: Arc<Call>,
    request: LeaderRequest,
) -> Result<LeaderResponse, GrpcStatus> {
    call.reserve_page().await?;
    let leader = call.store.election(request.name).leader().await?;
    let leader = leader.ok_or_else(|| GrpcStatus::new(GrpcCode::Unknown, "election: no leader"))?;
    Ok(respond(&call, leader).await)
}

async fn respond(call: &Call, leader: KeyValue) -> LeaderResponse {
    LeaderResponse { header: local_header(call).await, kv: Some(convert::key_value(leader)) }
}

/// Returns the leader, then each new one, and each new value.
pub(crate) fn observe(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<LeaderResponse, GrpcStatus>> + Send + 'static {
    let responses =
        |observer: ObserveCall| stream::try_unfold(observer, ObserveCall::next_response);
    stream::once(ObserveCall::start(call, requests)).map_ok(responses).try_flatten()
}

/// A running call of [`observe`].
struct ObserveCall {
    call: Arc<Call>,
    /// Keeps the request charged to its client.
    _requests: Requests,
    leaders: BoxStream<'static, Result<Option<KeyValue>, Error>>,
}

impl ObserveCall {
    async fn start(call: Arc<Call>, mut requests: Requests) -> Result<Self, GrpcStatus> {
        let request: LeaderRequest = requests.only().await?;
        call.authorize(&request.needed()).await?;

        let leaders = call.store.election(request.name).observe();
        Ok(Self { call, _requests: requests, leaders })
    }

    async fn next_response(mut self) -> Result<Option<(LeaderResponse, Self)>, GrpcStatus> {
        while let Some(leader) = self.leaders.try_next().await? {
            // etcd has no message for a time without a leader.
            if let Some(leader) = leader {
                let response = respond(&self.call, leader).await;
                return Ok(Some((response, self)));
            }
        }
        Ok(None)
    }
}

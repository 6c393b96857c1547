//! The `Election` service. Its elections are those of core, and those of etcd's client libraries.

use super::access::Needs;
use super::convert::{self, current_header, header, latest_header};
use super::lock::session;
use super::messages::{
    CampaignRequest, CampaignResponse, HeaderResponse, LeaderKey, LeaderRequest, LeaderResponse,
    ProclaimRequest, ResignRequest,
};
use super::requests::Requests;
use super::status::{Code, Status};
use crate::service::Call;
use axon_core::{Error, KeyValue, Revision};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use std::sync::Arc;

/// Waits until the client leads. Its leadership ends with its lease.
pub(crate) async fn campaign(
    call: Arc<Call>,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let CampaignRequest { name, lease, value } = request;
    let lease = session(&call, lease).await?;
    let leadership =
        call.wait(call.store.election(name.clone()).reentrant(&lease).campaign(value)).await?;
    let rev = convert::revision(leadership.token());
    let key = leadership.key().clone();
    let lease = leadership.detach();
    let leader = LeaderKey { key, name, rev, lease: lease.0.cast_signed() };
    Ok(CampaignResponse { header: current_header(&call).await, leader: Some(leader) })
}

/// Changes the value of the leader.
pub(crate) async fn proclaim(
    call: Arc<Call>,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let (leader, token) = candidate(request.leader)?;
    let changed = call.store.election(leader.name).proclaim(token, request.value).await?;
    Ok(HeaderResponse { header: header(&call, changed) })
}

/// Ends a leadership, if it has not ended yet.
pub(crate) async fn resign(
    call: Arc<Call>,
    request: ResignRequest,
) -> Result<HeaderResponse, Status> {
    let (leader, token) = candidate(request.leader)?;
    match call.store.election(leader.name).withdraw(token).await {
        Ok(()) | Err(Error::NotHeld { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(HeaderResponse { header: latest_header(&call).await })
}

fn candidate(leader: Option<LeaderKey>) -> Result<(LeaderKey, Revision), Status> {
    let missing = || Status::new(Code::Unknown, r#""leader" field must be provided"#);
    let leader = leader.ok_or_else(missing)?;
    let token = convert::requested(leader.rev).unwrap_or_default();
    Ok((leader, token))
}

/// Returns the leader.
pub(crate) async fn leader(
    call: Arc<Call>,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    call.reserve_page().await?;
    let leader = call.store.election(request.name).leader().await?;
    let leader = leader.ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(respond(&call, leader).await)
}

async fn respond(call: &Call, leader: KeyValue) -> LeaderResponse {
    LeaderResponse { header: current_header(call).await, kv: Some(convert::key_value(leader)) }
}

/// Returns the leader, then each new one, and each new value.
pub(crate) fn observe(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<LeaderResponse, Status>> + Send + 'static {
    type Leaders = BoxStream<'static, Result<Option<KeyValue>, Error>>;
    let leaders: Option<Leaders> = None;
    stream::try_unfold((call, requests, leaders), async |(call, mut requests, leaders)| {
        let mut leaders = if let Some(leaders) = leaders {
            leaders
        } else {
            let request: LeaderRequest = requests.only().await?;
            call.authorize(&request.needed()).await?;
            call.store.election(request.name).observe()
        };
        while let Some(leader) = leaders.next().await {
            if let Some(leader) = leader? {
                let response = respond(&call, leader).await;
                return Ok(Some((response, (call, requests, Some(leaders)))));
            }
        }
        Ok::<_, Status>(None)
    })
}

//! Invitations, and certificates for invited nodes. Only nodes that have the cluster's secret make them.

use crate::api::rest::json;
use crate::api::rest::openapi::responses::{QUORUM, problems};
use crate::auth::audit;
use crate::auth::caller::Caller;
use crate::auth::credentials::SigningRequest;
use crate::auth::invitation::{self, Invitation, VALID_FOR};
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, JoinRequest, NewInvitation, NodeCertificates, RenewRequest, Success};
use axon_core::config::{Certificate, Secret};
use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::Response;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

const BODY_BYTES_MAX: usize = 2 << 10;
const USED: &str = "the invitation was used already, or revoked";

type Answer = Result<Response<Body>, Problem>;

problems! {
    JoinProblems = [Code::NotFound, Code::Conflict, Code::TooLarge, Code::UpgradeNeeded, Code::DiskFull], QUORUM;
}

pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(invite))
        .routes(routes!(revoke))
        .routes(routes!(join))
        .routes(routes!(renew))
}

/// Creates an invitation with which one node can join through this one, within an hour.
#[utoipa::path(
    post, path = "/v1/invitations", tag = "cluster",
    responses((status = 200, description = "The invitation.", body = NewInvitation), JoinProblems),
)]
async fn invite(State(shared): State<Arc<Shared>>, Extension(caller): Extension<Caller>) -> Answer {
    let (secret, own) = (secret(&shared)?, shared.cluster.status()?.node_id);
    let own = shared.cluster.members()?.into_iter().find(|member| member.id == own);
    let addresses = own
        .and_then(|own| own.member.address.parse().ok().zip(own.member.peer_address.parse().ok()));
    let (api, peer) = addresses
        .ok_or_else(|| Problem::new(Code::Conflict, "this node has no address in the cluster"))?;
    let invitation = Invitation::new(&secret, api, peer, VALID_FOR);
    let (id, expires) = invitation.id_and_expiry();
    audit::record(&caller, "create_invitation", &id);
    Ok(json(&NewInvitation { id, token: invitation.to_string(), expires: expires * 1000 }))
}

/// Revokes an unused invitation.
#[utoipa::path(
    delete, path = "/v1/invitations/{id}", tag = "cluster", operation_id = "revoke_invitation",
    params(("id" = String, Path, description = "The id of the invitation: 32 hexadecimal digits.")),
    responses((status = 200, description = "The invitation is no longer valid.", body = Success), JoinProblems),
)]
async fn revoke(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    id: Result<Path<String>, PathRejection>,
) -> Answer {
    let id = id.map(|Path(id)| id.to_ascii_lowercase()).unwrap_or_default();
    if id.len() != 32 || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(Problem::bad_request("the id of an invitation has 32 hexadecimal digits"));
    }
    if !invitation::use_up(&shared.store, &id).await? {
        return Err(Problem::new(Code::Conflict, USED));
    }
    audit::record(&caller, "revoke_invitation", &id);
    Ok(json(&Success::PLAIN))
}

/// Signs the key of a new node that has an invitation.
///
/// `axon-server run --join-token` sends this request. It needs no token: the code of the invitation is enough, once.
#[utoipa::path(
    post, path = "/v1/join", tag = "cluster", request_body = JoinRequest,
    responses((status = 200, description = "The certificates.", body = NodeCertificates), JoinProblems),
)]
async fn join(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer {
    let expected = r#"{"code":"...","public_key":"...","address":"..."}"#;
    let JoinRequest { code, public_key, address } = receive(&shared, body, expected).await?;
    let refuse = |reason: &'static str| {
        audit::refused(&caller, reason);
        Problem::new(Code::Forbidden, reason)
    };
    let secret = secret(&shared)?;
    let id = invitation::verify(&secret, &code.0).map_err(refuse)?;
    let request = SigningRequest::new(&public_key.0, &address).map_err(Problem::bad_request)?;
    if !invitation::use_up(&shared.store, &id).await? {
        return Err(refuse(USED));
    }
    let certificate =
        shared.cluster.issue_certificate(&secret, &public_key.0, &request.host).await?;
    audit::record(
        &caller,
        "use_invitation",
        &format!("{id} by id {} at {address}", certificate.node_id()),
    );
    Ok(json(&request.sign(&secret, &certificate)))
}

/// Returns current certificates for an invited node that is still a member.
///
/// Invited nodes send this request by themselves. It needs no token: certificates are useless without their key.
#[utoipa::path(
    post, path = "/v1/renew", tag = "cluster", request_body = RenewRequest,
    responses((status = 200, description = "The certificates.", body = NodeCertificates), JoinProblems),
)]
async fn renew(State(shared): State<Arc<Shared>>, body: Body) -> Answer {
    let RenewRequest { certificate } = receive(&shared, body, r#"{"certificate":"..."}"#).await?;
    let secret = secret(&shared)?;
    let old = Certificate::from_bytes(&certificate.0);
    let old = old.ok_or_else(|| Problem::bad_request("the certificate is damaged"))?;
    let new = shared.cluster.renew_certificate(&secret, &old).await?;
    let request = SigningRequest::new(new.public_key(), &format!("{}:1", new.host()))
        .map_err(Problem::bad_request)?;
    Ok(json(&request.sign(&secret, &new)))
}

async fn receive<T: DeserializeOwned>(
    shared: &Shared,
    body: Body,
    expected: &str,
) -> Result<T, Problem> {
    let timeout = shared.options.body_timeout;
    let received = receive::receive(body, BODY_BYTES_MAX, timeout, &shared.bodies).await?;
    wire::parse_object(received.bytes(), expected).map_err(Problem::bad_request)
}

fn secret(shared: &Shared) -> Result<Secret, Problem> {
    let secret = shared.options.tls.as_ref().and_then(|tls| tls.secret());
    secret.ok_or_else(|| {
        Problem::new(Code::Conflict, "this node has no --secret-file: use one that has")
    })
}

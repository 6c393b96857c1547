//! Invitations, and certificates for invited nodes. Only a node that has the cluster's secret can
//! issue them.

use super::openapi::responses::{QUORUM, problems};
use super::{Answer, Request, json, path_parameter};
use crate::auth::caller::unix_seconds;
use crate::auth::credentials::{SigningRequest, canonical_host};
use crate::auth::invitation::{self, Invitation, VALID_FOR};
use crate::auth::node_key;
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire::problem::{Code, Problem};
use crate::wire::{
    self, InvitationRequest, Invitations, JoinRequest, ListedInvitation, NewInvitation,
    NodeCertificates, RenewRequest, Success,
};
use axon_core::access::{Edit, InvitationId, OpenInvitation};
use axon_core::config::{Certificate, Secret};
use axon_core::serve::run_flag;
use axon_core::{Error, Rejection};
use serde::de::DeserializeOwned;
use std::sync::Arc;

const BODY_BYTES_MAX: usize = 2 << 10;

problems! {
    JoinProblems = [Code::NotFound, Code::Conflict, Code::TooLarge, Code::UpgradeNeeded, Code::DiskFull], QUORUM;
}

/// Creates an invitation for one node to join through this node. It is single-use and expires after
/// an hour.
#[utoipa::path(
    post, path = "/v1/invitations", tag = "cluster",
    request_body(content = Option<InvitationRequest>, example = json!({"host": "10.0.0.7"})),
    responses((status = 200, description = "The invitation.", body = NewInvitation), JoinProblems),
)]
pub(crate) async fn invite(call: Arc<Call>, request: Request) -> Answer {
    let InvitationRequest { host } = receive(&call, request, r#"{"host":"..."}"#).await?;
    let host = host.as_deref().map(canonical_host);
    let secret = secret(&call)?;

    let own_id = call.cluster.status()?.node_id;
    let no_address = || Problem::new(Code::Conflict, "this node has no address in the cluster");
    let own = call.cluster.members()?.into_iter().find(|listed| listed.id == own_id);
    let own = own.ok_or_else(no_address)?.member;
    let api = own.address.parse().map_err(|_| no_address())?;
    let peer = own.peer_address.parse().map_err(|_| no_address())?;

    let invitation = Invitation::new(&secret, api, peer, host.as_deref(), VALID_FOR);
    let (id, expires) = invitation.id_and_expiry();
    call.set_audit_object(id.to_string());
    call.edit_access(Edit::Invite(id, OpenInvitation { host, expires })).await?;

    let token = invitation.to_string();
    Ok(json(&NewInvitation { id: id.to_string(), token, expires: expires * 1000 }))
}

/// Lists the invitations that can still be used, and the nodes that have yet to join.
///
/// Invitations from `axon-server invite` are created offline, so they are not listed. Rotating the
/// secret invalidates them.
#[utoipa::path(
    get, path = "/v1/invitations", tag = "cluster", operation_id = "invitations",
    responses((status = 200, description = "The invitations.", body = Invitations), JoinProblems),
)]
pub(crate) async fn list(call: Arc<Call>, _: Request) -> Answer {
    call.read_barrier().await?;
    let now = unix_seconds();

    let mut invitations = Vec::new();
    for (id, record) in call.cluster.access()?.invitations.iter() {
        if let Some(OpenInvitation { host, expires }) = record.open.clone()
            && now < expires
        {
            invitations.push(ListedInvitation {
                id: id.to_string(),
                host,
                expires: expires * 1000,
            });
        }
    }
    Ok(json(&Invitations { invitations, joining: call.cluster.joining()? }))
}

/// Revokes an unused invitation.
#[utoipa::path(
    delete, path = "/v1/invitations/{id}", tag = "cluster", operation_id = "revoke_invitation",
    params(("id" = String, Path, description = "The id of the invitation: 32 hexadecimal digits.")),
    responses((status = 200, description = "The invitation is no longer valid.", body = Success), JoinProblems),
)]
pub(crate) async fn revoke(call: Arc<Call>, request: Request) -> Answer {
    let id = parse_invitation_id(path_parameter(&call, &request))
        .ok_or_else(|| Problem::bad_request("an invitation id must be 32 hexadecimal digits"))?;

    call.edit_access(Edit::CloseInvitation(id)).await?;
    Ok(json(&Success::PLAIN))
}

fn parse_invitation_id(digits: &str) -> Option<InvitationId> {
    // `from_str_radix` would accept fewer digits, and a sign.
    if digits.len() != 32 || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    u128::from_str_radix(digits, 16).ok().map(InvitationId)
}

/// Issues certificates for an invited node.
///
/// A node with an invitation sends this request. No token is required, because the single-use
/// invitation authenticates the request.
#[utoipa::path(
    post, path = "/v1/join", tag = "cluster",
    request_body(content = JoinRequest,
        example = json!({"code": "Y29kZQ==", "public_key": "a2V5", "host": "10.0.0.7"})),
    responses((status = 200, description = "The certificates.", body = NodeCertificates), JoinProblems),
)]
pub(crate) async fn join(call: Arc<Call>, request: Request) -> Answer {
    let expected = r#"{"code":"...","public_key":"...","host":"..."}"#;
    let JoinRequest { code, public_key, host } = receive(&call, request, expected).await?;

    let refuse = |reason: &'static str| call.audit_refusal(Problem::new(Code::Forbidden, reason));
    let secret = secret(&call)?;
    let host = canonical_host(&host);
    let id = invitation::verify(&secret, &code.0, &host, call.address).map_err(refuse)?;
    let request = SigningRequest::new(&public_key.0, &host).map_err(Problem::bad_request)?;

    // The invitation is used up before anything is issued, so that only one of two concurrent
    // requests succeeds. The caller has no permissions, so the node edits in its own name.
    match call.cluster.edit_access(Edit::CloseInvitation(id)).await {
        Err(used @ Error::Rejected(Rejection::InvitationUsed)) => {
            return Err(call.audit_refusal(Problem::new(Code::Forbidden, used.to_string())));
        }
        closed => closed?,
    }

    let certificate = call.cluster.issue_certificate(&secret, &public_key.0, &request.host).await?;
    call.set_audit_object(format!("{id} by id {} at {host}", certificate.node_id()));
    Ok(json(&request.sign(&secret, &certificate)))
}

/// Renews the certificates of an invited node that is still a member.
///
/// Invited nodes send this request automatically. No token is required, because a certificate is
/// useless without its private key.
#[utoipa::path(
    post, path = "/v1/renew", tag = "cluster",
    params(("X-Axon-Next-Key" = Option<String>, Header, description = "The key to certify instead if the cluster's secret has changed, signed with the present key.")),
    request_body(content = RenewRequest, example = json!({"certificate": "Y2VydGlmaWNhdGU="})),
    responses((status = 200, description = "The certificates.", body = NodeCertificates), JoinProblems),
)]
pub(crate) async fn renew(call: Arc<Call>, request: Request) -> Answer {
    let offer = request.headers().get(node_key::NEXT_KEY).cloned();
    let RenewRequest { certificate } = receive(&call, request, r#"{"certificate":"..."}"#).await?;
    let secret = secret(&call)?;

    let old = Certificate::from_bytes(&certificate.0);
    let old = old.ok_or_else(|| Problem::bad_request("the certificate is malformed"))?;

    let unsigned = || Problem::bad_request("the next key is not signed with the certificate's key");
    let next_key = offer
        .map(|offer| node_key::offered_by(old.public_key(), offer.as_bytes()).ok_or_else(unsigned))
        .transpose()?;

    let new = call.cluster.renew_certificate(&secret, &old, next_key.as_deref()).await?;
    let request =
        SigningRequest::new(new.public_key(), new.host()).map_err(Problem::bad_request)?;
    Ok(json(&request.sign(&secret, &new)))
}

/// Receives a JSON object. `expected` shows its shape in the error. An empty body counts as `{}`.
async fn receive<T: DeserializeOwned>(
    call: &Call,
    request: Request,
    expected: &str,
) -> Result<T, Problem> {
    let parse = |body: &ReceivedBody| {
        let body = if body.bytes().is_empty() { b"{}" } else { body.bytes() };
        wire::parse_object(body, expected).map_err(Problem::bad_request)
    };
    call.receive_json(request.into_body(), BODY_BYTES_MAX, parse).await
}

/// Returns the cluster's secret, which an invited node does not have.
fn secret(call: &Call) -> Result<Secret, Problem> {
    let secret = call.options.tls.as_ref().and_then(|tls| tls.secret());
    secret.ok_or_else(|| {
        let flag = run_flag("secret-file");
        Problem::new(
            Code::Conflict,
            format!("this node has no {flag}: send the request to a node that has one"),
        )
    })
}

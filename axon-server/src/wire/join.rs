//! Invitations, and the certificates that invited nodes get.

use axon_core::NodeId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// Bytes in base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String)]
pub struct Base64(pub Vec<u8>);

impl TryFrom<String> for Base64 {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(Self).map_err(|_| "expected base64")
    }
}

impl From<Base64> for String {
    fn from(bytes: Base64) -> Self {
        STANDARD.encode(bytes.0)
    }
}

/// Hides the bytes, which may be a key.
impl fmt::Debug for Base64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Base64(..)")
    }
}

/// The body of `POST /v1/invitations`.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationRequest {
    /// The name or address that the new node advertises, and gets a certificate for. Default: the address from which
    /// it connects.
    pub host: Option<String>,
}

/// The response to `GET /v1/invitations`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Invitations {
    /// The invitations that can still be used.
    pub invitations: Vec<ListedInvitation>,
    /// The ids of the nodes that were admitted but have not joined yet. `DELETE /v1/members/{id}`
    /// revokes one.
    #[schema(value_type = Vec<u64>)]
    pub joining: Vec<NodeId>,
}

/// An invitation that can still be used.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedInvitation {
    /// The id, which you can use to revoke the invitation.
    pub id: String,
    /// The host that the invitation is for. If null, the address that the node connects from is
    /// used.
    #[schema(required = true)]
    pub host: Option<String>,
    /// When the invitation expires, in milliseconds since 1970.
    pub expires: u64,
}

/// The response to `POST /v1/invitations`.
#[derive(Serialize, ToSchema)]
pub struct NewInvitation {
    /// The id, which you can use to revoke the invitation.
    pub id: String,
    /// The value of `AXON_JOIN_TOKEN`. It cannot be shown again.
    pub token: String,
    /// When the invitation expires, in Unix milliseconds.
    pub expires: u64,
}

/// The body of `POST /v1/join`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The code of an invitation.
    pub code: Base64,
    /// The node's P-256 public key: a DER `SubjectPublicKeyInfo`.
    pub public_key: Base64,
    /// The name or address that the node advertises.
    pub host: String,
}

/// The body of `POST /v1/renew`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewRequest {
    /// The node's current peer certificate.
    pub certificate: Base64,
}

/// The certificates for the key of an invited node. They contain nothing secret.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeCertificates {
    /// The peer certificate, which contains the node's id.
    pub peer: Base64,
    /// The server certificate: X.509 in DER.
    pub https: Base64,
    /// The public keys of the cluster's CAs.
    pub authorities: Vec<Base64>,
}

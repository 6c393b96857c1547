//! Invitations: a new node gets certificates for its own key, once.
//!
//! An invitation is a line of text for `AXON_JOIN_TOKEN`. It names a member, the
//! cluster's certificate authority and a code. Whoever has the secret can make one. The new
//! node connects to the member with HTTPS, and sends the code only to a node with a certificate of
//! that authority. It stores its [`NodeCredentials`] in its data directory, and joins.
//!
//! * A code is valid until it expires or is used. It carries its expiry and an HMAC under a key
//!   derived from the secret. So it can be made without the cluster, which then does not list it.
//! * A code is for one host: the one that it names, or else the address from which the new node
//!   connects. The node gets a certificate for no other.
//! * The use of a code is recorded through the log. So of two nodes with one code, on any two
//!   members, one is rejected. Revoking a code marks it as used.

use crate::auth::caller::unix_seconds;
use crate::auth::credentials::{self, NodeCredentials, canonical_host};
use crate::auth::node_key;
use crate::net::tls::{Authority, trusting};
use crate::wire::{self, Base64, HostPort};
use axon_core::access::{INVITATION_LIFETIME, InvitationId};
use axon_core::config::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::Request;
use rcgen::PublicKeyData;
use ring::hmac;
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// How long an invitation is valid by default.
pub const VALID_FOR: Duration = Duration::from_hours(1);
/// The longest validity: used codes are remembered for only this long.
pub const VALID_FOR_MAX: Duration = INVITATION_LIFETIME;

/// The label under which the key of the HMAC is derived from the cluster's secret.
const PURPOSE: &str = "axon invitations";
const PREFIX: &str = "axon-";
/// The host in the HMAC of an invitation that names none.
const NO_HOST: &str = "";
/// The size of an uncompressed P-256 public key.
const AUTHORITY_BYTES: usize = 65;

/// The part of an invitation that the new node sends to the member.
#[derive(Clone, PartialEq, Eq)]
struct InvitationCode([u8; InvitationCode::BYTES]);

impl InvitationCode {
    const BYTES: usize = 56;

    /// A random number, big endian.
    const ID: Range<usize> = 0..16;
    /// Unix seconds, big endian.
    const EXPIRES: Range<usize> = 16..24;
    /// An HMAC-SHA256 of the other fields and the host.
    const TAG: Range<usize> = 24..Self::BYTES;

    /// Creates a code for `host`, which is empty if the invitation names none.
    fn new(secret: &Secret, host: &str, expires: u64) -> Self {
        let mut code = Self([0; Self::BYTES]);
        code.0[Self::ID].copy_from_slice(&rand::random::<u128>().to_be_bytes());
        code.0[Self::EXPIRES].copy_from_slice(&expires.to_be_bytes());

        let tag = hmac::sign(&keys(secret)[0], &code.message(host));
        code.0[Self::TAG].copy_from_slice(tag.as_ref());
        code
    }

    fn id(&self) -> InvitationId {
        InvitationId(self.0[Self::ID].try_into().map_or(0, u128::from_be_bytes))
    }

    fn expires(&self) -> u64 {
        self.0[Self::EXPIRES].try_into().map_or(0, u64::from_be_bytes)
    }

    /// Reports whether the code was made with `secret` for `host`.
    fn is_for(&self, secret: &Secret, host: &str) -> bool {
        let message = self.message(host);
        keys(secret).iter().any(|key| hmac::verify(key, &message, &self.0[Self::TAG]).is_ok())
    }

    /// Returns what the tag authenticates.
    fn message(&self, host: &str) -> Vec<u8> {
        [&self.0[..Self::TAG.start], host.as_bytes()].concat()
    }
}

/// An invitation for one node.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    code: InvitationCode,
    /// The public key of the cluster's authority.
    authority: [u8; AUTHORITY_BYTES],
    /// A member's API.
    api: HostPort,
    /// The same member's address for replicas.
    pub(crate) peer: HostPort,
}

impl Invitation {
    /// Makes an invitation to the cluster with `secret`, through the member at these addresses, for
    /// a node that advertises `host`.
    #[must_use]
    pub fn new(
        secret: &Secret,
        api: HostPort,
        peer: HostPort,
        host: Option<&str>,
        valid_for: Duration,
    ) -> Self {
        let host = host.map(canonical_host).unwrap_or_default();
        let expires = unix_seconds() + valid_for.min(VALID_FOR_MAX).as_secs();
        let code = InvitationCode::new(secret, &host, expires);

        let authority = Authority::issuer_of(secret);
        let authority = authority.public_key().try_into().expect("it is a point of the curve");
        Self { code, authority, api, peer }
    }

    /// Returns its id, and when it expires, in Unix seconds.
    #[must_use]
    pub fn id_and_expiry(&self) -> (InvitationId, u64) {
        (self.code.id(), self.code.expires())
    }

    /// Generates a key, and has the member sign it for the node that advertises `host`.
    ///
    /// # Errors
    /// One line, if the member cannot be reached, is not of the cluster, or rejects the code.
    pub async fn accept(&self, host: String) -> Result<NodeCredentials, String> {
        let key = node_key::generate()?;

        let body = wire::encode(&wire::JoinRequest {
            code: Base64(self.code.0.into()),
            public_key: Base64(key.subject_public_key_info()),
            host,
        });
        let client = Arc::new(trusting(std::iter::once(&self.authority[..])));
        let certificates = credentials::request(client, &self.api, Request::post("/v1/join"), body)
            .await
            .map_err(|error| format!("the invitation was not accepted by {error}"))?;

        Ok(NodeCredentials::new(Base64(key.serialize_der()), certificates))
    }

    /// Decodes the text that `Display` writes.
    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (code, rest) = bytes.split_first_chunk()?;
        let (authority, addresses) = rest.split_first_chunk()?;
        let (api, peer) = std::str::from_utf8(addresses).ok()?.split_once(' ')?;

        Some(Self {
            code: InvitationCode(*code),
            authority: *authority,
            api: api.parse().ok()?,
            peer: peer.parse().ok()?,
        })
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = format!("{} {}", self.api, self.peer);
        let bytes = [&self.code.0[..], &self.authority, addresses.as_bytes()].concat();
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({})", self.api)
    }
}

impl FromStr for Invitation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::decode(text.trim()).ok_or_else(|| {
            "malformed invitation: pass the complete output of `axon-server invite`".into()
        })
    }
}

/// Verifies the `code` of a node that connects from `address` and wants a certificate for `host`.
///
/// Returns the id of the invitation, or why it is rejected. The caller checks that it is unused.
pub(crate) fn verify(
    secret: &Secret,
    code: &[u8],
    host: &str,
    address: IpAddr,
) -> Result<InvitationId, &'static str> {
    let code = InvitationCode(code.try_into().map_err(|_| "the invitation is malformed")?);

    if !code.is_for(secret, host) {
        if !code.is_for(secret, NO_HOST) {
            return Err("the invitation is for another host or cluster, or the secret was rotated");
        }

        // An invitation without a host is good for the address that the node connects from.
        let is_local = address.is_loopback() && HostPort::new(host, 0).is_loopback();
        if !is_local && host.parse() != Ok(address) {
            return Err(
                "the node advertises another host instead of its source address: invite the node \
                 with --host",
            );
        }
    }

    if unix_seconds() >= code.expires() {
        return Err("the invitation has expired");
    }
    Ok(code.id())
}

/// Returns the keys of the HMAC: two during a rotation of the secret, the current one first.
fn keys(secret: &Secret) -> Vec<hmac::Key> {
    secret.keys(PURPOSE).iter().map(|key| hmac::Key::new(hmac::HMAC_SHA256, key)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn an_invitation_is_one_word_of_text() {
        let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
        let address = |port| HostPort::new("10.0.0.1", port);
        let invitation = Invitation::new(&secret, address(9000), address(9001), None, VALID_FOR);
        let text = invitation.to_string();
        assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)), "{text}");
        assert!(text.parse() == Ok(invitation.clone()));
        assert_eq!(format!("{invitation:?}"), "Invitation(10.0.0.1:9000)", "no code");
        for cut in 0..text.len() - 20 {
            assert!(text[..cut].parse::<Invitation>().is_err(), "{cut}");
        }
    }
}

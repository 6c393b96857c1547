//! Invitations: a new node gets certificates for its own key, once.
//!
//! An invitation is a line of text for `axon-server run --join-token`. It names a member, the cluster's authority and a
//! code. Whoever has the secret can make one. The new node connects to the member with HTTPS, and shows the code only to a
//! node with a certificate of that authority. It stores its [`Credentials`] in its data directory, and joins.
//!
//! * A code is valid until it expires or is used. It carries its expiry, and a proof that is made
//!   with the secret. So it can be made without the cluster, which then does not list it.
//! * It is for one host: the one that it names, or else the address from which the new node connects. The node gets a
//!   certificate for no other.
//! * Its use is recorded through the log. So of two nodes with one code, on any two members, one is
//!   rejected. Revoking a code uses it.

use crate::auth::caller::unix_seconds;
use crate::auth::credentials::{self, Credentials, canonical_host};
use crate::net::tls::{Authority, trusting};
use crate::wire::{self, Base64, HostPort};
use axon_core::access::{INVITATION_LIFETIME, InvitationId};
use axon_core::config::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};
use ring::hmac;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// How long an invitation is valid by default.
pub const VALID_FOR: Duration = Duration::from_hours(1);
/// Used codes are remembered this long.
pub const VALID_FOR_MAX: Duration = INVITATION_LIFETIME;

/// What the key is derived for that proves who has made a code.
const PURPOSE: &str = "axon invitations";
const PREFIX: &str = "axon-";
const AUTHORITY_BYTES: usize = 65;
/// An id, the expiry and the proof.
const CODE_BYTES: usize = 16 + 8 + 32;

/// An invitation for one node.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    code: [u8; CODE_BYTES],
    /// The public key of the cluster's authority.
    authority: [u8; AUTHORITY_BYTES],
    /// A member's API.
    api: HostPort,
    /// The same member's address for replicas.
    pub(crate) peer: HostPort,
}

impl Invitation {
    /// Makes an invitation to the cluster with `secret`, through the member at these addresses, for a node that
    /// advertises `host`.
    #[must_use]
    pub fn new(
        secret: &Secret,
        api: HostPort,
        peer: HostPort,
        host: Option<&str>,
        valid_for: Duration,
    ) -> Self {
        let mut code = [0; CODE_BYTES];
        let expires = unix_seconds() + valid_for.min(VALID_FOR_MAX).as_secs();
        code[..16].copy_from_slice(&rand::random::<u128>().to_be_bytes());
        code[16..24].copy_from_slice(&expires.to_be_bytes());
        let proof = hmac::sign(
            &keys(secret)[0],
            &signed(&code, &host.map(canonical_host).unwrap_or_default()),
        );
        code[24..].copy_from_slice(proof.as_ref());
        let authority = Authority::all_of(secret).swap_remove(0);
        let authority = authority.public_key().try_into().expect("it is a point of the curve");
        Self { code, authority, api, peer }
    }

    /// Returns its id, and when it expires, in Unix seconds.
    #[must_use]
    pub fn id_and_expiry(&self) -> (InvitationId, u64) {
        id_and_expiry(&self.code)
    }

    /// Makes a key, and has the member sign it for the node that advertises `host`.
    ///
    /// # Errors
    /// One line, if the member cannot be reached, is not of the cluster, or rejects the code.
    pub async fn accept(&self, host: String) -> Result<Credentials, String> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .map_err(|error| format!("cannot generate a private key: {error}"))?;
        let (code, public_key) = (Base64(self.code.into()), Base64(key.subject_public_key_info()));
        let body = wire::encode(&wire::JoinRequest { code, public_key, host });
        let client = Arc::new(trusting(std::iter::once(&self.authority[..])));
        let answer = credentials::request(client, &self.api, "/v1/join", body).await;
        let certificates =
            answer.map_err(|error| format!("the invitation was not accepted by {error}"))?;
        Ok(Credentials::new(Base64(key.serialize_der()), certificates))
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = format!("{} {}", self.api, self.peer);
        let bytes = [&self.code[..], &self.authority, addresses.as_bytes()].concat();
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
        let parse = || {
            let bytes = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
            let (code, rest) = bytes.split_first_chunk()?;
            let (authority, addresses) = rest.split_first_chunk()?;
            let (api, peer) = std::str::from_utf8(addresses).ok()?.split_once(' ')?;
            let (api, peer) = (api.parse().ok()?, peer.parse().ok()?);
            Some(Self { code: *code, authority: *authority, api, peer })
        };
        parse().ok_or_else(|| {
            "malformed invitation: pass the complete output of `axon-server invite`".into()
        })
    }
}

fn id_and_expiry(code: &[u8; CODE_BYTES]) -> (InvitationId, u64) {
    let id = code[..16].try_into().map_or(0, u128::from_be_bytes);
    (InvitationId(id), code[16..24].try_into().map_or(0, u64::from_be_bytes))
}

/// Returns what the proof in a code is for. `host` is empty if the invitation names none.
fn signed(code: &[u8; CODE_BYTES], host: &str) -> Vec<u8> {
    [&code[..24], host.as_bytes()].concat()
}

/// Returns the id of a code that was made with `secret` and has not expired, or why it is rejected. A node at `address`
/// shows it, and wants a certificate for `host`.
pub(crate) fn verify(
    secret: &Secret,
    code: &[u8],
    host: &str,
    address: IpAddr,
) -> Result<InvitationId, &'static str> {
    let code = <&[u8; CODE_BYTES]>::try_from(code).map_err(|_| "the invitation is malformed")?;
    let keys = keys(secret);
    let is_for =
        |host| keys.iter().any(|key| hmac::verify(key, &signed(code, host), &code[24..]).is_ok());
    if !is_for(host) {
        if !is_for("") {
            return Err("the invitation is for another host or cluster, or the secret was rotated");
        }
        let is_local = address.is_loopback() && HostPort::new(host, 0).is_loopback();
        if !is_local && host.parse() != Ok(address) {
            return Err(
                "the node advertises another host than its source address: invite the node with --host",
            );
        }
    }
    let (id, expires) = id_and_expiry(code);
    if unix_seconds() < expires { Ok(id) } else { Err("the invitation has expired") }
}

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

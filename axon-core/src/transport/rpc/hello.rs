//! The handshake: two replicas decide whether to communicate.
//!
//! The dialer sends its [`Hello`], and the acceptor answers with its own or with a [`Refusal`].
//! Both frames begin with the protocol version, whose position never changes. Two replicas
//! communicate only if their versions are equal. Each checks the other's version before it decodes
//! anything else, and reports which of the two must be upgraded.

use crate::error::{RefusalCode, TransportError};
use crate::runtime::codec;
use crate::transport::{Channel, Lane, Transport};
use crate::types::{ClusterId, NodeId};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::cmp::Ordering;
use std::time::Duration;

/// The version of the protocol between replicas.
///
/// Axon 0.1.0 accepts only version 5, so raising this number alone breaks rolling upgrades. New
/// messages depend on the cluster version instead: see "Changing a format or a command" in
/// `CONTRIBUTING.md`.
pub const PROTOCOL: u16 = 5;

/// The handshake message of a replica on a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its protocol version: [`PROTOCOL`].
    pub protocol: u16,
    /// Its version of Axon. The cluster version, not this field, decides what may be sent to it.
    pub version: String,
    /// Its cluster; `None` if it has not joined one.
    pub cluster_id: Option<ClusterId>,
    /// Its id; `None` if it has not joined a cluster.
    pub node_id: Option<NodeId>,
    /// Its name.
    pub name: String,
    /// The purpose of the channel.
    pub lane: Lane,
    /// The id in its certificate, if it has presented one. Set by the receiver.
    #[serde(skip)]
    pub certified: Option<NodeId>,
}

impl Hello {
    /// Creates the handshake message for this version of Axon.
    #[must_use]
    pub fn new(
        cluster_id: Option<ClusterId>,
        node_id: Option<NodeId>,
        name: impl Into<String>,
        lane: Lane,
    ) -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self {
            protocol: PROTOCOL,
            version,
            cluster_id,
            node_id,
            name: name.into(),
            lane,
            certified: None,
        }
    }

    /// Checks a received `Hello` against the peer's certificate, if it has one, and records the
    /// certified id.
    fn verify(&mut self, channel: &Channel) -> Result<(), Refusal> {
        let Some(certificate) = &channel.certificate else { return Ok(()) };
        let id = certificate.node_id();
        self.certified = Some(id);

        match (self.cluster_id, self.node_id) {
            // A joining node names no id yet.
            (None, None) => Ok(()),
            (Some(cluster), Some(node)) if certificate.is_for(cluster, node) => Ok(()),
            _ => {
                let reason = format!("the key of id {id} was used for another member");
                Err(Refusal::new(RefusalCode::WrongKey, reason))
            }
        }
    }
}

/// Why a dialer is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(unnameable_types, reason = "a service meets it only in a `From` impl")]
pub struct Refusal {
    /// The reason, for programs.
    pub code: RefusalCode,
    /// The reason for people, and what to do.
    pub reason: String,
}

impl Refusal {
    /// Creates a rejection.
    pub fn new(code: RefusalCode, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }
}

impl From<Refusal> for TransportError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused { code: refusal.code, reason: refusal.reason }
    }
}

/// The acceptor's response. The numbers go over the wire: append only.
#[derive(Serialize, Deserialize)]
enum HelloReply {
    Accepted(Hello),
    Refused(Refusal),
}

/// Opens a channel to `address`, and returns the peer's [`Hello`] with it.
///
/// `expected` is the replica that must answer; `None` accepts any. An address alone does not
/// identify a replica: another one may have taken it, and must not get its predecessor's messages.
///
/// Cancel safe.
///
/// # Errors
/// [`TransportError::Unreachable`], also if `deadline` passes first or the other side is not a
/// replica; [`TransportError::Refused`]. In both cases only the handshake was sent.
pub async fn dial(
    transport: &dyn Transport,
    address: &str,
    hello: &Hello,
    expected: Option<NodeId>,
    deadline: Duration,
) -> Result<(Hello, Channel), TransportError> {
    let unreachable = |message: String| TransportError::unreachable(address, message);
    let handshake = async {
        let mut channel = transport.connect(address, hello.lane).await?;
        let peer = handshake_as_dialer(&mut channel, hello).await?;

        if let Some(expected) = expected
            && peer.node_id != Some(expected)
        {
            let found = match peer.node_id {
                Some(id) => format!("id {id}"),
                None => "a replica without an id".into(),
            };
            return Err(unreachable(format!("wrong peer: got {found}, expected id {expected}")));
        }
        Ok((peer, channel))
    };

    // No request was sent yet, so every error but a refusal is reported as unreachable.
    match tokio::time::timeout(deadline, handshake).await {
        Ok(Ok(established)) => Ok(established),
        Ok(Err(refused @ TransportError::Refused { .. })) => Err(refused),
        Ok(Err(TransportError::Unreachable { message, .. })) => Err(unreachable(message)),
        Ok(Err(error)) => Err(unreachable(error.to_string())),
        Err(_) => {
            Err(unreachable(format!("connection timed out after {} ms", deadline.as_millis())))
        }
    }
}

/// Sends the dialer's [`Hello`], and receives the acceptor's.
async fn handshake_as_dialer(
    channel: &mut Channel,
    hello: &Hello,
) -> Result<Hello, TransportError> {
    channel.sink.send(frame(hello.protocol, hello)).await?;

    let (their_protocol, reply) = next_frame(channel).await?;
    check_protocols(hello.protocol, their_protocol)?;

    match decode(&reply)? {
        HelloReply::Refused(refusal) => Err(refusal.into()),
        HelloReply::Accepted(mut peer) => {
            peer.verify(channel)?;
            Ok(peer)
        }
    }
}

/// Checks that both sides have the same protocol version.
fn check_protocols(dialer: u16, acceptor: u16) -> Result<(), Refusal> {
    let code = match dialer.cmp(&acceptor) {
        Ordering::Equal => return Ok(()),
        Ordering::Less => RefusalCode::OlderProtocol,
        Ordering::Greater => RefusalCode::NewerProtocol,
    };

    let older = dialer.min(acceptor);
    let newer = dialer.max(acceptor);
    let reason = format!(
        "peer protocol mismatch: versions {newer} and {older}; upgrade the node with version \
         {older}"
    );
    Err(Refusal::new(code, reason))
}

/// Receives a dialer's [`Hello`]. `decide` accepts it, with a `Hello` of its own, or rejects it.
///
/// # Errors
/// [`TransportError::Refused`] if the dialer was rejected, and notified;
/// [`TransportError::Malformed`], [`TransportError::Closed`] or, after `deadline`,
/// [`TransportError::Timeout`] if it did not identify itself.
pub async fn accept(
    mut channel: Channel,
    deadline: Duration,
    decide: impl FnOnce(&Hello) -> Result<Hello, Refusal>,
) -> Result<(Hello, Channel), TransportError> {
    let handshake = async {
        let peer = handshake_as_acceptor(&mut channel, decide).await?;
        Ok((peer, channel))
    };

    let timed_out = |_| TransportError::Timeout { waited: deadline };
    tokio::time::timeout(deadline, handshake).await.map_err(timed_out)?
}

/// Receives the dialer's [`Hello`], and answers it.
async fn handshake_as_acceptor(
    channel: &mut Channel,
    decide: impl FnOnce(&Hello) -> Result<Hello, Refusal>,
) -> Result<Hello, TransportError> {
    let (their_protocol, hello) = next_frame(channel).await?;
    if let Err(refusal) = check_protocols(their_protocol, PROTOCOL) {
        // Send only the version: a dialer with another protocol may be unable to decode a refusal.
        // It compares the versions itself, and reports the same error.
        channel.sink.send(Bytes::copy_from_slice(&PROTOCOL.to_le_bytes())).await?;
        return Err(refusal.into());
    }

    let mut peer: Hello = decode(&hello)?;
    let reply = match peer.verify(channel).and_then(|()| decide(&peer)) {
        Ok(ours) => HelloReply::Accepted(ours),
        Err(refusal) => HelloReply::Refused(refusal),
    };
    channel.sink.send(frame(PROTOCOL, &reply)).await?;

    match reply {
        HelloReply::Accepted(_) => Ok(peer),
        HelloReply::Refused(refusal) => Err(refusal.into()),
    }
}

/// Encodes a frame of the handshake.
fn frame<T: Serialize>(protocol: u16, body: &T) -> Bytes {
    [&protocol.to_le_bytes()[..], &codec::encode(body)].concat().into()
}

/// Returns the next frame of a handshake: the protocol version, and the rest.
async fn next_frame(channel: &mut Channel) -> Result<(u16, Bytes), TransportError> {
    let ended = || TransportError::closed("connection closed during handshake");
    let mut frame = channel.stream.next().await.ok_or_else(ended)??;

    let Some(protocol) = frame.first_chunk::<2>().copied() else {
        return Err(TransportError::Malformed {
            reason: "handshake without a protocol version".into(),
        });
    };
    Ok((u16::from_le_bytes(protocol), frame.split_off(2)))
}

/// Decodes the body of a frame.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, TransportError> {
    codec::decode(body).map_err(|error| TransportError::Malformed { reason: error.to_string() })
}

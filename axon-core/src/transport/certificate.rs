//! The certificate of an invited node, which does not have the cluster's secret.
//!
//! A peer can verify a certificate without knowing the membership. If the membership listed each
//! node's key instead, a replica that was down would reject a leader that has joined meanwhile:
//! only that leader could send it the entry with the key.

use crate::runtime::codec;
use crate::types::{ClusterId, NodeId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The public key derived from a cluster's secret (Ed25519).
pub(crate) type AuthorityKey = [u8; 32];

/// Binds a node's own public key to one node id. A member that has the cluster's secret signs it.
///
/// Its holder can use no other id. Ids are never reused, so removing the member revokes the key.
/// A certificate has no dates, because a wrong clock must not split a cluster. It contains nothing
/// secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub(crate) subject: Subject,
    /// The authority that has signed, then another one that the holder accepts during a rotation of
    /// the secret.
    pub(crate) authorities: Vec<AuthorityKey>,
    pub(crate) signature: Vec<u8>,
}

/// The holder of a [`Certificate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: NodeId,
    /// The nonce for which the id was allocated.
    pub(crate) nonce: u128,
    pub(crate) public_key: Vec<u8>,
    pub(crate) host: String,
}

impl Certificate {
    /// Returns the id of its holder.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.subject.node_id
    }

    /// Returns the key of its holder: a `SubjectPublicKeyInfo` in DER, on the curve P-256.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        &self.subject.public_key
    }

    /// Returns the name or address under which its holder may serve clients.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.subject.host
    }

    /// Encodes it, with a version.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes). Does not verify the signature.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }

    /// Reports whether it was issued for this member.
    pub(crate) fn is_for(&self, cluster_id: ClusterId, node_id: NodeId) -> bool {
        self.subject.cluster_id == cluster_id && self.subject.node_id == node_id
    }
}

//! The link between a replica and gossip, which runs above it.
//!
//! Gossip that arrives at the replica is forwarded to a listener, or dropped if there is none. In
//! return, gossip reports which members are alive.

use crate::runtime::lock;
use crate::types::NodeId;
use bytes::Bytes;
use std::sync::{Mutex, OnceLock};

/// Called with the address of the sender and the message; must not block.
type GossipListener = Box<dyn Fn(String, Bytes) + Send + Sync>;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct GossipLink {
    listener: OnceLock<GossipListener>,
    alive_members: Mutex<Vec<(NodeId, String)>>,
}

impl GossipLink {
    /// Forwards gossip to `listener` from now on. Only the first call has an effect.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn set_listener(&self, listener: GossipListener) {
        let _ = self.listener.set(listener);
    }

    pub(crate) fn forward(&self, from: String, message: Bytes) {
        if let Some(listener) = self.listener.get() {
            listener(from, message);
        }
    }

    /// Records the members that are alive according to gossip, with their addresses.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn set_alive_members(&self, members: Vec<(NodeId, String)>) {
        *lock(&self.alive_members) = members;
    }

    /// Returns the members that are alive according to gossip, with their addresses. A node asks
    /// these while its log names no member yet.
    pub(crate) fn alive_members(&self) -> Vec<(NodeId, String)> {
        lock(&self.alive_members).clone()
    }
}

//! Replaces `gossip.rs` without the feature `discovery`. Members then find each other only by the
//! addresses in the membership.

use crate::config::Config;
use crate::replica::Replica;
use crate::status::SeenNode;
use crate::types::Member;

pub(crate) struct GossipHandle;

#[allow(clippy::unused_self, reason = "the same methods as in `gossip.rs`")]
impl GossipHandle {
    pub(crate) fn nodes(&self) -> Vec<SeenNode> {
        Vec::new()
    }

    pub(crate) fn retire(&self) {}
}

pub(crate) fn start(_: &Replica, _: &Config, _: &Member) -> GossipHandle {
    GossipHandle
}

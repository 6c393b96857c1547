//! The current addresses of members, from the log and from gossip.
//!
//! The log has the address that a member announced to a leader. When a member restarts at another
//! address and there is no leader to notify, only gossip has the new address. So the latest change
//! from either source wins, and the log's repeated address is not a change. A wrong address does no
//! harm, since each connection names the node id that must answer.

use crate::types::NodeId;
use std::collections::BTreeMap;

/// The address of each member.
#[derive(Debug, Default)]
pub(crate) struct PeerAddresses {
    members: BTreeMap<NodeId, MemberAddress>,
}

#[derive(Debug)]
struct MemberAddress {
    from_log: String,
    current: String,
}

impl PeerAddresses {
    /// Sets the members and their addresses as of the log.
    pub(crate) fn set_members(&mut self, members: BTreeMap<NodeId, String>) {
        self.members.retain(|id, _| members.contains_key(id));
        for (id, from_log) in members {
            match self.members.get_mut(&id) {
                Some(known) if known.from_log == from_log => {}
                Some(known) => {
                    known.current.clone_from(&from_log);
                    known.from_log = from_log;
                }
                None => {
                    let current = from_log.clone();
                    self.members.insert(id, MemberAddress { from_log, current });
                }
            }
        }
    }

    /// Records the address at which gossip has found `id`. Ignored if that is not a member.
    pub(crate) fn update(&mut self, id: NodeId, address: &str) {
        if let Some(known) = self.members.get_mut(&id) {
            address.clone_into(&mut known.current);
        }
    }

    /// Returns the current address of `id`.
    pub(crate) fn get(&self, id: NodeId) -> Option<&str> {
        self.members.get(&id).map(|known| known.current.as_str())
    }

    /// Returns the address to dial for `id`. That is the caller's `address`, unless it is the one
    /// from the log, which gossip may have superseded.
    pub(crate) fn resolve<'a>(&'a self, id: NodeId, address: &'a str) -> &'a str {
        match self.members.get(&id) {
            Some(known) if known.from_log == address => &known.current,
            _ => address,
        }
    }

    /// Returns the member at `address`.
    pub(crate) fn member_at(&self, address: &str) -> Option<NodeId> {
        self.members.iter().find(|(_, known)| known.current == address).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const ONE: NodeId = NodeId(1);

    fn members(address: &str) -> BTreeMap<NodeId, String> {
        BTreeMap::from([(ONE, address.into())])
    }

    #[test]
    fn the_latest_change_wins() {
        let mut addresses = PeerAddresses::default();
        addresses.update(ONE, "nobody");
        assert_eq!(addresses.get(ONE), None, "gossip does not add members");
        addresses.set_members(members("a"));
        assert_eq!(addresses.get(ONE), Some("a"));
        addresses.update(ONE, "b");
        addresses.set_members(members("a"));
        assert_eq!(addresses.get(ONE), Some("b"));

        addresses.set_members(members("c"));
        assert_eq!(addresses.get(ONE), Some("c"), "it moved again and announced that to a leader");

        addresses.update(ONE, "d");
        assert_eq!(addresses.get(ONE), Some("d"));

        addresses.set_members(BTreeMap::new());
        assert_eq!(addresses.get(ONE), None);
    }

    #[test]
    fn gossip_replaces_only_the_address_from_the_log() {
        let mut addresses = PeerAddresses::default();
        addresses.set_members(members("a"));
        addresses.update(ONE, "b");
        assert_eq!(addresses.resolve(ONE, "a"), "b");
        assert_eq!(addresses.resolve(ONE, "another"), "another");
        assert_eq!(addresses.resolve(NodeId(2), "a"), "a");
        assert_eq!((addresses.member_at("b"), addresses.member_at("a")), (Some(ONE), None));
    }
}

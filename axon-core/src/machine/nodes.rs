//! Ids of joining nodes: strictly increasing, never reused.
//!
//! A join request that is repeated with the same nonce gets the same id, so that a lost response
//! does not use up another one. The table of nonces is bounded: the oldest is dropped first, and
//! its node gets a new id if it asks again.
//!
//! The same row bans the ids that an operator has removed. Any other removed
//! replica may rejoin under a new id.

use super::rows::{RowReader, put_varint};
use crate::storage::Result;
use crate::types::NodeId;
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};

/// The most nonces that are stored.
pub const JOINERS_MAX: usize = 1_024;

/// The most banned ids that are stored. The lowest is dropped first.
const BANNED_MAX: usize = 1_024;

const FORMAT: u8 = 1;
/// Follows the last nonce in the row. No node has this id.
pub(crate) const END_OF_NONCES: u64 = 0;

/// The nodes that have an id and have not joined yet, and those that must not rejoin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Joiners {
    nonces: BTreeMap<NodeId, u128>,
    banned: BTreeSet<NodeId>,
}

impl Joiners {
    /// Returns the id of the node that holds `nonce`. A new nonce gets the id after `last`.
    pub fn allocate(&mut self, last: &mut NodeId, nonce: u128) -> NodeId {
        if let Some((id, _)) = self.nonces.iter().find(|(_, known)| **known == nonce) {
            return *id;
        }

        *last = last.next();
        self.nonces.insert(*last, nonce);
        if self.nonces.len() > JOINERS_MAX {
            self.nonces.pop_first();
        }
        *last
    }

    /// Reports whether `id` belongs to a joining node that holds `nonce`.
    #[must_use]
    pub fn holds(&self, id: NodeId, nonce: u128) -> bool {
        self.nonces.get(&id) == Some(&nonce)
    }

    /// Reports whether `id` belongs to a joining node.
    #[must_use]
    pub fn is_joining(&self, id: NodeId) -> bool {
        self.nonces.contains_key(&id)
    }

    /// Returns the ids of the joining nodes, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.nonces.keys().copied()
    }

    /// Forgets the nonce of a node that has joined.
    pub fn settle(&mut self, id: NodeId) {
        self.nonces.remove(&id);
    }

    /// Forgets the nonce of a node, and bans its id.
    pub fn ban(&mut self, id: NodeId) {
        self.settle(id);
        self.banned.insert(id);
        if self.banned.len() > BANNED_MAX {
            self.banned.pop_first();
        }
    }

    /// Reports whether an operator has asked for the removal of `id`.
    #[must_use]
    pub fn is_banned(&self, id: NodeId) -> bool {
        self.banned.contains(&id)
    }

    /// Encodes the table as a row.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(16 + self.nonces.len() * 24);
        out.put_u8(FORMAT);
        for (id, nonce) in &self.nonces {
            put_varint(&mut out, id.0);
            out.put_u128(*nonce);
        }

        put_varint(&mut out, END_OF_NONCES);
        for id in &self.banned {
            put_varint(&mut out, id.0);
        }
        out.freeze()
    }

    /// Decodes the row.
    pub fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = RowReader::new("joiners", row, FORMAT)?;
        let mut nonces = BTreeMap::new();
        loop {
            let id = NodeId(reader.varint()?);
            if id.0 == END_OF_NONCES {
                break;
            }
            let nonce = u128::from_be_bytes(reader.array()?);
            nonces.insert(id, nonce);
        }

        let mut banned = BTreeSet::new();
        while reader.remaining() > 0 {
            banned.insert(NodeId(reader.varint()?));
        }
        Ok(Self { nonces, banned })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_repeated_nonce_gets_the_same_id_and_no_id_is_reused() {
        let mut joiners = Joiners::default();
        let mut last = NodeId(3);
        assert_eq!(joiners.allocate(&mut last, 7), NodeId(4));
        assert_eq!(joiners.allocate(&mut last, 7), NodeId(4));
        assert_eq!(joiners.allocate(&mut last, 8), NodeId(5));

        joiners.settle(NodeId(4));
        joiners.ban(NodeId(2));
        assert_eq!(joiners.allocate(&mut last, 7), NodeId(6));
        assert_eq!(Joiners::decode(&joiners.encode()).unwrap(), joiners);
    }

    #[test]
    fn the_table_is_bounded_and_drops_the_oldest_first() {
        let mut joiners = Joiners::default();
        let mut last = NodeId(0);
        for nonce in 0..=JOINERS_MAX as u128 {
            joiners.allocate(&mut last, nonce);
        }
        assert_eq!(joiners.nonces.len(), JOINERS_MAX);

        let fresh = last.next();
        assert_eq!(joiners.allocate(&mut last, 0), fresh, "its old id is not reused");
        assert_eq!(joiners.allocate(&mut last, 900), NodeId(901));
    }
}

//! Consensus: the only module that uses openraft.
//!
//! The layers above propose encoded commands, receive outcomes and wait for log indexes. Below are
//! a [`LogStore`](crate::storage::LogStore), a [`State`](crate::mvcc::State) and a
//! [`Transport`](crate::transport::Transport). Invariants:
//!
//! * Votes and entries go through one ordered queue of the log, so a vote is durable before any
//!   entry of its term.
//! * A checkpoint never runs ahead of this replica's own durable log ([`engine::log`]).
//! * A node id is never used twice.
//!
//! The modules, lowest first:
//!
//! * [`engine`] adapts openraft to Axon's storage, and [`peers`] adapts it to Axon's transport.
//! * [`health`] knows whether this replica can serve, and [`expiry_clock`] when keys expire.
//! * [`leader`] and [`proposer`] are the path of writes, [`read_index`] that of linearizable reads,
//!   and [`lease`] that of keepalives.
//! * [`election`] has Raft's timers, and [`ticker`] the timer of all other periodic work.
//! * [`replica`] connects these parts. Code that needs the whole replica is there rather than next
//!   to its topic, or the modules would use each other in cycles.

mod confirm;
mod election;
pub(crate) mod engine;
mod expiry_clock;
pub(crate) mod health;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod peers;
pub(crate) mod proposer;
pub(crate) mod read_index;
pub(crate) mod replica;
pub(crate) mod ticker;

pub(crate) use replica::{ReplicaParts, start};

//! Consensus: the only module that uses openraft.
//!
//! The layers above propose encoded commands, receive outcomes and wait for log indexes. Below are a
//! [`LogStore`](crate::storage::LogStore), a [`State`](crate::mvcc::State) and a
//! [`Transport`](crate::transport::Transport). Invariants:
//!
//! * Votes and entries go through one ordered queue of the log; a vote is durable before any entry of its
//!   term.
//! * A checkpoint never runs ahead of this replica's own durable log (`durable` in [`engine::log`]).
//! * A node id is never used twice.
//!
//! Lowest first: [`engine`] adapts openraft to Axon's storage, and [`peers`] to its transport. [`health`] knows whether
//! this replica can serve. [`leader`], [`proposer`], [`read_index`] and [`lease`] are the paths of requests,
//! [`election`] has Raft's timers, and [`ticker`] that of all other periodic work. [`replica`] connects them all.

mod election;
pub(crate) mod engine;
pub(crate) mod health;
pub(crate) mod leader;
pub(crate) mod lease;
pub(crate) mod peers;
pub(crate) mod proposer;
pub(crate) mod read_index;
pub(crate) mod replica;
pub(crate) mod ticker;

pub(crate) use replica::{Parts, start};

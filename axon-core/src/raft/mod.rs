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
//! * [`lag`], [`followers`] and [`disk_guard`] track who keeps up, and what fits on the disks.
//! * [`reader`] reads what Raft knows, and [`admin`] changes the membership and the leader.
//! * [`proposer`] and [`leader_writer`] are the path of writes, which get their time from
//!   [`clocks`]. [`read_index`] and [`confirm`] are that of linearizable reads.
//! * [`election`] has Raft's timers, which [`probe`] cuts short when the leader is gone. [`ticker`]
//!   is the timer of all other periodic work.
//! * [`server`] answers the Raft messages of peers.
//! * [`start`] starts the Raft core, and returns these parts.

pub(crate) mod admin;
pub(crate) mod clocks;
mod confirm;
pub(crate) mod disk_guard;
pub(crate) mod election;
pub(crate) mod engine;
mod followers;
mod lag;
pub(crate) mod leader_writer;
pub(crate) mod peers;
pub(crate) mod probe;
pub(crate) mod proposer;
pub(crate) mod read_index;
pub(crate) mod reader;
pub(crate) mod server;
pub(crate) mod start;
pub(crate) mod ticker;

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
//! * [`leader`] and [`proposer`] are the path of writes, [`read_index`] and [`confirm`] that of
//!   linearizable reads, and [`lease`] that of keepalives.
//! * [`election`] has Raft's timers, which [`probe`] cuts short when the leader is gone. [`ticker`]
//!   is the timer of all other periodic work.
//! * The parts that other layers use, each with the least that it needs: [`reader`] reads what Raft
//!   knows, [`health`] judges this replica, [`client`] writes and reads, [`changes`] requests and
//!   [`admin`] makes changes of membership, [`exporter`] serves backups, and [`unarchived`] the
//!   archive.
//! * The tasks: [`server`] answers peers, and [`purge`], [`expiry`] and [`event_detector`] run at
//!   each tick.
//! * [`replica`] connects all of these.

pub(crate) mod admin;
pub(crate) mod archiving;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod clocks;
mod confirm;
pub(crate) mod disk_guard;
mod election;
pub(crate) mod engine;
mod event_detector;
mod expiry;
pub(crate) mod exporter;
mod followers;
pub(crate) mod health;
mod lag;
pub(crate) mod leader;
pub(crate) mod leader_writer;
pub(crate) mod lease;
pub(crate) mod peers;
mod probe;
pub(crate) mod proposer;
mod purge;
pub(crate) mod read_index;
pub(crate) mod reader;
pub(crate) mod replica;
mod server;
pub(crate) mod ticker;
pub(crate) mod unarchived;

pub(crate) use replica::{ReplicaParts, start};

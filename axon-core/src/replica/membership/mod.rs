//! Who is a member, who votes, who leads, and where they are.
//!
//! | subject | modules |
//! |---|---|
//! | a change on its way to the leader | [`leader_finder`], [`requests`], [`queue`] |
//! | the leader makes it | [`coordinator`], with [`joins`], [`changes`] and [`transfer`] |
//! | which members vote | [`planner`] decides, and [`roles`] observes and acts |
//! | when leadership moves by itself | [`leadership`] |
//! | a member's own side | [`announce`] while it runs, [`handover`] when it shuts down |
//! | second clusters, and copies of a member | [`fence`] |
//! | all known nodes, for operators | [`seen_nodes`], [`join_requests`] |
//! | members at new addresses | [`seeds`], [`gossip`] |
//!
//! A joining node gets an id from a replicated counter, becomes a learner, and catches up. The
//! [`planner`] decides whether it gets a vote now, or remains a standby until the cluster needs
//! another voter. Its join request has a nonce that identifies its directory. The state keeps the
//! nonce with the id until the node is promoted or removed.
//!
//! * An id is added to the membership only while its nonce is known, that is, once. An id that was
//!   removed or replaced never comes back. A replica that the planner has removed rejoins under a
//!   new id. One that an operator has removed is banned, and stays out.
//! * A joining node becomes a learner only after it has announced itself with its id, which it does
//!   when its identity is on disk. So there are no learners that do not exist.
//! * A member that does not answer may be restarting, so its name stays reserved. A joining node
//!   gets the name only at the same peer address, where the directory was emptied, or if an
//!   operator allows it ([`Config::replace`](crate::config::Config::replace)).
//! * Such a joining node replaces the old member in one change: a learner when it is added, a voter
//!   when it is promoted. A member that answers is never replaced, and a member that has not been
//!   pinged yet does not count as dead.
//! * A copy of a member's data directory neither moves that member
//!   ([`copies`]) nor replaces it. The copy is told to halt.
//! * A removal that would leave fewer reachable voters than a quorum is rejected. So is a removal
//!   or a promotion that would make the quorum depend on a full disk: that replica has paused
//!   replication, and would never learn that it is needed. But a full standby that has the whole
//!   log takes the vote of a replica that is shutting down.
//!
//! Adding or removing one voter takes one log entry (Raft thesis, section 4.1). A replacement or a
//! swap goes through a joint configuration.

pub(crate) mod announce;
mod changes;
pub(crate) mod coordinator;
mod copies;
pub(crate) mod fence;
pub(crate) mod gossip;
pub(crate) mod handover;
mod join_requests;
mod joins;
pub(crate) mod leader_finder;
pub(crate) mod leadership;
mod planner;
mod probe;
pub(crate) mod queue;
mod replies;
pub(crate) mod requests;
mod roles;
pub(crate) mod seeds;
pub(crate) mod seen_nodes;
mod transfer;
